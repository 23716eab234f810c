//! The namespaces whose wait lists a server has refused on one connection.
//!
//! `NOPERM` does not say which key has caused it. If the Redis user lacks the lists on purpose, the client
//! must not use them again: each try is an entry in `ACL LOG`, and a refused last release leaves its key. But
//! if the whole namespace was denied by mistake, waiters starve without the lists after the repair.
//!
//! So when a lock works without its list, a probe sends the same harmless command for both keys. The two
//! arrive together, so the server checks them against the same ACL, even while an operator changes it.

use redis::{Cmd, Value as Wire};
use tokio::sync::oneshot;

use crate::protocol::wire::{Key, Refusal};

#[derive(Default)]
pub(crate) struct DeniedLists(Vec<(Box<[u8]>, Denial)>);

enum Denial {
    /// The lock itself may have been the cause.
    Unexplained,
    Probing {
        lock: oneshot::Receiver<Wire>,
        list: oneshot::Receiver<Wire>,
    },
    /// Only the lists are refused. This lasts as long as the connection.
    Final,
}

impl DeniedLists {
    pub(crate) fn contains(&self, namespace: &[u8]) -> bool {
        self.0.iter().any(|(denied, _)| **denied == *namespace)
    }

    pub(crate) fn insert(&mut self, namespace: &[u8], refusal: &Refusal) {
        if !self.contains(namespace) {
            // A proxy that refuses two keys would accept the probe.
            let denial = if *refusal == Refusal::Cluster { Denial::Final } else { Denial::Unexplained };
            self.0.push((namespace.into(), denial));
        }
    }

    /// Call this when a command for `key` has succeeded without its wait list. Returns the questions of a
    /// probe, if one is due.
    pub(crate) fn start_probe(&mut self, key: &Key) -> Option<[(Cmd, oneshot::Sender<Wire>); 2]> {
        let (_, denial) = self.0.iter_mut().find(|(denied, _)| **denied == *key.namespace())?;
        if !matches!(denial, Denial::Unexplained) {
            return None;
        }
        let (lock_reply, lock) = oneshot::channel();
        let (list_reply, list) = oneshot::channel();
        *denial = Denial::Probing { lock, list };
        // This needs the permission to write, but changes nothing: a lock is a string, and no channel is empty.
        let question = |key: &[u8]| redis::cmd("ZREM").arg(key).arg("").take();
        Some([(question(key.as_bytes()), lock_reply), (question(&key.wait_list().concat()), list_reply)])
    }

    /// Evaluates each probe that has both replies.
    pub(crate) fn finish_probes(&mut self) {
        self.0.retain_mut(|(_, denial)| {
            let Denial::Probing { lock, list } = denial else { return true };
            let Ok(list) = list.try_recv() else { return true };
            let is_lock_allowed = lock.try_recv().is_ok_and(|reply| !is_denied(&reply));
            *denial = if is_lock_allowed { Denial::Final } else { Denial::Unexplained };
            is_denied(&list)
        });
    }
}

/// A server checks the ACL first, so any other error shows that the key is allowed.
fn is_denied(reply: &Wire) -> bool {
    let Wire::ServerError(error) = reply else { return false };
    matches!(Refusal::from_code(error.code()), Refusal::NoPermission(_))
}
