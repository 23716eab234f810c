//! A cron expression with its time zone. `croner` finds the times, and this module refuses what does not mean
//! the same to every reader and on every machine.
//!
//! The times are the names of slots, and so stored data. `cron_tests.rs` pins them.

use std::fmt;
use std::time::Duration;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use super::local::{have_same_clocks, timestamp};
use crate::error::SettingsError;
use crate::protocol::text::printable;

/// The record of a schedule contains the expression, and a node shows only the first 1 024 bytes of a value.
const MAX_BYTES: usize = 900;

/// The fields, and how many values each has.
const FIELDS: [(&str, u32); 5] =
    [("minute", 60), ("hour", 24), ("day of the month", 31), ("month", 12), ("weekday", 7)];

const FORMAT: &str = "five fields or a name such as @daily, and then a time zone, as in \"30 6 * * MON-FRI \
                      Europe/Berlin\" or \"@daily UTC\"";

pub(crate) struct Calendar {
    cron: Cron,
    zone: TimeZone,
}

impl Calendar {
    pub(crate) fn parse(text: &str) -> Result<Self, SettingsError> {
        Calendar::read(text).map_err(|bound| SettingsError::new("cron", text, format_args!("{bound}")))
    }

    /// The error says what the text must be.
    fn read(text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("at most {MAX_BYTES} bytes"));
        }
        let words: Vec<_> = text.split_whitespace().collect();
        let (fields, zone) = match words[..] {
            [name, zone] if name.starts_with('@') => (&words[..1], zone),
            [_, _, _, _, _, zone] if zone.starts_with(char::is_alphabetic) => (&words[..5], zone),
            _ if words.len() < 6 => return Err(format!("{FORMAT}. The time zone or a field is missing")),
            _ => {
                return Err(format!(
                    "{FORMAT}. The zone is a name at the end, and there is no field for seconds or years"
                ));
            }
        };
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
        // The default skips `30 2,14 * * *` once in spring, and repeats it in autumn.
        let cron = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build().parse(&fields.join(" "));
        let cron = cron.map_err(|error| format!("{FORMAT}. {}", printable(&error.to_string())))?;
        check_steps(fields)?;
        let calendar = Calendar { cron, zone: find_zone(zone)? };
        // Without a year, an expression that has one time has ever more.
        match calendar.cron.find_next_occurrence(&calendar.in_zone(Duration::ZERO), false) {
            Ok(_) => Ok(calendar),
            Err(_) => Err("a schedule with a date that exists".to_owned()),
        }
    }

    /// Returns the latest scheduled time at or before `time`, and the first one after it.
    pub(super) fn times_around(&self, time: Duration) -> (Duration, Duration) {
        let since_1970 = |time: Timestamp| Duration::from_secs(time.as_second().try_into().unwrap_or(0));
        let time = self.in_zone(time);
        // The search fails only after the year 5000.
        let start =
            self.cron.find_previous_occurrence(&time, true).map_or(Timestamp::MIN, |it| it.timestamp());
        let end = self.cron.find_next_occurrence(&time, false).map_or(Timestamp::MAX, |it| it.timestamp());
        (since_1970(start), since_1970(end))
    }

    /// Returns what the clocks of the zone show at `time`, in seconds since they showed 1970.
    pub(super) fn local_seconds(&self, time: Duration) -> u64 {
        time.as_secs().saturating_add_signed(self.in_zone(time).offset().seconds().into())
    }

    /// Returns whether both have the same times in the years around `now`.
    pub(super) fn agrees_with(&self, other: &Calendar, now: Duration) -> bool {
        self.cron == other.cron && have_same_clocks(&self.zone, &other.zone, now)
    }

    fn in_zone(&self, time: Duration) -> ZonedDateTime {
        ZonedDateTime::new(timestamp(time), self.zone.clone())
    }
}

/// Whitespace, case and the names of months and weekdays make no difference.
impl fmt::Display for Calendar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.cron.as_str(), self.zone.iana_name().unwrap_or_default())
    }
}

fn check_steps(fields: &[&str]) -> Result<(), String> {
    for (field, (name, values)) in fields.iter().zip(FIELDS) {
        let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u32>().ok());
        if let Some(step) = steps.find(|step| *step > values) {
            return Err(format!(
                "without a step above {values} in the {name}: cron counts only within a field, so /{step} \
                 matches once in each cycle. For even periods, use every"
            ));
        }
    }
    let is_restricted = |field: &str| !matches!(field, "*" | "?");
    match *fields {
        [_, _, day, _, weekday]
            if is_restricted(day)
                && is_restricted(weekday)
                && (day.contains('/') || weekday.contains('*')) =>
        {
            Err("without a step in the day of the month or the weekday if it has both: some crons then need \
                 both to match, and others only one"
                .to_owned())
        }
        _ => Ok(()),
    }
}

fn find_zone(name: &str) -> Result<TimeZone, String> {
    // Both are files of the tzdata that link to a zone of this machine's choice.
    if ["localtime", "posixrules"].iter().any(|local| name.eq_ignore_ascii_case(local)) {
        return Err("in a zone that is the same on all machines, such as Europe/Berlin or UTC".to_owned());
    }
    TimeZone::get(name).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
        format!(
            "{FORMAT}. The zone {} was not found: correct it, or install tzdata, which only UTC does not need",
            printable(name)
        )
    })
}

#[cfg(test)]
#[path = "cron_tests.rs"]
mod tests;
