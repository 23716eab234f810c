//! When the periods of a job begin. All points in time are durations since 1970, on the wall clock.
//!
//! The names of slots and of timetables are stored data, so they cannot change.

#[cfg(feature = "cron")]
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, iter};

#[cfg(feature = "cron")]
use super::cron::Calendar;
#[cfg(feature = "cron")]
use super::local::LocalZone;
use crate::protocol::once::FOREVER;
use crate::protocol::text::date_and_time;

/// The minimum for a period, and for `remember`.
pub(crate) const MIN_TIME: Duration = Duration::from_secs(1);

/// Schedulers usually start jobs at full minutes. Slots change half a minute earlier, so the clocks of two
/// machines can differ by almost 30 s.
const MAX_CLOCK_DIFFERENCE: Duration = Duration::from_secs(30);

/// For how many periods a missing record counts, and so how many a history can show.
pub(super) const KEPT_PERIODS: usize = 10;

/// The record of a short period counts for at least this time, so that a machine with a slow clock still
/// finds it.
const MIN_RECORD_SPAN: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(crate) enum Timetable {
    Every(Duration),
    /// Periods of whole seconds on the clocks of a zone: the command's `--every` above an hour.
    #[cfg(feature = "cron")]
    Local(Duration, LocalZone),
    #[cfg(feature = "cron")]
    Cron(Arc<Calendar>),
}

impl Timetable {
    /// Returns the period that contains `time`.
    pub(crate) fn period_at(&self, time: Duration) -> Occurrence {
        self.period_after(time, Duration::ZERO)
    }

    /// Returns the period for which a call counts that another scheduler starts at `time`.
    pub(crate) fn slot_at(&self, time: Duration) -> Occurrence {
        match self {
            Timetable::Every(length) => self.period_after(time, MAX_CLOCK_DIFFERENCE.min(*length / 2)),
            #[cfg(feature = "cron")]
            _ => self.period_after(time, MAX_CLOCK_DIFFERENCE),
        }
    }

    fn period_after(&self, time: Duration, lead: Duration) -> Occurrence {
        match self {
            Timetable::Every(length) => self.numbered(whole_periods(time + lead, *length)),
            #[cfg(feature = "cron")]
            Timetable::Local(length, zone) => {
                self.numbered(whole_periods(zone.to_local(time) + lead, *length))
            }
            #[cfg(feature = "cron")]
            Timetable::Cron(_) => self.numbered((time + lead).as_secs()),
        }
    }

    /// Returns the period with this number. With `cron`, each second of a period stands for its number.
    fn numbered(&self, number: u64) -> Occurrence {
        let (number, [start, end]) = match self {
            Timetable::Every(length) => (number, [number, number + 1].map(|count| times(*length, count))),
            #[cfg(feature = "cron")]
            Timetable::Local(length, zone) => {
                (number, [number, number + 1].map(|count| zone.earliest_at(times(*length, count))))
            }
            #[cfg(feature = "cron")]
            Timetable::Cron(calendar) => {
                let (start, end) = calendar.times_around(Duration::from_secs(number));
                (start.as_secs(), [start, end])
            }
        };
        Occurrence { timetable: self.clone(), number, start, end }
    }

    /// Returns how many periods begin from the scheduled time `start` on, and before the scheduled time `end`.
    pub(super) fn count(&self, start: Duration, end: Duration) -> u64 {
        match self {
            Timetable::Every(length) => whole_periods(end.saturating_sub(start), *length),
            #[cfg(feature = "cron")]
            _ => {
                // A clock can jump by decades, and each period takes a search.
                const MAX_COUNT: usize = 10_000;
                let periods = iter::successors(Some(self.period_at(start)), |it| Some(it.next()));
                periods.take_while(|period| period.start < end).take(MAX_COUNT).count() as u64
            }
        }
    }

    /// Returns the name in the record of the schedule.
    pub(super) fn name(&self) -> String {
        match self {
            Timetable::Every(length) => format!("every {}ns", length.as_nanos()),
            #[cfg(feature = "cron")]
            Timetable::Local(length, zone) => format!("every {}ns {zone}", length.as_nanos()),
            #[cfg(feature = "cron")]
            Timetable::Cron(calendar) => format!("cron {calendar}"),
        }
    }

    /// The reverse of [`name`](Self::name). `None` if this program lacks the zone or the feature `cron`.
    pub(super) fn named(name: &str) -> Option<Self> {
        match name.split_once(' ')? {
            ("every", rest) => {
                let (nanos, zone) = rest.split_once("ns")?;
                // Any client can write a record.
                let allowed = MIN_TIME.as_nanos()..=FOREVER.as_duration().as_nanos();
                let length = Duration::from_nanos_u128(nanos.parse().ok().filter(|it| allowed.contains(it))?);
                match zone.trim_start() {
                    "" => Some(Timetable::Every(length)),
                    #[cfg(feature = "cron")]
                    zone => Some(Timetable::Local(length, LocalZone::parse(zone)?)),
                    #[cfg(not(feature = "cron"))]
                    _ => None,
                }
            }
            #[cfg(feature = "cron")]
            ("cron", text) => Some(Timetable::Cron(Calendar::parse(text).ok()?.into())),
            _ => None,
        }
    }

    /// Returns a stored name as users write that schedule, as far as this program can read it.
    pub(super) fn in_words(name: &str) -> String {
        match Timetable::named(name) {
            Some(timetable) => timetable.to_string(),
            None => name.strip_prefix("cron ").unwrap_or(name).to_owned(),
        }
    }

