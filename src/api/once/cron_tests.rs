//! The meaning of expressions. Their times name slots, so a difference here is a change of the data format.

use super::*;

/// The rules of Europe/Berlin, so that these tests need no tzdata. In 2027, the clocks change on 28 March and on
/// 31 October, at 01:00 UTC.
const BERLIN: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

fn calendar(expression: &str, zone: &str) -> Calendar {
    let calendar = Calendar::parse(&format!("{expression} UTC")).expect("a valid expression");
    Calendar { zone: TimeZone::posix(zone).expect("a rule"), ..calendar }
}

fn at(time: &str) -> Duration {
    let time: Timestamp = format!("{time}:00Z").parse().expect("a time");
    Duration::from_secs(time.as_second().unsigned_abs())
}

/// Checks that these times in UTC follow each other, and are found from each end of their periods.
fn assert_times(expression: &str, zone: &str, times: &str) {
    let calendar = calendar(expression, zone);
    let times: Vec<_> = times.split(' ').collect();
    for pair in times.windows(2) {
        let (start, end) = (at(pair[0]), at(pair[1]));
        for time in [start, start + (end - start) / 2, end - Duration::from_nanos(1)] {
            assert_eq!(calendar.times_around(time), (start, end), "{expression}: {pair:?}");
        }
    }
}

#[test]
fn expressions_keep_their_meaning() {
    for (expression, times) in [
        ("@hourly", "2027-01-08T23:00 2027-01-09T00:00 2027-01-09T01:00"),
        ("@daily", "2027-01-08T00:00 2027-01-09T00:00"),
        ("@weekly", "2027-01-03T00:00 2027-01-10T00:00"),
        ("@monthly", "2027-01-01T00:00 2027-02-01T00:00 2027-03-01T00:00"),
        ("@yearly", "2027-01-01T00:00 2028-01-01T00:00"),
        ("*/45 * * * *", "2027-01-08T00:00 2027-01-08T00:45 2027-01-08T01:00"),
        ("*/60 */24 * * *", "2027-01-08T00:00 2027-01-09T00:00"),
        ("10-30/15 8,17 * * *", "2027-01-08T08:10 2027-01-08T08:25 2027-01-08T17:10"),
        ("30 6 * * MON-FRI", "2027-01-07T06:30 2027-01-08T06:30 2027-01-11T06:30"),
        ("0 0 * * sat-sun", "2027-01-09T00:00 2027-01-10T00:00 2027-01-16T00:00"),
        ("0 0 * * 0", "2027-01-03T00:00 2027-01-10T00:00"),
        ("0 0 * * 7", "2027-01-03T00:00 2027-01-10T00:00"),
        ("0 0 * * */3", "2027-01-03T00:00 2027-01-06T00:00 2027-01-09T00:00 2027-01-10T00:00"),
        ("0 0 */10 * *", "2027-01-21T00:00 2027-01-31T00:00 2027-02-01T00:00 2027-02-11T00:00"),
        ("0 0 1 */5 *", "2027-01-01T00:00 2027-06-01T00:00 2027-11-01T00:00 2028-01-01T00:00"),
        ("0 0 13 * FRI", "2027-01-08T00:00 2027-01-13T00:00 2027-01-15T00:00"),
        ("0 0 1-7 * +MON", "2027-01-04T00:00 2027-02-01T00:00"),
        ("0 0 31 * ?", "2027-01-31T00:00 2027-03-31T00:00"),
        ("0 0 29 FEB *", "2096-02-29T00:00 2104-02-29T00:00"),
        ("0 0 L * *", "2027-01-31T00:00 2027-02-28T00:00"),
        ("0 0 1W * *", "2027-04-01T00:00 2027-05-03T00:00"),
        ("0 0 * * FRI#2", "2027-01-08T00:00 2027-02-12T00:00"),
        ("0 0 * * 5L", "2027-01-29T00:00 2027-02-26T00:00"),
    ] {
        assert_times(expression, "UTC0", times);
    }
}

