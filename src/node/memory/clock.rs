//! The clock of a node in memory.

use std::time::Duration;

use crate::protocol::time::Instant;
use crate::system::clock::RuntimeClock;

/// A wrong clock: see [`MemoryNodes::skew`](crate::testing::MemoryNodes::skew).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Skew {
    /// The clock runs faster by this rate, or slower if negative. At -1 000 000 it stops.
    PartsPerMillion(i32),
    /// The clock jumps ahead, so that keys expire early.
    Ahead(Duration),
    /// The clock jumps back, so that keys live longer.
    Back(Duration),
}

/// The clock of a node, which can be wrong.
pub(super) struct NodeClock {
    /// When the clock was last changed.
    since: Instant,
    /// The time that the clock showed at `since`.
    said: Instant,
    parts_per_million: i32,
}

impl Default for NodeClock {
    fn default() -> Self {
        NodeClock { since: Instant::from_nanos(0), said: RuntimeClock::BEGIN, parts_per_million: 0 }
    }
}

impl NodeClock {
    /// Returns the time that the clock shows.
    pub(super) fn at(&self, now: Instant) -> Instant {
        const MILLION: i64 = 1_000_000;
        let rate = (MILLION + i64::from(self.parts_per_million)).max(0).unsigned_abs();
        let ran = now.since(self.since).as_nanos() * u128::from(rate) / u128::from(MILLION.unsigned_abs());
        self.said + Duration::from_nanos(u64::try_from(ran).unwrap_or(u64::MAX))
    }

    pub(super) fn skew(&mut self, skew: Skew, now: Instant) {
        self.said = self.at(now);
        self.since = now;
        match skew {
            Skew::PartsPerMillion(parts_per_million) => self.parts_per_million = parts_per_million,
            Skew::Ahead(by) => self.said = self.said + by,
            Skew::Back(by) => self.said = self.said - by,
        }
    }
}
