//! What the work of a periodic job can know about its slot.

use std::time::{SystemTime, UNIX_EPOCH};

use super::timetable::Occurrence;
use crate::protocol::text::date_and_time;

/// The period for which [`run_on_schedule`](crate::OnceJob::run_on_schedule) runs a job, or to which
/// [`pin_period`](crate::OnceJob::pin_period) has pinned it. Take dates from here, and not from the clock: a
/// run can start late, and outlast its period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Period {
    number: u64,
    start: SystemTime,
    local_start: u64,
}

impl Period {
    pub(super) fn of(period: &Occurrence) -> Self {
        Period { number: period.number, start: UNIX_EPOCH + period.start, local_start: period.local_start() }
    }

    /// With `cron`, the Unix time of its [start](Period::start). With [`every`](crate::OnceJob::every), how
    /// many periods have passed between 1970 and this one. It is the same on all machines and in each retry,
    /// so it suits an idempotency key.
    pub fn number(self) -> u64 {
        self.number
    }

    /// Its scheduled time, such as 14:00:00 UTC for an hourly job.
    pub fn start(self) -> SystemTime {
        self.start
    }

    /// The date of its [start](Period::start) as `YYYY-MM-DD`: in the zone of `cron`, and with
    /// [`every`](crate::OnceJob::every) in UTC.
    pub fn date(self) -> String {
        date_and_time(self.local_start).0
    }
}
