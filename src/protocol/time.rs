//! Points in time, the `ttl` of keys, the drift allowance, and how long a lock is valid. Mutual exclusion
//! depends on this arithmetic.
//!
//! Nothing here reads a clock. Arithmetic uses integers and saturates. It rounds so that a lock ends too
//! early rather than too late.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// A point in time: nanoseconds since the origin of the clock that was read.
///
/// Addition saturates at [`Instant::NEVER`], so `Duration::MAX` always means "never".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// Later than all other times.
    pub const NEVER: Instant = Instant(u64::MAX);

    pub const fn from_nanos(nanos: u64) -> Self {
        Instant(nanos)
    }

    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, span: Duration) -> Instant {
        Instant(self.0.saturating_add(whole_nanos(span)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, span: Duration) -> Instant {
        Instant(self.0.saturating_sub(whole_nanos(span)))
    }
}

fn whole_nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// How long a key lives, in whole milliseconds as in `SET key value PX ttl`.
///
/// Durations are rounded *down* here, once, for both the node and the client. Otherwise, the client could
/// rely on the key for a fraction of a millisecond after it has expired.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ttl(u64);

impl Ttl {
    pub fn from_duration(span: Duration) -> Self {
        Ttl(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
    }

    pub const fn from_millis(millis: u64) -> Self {
        Ttl(millis)
    }

    pub const ZERO: Ttl = Ttl(0);

    pub const fn as_millis(self) -> u64 {
        self.0
    }

    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl fmt::Debug for Ttl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms", self.0)
    }
}

/// How far the clocks of a node and a client may drift apart while a key lives.
///
/// The allowance for a `ttl` T is `T * parts_per_million / 10^6 + constant`. The first part is the difference
/// in speed. The second part exists because servers expire keys in whole milliseconds. `clock_drift` in the
/// Redlock description has the same two parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Drift {
    /// Tolerated difference in speed. 10 000 is one percent.
    pub parts_per_million: u32,
    /// Added for each `ttl`.
    pub constant: Duration,
}

impl Drift {
    pub const DEFAULT: Drift = Drift { parts_per_million: 10_000, constant: Duration::from_millis(2) };

    /// Returns by how much the validity is shorter than `ttl`.
    pub fn allowance(self, ttl: Ttl) -> Duration {
        // A millionth of a millisecond is a nanosecond, so nothing is rounded.
        let rate = ttl.as_millis().saturating_mul(self.parts_per_million.into());
        Duration::from_nanos(rate).saturating_add(self.constant)
    }
}

/// How long a client holds a lock after it has won a majority.
///
/// Each key of the majority was set after `asked_at`, which the client read before it sent the first command.
/// The key lives for `ttl` on the clock of its node, or up to 1 ms less. The drift allowance covers this,
/// too. If the clocks stay within it, no key expires before
///
/// ```text
/// valid_until = asked_at + ttl - drift(ttl)
/// ```
///
/// Until then, no other client can get a majority.
///
/// The Redlock description computes the same time as a duration:
/// `MIN_VALIDITY = TTL - (T2 - T1) - CLOCK_DRIFT`, starting at T2. A point in time cannot underflow, and
/// needs no second reading of the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    valid_until: Instant,
    /// End of `hold_at_most`. No extension exceeds it.
    cap: Instant,
}

impl Lease {
    /// Creates the lease of a new lock. `asked_at` must be read before the first command is sent.
    pub fn new(asked_at: Instant, ttl: Ttl, drift: Drift, hold_at_most: Duration) -> Self {
        let cap = asked_at + hold_at_most;
        Lease { valid_until: certain_until(asked_at, ttl, drift).min(cap), cap }
    }

    /// Extends the lease after a majority has confirmed it. `asked_at` must be read before the first command
    /// of the extension is sent. Never shortens the lease.
    ///
    /// # Panics
    ///
    /// If the lease is over: another client may have the lock.
    pub fn extend(&mut self, now: Instant, asked_at: Instant, ttl: Ttl, drift: Drift) {
        assert!(!self.is_over(now), "a lease that is over must not be extended");
        self.valid_until = self.valid_until.max(certain_until(asked_at, ttl, drift).min(self.cap));
    }

    /// Ends the lease now, unless it has already ended.
    pub fn end(&mut self, now: Instant) {
        self.valid_until = self.valid_until.min(now);
    }

    /// Returns when the holder must have stopped.
    pub fn valid_until(&self) -> Instant {
        self.valid_until
    }

    pub fn is_over(&self, now: Instant) -> bool {
        now >= self.valid_until
    }

    /// Returns whether the lease already lasts until the end of `hold_at_most`, so that it cannot be extended
    /// any more.
    pub fn is_capped(&self) -> bool {
        self.valid_until == self.cap
    }
}

/// Redis 8.6 and later can expire a key this much too early.
const EARLY_EXPIRY: Duration = Duration::from_millis(1);

/// Returns until when a key certainly exists, if a node has set or extended it after `asked_at`.
pub(super) fn certain_until(asked_at: Instant, ttl: Ttl, drift: Drift) -> Instant {
    // Subtract from the `ttl`, not from the sum: if the sum saturates, the drift must still be subtracted.
    asked_at + ttl.as_duration().saturating_sub(drift.allowance(ttl).max(EARLY_EXPIRY))
}

/// Returns a random duration between half of `span` and all of it. This spreads the commands of clients that
/// started at the same time.
pub(crate) fn second_half(span: Duration, jitter: u64) -> Duration {
    span / 2 + fraction(span / 2, jitter)
}

