//! The time zone in which the command counts the periods of `--every` above an hour. A *local time* is what
//! the clocks of the zone show, as a duration since they showed 1970.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};

#[derive(Clone)]
pub(crate) struct LocalZone {
    zone: TimeZone,
    /// A part of the stored name of the schedule.
    name: String,
}

impl LocalZone {
    /// Returns `None` if the zone has the clocks of UTC all year.
    ///
    /// A zone from a copied file has no name, so its offset in winter names it. In summer, other machines
    /// then take each of its periods to begin an hour later than it does.
    #[cfg(feature = "cli")]
    pub(crate) fn new(zone: TimeZone, now: Duration) -> Option<Self> {
        let [winter, summer] = offsets(&zone, now);
        let name = jiff::fmt::temporal::DateTimePrinter::new().time_zone_to_string(&zone);
        let name = name.unwrap_or_else(|_| winter.to_string());
        (!winter.is_zero() || !summer.is_zero()).then_some(LocalZone { zone, name })
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let zone = DateTimeParser::new().parse_time_zone(name).ok().filter(|zone| !zone.is_unknown())?;
        Some(LocalZone { zone, name: name.to_owned() })
    }

    pub(super) fn to_local(&self, time: Duration) -> Duration {
        let offset = self.zone.to_offset(timestamp(time)).seconds();
        Duration::from_secs(time.as_secs().saturating_add_signed(offset.into()))
    }

    /// Returns when the clocks first show this local time, or skip it. A later start would let a missing
    /// record count in a ledger that began after the job has run.
    pub(super) fn earliest_at(&self, local: Duration) -> Duration {
        let time = self.zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(timestamp(local)));
        let Ok(mut earliest) = time.earlier() else { return local };
        if let AmbiguousOffset::Gap { .. } = time.offset() {
            earliest = self.zone.following(earliest).next().map_or(earliest, |change| change.timestamp());
        }
        Duration::from_secs(earliest.as_second().try_into().unwrap_or(0))
    }

    /// Returns whether both can be the same zone. A name that is an offset says nothing about the summer.
    pub(super) fn agrees_with(&self, other: &LocalZone, now: Duration) -> bool {
        if [self, other].iter().any(|zone| zone.name.starts_with(['+', '-'])) {
            return offsets(&self.zone, now)[0] == offsets(&other.zone, now)[0];
        }
        have_same_clocks(&self.zone, &other.zone, now)
    }
}

impl fmt::Display for LocalZone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Returns the offsets in the January and the July of this year, the smaller one first.
fn offsets(zone: &TimeZone, now: Duration) -> [Offset; 2] {
    const HALF_YEAR: u64 = 31_556_952 / 2;
    let new_year = now.as_secs() - now.as_secs() % (2 * HALF_YEAR);
    let mut offsets =
        [0, HALF_YEAR].map(|later| zone.to_offset(timestamp(Duration::from_secs(new_year + later))));
    offsets.sort();
    offsets
}

/// Compares the offsets on each day from a year before `now` to a year after it.
pub(super) fn have_same_clocks(one: &TimeZone, other: &TimeZone, now: Duration) -> bool {
    const DAY: Duration = Duration::from_hours(24);
    let mut times = (0..=2 * 366).map(|days| timestamp((now + DAY * days).saturating_sub(DAY * 366)));
    times.all(|time| one.to_offset(time) == other.to_offset(time))
}

/// Rounds down to whole seconds.
pub(super) fn timestamp(time: Duration) -> Timestamp {
    let time = time.as_secs().try_into().ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.unwrap_or(Timestamp::MAX)
}

#[cfg(all(test, feature = "cli"))]
#[path = "local_tests.rs"]
mod tests;
