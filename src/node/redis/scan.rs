//! Finds the keys and the shadows with a prefix. Asks for one page at a time on the connection of the locks, so that renewals
//! pass between the pages.

use std::collections::BTreeSet;

use redis::{Cmd, Value as Wire};
use tokio::sync::{oneshot, watch};

use super::address::target::Target;
use super::codec::errors::refusal;
use super::ledger::questions::time_in;
use super::mailbox::Mailbox;
use super::pipeline::NodeRequest;
use super::state::ConnectionState;
use crate::node::ScanTarget;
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
    wanted: ScanTarget,
    prefix: &Key,
    limit: usize,
) -> Result<BTreeSet<Vec<u8>>, Unknown> {
    let ask = async |question: Cmd| {
        let (sender, reply) = oneshot::channel();
        mailbox.submit(NodeRequest::Question(question, sender)).run();
        let reply = reply.await.ok().filter(|_| state.has_changed().is_ok_and(|has_changed| !has_changed));
        reply.ok_or(Unknown::ConnectionLost)
    };
    let mut endings = BTreeSet::new();
    // Without the time, the inspection of each name finds out whether its shadow has ended.
    let now = ask(redis::cmd("TIME")).await?.as_sequence().and_then(time_in).unwrap_or(0) / 1_000;
    let (sources, ending, permissions): (&[Source], &[u8], _) = match wanted {
        ScanTarget::Locks => {
            (&[Source::Keys, Source::Shadows { now }], b"", "listing locks needs +scan and +hscan")
        }
        ScanTarget::Schedules => (&[Source::Shadows { now }], b":", "listing jobs needs +hscan"),
    };
    for source in sources {
        let (mut cursor, mut count) = (b"0".to_vec(), FIRST_COUNT);
        let start = source.start(prefix);
        while endings.len() <= limit {
            let (next, items) =
                page(ask(source.question(prefix, ending, &cursor, count)).await?, target, permissions)?;
            for name in source.names(&items) {
                endings.insert(name.strip_prefix(&start[..]).ok_or(Unknown::UnexpectedReply)?.to_vec());
            }
            if next == b"0" {
                break;
            }
            cursor = next;
            let bytes: usize = items.iter().map(Vec::len).sum();
            count = (count * PAGE_BYTES / bytes.max(1)).clamp(1, MAX_COUNT.min(count * MAX_GROWTH));
        }
    }
    Ok(endings)
}

#[derive(Clone, Copy)]
enum Source {
    Keys,
    /// With the server's time in milliseconds.
    Shadows {
        now: u64,
    },
}

impl Source {
    /// Returns how each name begins.
    fn start(self, prefix: &Key) -> Vec<u8> {
        match self {
            Source::Keys => prefix.as_bytes().to_vec(),
            Source::Shadows { .. } => [b"=", prefix.as_bytes()].concat(),
        }
    }

    fn question(self, prefix: &Key, ending: &[u8], cursor: &[u8], count: usize) -> Cmd {
        let mut question = match self {
            Source::Keys => redis::cmd("SCAN"),
            Source::Shadows { .. } => redis::cmd("HSCAN").arg(prefix.ledger().concat()).take(),
        };
        question.arg(cursor).arg("MATCH").arg(pattern(&self.start(prefix), ending)).arg("COUNT").arg(count);
        if let Source::Keys = self {
            question.arg("TYPE").arg("string");
        }
        question
    }

    /// Leaves out the shadows that have ended.
    fn names(self, items: &[Vec<u8>]) -> Vec<&Vec<u8>> {
        let Source::Shadows { now } = self else { return items.iter().collect() };
        let end = |entry: &[u8]| str::from_utf8(entry.split(|byte| *byte == b' ').next()?).ok()?.parse().ok();
        let live = items.as_chunks().0.iter().filter(|[_, entry]| end(entry) >= Some(now));
        live.map(|[field, _]| field).collect()
    }
}

/// `ending` has no character with a meaning in a pattern.
fn pattern(prefix: &[u8], ending: &[u8]) -> Vec<u8> {
    let escaped =
        prefix.iter().flat_map(|byte| br"*?[\".contains(byte).then_some(b'\\').into_iter().chain([*byte]));
    escaped.chain(*b"*").chain(ending.iter().copied()).collect()
}

/// Returns the next cursor, and the strings of the page.
fn page(reply: Wire, target: &Target, permissions: &str) -> Result<(Vec<u8>, Vec<Vec<u8>>), Unknown> {
    match reply {
        Wire::ServerError(error) => {
            Err(Unknown::Refused(match refusal(&error, |text| target.printable(text)) {
                Refusal::NoPermission(_) => Refusal::NoPermission(Some(permissions.into())),
                other => other,
            }))
        }
        Wire::Array(parts) => match <[Wire; 2]>::try_from(parts) {
            Ok([Wire::BulkString(cursor), Wire::Array(items)]) => {
                let string = |item| match item {
                    Wire::BulkString(bytes) => Ok(bytes),
                    _ => Err(Unknown::UnexpectedReply),
                };
                Ok((cursor, items.into_iter().map(string).collect::<Result<_, _>>()?))
            }
            _ => Err(Unknown::UnexpectedReply),
        },
        _ => Err(Unknown::UnexpectedReply),
    }
}
