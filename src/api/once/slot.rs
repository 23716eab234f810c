//! A slot is one occurrence of a job: its name, and how long the nodes remember it.

use std::time::Duration;

use crate::error::SettingsError;
use crate::protocol::once::Lifetime;
use crate::protocol::time::{Instant, Ttl};
use crate::system::clock::Clock;

/// Schedules usually start at full minutes. Slots change half a minute earlier, so the clocks of two machines
/// can differ by almost 30 s.
const LARGEST_CLOCK_DIFFERENCE: Duration = Duration::from_secs(30);

/// The record of a short period is kept for at least this time, so that a machine with a slow clock still
/// finds it.
const SHORTEST_RECORD: Duration = Duration::from_secs(600);

/// How long a named slot is recorded by default.
pub(crate) const RECORD_OF_NAMED_SLOT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The minimum for a period, and for `remember`.
pub(crate) const MIN_TIME: Duration = Duration::from_secs(1);

/// Redis refuses an expiry that overflows its clock. The slot would never be recorded, and the job would run
/// at each call.
const MAX_TIME: Duration = Duration::from_secs(1_000_000 * 365 * 24 * 3_600);

/// A period that the command has chosen.
#[cfg_attr(not(feature = "cli"), allow(dead_code, unreachable_pub))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedPeriod {
    /// The time from one period to the next.
    pub length: Duration,
    /// The name of the slot.
    pub number: u128,
    /// When the period begins, since 1970.
    pub start: Duration,
}

/// Returns when a period in UTC begins, since 1970.
pub(crate) fn start_of(number: u128, length: Duration) -> Duration {
    Duration::from_nanos_u128(length.as_nanos().saturating_mul(number).min(Duration::MAX.as_nanos()))
}

#[derive(Clone)]
pub(super) enum Slot {
    Unset,
    Named(String),
    Period(Duration),
    /// Both `every` and `slot` were called. Either choice could skip runs.
    Ambiguous,
}

impl Slot {
    /// Applies a setter.
    pub(super) fn set(&mut self, new: Slot) {
        *self = match (&*self, &new) {
            (Slot::Unset, _) | (Slot::Named(_), Slot::Named(_)) | (Slot::Period(_), Slot::Period(_)) => new,
            _ => Slot::Ambiguous,
        };
    }

    /// `remember` is the time that the user has chosen for the record.
    pub(super) fn check(&self, remember: Option<Duration>) -> Result<(), SettingsError> {
        match self {
            Slot::Named(name) if !name.is_empty() => {
                remember.map_or(Ok(()), |time| check_time("remember", time))
            }
            Slot::Period(period) => match remember {
                Some(time) => {
                    let bound = format_args!(
                        "used with `slot`, not with `every`, which remembers each period until it is over"
                    );
                    Err(SettingsError::new("remember", time, bound))
                }
                None => check_time("every", *period),
            },
            // The caller has used an unset variable. All later runs would have the same name, and be skipped.
            Slot::Named(_) => Err(SettingsError::new("slot", "", format_args!("at least 1 byte"))),
            Slot::Unset => Err(SettingsError::new(
                "every",
                format_args!("not set"),
                format_args!(
                    "set for a job without a slot: call `every` to run it once in each period, or `slot` to run it once for a name"
                ),
            )),
            Slot::Ambiguous => Err(SettingsError::new(
                "every",
                format_args!("set together with `slot`"),
                format_args!(
                    "used alone. To run a job for each tenant in each period, put the tenant in the name of the job"
                ),
            )),
        }
    }

    /// The name of the present slot.
    pub(super) fn name(&self, clock: &dyn Clock) -> String {
        match self {
            Slot::Unset | Slot::Ambiguous => String::new(),
            Slot::Named(name) => name.clone(),
            Slot::Period(period) => slot_number(since_1970(clock), *period).to_string(),
        }
    }

    pub(super) fn period(&self) -> Option<Duration> {
        match self {
            Slot::Period(period) => Some(*period),
            Slot::Unset | Slot::Named(_) | Slot::Ambiguous => None,
        }
    }

    /// How long the slot is recorded as done.
    pub(super) fn lifetime(&self, remember: Option<Duration>) -> Lifetime {
        match (remember, self) {
            (Some(time), _) => Lifetime::AfterWriting(Ttl::from_duration(time)),
            (None, Slot::Period(period)) => Lifetime::AfterLastCall(Ttl::from_duration(record_of(*period))),
            (None, _) => Lifetime::AfterLastCall(Ttl::from_duration(RECORD_OF_NAMED_SLOT)),
        }
    }
}

/// Reads the wall clock.
pub(super) fn since_1970(clock: &dyn Clock) -> Duration {
    Duration::from_micros(clock.wall_clock_at_origin()) + clock.now().since(Instant::from_nanos(0))
}

fn check_time(setting: &'static str, time: Duration) -> Result<(), SettingsError> {
    if time < MIN_TIME {
        Err(SettingsError::new(setting, time, format_args!("at least {MIN_TIME:?}")))
    } else if time > MAX_TIME {
        Err(SettingsError::new(setting, time, format_args!("at most a million years")))
    } else {
        Ok(())
    }
}

fn record_of(period: Duration) -> Duration {
    period.saturating_mul(2).max(SHORTEST_RECORD)
}

/// Returns the number of the period. It changes between the moments at which schedules start jobs.
pub(crate) fn slot_number(since_1970: Duration, period: Duration) -> u128 {
    let ahead = LARGEST_CLOCK_DIFFERENCE.min(period / 2);
    (since_1970 + ahead).as_nanos() / period.as_nanos().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Jobs that start at the same full period get the same slot, although the clocks differ. The next period
    /// has another slot.
    #[test]
    fn slot_is_the_same_on_machines_with_different_clocks() {
        for (period, difference) in [(300, 29), (60, 29), (10, 4)] {
            let period = Duration::from_secs(period);
            let start = period * 5_000_000;
            let slot = |at| slot_number(at, period);
            let difference = Duration::from_secs(difference);
            assert_eq!(slot(start - difference), slot(start + difference), "{period:?}");
            assert_eq!(slot(start) + 1, slot(start + period), "{period:?}");
        }
    }

    /// A machine with a fast clock records the slot when the slot starts. A machine with a slow clock asks
    /// when it ends.
    #[test]
    fn record_lives_until_the_slot_is_over_on_all_machines() {
        for period in [1, 10, 60, 300, 86_400].map(Duration::from_secs) {
            let longest = period + 2 * LARGEST_CLOCK_DIFFERENCE;
            assert!(record_of(period) >= longest, "{period:?}");
        }
    }
}