    /// Returns whether a stored name means this schedule. Machines can spell one schedule differently, as
    /// with `UTC` and `Etc/UTC`. If they replaced each other's record, it would always be new, and the job
    /// never overdue.
    #[cfg_attr(not(feature = "cron"), allow(unused_variables))]
    pub(super) fn has_name(&self, name: &str, now: Duration) -> bool {
        name == self.name()
            || Timetable::named(name).is_some_and(|other| match (self, &other) {
                #[cfg(feature = "cron")]
                (Timetable::Local(length, zone), Timetable::Local(other_length, other_zone)) => {
                    length == other_length && zone.agrees_with(other_zone, now)
                }
                #[cfg(feature = "cron")]
                (Timetable::Cron(calendar), Timetable::Cron(other)) => calendar.agrees_with(other, now),
                _ => false,
            })
    }
}

/// As users write it: `every 5m`, `every 1d Europe/Berlin` or `0 4 * * * UTC`.
impl fmt::Display for Timetable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Timetable::Every(length) => {
                let divides = |seconds: u128| length.as_nanos().is_multiple_of(seconds * 1_000_000_000);
                match [(86_400, "d"), (3_600, "h"), (60, "m")]
                    .into_iter()
                    .find(|(seconds, _)| divides(*seconds))
                {
                    Some((seconds, unit)) => {
                        write!(f, "every {}{unit}", u128::from(length.as_secs()) / seconds)
                    }
                    None => write!(f, "every {length:?}"),
                }
            }
            #[cfg(feature = "cron")]
            Timetable::Local(length, zone) => write!(f, "{} {zone}", Timetable::Every(*length)),
            #[cfg(feature = "cron")]
            Timetable::Cron(calendar) => calendar.fmt(f),
        }
    }
}

/// One period of a job: from a scheduled time to the next.
#[cfg_attr(not(feature = "cli"), allow(unreachable_pub))]
#[derive(Clone)]
pub struct Occurrence {
    pub(super) timetable: Timetable,
    /// See [`Period::number`](crate::Period::number).
    pub number: u64,
    /// Its scheduled time.
    pub start: Duration,
    /// The next scheduled time.
    pub end: Duration,
}

#[cfg_attr(not(feature = "cli"), allow(unreachable_pub))]
impl Occurrence {
    /// The name of its slot.
    pub fn slot(&self) -> String {
        if self.is_of_cron() {
            let (date, time) = date_and_time(self.start.as_secs());
            return format!("{date}T{time}Z");
        }
        self.number.to_string()
    }

    /// The time until the next period.
    pub fn length(&self) -> Duration {
        self.end.saturating_sub(self.start)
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
            Timetable::Local(length, _) => times(*length, self.number).as_secs(),
            #[cfg(feature = "cron")]
            Timetable::Cron(calendar) => calendar.local_seconds(self.start),
        }
    }

    /// The period before this one.
    pub fn previous(&self) -> Self {
        self.timetable.numbered(self.number.saturating_sub(1))
    }

    /// Returns this period and all before it, back to 1970.
    pub(super) fn and_earlier(self) -> impl Iterator<Item = Self> {
        iter::successors(Some(self), |period| (period.number > 0).then(|| period.previous()))
    }

    pub(super) fn next(&self) -> Self {
        self.timetable.numbered(if self.is_of_cron() { self.end.as_secs() } else { self.number + 1 })
    }

    /// Returns the first scheduled time at or after `time`.
    pub(super) fn first_start_from(&self, time: Duration) -> Duration {
        self.timetable.period_at(time.saturating_sub(Duration::from_nanos(1))).end
    }

    /// Returns the third scheduled time after its own, at which a call that is blocked gives up.
    pub fn end_of_wait(&self) -> Duration {
        self.next().next().end
    }

    /// Returns for how long from its start a missing record proves that it has not run. For an hourly job at
    /// 14:00, that is until 24:00.
    pub(super) fn record_span(&self) -> Duration {
        let tenth_time = (1..KEPT_PERIODS).fold(self.clone(), |period, _| period.next()).end;
        tenth_time.saturating_sub(self.start).clamp(MIN_RECORD_SPAN, FOREVER.as_duration())
    }

    pub(super) fn contains(&self, time: Duration) -> bool {
        (self.start..self.end).contains(&time)
    }

    fn is_of_cron(&self) -> bool {
        match self.timetable {
            #[cfg(feature = "cron")]
            Timetable::Cron(_) => true,
            _ => false,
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

    #[test]
    fn missing_record_counts_for_ten_periods_and_at_least_ten_minutes() {
        for (period, span) in [(1, 600), (60, 600), (61, 610), (86_400, 864_000)] {
            let period =
                Timetable::Every(Duration::from_secs(period)).period_at(Duration::from_secs(1 << 30));
            assert_eq!(period.record_span(), Duration::from_secs(span));
        }
    }

    #[test]
    fn stored_name_is_shown_as_users_write_it_unless_it_is_invalid() {
        for (name, words) in [
            ("every 300000000000ns", "every 5m"),
            ("every 86400000000000ns", "every 1d"),
            ("every 1500000000ns", "every 1.5s"),
        ] {
            assert_eq!(Timetable::in_words(name), words);
            assert_eq!(Timetable::named(name).expect("valid").name(), name);
        }
        for name in
            ["", "every 0ns", "every 1000000000ns No/Where", &format!("every {}ns", u128::MAX), "cron x"]
        {
            assert!(Timetable::named(name).is_none(), "{name}");
        }
    }
}
