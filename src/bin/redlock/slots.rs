//! Finds the slot of a job: from the time for `--every`, or from the name of its lock.

use std::sync::Once;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::ZonedDateTime;
use jiff::tz::TimeZone;
use redlock_quorum::internal::{parse_slot_lock, printable, slot_number};
use redlock_quorum::{InspectError, Inspection, JobStatus, OnceJob, Redlock};

use crate::messages::warn;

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
    static ZONE_CHECK: Once = Once::new();
    let now = ZonedDateTime::now();
    ZONE_CHECK.call_once(|| {
        warn_of_unknown_zone();
        warn_of_ignored_file(&now);
    });
    let local_seconds = now.timestamp().as_second() + i64::from(now.offset().seconds());
    // Local periods have whole seconds. This is part of the data format.
    let period = Duration::from_secs(period.as_secs());
    slot_number(Duration::from_secs(local_seconds.unsigned_abs()), period)
}

/// Bundled time zones would avoid this problem, but would shift the slots of existing jobs.
fn warn_of_unknown_zone() {
    let Some(zone) = std::env::var_os("TZ") else { return };
    let zone = zone.to_string_lossy();
    if TimeZone::try_system().is_err() && !UTC_ALIASES.contains(&zone.trim_start_matches(':')) {
        warn(format_args!(
            "TZ is {}, but this time zone was not found, so --every counts in UTC. A machine that finds it \
             can run the job a second time: install tzdata, or correct TZ",
            printable(&zone)
        ));
    }
}

/// If the file is a link, jiff takes the zone from the name of its target, and reads no file for `UTC`. So it
/// misses a zone that is mounted over that target. Using the file would shift the slots of existing jobs.
fn warn_of_ignored_file(now: &ZonedDateTime) {
    let Some(path) = zone_file() else { return };
    let Ok(bytes) = std::fs::read(&path) else { return };
    let Ok(zone) = TimeZone::tzif(&path, &bytes) else { return };
    let offset = zone.to_offset(now.timestamp());
    if offset != now.offset() {
        warn(format_args!(
            "{} has the offset {offset}, but --every counts in UTC{}, because it uses only the name of the \
             zone that this file links to. A machine in UTC{offset} can run the job a second time: set TZ to \
             the name of your zone, such as Europe/London",
            printable(&path),
            now.offset()
        ));
    }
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
