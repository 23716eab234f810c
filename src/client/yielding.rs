//! How long a busy client lets other clients go first.
//!
//! After a release that has notified a waiter, a client that wants the lock again yields for about one of its own round trips. That is too
//! short for a waiter that is further from the nodes. So a client that has been busy with the lock for `MAX_BUSY_TIME` yields for up to
//! `LONG_YIELD`. The release of the other client ends this early.
//!
//! The waiter may be paused, or may have come and gone unseen. After such a yield in vain, the busy time starts again, which limits the cost.

use std::time::Duration;

use tokio::time::Instant;

/// A nearby client that was notified usually acquires the lock within this time.
pub(super) const SHORT_YIELD: Duration = Duration::from_millis(5);

/// Covers a waiter on another continent. A longer yield would cost too much if the waiter is paused.
const LONG_YIELD: Duration = Duration::from_millis(200);

const MAX_BUSY_TIME: Duration = Duration::from_secs(1);

/// What a client remembers about its use of one lock, also across short pauses.
#[derive(Clone, Copy)]
pub(super) struct Yielding {
    /// The *busy time* since then is the time with local callers, minus the time without.
    busy_since: Instant,
    waiters: Waiters,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiters {
    NeverSeen,
    /// A release has reported a waiter, which may not have had its turn.
    Waiting,
    Served,
}

impl Yielding {
    pub(super) fn new(now: Instant) -> Self {
        Yielding { busy_since: now, waiters: Waiters::NeverSeen }
    }

    pub(super) fn note_waiter(&mut self) {
        self.waiters = Waiters::Waiting;
    }

    /// A caller that has yielded got the lock. `has_met_others` is whether another client came first.
    pub(super) fn note_turn(&mut self, yielded_for: Duration, has_met_others: bool, now: Instant) {
        if has_met_others {
            self.waiters = Waiters::Served;
        } else if !yielded_for.is_zero() {
            *self = Yielding { busy_since: now, waiters: Waiters::Served };
        }
    }

    /// Returns how long to leave the free lock to a notified waiter, if that is more than a round trip.
    pub(super) fn long_yield(&self, now: Instant) -> Option<Duration> {
        (self.waiters == Waiters::Waiting && now - self.busy_since >= MAX_BUSY_TIME).then_some(LONG_YIELD)
    }

    /// Returns how long to remember this after the last local caller has left.
    pub(super) fn lifetime(&self) -> Option<Duration> {
        (self.waiters != Waiters::NeverSeen).then(|| self.busy_since.elapsed().clamp(SHORT_YIELD, LONG_YIELD))
    }

    pub(super) fn after_pause(mut self, pause: Duration, now: Instant) -> Self {
        self.busy_since = (self.busy_since + pause * 2).min(now);
        self
    }
}
