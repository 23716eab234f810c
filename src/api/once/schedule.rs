//! A job that starts itself in each period.
//!
//! Each attempt is an ordinary call of the job, which waits for the locks until its period ends. A second loop
//! reports the periods without a run. It is separate, because the first one stands still while a run hangs.
//!
//! Both loops follow the wall clock, also backwards. Otherwise, a clock that was ahead would stop the job in
//! silence after its correction.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::join_all;

use super::OnceJob;
use super::outcome::{Once, Skipped};
use super::slot::{since_1970, start_of};
use super::success::JobResult;
use crate::api::lock::guard::Owner;
use crate::api::lock::handle::LockHandle;
use crate::client::Client;
use crate::error::{AcquireError, RunError, SettingsError};
use crate::monitoring::count_missed_periods;
use crate::protocol::text::{in_utc, printable};
use crate::system::clock::sleep_until;
use crate::system::runtime;
use crate::system::sync::lock;

/// The backoff doubles between these limits. Short periods have shorter ones, so that several attempts fit.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// Timers do not follow a change of the wall clock, so a long sleep reads it again after this time.
const MAX_SLEEP: Duration = Duration::from_secs(30);

/// How often a period is inspected whose run has outlasted it.
const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// Limits the memory of a schedule that misses periods all the time.
const MAX_DONE_RANGES: usize = 1_000;

/// The period for which [`run_on_schedule`](OnceJob::run_on_schedule) runs a job. Take dates from here, and not
/// from the clock: a run can start late, and outlast its period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Period {
    number: u64,
    start: SystemTime,
}

impl Period {
    /// How many periods have passed between 1970 and this one. It is the same on all machines and in each
    /// retry, so it suits an idempotency key. It is also the name of the [slot](OnceJob::slot).
    pub fn number(self) -> u64 {
        self.number
    }

    /// When the period began, such as 14:00:00 UTC for an hourly job.
    pub fn start(self) -> SystemTime {
        self.start
    }
}

impl OnceJob {
    /// Runs the job once in each period of [`every`](OnceJob::every), on one of the machines that call this.
    /// Returns `Ok` when the client [shuts down](crate::Redlock::shutdown), after any run in progress.
    ///
    /// The job starts at full periods in UTC, and at once if the present period is not done. It gets the
    /// [`Period`] for which it runs. Otherwise, each run is like one of [`run`](OnceJob::run) with
    /// [`no_overlap`](OnceJob::no_overlap) and [`wait`](OnceJob::wait), and has the same record.
    /// [`acquire_timeout`](OnceJob::acquire_timeout) has no effect: a machine waits until the period ends.
    ///
    /// After a [failure](JobResult), a crash or a lost lock, a waiting machine takes over, and this one tries
    /// again after a backoff that doubles from 1 s to 5 minutes, or less for short periods. With
    /// [`at_most_once`](OnceJob::at_most_once), a job that has started is not tried again. This call never
    /// repeats a period that it has seen done, even if the nodes lose the record or the clock is set back.
    ///
    /// The attempts end with the period, and it is not made up for. If this client then does not know it as
    /// done, it logs a warning, and counts the period in `redlock_missed_periods_total`. With `at_most_once`, a
    /// failed run is done, too. The job's own result is dropped, so log your errors in the job.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn send_report(_: std::time::SystemTime) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(redlock: redlock_quorum::Redlock) -> Result<(), redlock_quorum::AcquireError> {
    /// let job = redlock.once("report").every(Duration::from_secs(3_600));
    /// job.run_on_schedule(async |_lock, period| send_report(period.start()).await).await
    /// # }
    /// ```
    ///
    /// `job` is called several times, so an async closure must borrow what it uses. An `async move` closure
    /// that owns a captured value does not compile. Return an `async move` block with a clone instead:
    ///
    /// ```
    /// # async fn send_report(_: &str) {}
    /// # fn example(job: redlock_quorum::OnceJob, address: String) {
    /// tokio::spawn(job.run_on_schedule(move |_lock, _period| {
    ///     let address = address.clone();
    ///     async move { send_report(&address).await }
    /// }));
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`AcquireError::Settings`] for an invalid setting or a job without `every`, and
    /// [`AcquireError::Refused`] if the nodes refuse the job for good. An outage is no error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the schedule, and drops a running job, as with [`run`](OnceJob::run).
    #[doc(alias("cron", "schedule", "interval", "periodic"))]
    pub async fn run_on_schedule<T: JobResult, F>(
        self,
        job: impl FnMut(LockHandle, Period) -> F,
    ) -> Result<(), AcquireError>
    where
        F: Future<Output = T>,
    {
        self.run_on_schedule_after(|| ready(()), job).await
    }

    /// Awaits `until_idle` before each attempt: the thread of a blocking job goes on after it has lost its lock.
    pub(in crate::api) async fn run_on_schedule_after<T: JobResult, F, I>(
        self,
        until_idle: impl Fn() -> I,
        job: impl FnMut(LockHandle, Period) -> F,
    ) -> Result<(), AcquireError>
    where
        F: Future<Output = T>,
        I: Future<Output = ()>,
    {
        let (name, request) = (self.name.clone(), self.request.clone());
        let run = async {
            let schedule = Schedule::new(self)?;
            count_missed_periods(&request.group, 0);
            tokio::select! {
                biased;
                never = schedule.report_missed_periods() => match never {},
                result = schedule.run(until_idle, job) => result,
            }
        };
        match run.await {
            Err(AcquireError::Closed) => Ok(()),
            // The result of a task that should run for ever is often not read.
            Err(error) if !runtime::is_ending() => {
                error!(job = %printable(&name), %error, "schedule has ended");
                Err(error)
            }
            result => result,
        }
    }
}