#[test]
fn fixed_times_run_once_when_the_clocks_change_and_others_follow_the_clock() {
    for (expression, times) in [
        ("30 2 * * *", "2027-03-27T01:30 2027-03-28T01:00 2027-03-29T00:30"),
        ("30 2 * * *", "2027-10-30T00:30 2027-10-31T00:30 2027-11-01T01:30"),
        ("30 2,14 * * *", "2027-03-27T13:30 2027-03-28T01:00 2027-03-28T12:30"),
        ("30 2,14 * * *", "2027-10-30T12:30 2027-10-31T00:30 2027-10-31T13:30"),
        ("0,30 2,3 * * *", "2027-03-27T02:30 2027-03-28T01:00 2027-03-28T01:30 2027-03-29T00:00"),
        ("30 * * * *", "2027-03-28T00:30 2027-03-28T01:30 2027-03-28T02:30"),
        ("30 * * * *", "2027-10-30T23:30 2027-10-31T00:30 2027-10-31T01:30 2027-10-31T02:30"),
        ("0 */2 * * *", "2027-03-27T23:00 2027-03-28T02:00"),
        ("0 */2 * * *", "2027-10-30T22:00 2027-10-31T00:00 2027-10-31T01:00 2027-10-31T03:00"),
        ("@daily", "2027-03-27T23:00 2027-03-28T22:00"),
    ] {
        assert_times(expression, BERLIN, times);
    }
}

/// If the search backwards disagreed with the search forwards, a late call would get another slot than a
/// punctual one.
#[test]
fn all_times_of_a_period_find_the_same_period_around_a_change_of_the_clocks() {
    const STEP: Duration = Duration::from_mins(10);
    let midnight = "AAA4BBB,M9.1.6/24,M4.1.6/24";
    let half_an_hour = "AAA-10:30BBB-11,M10.1.0,M4.1.0";
    for (zone, days) in [
        (BERLIN, ["2027-03-27", "2027-10-30"]),
        (midnight, ["2027-04-03", "2027-09-04"]),
        (half_an_hour, ["2027-04-03", "2027-10-02"]),
    ] {
        for expression in
            ["@daily", "15,45 0-3,23 * * *", "*/20 2 * * *", "*/20 * * * *", "30 2 * * SUN", "0 */2 * * *"]
        {
            let calendar = calendar(expression, zone);
            for begin in days.map(|day| at(&format!("{day}T00:00"))) {
                let mut period = calendar.times_around(begin);
                for time in (0..300).map(|step| begin + STEP * step) {
                    while time >= period.1 {
                        period = (period.1, calendar.times_around(period.1).1);
                    }
                    assert_eq!(calendar.times_around(time), period, "{expression} in {zone} at {time:?}");
                }
            }
        }
    }
}

#[test]
fn unclear_schedule_is_refused_with_its_cause() {
    let long = format!("{}0 * * * * UTC", "0,".repeat(MAX_BYTES / 2));
    for (schedule, cause) in [
        ("", "five fields"),
        ("0 3 * * *", "The time zone or a field is missing"),
        ("0 3 * * MON", "and then a time zone"),
        ("@daily", "and then a time zone"),
        ("0 0 3 * * *", "five fields"),
        ("0 0 3 * * * UTC", "no field for seconds"),
        ("CRON_TZ=UTC 0 3 * * *", "and then a time zone"),
        ("0 3 * * * +02:00", "and then a time zone"),
        ("0 3 * * * Europe/Nowhere", "install tzdata"),
        ("0 3 * * * Etc/Unknown", "was not found"),
        ("0 3 * * * Europe/../localtime", "was not found"),
        ("0 3 * * * localtime", "the same on all machines"),
        ("@daily LocalTime", "the same on all machines"),
        ("@reboot UTC", "@reboot is not supported"),
        ("@often UTC", "five fields"),
        ("60 3 * * * UTC", "out of bounds"),
        ("*/0 * * * * UTC", "zero"),
        ("*/90 * * * * UTC", "step above 60 in the minute"),
        ("0 1,0-23/36 * * * UTC", "step above 24 in the hour"),
        ("0 0 */45 * * UTC", "step above 31"),
        ("0 0 * * */14 UTC", "step above 7"),
        ("0 0 */2 * MON UTC", "some crons"),
        ("0 0 1-31/2 * MON UTC", "some crons"),
        ("0 0 1 * */2 UTC", "some crons"),
        ("0 0 30 2 * UTC", "a date that exists"),
        (&long, "at most 900 bytes"),
    ] {
        let error = Calendar::parse(schedule).err().unwrap_or_else(|| panic!("{schedule} is accepted"));
        assert!(error.field() == "cron" && error.bound().contains(cause), "{schedule}: {error}");
    }
}
