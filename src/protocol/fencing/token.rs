//! Fencing tokens: numbers that increase with each lock on a resource. The user's store rejects requests with
//! a smaller token than the largest one it has seen.
//!
//! This file proposes tokens. [`store`](crate::protocol::store) shows how a node accepts one, and
//! [`attempt`](crate::protocol::claim::attempt) how a majority does.
//!
//! # Why does a later lock have a larger token?
//!
//! Each node remembers the largest token that it has accepted for a resource. It accepts a token only *while
//! the key of the same lock exists there*, and a fenced lock needs a majority that accepts its token. The
//! majorities of two locks have a node in common. On this node, the second key was set after the first one
//! had gone, so the first token was already accepted. The node accepted the second token only because it was
//! larger.
//!
//! # Why are clocks used?
//!
//! A client does not know the largest token. But a later client has a later time, so its clock is a good
//! guess, and most locks need only one round trip. The order never depends on clocks. If the proposal is too
//! small, a second round trip [raises](crate::protocol::wire::Command::Raise) the token above those that the
//! nodes have reported.

use std::fmt;
use std::time::Duration;

use crate::protocol::time::Instant;

/// A number that increases with every acquisition of a [fenced mutex](crate::FencedMutex). It is also the
/// term of a leader.
///
/// Your store remembers the largest token, and rejects requests with a smaller one. Tokens can go back if
/// [a clock or a list of servers is wrong](crate::FencingAfterDataLoss::TrustTheClock).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FencingToken(u64);

impl FencingToken {
    /// Smaller than every token of a lock. Use it as the initial value in your store.
    pub const NONE: FencingToken = FencingToken(0);

    /// The largest token. The Lua scripts on the nodes represent integers exactly only up to 2^53. Tokens are
    /// times in microseconds, so this is enough until the year 2255.
    pub(crate) const LAST: FencingToken = FencingToken((1 << 53) - 1);

    /// Creates a token from a number that was stored.
    pub const fn new(number: u64) -> Self {
        FencingToken(number)
    }

    /// The number, to store and compare. That of a lock is below 2^53.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// The token that corresponds to the time of a node.
    pub(crate) fn at(time: Instant) -> Self {
        FencingToken(micros(time.as_nanos())).min(FencingToken::LAST)
    }

    /// Returns whether this token is larger than `other` by more than [`FURTHEST_AHEAD`]. If so, it is
    /// probably wrong.
    pub(crate) fn is_far_above(self, other: FencingToken) -> bool {
        self.0.saturating_sub(other.0) > whole_micros(FURTHEST_AHEAD)
    }

    /// The next larger token, but at most 2^53 - 1. Tokens of locks are not consecutive.
    #[must_use]
    pub fn next(self) -> FencingToken {
        FencingToken(self.0.saturating_add(1)).min(FencingToken::LAST)
    }
}

impl fmt::Display for FencingToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// How far a proposal may be ahead of the node's clock.
///
/// Without this limit, one client with a very wrong clock would make the clocks of all others useless for
/// proposals.
pub const FURTHEST_AHEAD: Duration = Duration::from_secs(600);

/// How far a holder can raise its token above the node's clock or counter. This is twice [`FURTHEST_AHEAD`]:
/// after a loss of data, tokens start that far ahead of the clocks, and clocks differ.
pub const FURTHEST_RAISED: Duration = Duration::from_secs(1_200);

/// Returns the largest token to which the holder of a lock can raise its own.
pub fn highest_raise(time: Instant, counter: FencingToken) -> FencingToken {
    let base = counter.0.max(micros(time.as_nanos()));
    FencingToken(base.saturating_add(whole_micros(FURTHEST_RAISED)))
}

/// How far the proposals of a client can be ahead of its clock. This is less than [`FURTHEST_AHEAD`], so that
/// nodes accept them even if this clock is a little fast.
const MAX_PROPOSAL_LEAD: Duration = Duration::from_secs(540);

/// Returns the largest proposal that a node accepts at `time`. The number after `counter` is always accepted,
/// because it cannot do any harm.
pub fn highest_proposal(time: Instant, counter: FencingToken) -> FencingToken {
    highest_by_clock(time).max(counter.next())
}

/// Returns the largest proposal that a node accepts because of its clock.
///
/// If all nodes lose their data, new tokens start above this number. No earlier token can be larger, however
/// wrong the clocks of the clients are.
pub fn highest_by_clock(time: Instant) -> FencingToken {
    FencingToken(micros(time.as_nanos()).saturating_add(whole_micros(FURTHEST_AHEAD))).min(FencingToken::LAST)
}

