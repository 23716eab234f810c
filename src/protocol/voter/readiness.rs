//! Which answers of a node count, and from when. Each [`Voter`](super::Voter) publishes this to the rest of
//! its client.

use std::time::Duration;

use super::settings::{RestartProtection, VoterSettings};
use super::takeover::Takeover;
use super::wait::{Wait, WaitCause};
use super::witness::WitnessCheck;
use crate::protocol::fencing::marker::VoteCheck;
use crate::protocol::quorum::Quorum;
use crate::protocol::time::{Drift, Instant, Ttl};
use crate::protocol::wire::{Command, NodeAnswer, NodeIndex, Refusal};

/// What a client wants from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// The renewal of a lock for which it has voted.
    Renew,
    /// The beginning of its wait for fenced locks.
    Readmit,
    /// An answer that only a restart or a failover can make wrong.
    Read,
    /// A vote for a lock without a fencing token.
    Plain,
    /// A vote for a fenced lock. The node also checks its [marker](crate::protocol::fencing::marker).
    Fenced,
    /// A missing marker, as proof that no fenced lock was granted in its namespace.
    NewNamespace,
}

/// What a client has concluded about one node.
#[derive(Clone, Debug, Hash)]
pub struct Readiness {
    /// Without an end before the first connection.
    pub(super) after_restart: Wait,
    pub(super) takeover: Takeover,
    pub(super) witness: WitnessCheck,
    /// Only a node in memory can know this.
    pub(super) has_never_lost_data: bool,
}

impl Readiness {
    /// Returns the state before the first connection.
    pub fn new(settings: VoterSettings) -> Self {
        let after_restart = Wait { from: Instant::NEVER, cause: WaitCause::Unknown };
        Readiness {
            after_restart,
            takeover: Takeover::default(),
            witness: WitnessCheck::new(settings),
            has_never_lost_data: false,
        }
    }

    /// Returns the state of a node that never waits.
    pub fn always() -> Self {
        let settings = VoterSettings::new(RestartProtection::Off, Ttl::ZERO, Drift::DEFAULT);
        Readiness { after_restart: Wait::default(), ..Readiness::new(settings) }
    }

    pub fn settings(&self) -> &VoterSettings {
        self.witness.settings()
    }

    pub fn witness(&self) -> &WitnessCheck {
        &self.witness
    }

    pub fn was_connected(&self) -> bool {
        self.after_restart.from < Instant::NEVER
    }

    pub fn for_use(&self, purpose: Use) -> Wait {
        let waits = self.witness.waits();
        let of_witness = |from| Wait { from, cause: WaitCause::Witness(self.witness.loss()) };
        match purpose {
            Use::Renew => Wait { from: self.takeover.renews_from, cause: WaitCause::FormerMaster },
            Use::Readmit => Wait { from: self.takeover.waits_from, cause: WaitCause::FormerMaster },
            Use::Read => self.after_restart,
            Use::Plain => self.after_restart.or_later(of_witness(waits.plain)),
            Use::Fenced => of_witness(waits.fenced),
            // `DEL` can make a used namespace look new.
            Use::NewNamespace if self.settings().is_protected() && !self.has_never_lost_data => {
                Wait { from: Instant::NEVER, cause: WaitCause::Unknown }
            }
            Use::NewNamespace => self.after_restart,
        }
    }

    /// Returns the [number of the last failover](super::facts::Promotion::epoch), or 0.
    pub fn epoch(&self) -> u64 {
        self.takeover.promotion.map_or(0, |promotion| promotion.epoch)
    }

    /// Returns why a command must not be sent yet.
    pub fn refusal_of(&self, command: &Command, now: Instant) -> Option<Refusal> {
        let purpose = match command {
            Command::Extend { .. } => Use::Renew,
            // A former master could still renew fenced locks during that wait.
            Command::CheckMarker { .. } if !command.is_peek() => Use::Readmit,
            _ => return None,
        };
        (now < self.for_use(purpose).from).then_some(Refusal::Unsettled)
    }

