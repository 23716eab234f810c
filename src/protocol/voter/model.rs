//! How a server answers a [`Check`]. The nodes in memory and the simulator use this instead of Redis.

use super::facts::ServerFacts;
use super::messages::{Check, CheckReply};
use super::witness::{Look, Replacement, ServerState};
use crate::protocol::store::Store;
use crate::protocol::time::Instant;
use crate::protocol::wire::LeaseId;

/// What a server process has counted since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Statistics {
    pub evicted_keys: u64,
    pub was_flushed: bool,
}

/// A server at one moment, as the clients of one namespace see it.
pub struct ServerModel<'a> {
    pub store: &'a mut Store,
    pub namespace: &'a str,
    /// On the clock of the server.
    pub time: Instant,
    pub facts: ServerFacts,
    pub statistics: Statistics,
}

impl ServerModel<'_> {
    pub fn look(&self) -> Look {
        let (run_id, evicted_keys) = (self.facts.run_id.clone(), Some(self.statistics.evicted_keys));
        let server = ServerState { database: 0, run_id, evicted_keys, can_evict: true };
        Look { witness: self.store.witness(self.time, self.namespace), server, lossless_uptime: None }
    }

    /// Writes a witness whose age begins at `written_at`.
    pub fn replace(&mut self, replacement: &Replacement, id: LeaseId, written_at: Instant) {
        if replacement.overwrites || self.store.witness(self.time, self.namespace).is_none() {
            self.store.write_witness(written_at, self.namespace, replacement.found.new_witness(id));
        }
    }

    /// Executes the reads of a check. The caller has written its replacement.
    pub fn read(&self, check: &Check) -> CheckReply {
        let look = self.look();
        match *check {
            Check::Quick { has_evictions } => CheckReply::Quick {
                witness: look.witness.map(|witness| witness.value),
                evicted_keys: look.server.evicted_keys.filter(|_| has_evictions),
            },
            Check::Look { has_statistics, .. } => {
                let is_lossless = has_statistics && self.statistics == Statistics::default();
                let look = Look { lossless_uptime: self.facts.uptime.filter(|_| is_lossless), ..look };
                CheckReply::Look { look, replication: self.facts.replication.clone(), refusal: None }
            }
        }
    }
}
