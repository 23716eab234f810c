//! The time zone in which the command counts the periods of `--every` above an hour. A *local time* is what the
//! clocks of the zone show, as a duration since they showed 1970.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::temporal::{DateTimeParser, DateTimePrinter};
use jiff::tz::{Offset, TimeZone};

#[derive(Clone)]
pub(crate) struct LocalZone {
    zone: TimeZone,
    /// A part of the stored name of the schedule.
    name: String,
}

impl LocalZone {
    /// Returns `None` if the zone has the clocks of UTC all year.
    ///
    /// A zone from a copied file has no name, so its offset in winter names it. In summer, other machines then take
    /// each of its periods to begin an hour later than it does.
    #[cfg(feature = "cli")]
    pub(crate) fn new(zone: TimeZone, now: Duration) -> Option<Self> {
        let [winter, summer] = offsets(&zone, now);
        let name = |zone| DateTimePrinter::new().time_zone_to_string(zone).ok();
        let name = name(&zone).unwrap_or_else(|| format!("{winter}"));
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

    /// Returns when the clocks show this local time. If they skip or repeat it, the earlier time is the safe one: a
    /// later start would let a missing record count in a ledger that began after the job has run.
    pub(super) fn earliest_at(&self, local: Duration) -> Duration {
        let time = self.zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(timestamp(local))).earlier();
        time.map_or(local, |time| Duration::from_secs(time.as_second().try_into().unwrap_or(0)))
    }

    /// Returns the offset from UTC in winter, in seconds.
    pub(super) fn standard_offset(&self, now: Duration) -> i32 {
        offsets(&self.zone, now)[0].seconds()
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

/// Rounds down to whole seconds.
pub(super) fn timestamp(time: Duration) -> Timestamp {
    let time = time.as_secs().try_into().ok().and_then(|seconds| Timestamp::from_second(seconds).ok());
    time.unwrap_or(Timestamp::MAX)
}

#[cfg(all(test, feature = "cli"))]
#[path = "local_tests.rs"]
mod tests;
