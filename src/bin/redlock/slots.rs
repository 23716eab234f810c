//! Finds the slot of a job: from the time for `--cron` and `--every`, or from the name of its lock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use redlock_quorum::internal::{Occurrence, parse_slot_lock, period_in_zone, period_of_cron, printable};
use redlock_quorum::{InspectError, Inspection, JobStatus, OnceJob, Redlock};

use crate::exit::CommandError;

/// Schedules with longer periods use the local time. They would be skipped on the day on which the clocks are
/// changed, if their periods were counted in UTC.
const MAX_UTC_PERIOD: Duration = Duration::from_secs(3_600);

/// Common values of `TZ` for which the fallback to UTC is right.
const UTC_ALIASES: [&str; 4] = ["UTC", "Etc/UTC", "GMT", "Etc/GMT"];

/// Reads the wall clock.
pub(crate) fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

pub(crate) fn seconds_since_1970(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Reads the schedule of `--cron`, and returns its slot at this moment.
pub(crate) fn present_occurrence(schedule: &str) -> Result<Occurrence, String> {
    period_of_cron(since_1970(), schedule).map_err(|error| format!("must be {}", error.bound()))
}

/// Returns the slot of `--every` at this moment.
pub(crate) fn present_period(length: Duration) -> Occurrence {
    if length <= MAX_UTC_PERIOD {
        return period_in_zone(since_1970(), length, TimeZone::UTC);
    }
    // Local periods have whole seconds. This is part of the data format.
    period_in_zone(since_1970(), Duration::from_secs(length.as_secs()), TimeZone::system())
}

/// Fails if `--every` would count its periods in another zone than the one that is configured. A machine with
/// the right zone would then run the job a second time.
pub(crate) fn check_time_zone(every: Option<Duration>) -> Result<(), CommandError> {
    if every.is_none_or(|period| period <= MAX_UTC_PERIOD) {
        return Ok(());
    }
    let Some(problem) = unknown_zone().or_else(ignored_file) else { return Ok(()) };
    Err(CommandError(format!("--every counts periods above 1h in local time, but {problem}")))
}

/// Bundled time zones would avoid this problem, but would shift the slots of existing jobs.
fn unknown_zone() -> Option<String> {
    let zone = std::env::var_os("TZ")?;
    let zone = zone.to_string_lossy();
    let is_unknown = TimeZone::try_system().is_err() && !UTC_ALIASES.contains(&zone.trim_start_matches(':'));
    is_unknown.then(|| {
        format!("TZ is {}, and this time zone was not found: install tzdata, or correct TZ", printable(&zone))
    })
}

/// If the file is a link, jiff takes the zone from the name of its target, and reads no file for `UTC`. So it
/// misses a zone that is mounted over that target. Using the file would shift the slots of existing jobs.
fn ignored_file() -> Option<String> {
    const MONTH: Duration = Duration::from_secs(30 * 86_400);
    let path = zone_file()?;
    let zone = TimeZone::tzif(&path, &std::fs::read(&path).ok()?).ok()?;
    let now = ZonedDateTime::now();
    // A whole year, or London over UTC would work all winter, and begin to fail in spring.
    let times = (0..12).map(|months| now.timestamp() + MONTH * months);
    let mut offsets = times.map(|time| (zone.to_offset(time), now.time_zone().to_offset(time)));
    let (of_file, of_link) = offsets.find(|(of_file, of_link)| of_file != of_link)?;
    Some(format!(
        "{} has the offset {of_file}, and the zone that it links to has {of_link}: set TZ to the name of your \
         zone, such as Europe/London",
        printable(&path)
    ))
}

/// Returns the file with the local time zone. `None` if `TZ` has a name or a rule instead.
fn zone_file() -> Option<String> {
    let Some(zone) = std::env::var_os("TZ") else { return Some("/etc/localtime".to_owned()) };
    let path = zone.to_str()?.trim_start_matches(':');
    path.starts_with('/').then(|| path.to_owned())
}

/// Checks a name that an operator has given together with a slot.
pub(crate) fn job_name(name: &[u8]) -> Result<&str, CommandError> {
    str::from_utf8(name).map_err(|_| CommandError("the name of a job must be UTF-8".to_owned()))
}

/// Returns the job if `lock` is the name of its lock: `once:NAME:SLOT`. The life of its record is unknown, so a
/// missing one is judged as with `--remember forever`.
pub(crate) fn job_of(redlock: &Redlock, lock: &str) -> Option<OnceJob> {
    parse_slot_lock(lock).map(|(name, slot)| redlock.once(name).slot(slot, Duration::MAX))
}

/// Also returns the state of the job, if this is the lock of a slot.
pub(crate) async fn inspect(
    redlock: &Redlock,
    lock: &[u8],
) -> Result<(Inspection, Option<JobStatus>), InspectError> {
    match std::str::from_utf8(lock).ok().and_then(|lock| job_of(redlock, lock)) {
        Some(job) => job.inspect().await.map(|status| (status.lock().clone(), Some(status))),
        None => Ok((redlock.mutex(lock).inspect().await?, None)),
    }
}