/// Proposes tokens for one resource: the wall clock, plus the time by which earlier tokens were ahead of it.
///
/// Tokens are microseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer {
    /// Wall clock at the origin of the protocol's clock, in microseconds. Read only once, so that proposals
    /// do not decrease if the wall clock is set back.
    origin: u64,
    /// How far the tokens of other clients were ahead of the wall clock, in microseconds.
    ahead: u64,
    /// The largest known token.
    seen: FencingToken,
}

impl Proposer {
    /// Creates a proposer. `origin` is the wall clock at the origin of the protocol's clock, in microseconds
    /// since 1970.
    pub fn new(origin: u64) -> Self {
        Proposer { origin, ahead: 0, seen: FencingToken::NONE }
    }

    /// Returns a token that is probably the largest.
    pub fn propose(&self, now: Instant) -> FencingToken {
        FencingToken(self.wall_clock(now).saturating_add(self.ahead))
            .max(self.seen.next())
            .min(FencingToken::LAST)
    }

    /// Learns a token that a node has accepted, from any client.
    pub fn learn_token(&mut self, now: Instant, fence: FencingToken) {
        self.seen = self.seen.max(fence);
        let ahead = fence.0.saturating_sub(self.wall_clock(now));
        self.ahead = self.ahead.max(ahead.min(whole_micros(MAX_PROPOSAL_LEAD)));
    }

    fn wall_clock(&self, now: Instant) -> u64 {
        self.origin.saturating_add(micros(now.as_nanos()))
    }
}

const fn micros(nanos: u64) -> u64 {
    nanos / 1_000
}

fn whole_micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> Instant {
        Instant::from_nanos(micros * 1_000)
    }

    #[test]
    fn fencing_token_is_printed_as_its_number() {
        assert!(FencingToken::new(33) < FencingToken::new(34));
        assert_eq!(FencingToken::new(33).next(), FencingToken::new(34));
        assert_eq!(FencingToken::LAST.next(), FencingToken::LAST, "there is none above");
        assert_eq!(Proposer::new(u64::MAX).propose(at(7)), FencingToken::LAST);
        assert_eq!(FencingToken::new(1_800_000_000_000_000).to_string(), "1800000000000000");
    }

    #[test]
    fn proposal_follows_the_clock_and_known_tokens() {
        let mut proposer = Proposer::new(1_000);
        assert_eq!(proposer.propose(at(5)), FencingToken::new(1_005));
        // The clock of another client is 500 µs ahead. This client now adds the same time.
        proposer.learn_token(at(5), FencingToken::new(1_505));
        assert_eq!(proposer.propose(at(5)), FencingToken::new(1_506));
        assert_eq!(proposer.propose(at(25)), FencingToken::new(1_525));
        proposer.learn_token(at(25), FencingToken::new(7));
        assert_eq!(proposer.propose(at(25)), FencingToken::new(1_525), "what is behind changes nothing");
    }

    #[test]
    fn largest_proposal_is_accepted_by_nodes_with_slow_clocks() {
        let (origin, minute) = (1_795_000_000_000_000, 60_000_000);
        let mut proposer = Proposer::new(origin);
        // As after a loss of all data: tokens start ten minutes ahead of the clocks.
        let floor = highest_by_clock(at(origin));
        proposer.learn_token(at(0), floor);
        for (later, counter) in [(1, floor), (2 * minute, floor), (20 * minute, FencingToken::new(origin))] {
            let fence = proposer.propose(at(later));
            let behind = Instant::from_nanos((origin + later - minute) * 1_000);
            assert!(
                fence > counter && fence <= highest_proposal(behind, counter),
                "{later} microseconds later"
            );
        }
    }

    #[test]
    fn proposal_after_a_large_token_is_still_accepted() {
        let bound = whole_micros(FURTHEST_AHEAD);
        let mut proposer = Proposer::new(0);
        proposer.learn_token(at(0), FencingToken::new(100 * bound));
        assert_eq!(
            proposer.propose(at(7)),
            FencingToken::new(100 * bound + 1),
            "above what was met, and no further"
        );
        assert_eq!(highest_proposal(at(7), FencingToken::NONE), FencingToken::new(bound + 7));
        assert_eq!(
            highest_proposal(at(7), FencingToken::new(100 * bound)),
            FencingToken::new(100 * bound + 1)
        );
    }

    #[test]
    fn last_token_and_the_next_number_differ_in_lua() {
        assert!(FencingToken::LAST.as_u64() < 1 << f64::MANTISSA_DIGITS);
    }

    /// With `memory://`, this keeps the tokens of a process above those of an earlier one.
    #[test]
    fn token_of_a_time_is_its_microseconds() {
        assert_eq!(FencingToken::at(at(33)).as_u64(), 33);
    }
}