/// The periods that a client has seen done: the first of each range, and the one after its last.
#[derive(Default)]
struct DonePeriods(BTreeMap<u64, u64>);

impl DonePeriods {
    fn contains(&self, number: u64) -> bool {
        self.0.range(..=number).next_back().is_some_and(|(_, end)| number < *end)
    }

    fn insert(&mut self, number: u64) {
        match self.0.range_mut(..=number).next_back() {
            Some((_, end)) if number <= *end => *end = (number + 1).max(*end),
            _ => _ = self.0.insert(number, number + 1),
        }
        if self.0.len() > MAX_DONE_RANGES {
            self.0.pop_first();
        }
    }
}

/// All points in time are durations since 1970, on the wall clock.
struct Schedule {
    job: OnceJob,
    length: Duration,
    /// Shared by the two loops, and locked only for one access.
    done: Mutex<DonePeriods>,
}

impl Schedule {
    fn new(job: OnceJob) -> Result<Self, SettingsError> {
        let job = job.no_overlap().wait();
        job.check(&job.full_slot_name())?;
        let Some(length) = job.slot.period() else {
            let bound = format_args!("replaced by `every` for a job that runs on a schedule");
            return Err(SettingsError::new("slot", job.slot_name(), bound));
        };
        Ok(Schedule { job, length, done: Mutex::default() })
    }

    /// Ends only with an error.
    async fn run<T: JobResult, F, I>(
        &self,
        until_idle: impl Fn() -> I,
        mut job: impl FnMut(LockHandle, Period) -> F,
    ) -> Result<(), AcquireError>
    where
        F: Future<Output = T>,
        I: Future<Output = ()>,
    {
        let (min_backoff, max_backoff) =
            (MIN_BACKOFF.min(self.length / 16), MAX_BACKOFF.min(self.length / 4));
        let (mut number, mut backoff, mut due_at) = (0, min_backoff, Duration::ZERO);
        loop {
            tokio::select! {
                biased;
                () = self.client().closed() => return Err(AcquireError::Closed),
                () = async { until_idle().await; self.sleep_within(number, due_at).await } => {}
            }
            let present = self.present_period();
            if present != number {
                (number, backoff) = (present, min_backoff);
            }
            if !self.is_done(number) {
                self.attempt(number, &mut job).await?;
            }
            due_at = if self.is_done(number) { Duration::MAX } else { self.now() + backoff };
            backoff = max_backoff.min(backoff * 2);
        }
    }

