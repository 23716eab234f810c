//! The [witness](crate::protocol::voter::witness): a client looks at it behind each vote, and holds the answers back until
//! the look has arrived. In production, `Checks` does this. Its quick checks are not simulated: each check is a look.

use super::client::LinkState;
use super::network::{Reply, Request};
use super::server::Server;
use super::{WireId, World};
use crate::mutant::Mutant;
use crate::protocol::time::Instant;
use crate::protocol::voter::witness::{Look, ServerState, Verdict};
use crate::protocol::wire::{LeaseId, Value};

/// A command about the witness.
#[derive(Clone, Hash)]
pub(super) enum Check {
    Look { is_of_replacement: bool },
    Write { value: Value, overwrites: bool },
}

impl Check {
    pub(super) const LOOK: Request = Request::Check(Check::Look { is_of_replacement: false });
}

/// What a server process has counted since its start.
#[derive(Clone, Copy, Default, PartialEq, Hash)]
pub(super) struct Statistics {
    pub(super) evicted_keys: u64,
    pub(super) was_flushed: bool,
}

impl Server {
    pub(super) fn state(&self) -> ServerState {
        let (run_id, evicted_keys) = (Some(self.as_known().run_id), Some(self.statistics.evicted_keys));
        ServerState { database: 0, run_id, evicted_keys, can_evict: true }
    }

    /// Executes a command about the witness. The reply to a write tells a client nothing.
    pub(super) fn check(&mut self, time: Instant, check: Check) -> Option<Reply> {
        let witness = self.store.witness(time, World::NAMESPACE);
        match check {
            Check::Look { is_of_replacement } => {
                let is_lossless = self.statistics == Statistics::default();
                let lossless_uptime = is_lossless.then(|| self.uptime(time));
                Some(Reply::Look {
                    look: Look { witness, server: self.state(), lossless_uptime },
                    is_of_replacement,
                })
            }
            Check::Write { value, overwrites } => {
                if overwrites || witness.is_none() {
                    self.store.write_witness(time, World::NAMESPACE, value);
                }
                None
            }
        }
    }
}

impl World {
    /// Sends a look without a vote: after a connect, or as the regular one of an idle client.
    pub(super) fn send_look(&mut self, id: WireId) {
        if self.scope.uses_witness
            && let Some(wire) = self.wire_mut(id)
        {
            wire.requests.push_back(Check::LOOK);
        }
    }

    pub(super) fn send_regular_looks(&mut self) {
        for (client, node) in self.pairs() {
            if let LinkState::Up(id) = self.clients[client].links[node].state {
                self.send_look(id);
            }
        }
    }

    /// Passes on the held answers, unless the witness must be replaced first.
    pub(super) fn receive_look(&mut self, id: WireId, mut look: Look, is_of_replacement: bool) {
        if !is_of_replacement && self.wire(id).is_some_and(|wire| wire.is_replacing) {
            return;
        }
        if let Some(mutant) = self.scope.mutant {
            mutant.distort_look(&mut look);
        }
        let now = self.local(id.client);
        let client = &mut *self.clients[id.client];
        if self.scope.mutant == Some(Mutant::FirstUseAfterSeenWitness) {
            client.links[id.node].voter.forget_witness();
        }
        let verdict = client.links[id.node].voter.receive_look(now, &look);
        let must_replace = !is_of_replacement && matches!(verdict, Verdict::Missing | Verdict::Outdated);
        let link = &mut client.links[id.node];
        link.witnesses += u32::from(must_replace);
        let random = LeaseId((id.client as u128 + 1) << 32 | u128::from(link.witnesses));
        let Some(wire) = self.wire_mut(id) else { return };
        wire.is_replacing = must_replace;
        if must_replace {
            let (value, overwrites) = (look.new_witness(random), verdict == Verdict::Outdated);
            let checks = [Check::Write { value, overwrites }, Check::Look { is_of_replacement: true }];
            wire.requests.extend(checks.map(Request::Check));
            return;
        }
        for answer in std::mem::take(&mut wire.held) {
            self.receive_answer(id, answer);
        }
    }

    /// Whether a client looks behind the commands that need it.
    pub(super) fn looks_behind_votes(&self) -> bool {
        self.scope.uses_witness
            && !matches!(self.scope.mutant, Some(Mutant::NoLookBehindVote | Mutant::LookBeforeVote))
    }
}
