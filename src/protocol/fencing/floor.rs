//! The *floor* of a node that votes again: a number that is at least as large as all tokens that were ever
//! granted.
//!
//! A majority knows the largest token: q of N nodes. So any N - q + 1 nodes that can vote include one that
//! knows it. If there are fewer, each waiting node reports the largest token that its clock has allowed so
//! far.
//!
//! The clocks need no node that can vote. So they could also give a second majority to clients with another
//! list of nodes, and one wrong clock could decide the floor. [`ClockRule`] and [`foreign`](super::foreign)
//! guard against this.

use super::token::FencingToken;
use crate::protocol::quorum::Quorum;
use crate::protocol::round::Round;
use crate::protocol::wire::{Answer, NodeIndex};

/// How [fencing tokens](crate::FencingToken) continue if too few nodes certainly know the largest one, for
/// example because one of three is down, and another has restarted.
///
/// New tokens then start 10 minutes ahead of the clocks of the nodes. They are larger than all earlier ones,
/// unless a node has lost data, and these clocks differ or were set back. A client with a wrong list of nodes
/// can also get a smaller token. This setting decides when the clocks may be used. The least strict client of
/// a namespace decides for all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FencingAfterDataLoss {
    /// When all nodes have answered. This protects better against wrong clocks and wrong lists of nodes, but
    /// elections can need an operator:
    ///
    /// * While a node is down, new and restarted nodes may be unable to vote until it is back, or until you
    ///   call [`bootstrap`](crate::Redlock::bootstrap).
    /// * The client measures the wait of a restarted node on its own clock. So one client of fenced locks or
    ///   elections must keep running for `max_ttl` after each restart, which a cron job does not.
    /// * If a restarted node has stored the settings of a misconfigured client, call
    ///   [`reconfigure`](crate::Redlock::reconfigure).
    WaitForAll,
    /// When a majority has answered, and no node has other settings. All must answer if the clock of a node
    /// is more than 10 minutes ahead of the client's. A restarted node measures its wait on its own clock.
    ///
    /// This keeps elections available, but is unsafe in three cases:
    ///
    /// * A server loses data, or restarts from an old disk, and its clock steps forward during its wait. It
    ///   votes too early, which **can give two holders.**
    /// * A server loses data or restarts from an old disk, the others that know the last token are down, and
    ///   any server's clock is off by a few seconds. The next token can be smaller than an earlier one.
    /// * A client lists C D E instead of A B C. D and E are new, and C, which would refuse the client, is
    ///   silent. The client forms its own quorum, which gives **two holders,** and tokens that go back. If C
    ///   has refused it before, the client first waits another `max_ttl`, unless C restarts empty.
    ///
    /// To prevent these, set [`WaitForAll`](Self::WaitForAll) in all clients.
    ///
    /// Two risks remain with any setting. If all servers of a wrong list are new or have restarted, none
    /// refuses the client. And if a quorum restarts, and one of its servers has lost data, tokens can go back
    /// if the clocks differ or were set back.
    #[default]
    TrustTheClock,
    /// Never. An operator has to call [`bootstrap`](crate::Redlock::bootstrap), also for each new namespace.
    /// Otherwise like [`WaitForAll`](Self::WaitForAll).
    WaitForAnOperator,
}

/// Why a node gets no floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Obstacle {
    /// The node itself does not answer.
    Silence,
    /// Too few nodes know the largest token, and [`FencingAfterDataLoss`] does not allow the clocks.
    TooFewNodes,
    /// This other node has the settings of other clients.
    OtherSettings(NodeIndex),
    /// This other node reports a token far ahead of the clocks.
    WrongToken(NodeIndex),
    /// The floor is far ahead of the clock of the client or of the node.
    WrongClock,
}

#[derive(Clone, Copy, Debug)]
pub struct Floor {
    pub token: FencingToken,
    /// Too few nodes know the largest token.
    pub is_by_the_clock: bool,
}

impl Floor {
    /// Only valid if it is not by the clock, or if a majority has answered.
    pub fn of(answers: &Round, quorum: Quorum) -> Floor {
        let voting = answers.count(|answer| matches!(answer, Answer::CanVote(_)));
        let is_by_the_clock = voting <= quorum.tolerated_failures();
        let highest = |answer: &Answer| match answer {
            Answer::CanVote(highest) => Some(*highest),
            Answer::CannotVote(report) if is_by_the_clock => Some(report.highest),
            _ => None,
        };
        let mut values: Vec<_> = answers.eligible().filter_map(highest).collect();
        values.sort_unstable();
        // Each token was accepted by a majority, so only a minority reports less. If more nodes have
        // answered, this leaves out a number that is too large.
        let token = values.get(quorum.tolerated_failures()).copied().unwrap_or_default();
        Floor { token, is_by_the_clock }
    }

    /// Returns the floor for a node whose wait was over before all nodes were asked.
    pub fn for_node(
        node: NodeIndex,
        answers: &Round,
        quorum: Quorum,
        rule: ClockRule,
    ) -> Result<Floor, Obstacle> {
        let Some(Answer::CannotVote(own)) = answers.answer(node).map(|answer| &answer.reply) else {
            return Err(Obstacle::Silence);
        };
        let floor = Floor::of(answers, quorum);
        let is_wrong = |token: FencingToken| token.is_far_above(own.highest);
        if is_wrong(floor.token) {
            let wrong = find_node(answers, |answer| answer.counter().is_some_and(is_wrong));
            return Err(wrong.map_or(Obstacle::WrongClock, Obstacle::WrongToken));
        }
        if floor.is_by_the_clock {
            rule.check(floor.token, answers, quorum)?;
        }
        Ok(floor)
    }
}

/// When a client may derive a floor from the clocks of the nodes.
#[derive(Clone, Copy, Debug, Hash)]
pub struct ClockRule {
    pub choice: FencingAfterDataLoss,
    /// What a node with the clock of this client would report as its highest token.
    pub highest_by_own_clock: FencingToken,
}

impl ClockRule {
    fn check(self, floor: FencingToken, answers: &Round, quorum: Quorum) -> Result<(), Obstacle> {
        // The clients of that node may have a majority in their own list.
        if let Some(node) = find_node(answers, Answer::has_other_settings) {
            return Err(Obstacle::OtherSettings(node));
        }
        let answered = answers.count(Answer::has_same_settings);
        let is_enough = match self.choice {
            FencingAfterDataLoss::TrustTheClock => answered >= quorum.majority(),
            FencingAfterDataLoss::WaitForAll => answered == quorum.nodes(),
            FencingAfterDataLoss::WaitForAnOperator => false,
        };
        if !is_enough {
            return Err(Obstacle::TooFewNodes);
        }
        // The fastest clock of a bare majority decides, and the node would keep this floor after the clock is
        // corrected.
        if answered < quorum.nodes() && floor.is_far_above(self.highest_by_own_clock) {
            return Err(Obstacle::WrongClock);
        }
        Ok(())
    }
}

fn find_node(answers: &Round, what: impl Fn(&Answer) -> bool) -> Option<NodeIndex> {
    answers.answers().position(|answer| answer.is_some_and(|answer| what(&answer.reply)))
}
