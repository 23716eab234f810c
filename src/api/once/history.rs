//! The last ten periods of a job, as the nodes show them, and whether the job is overdue.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::try_join_all;

use super::OnceJob;
use super::period::Period;
use super::slot::Slot;
use super::status::JobStatus;
use super::timetable::{KEPT_PERIODS, Timetable};
use crate::api::lock::inspect::no_quorum;
use crate::error::InspectError;
use crate::protocol::schedule::ScheduleRecord;
use crate::protocol::text::printable;
use crate::protocol::wire::Answer;

/// The schedule of a periodic job, and its last ten periods. Returned by [`OnceJob::history`].
#[derive(Clone, Debug)]
pub struct JobHistory {
    schedule: String,
    periods: Vec<PeriodStatus>,
    next: Option<SystemTime>,
    read_at: SystemTime,
}

/// One period of a [`JobHistory`].
#[derive(Clone, Debug)]
pub struct PeriodStatus {
    period: Period,
    status: JobStatus,
    /// Whether a quorum knew the schedule at the start of the period. `None` if silent nodes would decide
    /// that.
    was_scheduled: Option<bool>,
}

/// What the nodes show for one period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeriodState {
    /// A node has its record.
    Done,
    /// It has no record, and a call holds its lock. That call runs the job, or waits for an earlier run.
    Running,
    /// It has no record, although the nodes knew the schedule at its start. The job has failed, or nobody has
    /// started it, unless the record was deleted or a server has restarted from an older snapshot.
    NoRecord,
    /// It has no record, but that proves nothing: the nodes did not know the schedule at its start, or may
    /// have evicted the record.
    Unknown,
}

/// Whether a job has run in time. Returned by [`JobHistory::health`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobHealth {
    /// The period that is due, or a later one, is done. Or the schedule is so new that no period is due yet.
    Ok,
    /// Neither this period, which is due, nor a later one is done.
    Overdue(Period),
    /// The nodes or this program cannot tell, for the reason in the string.
    Unknown(String),
}

impl OnceJob {
    /// Shows the last ten periods of the job with this name, as
    /// [`redlock jobs`](crate::guide::jobs#checking-that-jobs-run) does. Changes nothing. It uses the
    /// schedule that the job's calls have stored, and so needs no `cron` or `every`.
    ///
    /// Returns `None` if the nodes have no schedule: the job has named slots, nobody has called it for two
    /// periods and a week, or the nodes have lost their data. So alert on `None`, too.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # use std::time::Duration;
    /// # let redlock = redlock_quorum::testing::MemoryNodes::new(3).redlock();
    /// use redlock_quorum::JobHealth;
    ///
    /// let history = redlock.once("backup").history().await?;
    /// match history.map(|history| history.health(Duration::from_secs(3_600))) {
    ///     Some(JobHealth::Ok) => {}
    ///     problem => eprintln!("check the backup: {problem:?}"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// See [`InspectError`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub fn history(&self) -> impl Future<Output = Result<Option<JobHistory>, InspectError>> + Send + use<> {
        let job = self.clone();
        async move { job.read_history().await }
    }

    async fn read_history(&self) -> Result<Option<JobHistory>, InspectError> {
        self.shared_lock().check()?;
        let (context, config, key) =
            (&self.request.client.context, self.request.client.config(), self.schedule_key());
        let read = context.ask_all(config, &ScheduleRecord::read(&key)).await;
        if read.count(|answer| matches!(answer, Answer::Seen(_))) < config.quorum.majority() {
            return Err(no_quorum(context, read.report(config).about(&key)));
        }
        let Some(record) = ScheduleRecord::found_by(&key, &read) else { return Ok(None) };
        let now = self.now();
        let present = Timetable::named(&record.name).map(|timetable| timetable.period_at(now));
        let next = present.as_ref().map(|present| UNIX_EPOCH + present.end);
        let latest = present.into_iter().flat_map(|present| present.and_earlier().take(KEPT_PERIODS));
        let latest: Vec<_> = latest.collect();
        let periods = try_join_all(latest.iter().rev().map(async |period| {
            let status = self.inspect_slot(&Slot::Period(period.clone())).await?;
            let was_scheduled = record.was_known_at(period.start, &read, config.quorum);
            Ok::<_, InspectError>(PeriodStatus { period: Period::of(period), status, was_scheduled })
        }));
        let (schedule, periods) = (Timetable::in_words(&record.name), periods.await?);
        Ok(Some(JobHistory { schedule, periods, next, read_at: UNIX_EPOCH + now }))
    }
}

impl JobHistory {
    /// The stored schedule, such as `0 4 * * * UTC` or `every 5m`, not escaped.
    pub fn schedule(&self) -> &str {
        &self.schedule
    }

    /// The last ten periods, which end with the present one. Empty if this program cannot read the schedule,
    /// because it lacks its time zone or the feature `cron`.
    pub fn periods(&self) -> &[PeriodStatus] {
        &self.periods
    }

    /// The latest of these periods that is done.
    pub fn last_done(&self) -> Option<&PeriodStatus> {
        self.periods.iter().rfind(|period| period.status.is_done())
    }

    /// The next scheduled time. `None` if this program cannot read the schedule.
    pub fn next_time(&self) -> Option<SystemTime> {
        self.next
    }

    /// Whether the job was overdue when the history was read. The period that is *due* is the latest whose
    /// scheduled time is `grace` past, or else the oldest of the ten. So `grace` must exceed the delay and
    /// the time of a normal run.
    ///
    /// A run in progress does not count, because the waiters behind a run that hangs hold locks, too.
    pub fn health(&self, grace: Duration) -> JobHealth {
        let is_due = |period: &PeriodStatus| {
            self.read_at.duration_since(period.period.start()).is_ok_and(|age| age >= grace)
        };
        let from_due = &self.periods[self.periods.iter().rposition(is_due).unwrap_or(0)..];
        let Some(due) = from_due.first() else {
            return JobHealth::Unknown(format!(
                "this program cannot read the schedule {}: install tzdata, and enable the feature cron",
                printable(&self.schedule)
            ));
        };
        if from_due.iter().any(|period| period.status.is_done()) {
            return JobHealth::Ok;
        }
        // First, because the record of the schedule may have been evicted, too, and then looks new.
        if let Some(doubt) = &due.status.doubt {
            return JobHealth::Unknown(doubt.to_string());
        }
        match due.was_scheduled {
            Some(true) => JobHealth::Overdue(due.period),
            Some(false) => JobHealth::Ok,
            None => JobHealth::Unknown("too few nodes answer to tell whether the schedule is new".to_owned()),
        }
    }
}

impl PeriodStatus {
    /// Its scheduled time and its date.
    pub fn period(&self) -> Period {
        self.period
    }

    /// Whether it is done.
    pub fn state(&self) -> PeriodState {
        if self.status.is_done() {
            PeriodState::Done
        } else if self.status.lock().by_majority() {
            PeriodState::Running
        } else if self.was_scheduled == Some(true) && !self.status.is_unknown() {
            PeriodState::NoRecord
        } else {
            PeriodState::Unknown
        }
    }

    /// When and by whom it was done, and who holds its lock.
    pub fn status(&self) -> &JobStatus {
        &self.status
    }
}
