//! How a contended lock goes to its waiters in order. None of this affects safety: a reservation is no vote,
//! and no attempt has its value.
//!
//! 1. A waiter [joins](super::wire::Command::Enqueue) the wait list of each node, with a *ticket*: the time
//!    at which it began to wait.
//! 2. A release replaces the key with a *reservation* for the first waiter, removes that waiter from the
//!    list, and notifies it. The reservation denies all other attempts, and expires after the waiter's
//!    *window*.
//! 3. The waiter makes an ordinary attempt [in turn](super::wire::Usage::InTurn), with a new value. The node
//!    deletes the reservation in the same step. If the key is free instead, the attempt takes it, unless the
//!    list has an older ticket. Then the node reserves the key for that client.
//! 4. Each poll removes the waiters that have not polled for [`MAX_SILENCE`]. A free lock would otherwise be
//!    reserved for each of them in turn. One that lives rejoins with its ticket.
//!
//! If the nodes had different orders, they would split their votes. So all clients read their tickets from
//! one [`TicketClock`]. A client with a minority rolls it back without a reservation for the next waiter, and
//! joins again with its ticket. Its next attempt then leaves each free key to the oldest ticket.
//!
//! The waiters for a permit get no reservation, because each of them is in the lists of all permits. Their
//! notification is only a hint.
//!
//! A window lasts about 100 ms plus two round trips of its waiter, and at most 2 s, because that waiter may
//! be paused. A waiter without a recorded poll, such as one of version 0.2, stays in the list.
//!
//! A notification is never a vote: Pub/Sub also travels through replicas and cluster members, so its sender
//! is unknown. All waiters also poll at least once per second, in case it is lost.
//!
//! # Split votes
//!
//! If a node denies an attempt and then notifies the waiter, the attempt asks it again, because a roll-back
//! would give up the other votes. Once a quorum has answered a poll, or has split its votes on an attempt,
//! the other nodes get only as much time again, and at least 2 ms. So a split does not wait for a hung node.
//! An old key can make a slow node necessary. So a waiter stops this after two such attempts, which then
//! delay it by a few round trips. A try always waits.

use std::time::Duration;

use super::time::Instant;
use super::wire::{NodeIndex, Place, Value, Waiter};

/// Precedes the waiter in the value of a reservation. Part of the data format.
const PREFIX: &[u8] = b"00000000000000000000000000000000:next waiter:";

/// Twice the longest time between two polls. `enqueue.lua` has the same number.
pub const MAX_SILENCE: Duration = Duration::from_secs(2);

/// The window of a waiter that is next to the nodes.
const MIN_WINDOW: Duration = Duration::from_millis(100);

/// A [`Score`] stores the window in these steps.
const WINDOW_STEP: Duration = Duration::from_millis(32);

const MAX_WINDOW_STEPS: u64 = 63;

/// The low bits of a [`Score`], which are no part of its ticket.
const SCORE_FLAGS: u64 = 127;

/// Returns the value with which a node reserves a key.
pub fn reservation_for(waiter: &Waiter) -> Value {
    Value::from_wire(&[PREFIX, waiter.0.as_bytes()].concat())
}

pub fn is_reservation(value: &Value) -> bool {
    value.as_bytes().starts_with(PREFIX)
}

/// Returns for how long a key is reserved for a client. Its attempt needs one round trip to arrive.
pub fn window_for(round_trip: Duration) -> Duration {
    MIN_WINDOW + round_trip * 2
}

/// The place of a waiter in a wait list. Part of the data format: `score.lua` has the layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Score {
    micros: u64,
    reserves: bool,
}

impl Score {
    /// The place of a waiter that is only notified.
    pub fn for_hint(since: u64) -> Self {
        Score { micros: since, reserves: false }
    }

    /// `time` is that of the node.
    pub fn for_reservation(place: Place, time: Instant) -> Self {
        let ticket = place.ticket.unwrap_or((time - place.waited).as_nanos() / 1_000);
        Score { micros: ticket & !SCORE_FLAGS | window_steps(place.window), reserves: true }
    }

    /// Returns `None` if the waiter gets no reservation.
    pub fn window(self) -> Option<Duration> {
        self.reserves.then(|| WINDOW_STEP * (self.micros & MAX_WINDOW_STEPS) as u32)
    }
}

/// Rounds a window up, to at most about 2 s.
pub fn window_steps(window: Duration) -> u64 {
    window.as_nanos().div_ceil(WINDOW_STEP.as_nanos()).min(MAX_WINDOW_STEPS.into()) as u64
}

/// The clock of the first listed node that replies, as one of its replies has shown it. Only the time since
/// then is measured by the client, so a wrong wall clock gives it no advantage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TicketClock {
    pub node: NodeIndex,
    /// The time of the node, in microseconds.
    pub time: u64,
    pub received_at: Instant,
}

impl TicketClock {
    /// Clocks drift and jump, so even a reply that was slower replaces a reading of this age.
    const REFRESH_AFTER: Duration = Duration::from_secs(1);

    /// A node that has been silent for this long has missed several polls.
    const SILENCE: Duration = Duration::from_secs(3);

    /// Returns the reading to use from now on.
    #[must_use]
    pub fn or_better(self, former: Option<TicketClock>) -> TicketClock {
        let keeps = |former: &TicketClock| {
            let age = self.received_at.since(former.received_at);
            let was_faster = former.ticket(self.received_at) >= self.time;
            former.node < self.node && age < Self::SILENCE
                || former.node == self.node && was_faster && age < Self::REFRESH_AFTER
        };
        former.filter(keeps).unwrap_or(self)
    }

    /// Returns the ticket of a client that began to wait at `since`.
    pub fn ticket(&self, since: Instant) -> u64 {
        let micros = |time: Instant| time.as_nanos() / 1_000;
        self.time.saturating_add(micros(since)).saturating_sub(micros(self.received_at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(node: NodeIndex, time_ms: u64, received_at_ms: u64) -> TicketClock {
        let received_at = Instant::from_nanos(received_at_ms * 1_000_000);
        TicketClock { node, time: time_ms * 1_000, received_at }
    }

    #[test]
    fn tickets_come_from_the_first_node_that_replies() {
        let former = reading(1, 50_000, 0);
        for (new, replaces, why) in [
            (reading(0, 7, 1), true, "an earlier node"),
            (reading(2, 90_000, 2_999), false, "a later node"),
            (reading(2, 90_000, 3_000), true, "the node is silent"),
            (reading(1, 50_011, 10), true, "a faster reply"),
            (reading(1, 50_009, 10), false, "a slower reply"),
            (reading(1, 9, 1_000), true, "the clock was set back"),
        ] {
            assert_eq!(new.or_better(Some(former)) == new, replaces, "{why}");
        }
    }

    #[test]
    fn score_keeps_the_window_and_the_order_of_tickets() {
        let score = |ticket, window| {
            Score::for_reservation(Place { ticket: Some(ticket), window, ..Place::default() }, Instant::NEVER)
        };
        let window = |millis| score(1_000_077, Duration::from_millis(millis)).window();
        assert_eq!(
            [100, 900, 60_000].map(window),
            [128, 928, 2_016].map(|ms| Some(Duration::from_millis(ms)))
        );
        assert!(score(1_000, Duration::MAX) < score(1_128, MIN_WINDOW));
    }
}
