//! The namespaces whose wait lists a server has refused on one connection.
//!
//! A refusal does not say which key has caused it. If the Redis user lacks the lists on purpose, the client
//! must not try them again: each try is an entry in `ACL LOG`, and a refused last release leaves its key. But
//! if the whole namespace was denied by mistake, waiters starve without the lists after the repair. So when
//! there is evidence of a changed ACL, one harmless command probes a list, while all others still omit it.

use crate::protocol::wire::{Answer, Refusal, Unknown};

#[derive(Default)]
pub(crate) struct DeniedLists(Vec<DeniedList>);

struct DeniedList {
    namespace: Box<[u8]>,
    /// The ACL has changed, so the next success without the list is followed by a probe.
    is_doubtful: bool,
}

impl DeniedLists {
    pub(crate) fn contains(&self, namespace: &[u8]) -> bool {
        self.0.iter().any(|list| *list.namespace == *namespace)
    }

    /// If the lists `were_allowed` in the handshake, the ACL has changed. It may change back before another
    /// command is denied.
    pub(crate) fn insert(&mut self, namespace: &[u8], were_allowed: bool) {
        if !self.contains(namespace) {
            self.0.push(DeniedList { namespace: namespace.into(), is_doubtful: were_allowed });
        }
    }

    pub(crate) fn remove(&mut self, namespace: &[u8]) {
        self.0.retain(|list| *list.namespace != *namespace);
    }

    /// Records the answer to a command that has omitted its wait list. Returns whether to send a probe.
    pub(crate) fn record_answer(&mut self, namespace: &[u8], answer: &Answer) -> bool {
        let Some(list) = self.0.iter_mut().find(|list| *list.namespace == *namespace) else { return false };
        match answer {
            Answer::Unknown(Unknown::Refused(Refusal::NoPermission(_))) => {
                list.is_doubtful = true;
                false
            }
            Answer::Unknown(_) => false,
            _ => std::mem::take(&mut list.is_doubtful),
        }
    }
}