    async fn attempt<T: JobResult, F>(
        &self,
        number: u64,
        job: impl FnOnce(LockHandle, Period) -> F,
    ) -> Result<(), AcquireError>
    where
        F: Future<Output = T>,
    {
        let period = Period { number, start: UNIX_EPOCH + self.start_of(number) };
        let call = self.job.clone().acquire_timeout(self.start_of(number + 1).saturating_sub(self.now()));
        let mark_as_done = || lock(&self.done).insert(number);
        let work = async |handle: LockHandle| {
            if self.job.is_recorded_first {
                mark_as_done();
            }
            let result = job(handle.clone(), period).await;
            // Also if no record can be written. But a job that has seen its loss may have stopped early.
            if result.is_success() && !handle.first.is_loss_seen() {
                mark_as_done();
            }
            result
        };
        match call.run_as(Owner::Run, &number.to_string(), work).await {
            Ok(Once::Skipped(Skipped::Done)) => mark_as_done(),
            Err(RunError::Acquire(
                error @ (AcquireError::Closed | AcquireError::Settings(_) | AcquireError::Refused(_)),
            )) => return Err(error),
            Err(RunError::Acquire(error)) if !error.is_held() => {
                warn!(job = %printable(&self.job.name), %error, "scheduled job could not start");
            }
            // A failure and a loss are logged already.
            _ => {}
        }
        Ok(())
    }

    async fn report_missed_periods(&self) -> ! {
        // The record of a period can be as old as its start.
        let periods_per_record = self.periods_in(self.job.slot.lifetime(None).ttl().as_duration());
        let mut next = self.present_period();
        // The periods that have ended while a machine had their lock.
        let mut undecided = Vec::new();
        loop {
            let recheck_at = if undecided.is_empty() { Duration::MAX } else { self.now() + RECHECK_AFTER };
            self.sleep_within(next, recheck_at).await;
            let present = self.present_period();
            // After a pause of this process, the nodes know nothing about older periods.
            let oldest = next.max((present + 1).saturating_sub(periods_per_record));
            let done = (next..oldest).take_while(|number| self.is_done(*number)).count() as u64;
            self.report(next + done, oldest - next - done);
            let ended = undecided.drain(..).chain(oldest..present);
            let ended = join_all(ended.map(async |number| (number, self.was_done(number).await))).await;
            for (number, was_done) in ended {
                match was_done {
                    Some(true) => lock(&self.done).insert(number),
                    Some(false) => self.report(number, 1),
                    None => undecided.push(number),
                }
            }
            next = present;
        }
    }

    /// Returns `None` while the run of this period may still succeed.
    async fn was_done(&self, number: u64) -> Option<bool> {
        if self.is_done(number) {
            return Some(true);
        }
        match self.job.inspect_slot(&number.to_string()).await {
            Ok(status) if status.is_done() => Some(true),
            Ok(status) if status.lock().by_majority() => None,
            _ => Some(self.is_done(number)),
        }
    }

    fn is_done(&self, number: u64) -> bool {
        lock(&self.done).contains(number)
    }

    fn report(&self, first: u64, periods: u64) {
        if periods > 0 {
            count_missed_periods(&self.job.request.group, periods);
            warn!(
                job = %printable(&self.job.name),
                from = %in_utc(self.start_of(first).as_secs()),
                %periods,
                "scheduled job missed a period: this client knows of no successful run, and does not make up for it"
            );
        }
    }

    /// Unlike the slot of `every`, this does not begin early: the schedule starts the job by the same clock.
    fn present_period(&self) -> u64 {
        self.periods_in(self.now())
    }

    fn periods_in(&self, time: Duration) -> u64 {
        u64::try_from(time.as_nanos() / self.length.as_nanos()).expect("a period has at least a second")
    }

    fn start_of(&self, number: u64) -> Duration {
        start_of(number.into(), self.length)
    }

    /// Sleeps until `time`, or until the clock has left the period `number`.
    async fn sleep_within(&self, number: u64, time: Duration) {
        let clock = &*self.client().context.clock;
        let asleep = self.start_of(number)..self.start_of(number + 1).min(time);
        while let Some(now) = Some(self.now()).filter(|now| asleep.contains(now)) {
            sleep_until(clock, clock.now() + MAX_SLEEP.min(asleep.end - now)).await;
        }
    }

    fn now(&self) -> Duration {
        since_1970(&*self.client().context.clock)
    }

    fn client(&self) -> &Client {
        &self.job.request.client
    }
}

#[cfg(test)]
#[path = "schedule_tests.rs"]
mod tests;
