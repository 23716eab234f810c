//! The [witness](crate::protocol::voter::witness) on a node in memory.
//!
//! A connected client looks at the moment of each loss, and not behind each vote. So no answer that follows a
//! loss can count, and an idle client needs no timer.

use std::time::Duration;

use crate::protocol::store::Store;
use crate::protocol::time::Instant;
use crate::protocol::voter::Voter;
use crate::protocol::voter::witness::{Look, ServerState, Verdict};
use crate::protocol::wire::LeaseId;

/// What a node has lost.
#[derive(Default)]
pub(super) struct Losses {
    pub(super) statistics: Statistics,
    /// In an empty restart, a flush or an eviction, also of a former process.
    pub(super) has_lost_data: bool,
    written_witnesses: u128,
}

/// What a server process has counted since its start.
#[derive(Default, PartialEq)]
pub(super) struct Statistics {
    pub(super) evicted_keys: u64,
    pub(super) was_flushed: bool,
}

/// A node at one moment, as the clients of one namespace see it.
pub(super) struct NodeView<'a> {
    pub(super) store: &'a mut Store,
    pub(super) losses: &'a mut Losses,
    pub(super) namespace: &'a str,
    /// On the clock of the node.
    pub(super) time: Instant,
    pub(super) uptime: Duration,
    pub(super) restarts: u64,
}

impl NodeView<'_> {
    /// The client replaces a missing or outdated witness, and learns when the node can vote.
    pub(super) fn show_to(mut self, voter: &mut Voter, now: Instant) {
        let check = voter.readiness().witness();
        if matches!(check.judge(now, &self.look()), Verdict::Missing | Verdict::Outdated) {
            // Without a loss, it is as old as the node, so that a test does not wait for its first lock.
            self.write_witness(if self.losses.has_lost_data { self.time } else { Instant::default() });
        }
        let is_lossless = self.losses.statistics == Statistics::default();
        voter.set_never_lost_data(!self.losses.has_lost_data);
        voter.receive_look(now, &Look { lossless_uptime: is_lossless.then_some(self.uptime), ..self.look() });
    }

    /// Writes a witness that looks `age` old, unless the present one is older.
    pub(super) fn backdate_witness(mut self, age: Duration) {
        if self.look().age().is_none_or(|present| present < age) {
            self.write_witness(self.time - age);
        }
    }

    fn look(&self) -> Look {
        let witness = self.store.witness(self.time, self.namespace);
        Look { witness, server: self.server_state(), lossless_uptime: None }
    }

    fn write_witness(&mut self, written_at: Instant) {
        // Not from the entropy of a client, which would change the history of each seed.
        self.losses.written_witnesses += 1;
        let value = self.look().new_witness(LeaseId(self.losses.written_witnesses));
        self.store.write_witness(written_at, self.namespace, value);
    }

    fn server_state(&self) -> ServerState {
        ServerState {
            database: 0,
            run_id: Some(self.restarts.to_string().into()),
            evicted_keys: Some(self.losses.statistics.evicted_keys),
            can_evict: true,
        }
    }
}
