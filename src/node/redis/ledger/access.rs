//! Finds out whether a server allows the ledger of a namespace. Changes no data.

use redis::{Cmd, Value as Wire};

use crate::node::redis::codec::errors::is_unknown_command;
use crate::node::redis::scripts::ALL_LOADED;
use crate::protocol::text::quoted;
use crate::protocol::wire::{Key, Refusal};

/// Why a server has refused the [`probes`].
#[derive(Clone, Debug)]
pub(crate) struct NoAccess {
    pub(crate) refusal: Refusal,
    /// An attempt would succeed, but its shadow would stay. So the client must refuse it. All other attempts
    /// fail by themselves, and work again when the server is repaired.
    pub(crate) refuses_attempts: bool,
}

/// `lock` is any lock key of the namespace.
pub(crate) fn probes(lock: &Key) -> [Cmd; 4] {
    let ledger = lock.ledger().concat();
    let command = |name: &str| redis::cmd(name).arg(&ledger).take();
    let empty_script = redis::Script::new(&ALL_LOADED);
    [
        command("HMGET").arg("").take(),
        command("HDEL").arg("").take(),
        command("HSCAN").arg(0).arg("MATCH").arg("").arg("COUNT").arg(1).take(),
        redis::cmd("EVALSHA").arg(empty_script.get_hash()).arg(2).arg(lock.as_bytes()).arg(&ledger).take(),
    ]
}

/// Reads the replies to the [`probes`].
pub(crate) fn no_access(lock: &Key, replies: &[Wire]) -> Option<NoAccess> {
    let [read, delete, scan, both_keys] = replies else { return None };
    if [read, delete, scan].into_iter().any(is_denied) {
        return Some(NoAccess {
            refusal: denied(&lock.ledger().concat()),
            refuses_attempts: !is_denied(read),
        });
    }
    matches!(both_keys, Wire::ServerError(error) if Refusal::from_code(error.code()) == Refusal::Cluster)
        .then_some(NoAccess { refusal: Refusal::Cluster, refuses_attempts: false })
}

/// A server checks the ACL before it finds that the last field lacks its value. That counts as an error in its
/// statistics, so a connect does not ask this.
pub(super) fn write_probe(lock: &Key) -> Cmd {
    redis::cmd("HSET").arg(lock.ledger().concat()).arg(&["", "", ""]).take()
}

pub(super) fn is_denied(reply: &Wire) -> bool {
    let Wire::ServerError(error) = reply else { return false };
    matches!(Refusal::from_code(error.code()), Refusal::NoPermission(_)) || is_unknown_command(error)
}

/// Redis 7.0 does not name the key, and the user would look for a permission for the lock.
pub(crate) fn denied(ledger: &[u8]) -> Refusal {
    let text = format!("each lock needs +hmget +hset +hdel +hscan for the ledger {}", quoted(ledger));
    Refusal::NoPermission(Some(text.into()))
}