    /// Marks an answer that does not count.
    ///
    /// The answer to a command that was sent during a wait is not a vote: the node may have lost locks. This
    /// is also true if the answer arrives later. Meanwhile, the node may have restarted again, with an old
    /// copy of a lost key, whose holder may have [renewed it](crate::protocol::claim::held).
    pub fn judge(&self, command: &Command, sent_at: Instant, answer: NodeAnswer) -> NodeAnswer {
        let is_vote = command.asks_for_vote();
        let purpose = match command.vote_check() {
            // If a release finds the key, the key existed until now. It does not matter what other locks the
            // node has lost.
            _ if matches!(command, Command::Release { .. } | Command::Confirm { .. }) => {
                return answer.reply.into();
            }
            VoteCheck::ByClient if is_vote || command.key().is_witnessed() => Use::Plain,
            VoteCheck::ByClient => Use::Read,
            // The node has decided itself whether it has restarted.
            VoteCheck::ByMarker(_) if is_vote => Use::Fenced,
            VoteCheck::ByMarker(_) => return answer,
        };
        answer.counting_from(sent_at, self.for_use(purpose).from)
    }

    /// Returns what holds for the answers behind which the server has refused the witness. None is a vote,
    /// but a holder can still renew its earlier votes.
    pub fn without_witness(&self, now: Instant) -> Readiness {
        Readiness { witness: self.witness.refused_at(now), ..self.clone() }
    }

    /// Returns until when `connect` waits for this node. If it waits for plain locks anyway, it also waits
    /// for fenced ones if that takes little longer, so that its first try of an election on a new server
    /// works.
    fn wait_of_connect(&self, now: Instant) -> Wait {
        let (plain, fenced) = (self.for_use(Use::Plain), self.for_use(Use::Fenced).from);
        // The marker is a little younger than the witness, and has more drift allowance.
        let with_marker = fenced + self.settings().wait() / 20;
        let is_soon = with_marker <= (plain.from + MAX_EXTRA_WAIT).min(now + MAX_SHORT_WAIT);
        if now < plain.from.min(fenced) && is_soon {
            Wait { from: plain.from.max(with_marker), ..plain }
        } else {
            plain
        }
    }
}

/// How long `connect` waits for nodes that cannot vote yet. Enough for the default `max_ttl`, also after a
/// failover. With a long one, a start would seem to hang.
pub const MAX_SHORT_WAIT: Duration = Duration::from_secs(16);

/// How much longer than for plain locks it waits for fenced ones, which it may never use.
const MAX_EXTRA_WAIT: Duration = Duration::from_secs(3);

/// The readiness of all nodes of one client. Empty if they never wait.
#[derive(Clone, Debug, Default)]
pub struct Voters(pub Box<[Readiness]>);

impl Voters {
    pub fn wait(&self, node: NodeIndex, purpose: Use) -> Wait {
        self.0.get(node).map_or(Wait::default(), |node| node.for_use(purpose))
    }

    /// Returns the node that completes a majority, and its wait, if a client that connects at `now` waits for
    /// that. The wait may be over.
    pub fn short_wait(&self, now: Instant) -> Option<(NodeIndex, Wait)> {
        let ends = self.0.iter().map(|node| node.wait_of_connect(now).from).zip(0..);
        let (end, node) = Quorum::of(self.0.len()).completed_at(0, ends)?;
        (end <= now + MAX_SHORT_WAIT).then(|| (node, self.0[node].wait_of_connect(now)))
    }

    /// Returns the time from which a new namespace with fencing tokens needs no wait.
    pub fn new_namespaces_from(&self) -> Instant {
        self.0.iter().map(|node| node.for_use(Use::NewNamespace).from).max().unwrap_or_default()
    }
}

#[cfg(test)]
#[path = "readiness_tests.rs"]
mod tests;
