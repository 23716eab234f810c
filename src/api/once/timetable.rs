//! When the periods of a job begin. All points in time are durations since 1970, on the wall clock.
//!
//! The names of slots and of timetables are stored data, so they cannot change.

#[cfg(feature = "cron")]
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "cron")]
use super::cron::Calendar;
#[cfg(feature = "cron")]
use crate::protocol::text::date_and_time;

/// Schedulers usually start jobs at full minutes. Slots change half a minute earlier, so the clocks of two
/// machines can differ by almost 30 s.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(30);

/// The record of a short period is kept for at least this time, so that a machine with a slow clock still
/// finds it.
const MIN_RECORD_LIFE: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(crate) enum Timetable {
    Every(Duration),
    #[cfg(feature = "cron")]
    Cron(Arc<Calendar>),
}

impl Timetable {
    /// Returns the period that contains `time`.
    pub(crate) fn period_at(&self, time: Duration) -> Occurrence {
        match self {
            Timetable::Every(length) => {
                let number = whole_periods(time, *length);
                Occurrence::new(self, number, times(*length, number), *length)
            }
            #[cfg(feature = "cron")]
            Timetable::Cron(calendar) => {
                let (start, end) = calendar.times_around(time);
                Occurrence::new(self, start.as_secs(), start, end - start)
            }
        }
    }

    /// Returns the period for which a call counts that another scheduler starts at `time`.
    pub(crate) fn slot_at(&self, time: Duration) -> Occurrence {
        let lead = match self {
            Timetable::Every(length) => MAX_CLOCK_DIFFERENCE.min(*length / 2),
            #[cfg(feature = "cron")]
            Timetable::Cron(_) => MAX_CLOCK_DIFFERENCE,
        };
        self.period_at(time + lead)
    }

    /// Returns how many periods begin from the scheduled time `start` on, and before the scheduled time `end`.
    pub(super) fn count(&self, start: Duration, end: Duration) -> u64 {
        match self {
            Timetable::Every(length) => whole_periods(end.saturating_sub(start), *length),
            #[cfg(feature = "cron")]
            Timetable::Cron(_) => {
                // A clock can jump by decades, and each period takes a search.
                const MAX_COUNT: usize = 10_000;
                let periods = std::iter::successors(Some(self.period_at(start)), |it| Some(it.next()));
                periods.take_while(|period| period.start < end).take(MAX_COUNT).count() as u64
            }
        }
    }

    pub(super) fn name(&self) -> String {
        match self {
            Timetable::Every(length) => format!("every {}ns", length.as_nanos()),
            #[cfg(feature = "cron")]
            Timetable::Cron(calendar) => format!("cron {calendar}"),
        }
    }
}

/// One period of a job: from a scheduled time to the next.
#[cfg_attr(not(feature = "cli"), allow(unreachable_pub))]
#[derive(Clone)]
pub struct Occurrence {
    timetable: Timetable,
    /// See [`Period::number`](crate::Period::number).
    pub number: u64,
    /// Its scheduled time.
    pub start: Duration,
    /// The next scheduled time.
    pub end: Duration,
    /// How long its record lives after the last call.
    pub record_life: Duration,
}

#[cfg_attr(not(feature = "cli"), allow(unreachable_pub))]
impl Occurrence {
    fn new(timetable: &Timetable, number: u64, start: Duration, length: Duration) -> Self {
        let record_life = (length * 2).max(MIN_RECORD_LIFE);
        Occurrence { timetable: timetable.clone(), number, start, end: start + length, record_life }
    }

    /// The name of its slot.
    pub fn slot(&self) -> String {
        match self.timetable {
            Timetable::Every(_) => self.number.to_string(),
            #[cfg(feature = "cron")]
            Timetable::Cron(_) => {
                let (date, time) = date_and_time(self.start.as_secs());
                format!("{date}T{time}Z")
            }
        }
    }

    /// The time until the next period.
    pub fn length(&self) -> Duration {
        self.end - self.start
    }

    /// See [`Period::date`](crate::Period::date).
    #[cfg(feature = "cli")]
    pub fn date(&self) -> String {
        date_and_time(self.local_start()).0
    }

    /// What the clocks of its zone show at its start, in seconds since they showed 1970.
    pub(super) fn local_start(&self) -> u64 {
        match &self.timetable {
            Timetable::Every(_) => self.start.as_secs(),
            #[cfg(feature = "cron")]
            Timetable::Cron(calendar) => calendar.local_seconds(self.start),
        }
    }

    /// The period before this one.
    pub fn previous(&self) -> Self {
        self.period_at(self.start.saturating_sub(Duration::from_nanos(1)))
    }

    pub(super) fn next(&self) -> Self {
        self.period_at(self.end)
    }

    /// Returns the first scheduled time at or after `time`.
    pub(super) fn first_start_from(&self, time: Duration) -> Duration {
        self.period_at(time.saturating_sub(Duration::from_nanos(1))).end
    }

    /// Returns the third scheduled time after its own, at which a call that is blocked gives up.
    pub fn end_of_wait(&self) -> Duration {
        self.next().next().end
    }

    pub(super) fn contains(&self, time: Duration) -> bool {
        (self.start..self.end).contains(&time)
    }

    /// Counts even periods from this one, because the command shifts long ones to the local time.
    fn period_at(&self, time: Duration) -> Self {
        match self.timetable {
            Timetable::Every(length) => {
                let (number, start) = if time >= self.start {
                    let later = whole_periods(time - self.start, length);
                    (self.number + later, self.start + times(length, later))
                } else {
                    let earlier = whole_periods(self.start - time - Duration::from_nanos(1), length) + 1;
                    (self.number.saturating_sub(earlier), self.start.saturating_sub(times(length, earlier)))
                };
                Occurrence { number, start, end: start + length, ..self.clone() }
            }
            #[cfg(feature = "cron")]
            Timetable::Cron(_) => self.timetable.period_at(time),
        }
    }
}

fn whole_periods(time: Duration, length: Duration) -> u64 {
    u64::try_from(time.as_nanos() / length.as_nanos()).expect("a period has at least a second")
}

fn times(length: Duration, count: u64) -> Duration {
    Duration::from_nanos_u128(length.as_nanos() * u128::from(count))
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
            let slot = |at| Timetable::Every(period).slot_at(at).number;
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
            let life = Timetable::Every(period).period_at(Duration::ZERO).record_life;
            assert!(life >= period + 2 * MAX_CLOCK_DIFFERENCE, "{period:?}");
        }
    }

    #[test]
    fn neighbors_of_a_shifted_period_are_shifted_too() {
        let secs = Duration::from_secs;
        let period = Occurrence {
            start: secs(990),
            end: secs(1_090),
            ..Timetable::Every(secs(100)).period_at(secs(1_000))
        };
        let found = [period.previous(), period.next()].map(|it| (it.number, it.start.as_secs()));
        assert_eq!(found, [(9, 890), (11, 1_090)]);
        for (time, start) in [(990, 990), (991, 1_090), (1_090, 1_090), (1_091, 1_190)] {
            assert_eq!(period.first_start_from(secs(time)), secs(start));
        }
    }
}