/// Returns `span * jitter / 2^64`: for a random `jitter`, a random duration between zero and `span`.
pub(crate) fn fraction(span: Duration, jitter: u64) -> Duration {
    let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
    let scaled = (u128::from(nanos) * u128::from(jitter)) >> 64;
    Duration::from_nanos(u64::try_from(scaled).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_rounded_down_to_milliseconds() {
        for (span, millis) in [
            (Duration::ZERO, 0),
            (Duration::from_micros(999), 0),
            (Duration::from_micros(1_999), 1),
            (Duration::from_secs(10), 10_000),
            (Duration::MAX, u64::MAX),
        ] {
            assert_eq!(Ttl::from_duration(span).as_millis(), millis, "{span:?}");
        }
    }

    #[test]
    fn drift_allowance_is_exact_to_the_nanosecond() {
        for (ppm, constant_ms, ttl_ms, nanos) in [
            (10_000, 2, 10_000, 102_000_000),
            (0, 2, 10_000, 2_000_000),
            (1, 0, 1, 1),
            (333_333, 0, 1, 333_333),
            (1_000_000, 0, 5, 5_000_000),
        ] {
            let drift = Drift { parts_per_million: ppm, constant: Duration::from_millis(constant_ms) };
            let allowance = drift.allowance(Ttl::from_duration(Duration::from_millis(ttl_ms)));
            assert_eq!(allowance, Duration::from_nanos(nanos), "{ppm} ppm + {constant_ms} ms of {ttl_ms} ms");
        }
        let odd = Drift { parts_per_million: 1, constant: Duration::ZERO };
        assert_eq!(odd.allowance(Ttl(1)), Duration::from_nanos(1));
        assert_eq!(Drift { parts_per_million: 3, ..odd }.allowance(Ttl(1)), Duration::from_nanos(3));
        assert_eq!(
            Drift::DEFAULT.allowance(Ttl(u64::MAX)),
            Duration::from_nanos(u64::MAX) + Drift::DEFAULT.constant
        );
    }

    #[test]
    fn instant_arithmetic_saturates() {
        let moment = Instant::from_nanos(5);
        assert_eq!(moment + Duration::MAX, Instant::NEVER);
        assert_eq!(moment - Duration::MAX, Instant::from_nanos(0));
        assert_eq!(moment.since(Instant::NEVER), Duration::ZERO);
        assert_eq!((moment + Duration::from_nanos(7)).since(moment), Duration::from_nanos(7));
    }

    const DRIFT: Drift = Drift::DEFAULT;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn ttl(millis: u64) -> Ttl {
        Ttl::from_duration(Duration::from_millis(millis))
    }

    #[test]
    fn validity_starts_before_the_first_command() {
        for (asked_ms, ttl_ms, until_ms) in [(0, 10_000, 9_898), (500, 1_000, 1_488), (7, 100, 104)] {
            let lease = Lease::new(at(asked_ms), ttl(ttl_ms), DRIFT, Duration::MAX);
            assert_eq!(lease.valid_until(), at(until_ms));
            assert!(!lease.is_over(at(until_ms - 1)));
            assert!(lease.is_over(at(until_ms)), "the last moment is already outside");
        }
    }

    #[test]
    fn ttl_shorter_than_the_drift_gives_no_validity() {
        let lease = Lease::new(at(50), ttl(1), DRIFT, Duration::MAX);
        assert!(lease.is_over(at(50)));
    }

    #[test]
    fn lease_without_drift_ends_before_an_early_key() {
        let no_drift = Drift { parts_per_million: 0, constant: Duration::ZERO };
        assert_eq!(Lease::new(at(0), ttl(10), no_drift, Duration::MAX).valid_until(), at(9));
    }

    #[test]
    fn extension_never_shortens_a_lease() {
        let mut lease = Lease::new(at(0), ttl(10_000), DRIFT, Duration::MAX);
        lease.extend(at(1_001), at(1_000), ttl(1_000), DRIFT);
        assert_eq!(lease.valid_until(), at(9_898));
        lease.extend(at(1_001), at(1_000), ttl(10_000), DRIFT);
        assert_eq!(lease.valid_until(), at(10_898));
    }

    #[test]
    fn hold_at_most_caps_the_acquisition_and_every_extension() {
        let mut lease = Lease::new(at(0), ttl(1_000), DRIFT, Duration::from_millis(1_500));
        assert!(!lease.is_capped());
        lease.extend(at(901), at(900), ttl(1_000), DRIFT);
        assert_eq!(lease.valid_until(), at(1_500));
        assert!(lease.is_capped());
        assert_eq!(Lease::new(at(0), ttl(1_000), DRIFT, Duration::from_millis(10)).valid_until(), at(10));
    }

    #[test]
    #[should_panic(expected = "must not be extended")]
    fn lease_that_is_over_cannot_be_extended() {
        let mut lease = Lease::new(at(0), ttl(10_000), DRIFT, Duration::MAX);
        lease.end(at(100));
        lease.extend(at(100), at(99), ttl(10_000), DRIFT);
    }

    #[test]
    fn lease_that_ended_does_not_end_later() {
        let mut lease = Lease::new(at(0), ttl(10_000), DRIFT, Duration::MAX);
        lease.end(at(100));
        lease.end(at(200));
        assert_eq!(lease.valid_until(), at(100));
    }
}
