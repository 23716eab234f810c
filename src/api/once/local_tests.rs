//! Periods on the clocks of a zone.

use super::*;
use crate::api::once::timetable::Timetable;

const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

fn time(text: &str) -> Duration {
    Duration::from_secs(text.parse::<Timestamp>().expect("a time").as_second().unsigned_abs())
}

fn every(hours: u64, zone: TimeZone) -> Timetable {
    let zone = LocalZone::new(zone, time("2027-01-08T12:00:00Z")).expect("not UTC");
    Timetable::Local(Duration::from_hours(hours), zone)
}

fn rule(text: &str) -> TimeZone {
    TimeZone::posix(text).expect("a rule")
}

#[test]
fn local_period_begins_with_the_offset_of_its_own_start() {
    for (now, hours, start) in [
        ("2027-01-08T12:00:00Z", 24, "2027-01-07T23:00:00Z"),
        ("2027-03-28T12:00:00Z", 24, "2027-03-27T23:00:00Z"),
        ("2027-10-31T12:00:00Z", 24, "2027-10-30T22:00:00Z"),
        // It is 02:30 for the second time.
        ("2027-10-31T01:30:00Z", 2, "2027-10-31T00:00:00Z"),
        // The slot is that of 02:00:15, although the clocks skip to 03:00.
        ("2027-03-28T00:59:45Z", 3, "2027-03-27T23:00:00Z"),
        // The clocks skip 02:00, at which this period would begin.
        ("2027-03-28T01:30:00Z", 2, "2027-03-28T01:00:00Z"),
    ] {
        let period = every(hours, rule(BERLIN)).slot_at(time(now));
        assert_eq!(period.start, time(start), "{now}");
        assert_eq!((period.previous().end, period.next().start), (period.start, period.end), "{now}");
    }
}

#[test]
fn zones_with_the_same_clocks_are_one_schedule_with_tzdata() {
    let file = std::fs::read("/usr/share/zoneinfo/Europe/Berlin").expect("tzdata");
    let named = |name| TimeZone::get(name).expect("tzdata");
    let (own, now) = (every(24, named("Europe/Berlin")), time("2027-07-08T12:00:00Z"));
    for (other, is_same) in [
        (every(24, named("Europe/Paris")), true),
        (every(24, rule(BERLIN)), true),
        (every(24, TimeZone::tzif("Europe/Berlin", &file).expect("a zone")), true),
        (every(24, named("Europe/London")), false),
        (every(24, named("Africa/Lagos")), false),
        (Timetable::named("every 86400000000000ns +01").expect("an offset"), true),
        (every(12, named("Europe/Berlin")), false),
        (Timetable::Every(Duration::from_hours(24)), false),
    ] {
        assert_eq!(own.has_name(&other.name(), now), is_same, "{other}");
    }
}
