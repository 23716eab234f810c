//! Counts the replies to the release of a lock, also after its round has timed out.

use crate::protocol::quorum::Quorum;
use crate::protocol::round::RoundId;
use crate::protocol::wire::Answer;

#[derive(Default)]
pub(super) struct ReleaseReplies {
    round: Option<RoundId>,
    pending: usize,
    received: usize,
}

impl ReleaseReplies {
    pub(super) fn expect(&mut self, round: RoundId) {
        if *self.round.get_or_insert(round) == round {
            self.pending += 1;
        }
    }

    pub(super) fn record(&mut self, round: RoundId, answer: &Answer) {
        if self.round == Some(round) {
            self.pending -= 1;
            self.received += usize::from(!matches!(answer, Answer::Unknown(_)));
        }
    }

    /// Returns whether fewer than a quorum have replied, and more replies can come.
    pub(super) fn lack(&self, quorum: Quorum) -> bool {
        self.pending > 0 && self.received < quorum.majority()
    }
}
