//! Finds the keys with a prefix. Asks for one page at a time on the connection of the locks, so that renewals
//! pass between the pages.

use std::collections::BTreeSet;

use redis::Value as Wire;
use tokio::sync::{oneshot, watch};

use super::address::target::Target;
use super::codec::errors::refusal;
use super::mailbox::Mailbox;
use super::pipeline::NodeRequest;
use super::state::ConnectionState;
use crate::protocol::wire::{Key, Refusal, Unknown};

/// How many keys of the database the server looks at for the first page, which must not be too large even
/// with the longest names.
const FIRST_COUNT: usize = 16;

const MAX_COUNT: usize = 1_000;

/// A page without long names may be chance, so the count grows at most by this factor.
const MAX_GROWTH: usize = 4;

/// The intended size of a page. Renewals wait while it is sent.
const PAGE_BYTES: usize = 256 * 1024;

/// See [`Node::scan`](crate::node::Node::scan). Fails if `state` changes: a cursor is only valid for one
/// server process.
pub(super) async fn scan(
    mailbox: &Mailbox,
    target: &Target,
    state: &watch::Receiver<ConnectionState>,
    prefix: &Key,
    limit: usize,
) -> Result<BTreeSet<Vec<u8>>, Unknown> {
    let (pattern, mut cursor, mut endings) = (pattern(prefix.as_bytes()), b"0".to_vec(), BTreeSet::new());
    let mut count = FIRST_COUNT;
    loop {
        let mut question = redis::cmd("SCAN");
        question.arg(&cursor).arg("MATCH").arg(&pattern).arg("COUNT").arg(count).arg("TYPE").arg("string");
        let (sender, reply) = oneshot::channel();
        mailbox.submit(NodeRequest::Question(question, sender)).run();
        let reply = reply.await.ok().filter(|_| state.has_changed().is_ok_and(|has_changed| !has_changed));
        let (next, keys) = page(reply.ok_or(Unknown::ConnectionLost)?, target)?;
        let mut bytes = 0;
        for key in keys {
            let Wire::BulkString(key) = key else { return Err(Unknown::UnexpectedReply) };
            bytes += key.len();
            endings.insert(key.strip_prefix(prefix.as_bytes()).ok_or(Unknown::UnexpectedReply)?.to_vec());
        }
        if next == b"0" || endings.len() > limit {
            return Ok(endings);
        }
        cursor = next;
        count = (count * PAGE_BYTES / bytes.max(1)).clamp(1, MAX_COUNT.min(count * MAX_GROWTH));
    }
}

fn pattern(prefix: &[u8]) -> Vec<u8> {
    let escaped =
        prefix.iter().flat_map(|byte| br"*?[\".contains(byte).then_some(b'\\').into_iter().chain([*byte]));
    escaped.chain(*b"*").collect()
}

/// Returns the next cursor, and the keys.
fn page(reply: Wire, target: &Target) -> Result<(Vec<u8>, Vec<Wire>), Unknown> {
    match reply {
        Wire::ServerError(error) => {
            Err(Unknown::Refused(match refusal(&error, |text| target.printable(text)) {
                Refusal::NoPermission(_) => Refusal::NoPermission(Some("listing locks needs +scan".into())),
                other => other,
            }))
        }
        Wire::Array(parts) => match <[Wire; 2]>::try_from(parts) {
            Ok([Wire::BulkString(cursor), Wire::Array(keys)]) => Ok((cursor, keys)),
            _ => Err(Unknown::UnexpectedReply),
        },
        _ => Err(Unknown::UnexpectedReply),
    }
}
