//! The namespaces whose wait lists a server has refused on one connection.
//!
//! `NOPERM` does not say which key has caused it. If the Redis user lacks the lists on purpose, the client
//! must not use them again: each try is an entry in `ACL LOG`, and a refused last release leaves its key. But
//! if the whole namespace was denied by mistake, waiters starve without the lists after the repair.
//!
//! So when a lock works without its list, a probe calls an empty script with and without the list. The two
//! calls arrive together, so the server checks them against the same ACL, even while an operator changes it.

use redis::{Cmd, Value as Wire};
use tokio::sync::oneshot;

use crate::node::redis::scripts::{ALL_LOADED, ScriptCall};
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
            // The probe looks only for `NOPERM`, which a proxy that refuses two keys does not send.
            let denial = if *refusal == Refusal::Cluster { Denial::Final } else { Denial::Unexplained };
            self.0.push((namespace.into(), denial));
        }
    }

    /// Call this when a command for `key` has succeeded without its wait list. Returns the questions of a
    /// probe, if one is due.
    pub(crate) fn start_probe(
        &mut self,
        key: &Key,
        call: ScriptCall,
    ) -> Option<[(Cmd, oneshot::Sender<Wire>); 2]> {
        let (_, denial) = self.0.iter_mut().find(|(denied, _)| **denied == *key.namespace())?;
        if !matches!(denial, Denial::Unexplained) {
            return None;
        }
        let (lock_reply, lock) = oneshot::channel();
        let (list_reply, list) = oneshot::channel();
        *denial = Denial::Probing { lock, list };
        let (lock, list, polls) = (key.as_bytes(), key.wait_list().concat(), key.last_polls().concat());
        let with_list = empty_script(call, &[&list, &polls, lock]);
        Some([(empty_script(call, &[lock]), lock_reply), (with_list, list_reply)])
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

/// Needs the same permissions as the call of a release: one ACL selector must allow the command, and reading
/// and writing of all keys. A plain command needs other ones, so its probe could repeat forever.
///
/// An ACL can also list the allowed hashes, so the probe uses one that each handshake calls. It must never
/// send the text of [`ALL_LOADED`], because a server that has this script counts as having all others.
fn empty_script(call: ScriptCall, keys: &[&[u8]]) -> Cmd {
    let (command, script) = match call {
        ScriptCall::Eval => ("EVAL", String::new()),
        ScriptCall::EvalSha => ("EVALSHA", redis::Script::new(&ALL_LOADED).get_hash().to_owned()),
    };
    redis::cmd(command).arg(script).arg(keys.len()).arg(keys).take()
}

/// A server checks the ACL first, so any other error, such as `NOSCRIPT`, shows that the keys are allowed.
fn is_denied(reply: &Wire) -> bool {
    let Wire::ServerError(error) = reply else { return false };
    matches!(Refusal::from_code(error.code()), Refusal::NoPermission(_))
}
