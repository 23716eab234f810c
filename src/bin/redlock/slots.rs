//! Finds the slot of a job: from the time for `--every`, or from the name of its lock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use redlock_quorum::internal::{parse_slot_lock, printable, slot_number};
use redlock_quorum::{InspectError, Inspection, JobStatus, OnceJob, Redlock};

use crate::exit::CommandError;

/// Schedules with longer periods use the local time. They would be skipped on the day on which the clocks are
/// changed, if their periods were counted in UTC.
pub(crate) const MAX_UTC_PERIOD: Duration = Duration::from_secs(3_600);

/// Common values of `TZ` for which the fallback to UTC is right.
const UTC_ALIASES: [&str; 4] = ["UTC", "Etc/UTC", "GMT", "Etc/GMT"];

/// Returns the slot of `--every` at this moment.
pub(crate) fn period_number(period: Duration) -> u128 {
    if period <= MAX_UTC_PERIOD {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        return slot_number(since_1970, period);
    }
    let now = ZonedDateTime::now();
    let local_seconds = now.timestamp().as_second() + i64::from(now.offset().seconds());
    // Local periods have whole seconds. This is part of the data format.
    let period = Duration::from_secs(period.as_secs());
    slot_number(Duration::from_secs(local_seconds.unsigned_abs()), period)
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

/// Returns the job if `lock` is the name of its lock: `once:NAME:SLOT`.
pub(crate) fn job_of(redlock: &Redlock, lock: &str) -> Option<OnceJob> {
    parse_slot_lock(lock).map(|(name, slot)| redlock.once(name).slot(slot))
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
