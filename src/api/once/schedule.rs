//! A job that starts itself in each period.
//!
//! Each attempt is an ordinary call of the job, which waits for the locks until its period ends. A second loop
//! reports the periods without a run, a third renews the [record of the schedule](crate::protocol::schedule),
//! and a fourth [restores](super::restoration) the record of the present period. They are separate, because
//! the first one stands still while a run hangs.
//!
//! All loops follow the wall clock, also backwards. Otherwise, a clock that was ahead would stop the job in
//! silence after its correction.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{poll_fn, ready};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use futures::future::join_all;

use super::OnceJob;
use super::period::Period;
use super::registration::Registration;
use super::restoration::{NewWaits, restore};
use super::slot::{Slot, SlotSetting};
use super::status::JobStatus;
use super::success::JobResult;
use super::timetable::{Occurrence, Timetable};
use crate::api::lock::guard::Owner;
use crate::api::lock::handle::LockHandle;
use crate::client::Client;
use crate::client::kinds::job::Turn;
use crate::error::{AcquireError, RunError, SettingsError};
use crate::monitoring::count_missed_periods;
use crate::protocol::text::{in_utc, printable};
use crate::protocol::wire::Value;
use crate::system::clock::sleep_within;
use crate::system::runtime;
use crate::system::sync::lock;

/// The backoff grows fourfold between these limits. Short periods have shorter ones, so that several attempts fit.
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(6 * 3_600);

/// The longest backoff after an attempt in which the job could not start. During a longer one, the record is read
/// this often: a flush could otherwise delete another machine's success before this one has seen it.
const MAX_SILENCE: Duration = Duration::from_secs(300);

/// How often a period is inspected whose run has outlasted it.
const RECHECK_AFTER: Duration = Duration::from_secs(5);

/// Limits the memory of a schedule that misses periods all the time.
const MAX_DONE_RANGES: usize = 1_000;

impl OnceJob {
    /// Runs the job once in each period of `cron` or [`every`](OnceJob::every), on one of the machines that call
    /// this. Returns `Ok` when the client [shuts down](crate::Redlock::shutdown), after any run in progress.
    ///
    /// The job starts at each scheduled time, and gets the [`Period`] for which it runs. Otherwise, each run is
    /// like one of [`run`](OnceJob::run) with [`no_overlap`](OnceJob::no_overlap) and [`wait`](OnceJob::wait), and
    /// has the same record. [`acquire_timeout`](OnceJob::acquire_timeout) has no effect: a machine waits until
    /// the period ends.
    ///
    /// If the period in which this call begins is not done, it runs at once, but only if the nodes
    /// [knew the schedule](crate::guide::jobs#deployments) at that period's start. So a new job, or one whose
    /// records were flushed, logs a warning and waits for its next time. In a test, call `run`, or sleep until then.
    ///
    /// After a [failure](JobResult), a panic, a crash or a lost lock, a waiting machine takes over, and this one
    /// tries again after a backoff. It grows fourfold, from 1 s, or less for short periods, to a quarter of the
    /// period and at most 6 hours. If the job could not start, it is at most 5 minutes. With
    /// [`at_most_once`](OnceJob::at_most_once), a job that has started is not tried again. This call never
    /// repeats a period that it has seen done, even if the nodes lose the record or the clock is set back. It
    /// also writes the record of the present period back to a node that restarts, fails over or loses its
    /// data.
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
    /// [`AcquireError::Settings`] for an invalid setting or a job without periods, and
    /// [`AcquireError::Refused`] if the nodes refuse the job for good before they have stored or shown one of its
    /// records. A later refusal is logged, and the schedule goes on. An outage is no error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the schedule, and drops a running job, as with [`run`](OnceJob::run).
    #[doc(alias("schedule", "interval", "periodic"))]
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
                error = schedule.run(until_idle, job) => Err(error),
                refusal = schedule.keep_registered() => Err(refusal),
                never = schedule.restore_records() => match never {},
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

/// Calls the code of a scheduled job. After a panic, each machine would take the period over and panic, too, and
/// then none would have a schedule.
pub(in crate::api) fn unless_it_panics<T>(job: &str, code: impl FnOnce() -> T) -> Option<T> {
    let result = catch_unwind(AssertUnwindSafe(code)).ok();
    if result.is_none() {
        warn!(job = %printable(job), "scheduled job has panicked, which counts as a failed run");
    }
    result
}

/// The periods that a client has seen done: the start of each range, and the end of its last period.
#[derive(Default)]
struct DonePeriods(BTreeMap<Duration, Duration>);

impl DonePeriods {
    /// Returns the first time from `time` on that is not in a range.
    fn skip(&self, mut time: Duration) -> Duration {
        while let Some((_, end)) = self.0.range(..=time).next_back().filter(|(_, end)| time < **end) {
            time = *end;
        }
        time
    }

    fn insert(&mut self, period: &Occurrence) {
        match self.0.range_mut(..=period.start).next_back() {
            Some((_, end)) if period.start <= *end => *end = period.end.max(*end),
            _ => _ = self.0.insert(period.start, period.end),
        }
        if self.0.len() > MAX_DONE_RANGES {
            self.0.pop_first();
        }
    }
}

struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    fn new(period: &Occurrence, max: Duration) -> Self {
        Backoff { next: MIN_BACKOFF.min(period.length() / 16), max: max.min(period.length() / 4) }
    }

    fn take(&mut self) -> Duration {
        let grown = self.max.min(self.next * 4);
        std::mem::replace(&mut self.next, grown)
    }
}

/// All points in time are durations since 1970, on the wall clock.
struct Schedule {
    job: OnceJob,
    timetable: Timetable,
    registration: Registration,
    /// Shared by the loops, and locked only for one access.
    memory: Mutex<Memory>,
}

struct Memory {
    done: DonePeriods,
    /// When the call began, or an earlier time to which the clock was set back.
    earliest: Duration,
    /// The start of the period that contained `earliest`, if the nodes could not vouch for it.
    waived: Option<Duration>,
    /// The start of the last period that was seen done while it was the present one, and the value of its
    /// record.
    record: Option<(Duration, Value)>,
}

impl Schedule {
    fn new(job: OnceJob) -> Result<Self, SettingsError> {
        let job = job.no_overlap().wait();
        let slot = job.present_slot()?;
        // Checks the settings, without sending anything.
        job.begin(&slot)?;
        let SlotSetting::Periodic(timetable) = job.slot.clone() else {
            let bound = format_args!("replaced by `cron` or `every` for a job that runs on a schedule");
            return Err(SettingsError::new(job.slot.setter().unwrap_or("slot"), slot.name(), bound));
        };
        let registration = Registration::new(&job, &timetable);
        let earliest = job.now();
        let memory =
            Mutex::new(Memory { done: DonePeriods::default(), earliest, waived: None, record: None });
        Ok(Schedule { job, timetable, registration, memory })
    }

    async fn run<T: JobResult, F, I>(
        &self,
        until_idle: impl Fn() -> I,
        mut job: impl FnMut(LockHandle, Period) -> F,
    ) -> AcquireError
    where
        F: Future<Output = T>,
        I: Future<Output = ()>,
    {
        loop {
            let period = self.present_period();
            let (mut after_run, mut without_run) =
                (Backoff::new(&period, MAX_BACKOFF), Backoff::new(&period, MAX_SILENCE));
            let mut due_at = Duration::ZERO;
            loop {
                let is_due = tokio::select! {
                    biased;
                    () = self.client().closed() => return AcquireError::Closed,
                    is_due = async { until_idle().await; self.wait_until_due(&period, due_at).await } => is_due,
                };
                if !is_due {
                    break;
                }
                let backoff = match self.attempt(&period, &mut job).await {
                    Ok(true) => after_run.take(),
                    Ok(false) => without_run.take(),
                    Err(error) => return error,
                };
                due_at = self.now() + backoff;
            }
        }
    }

    /// Returns `true` when the next attempt can begin, and `false` when the clock has left the period.
    async fn wait_until_due(&self, period: &Occurrence, due_at: Duration) -> bool {
        let mut backoff = Backoff::new(period, MAX_SILENCE);
        loop {
            let now = self.now();
            if !period.contains(now) {
                return false;
            } else if self.is_settled(period) {
                self.sleep_within(period, Duration::MAX).await;
            } else if now < due_at {
                self.sleep_within(period, due_at.min(now + MAX_SILENCE)).await;
                if self.now() < due_at {
                    self.inspect(period).await;
                }
            } else if !self.has_begun_before_call(period) {
                return true;
            } else {
                // Before each attempt, because a flush can come between two.
                match self.can_make_up(period).await {
                    Some(true) if period.contains(self.now()) => return true,
                    Some(_) => {}
                    None => {
                        warn!(
                            job = %printable(&self.job.name),
                            "scheduled job could not start: too few nodes answer to tell whether they knew the schedule when the present period began"
                        );
                        self.sleep_within(period, self.now() + backoff.take()).await;
                    }
                }
            }
        }
    }

    /// For the period that began before the call. If the answer is no, that period is settled. Returns `None`
    /// while silent nodes could change it.
    async fn can_make_up(&self, period: &Occurrence) -> Option<bool> {
        // The period first. In the other order, a flush between the two reads would repeat it.
        self.inspect(period).await;
        if self.is_done(period) {
            return Some(false);
        }
        let was_known = self.registration.was_known_at(period.start).await?;
        if !was_known && lock(&self.memory).waived.replace(period.start) != Some(period.start) {
            warn!(
                job = %printable(&self.job.name),
                first_run = %in_utc(period.end.as_secs()),
                "schedule begins with its next period: it is new or changed, or the nodes have lost its records, so they cannot tell whether the present period has run. If it has not, call run or redlock once"
            );
        }
        Some(was_known)
    }

    /// Returns whether the job has started.
    async fn attempt<T: JobResult, F>(
        &self,
        period: &Occurrence,
        job: impl FnOnce(LockHandle, Period) -> F,
    ) -> Result<bool, AcquireError>
    where
        F: Future<Output = T>,
    {
        let slot = Slot::Period(period.clone());
        let limited = self.job.clone().acquire_timeout(period.end.saturating_sub(self.now()));
        let call = Arc::new(limited.begin(&slot)?);
        let turn = call.wait_for_turn().await;
        if let Ok(Turn::Done(value)) = &turn {
            self.mark_as_done(period, value.clone());
        }
        let note_own_run = || self.mark_as_done(period, call.record.value_at(self.job.request.now()));
        let mut has_started = false;
        let work = async |handle: LockHandle| {
            has_started = true;
            if self.job.is_recorded_first {
                note_own_run();
            }
            let mut run = pin!(async { job(handle.clone(), Period::of(period)).await.is_success() });
            let is_success = poll_fn(|context| {
                unless_it_panics(&self.job.name, || run.as_mut().poll(context)).unwrap_or(Poll::Ready(false))
            })
            .await;
            // Also if no record can be written. But a job that has seen its loss may have stopped early.
            if is_success && !handle.first.is_loss_seen() && !self.job.is_recorded_first {
                note_own_run();
            }
            if is_success { Ok(()) } else { Err(()) }
        };
        match limited.take_turn(Owner::Run, &slot, call.clone(), turn, work).await {
            Err(RunError::Acquire(error @ (AcquireError::Closed | AcquireError::Settings(_)))) => {
                return Err(error);
            }
            // Also a refusal: only `keep_registered` ends the schedule for that.
            Err(RunError::Acquire(error)) if !error.is_held() => {
                warn!(job = %printable(&self.job.name), %error, "scheduled job could not start");
            }
            // A failure and a loss are logged already.
            _ => {}
        }
        Ok(has_started)
    }

    /// Renews the record of the schedule in each period. Ends only if the nodes refuse it from the start. If they
    /// have accepted the job before, an operator has changed them, and can undo that.
    async fn keep_registered(&self) -> AcquireError {
        loop {
            let period = self.present_period();
            let mut backoff = Backoff::new(&period, RECHECK_AFTER);
            while period.contains(self.now()) {
                // If the period is done, its record was lost together with that of the schedule.
                let is_uncertain = || self.has_begun_before_call(&period) || self.is_done(&period);
                let pause = match self.registration.renew(&period, is_uncertain).await {
                    Ok(()) => Duration::MAX,
                    Err(Some(refusal)) if !self.registration.was_accepted() => return refusal,
                    Err(_) => backoff.take(),
                };
                self.sleep_within(&period, self.now().saturating_add(pause)).await;
            }
        }
    }

    /// Renews both records whenever a node begins a new wait for its vote, and so may have lost them.
    async fn restore_records(&self) -> ! {
        let mut waits = NewWaits::new(&self.client().context);
        loop {
            let mut nodes = waits.next().await;
            let period = self.present_period();
            let mut backoff = Backoff::new(&period, RECHECK_AFTER);
            let mut is_registered = false;
            while period.contains(self.now()) {
                let known = lock(&self.memory).record.clone().filter(|(start, _)| *start == period.start);
                let count_before = nodes.len();
                nodes = match known {
                    Some((_, value)) if count_before > 0 => restore(&self.job, &period, value, nodes).await,
                    _ => BTreeSet::new(),
                };
                // A node that confirms late has missed the last renewal.
                if !is_registered || nodes.len() < count_before {
                    // Another replica may have done the period just before the loss, so a new record must not
                    // cover it.
                    is_registered = self.registration.renew(&period, || true).await.is_ok();
                }
                if is_registered && nodes.is_empty() {
                    break;
                }
                tokio::select! {
                    biased;
                    further = waits.next() => {
                        nodes.extend(further);
                        is_registered = false;
                    }
                    () = self.sleep_within(&period, self.now() + backoff.take()) => {}
                }
            }
        }
    }

    async fn report_missed_periods(&self) -> ! {
        let mut next = self.present_period();
        // The periods that have ended while a machine had their lock.
        let mut undecided = Vec::new();
        loop {
            let recheck_at = if undecided.is_empty() { Duration::MAX } else { self.now() + RECHECK_AFTER };
            self.sleep_within(&next, recheck_at).await;
            let (present, now) = (self.present_period(), self.now());
            // After a pause of this process, the nodes know nothing about older periods.
            let is_recent =
                |period: &Occurrence| period.start >= next.start && period.start + period.record_span() > now;
            let mut recent: Vec<_> = present.clone().and_earlier().skip(1).take_while(is_recent).collect();
            recent.reverse();
            let first_open = if self.is_settled(&next) { next.end } else { next.start };
            let first_missed = lock(&self.memory).done.skip(first_open);
            self.report(
                first_missed,
                self.timetable.count(first_missed, recent.first().unwrap_or(&present).start),
            );
            let ended = undecided.drain(..).chain(recent);
            for (was_done, period) in
                join_all(ended.map(async |period| (self.was_done(&period).await, period))).await
            {
                match was_done {
                    Some(true) => {}
                    Some(false) => self.report(period.start, 1),
                    None => undecided.push(period),
                }
            }
            next = present;
        }
    }

    /// Returns `None` while the run of this period may still succeed.
    async fn was_done(&self, period: &Occurrence) -> Option<bool> {
        if self.is_settled(period) {
            return Some(true);
        }
        if self.inspect(period).await.is_some_and(|status| !status.is_done() && status.lock().by_majority()) {
            return None;
        }
        if self.has_begun_before_call(period) && !self.is_settled(period) {
            // It has ended before the first loop had an answer.
            self.can_make_up(period).await;
        }
        Some(self.is_settled(period))
    }

    /// Also notes if the period is done.
    async fn inspect(&self, period: &Occurrence) -> Option<JobStatus> {
        let status = self.job.inspect_slot(&Slot::Period(period.clone())).await.ok()?;
        if let Some(record) = &status.record {
            self.registration.note_acceptance();
            self.mark_as_done(period, record.value.clone());
        }
        Some(status)
    }

    fn is_done(&self, period: &Occurrence) -> bool {
        lock(&self.memory).done.skip(period.start) > period.start
    }

    fn mark_as_done(&self, period: &Occurrence, value: Value) {
        let is_present = period.contains(self.now());
        let memory = &mut *lock(&self.memory);
        memory.done.insert(period);
        if is_present {
            memory.record = Some((period.start, value));
        }
    }

    /// Whether the period neither needs a run, nor counts as missed.
    fn is_settled(&self, period: &Occurrence) -> bool {
        let is_waived = lock(&self.memory).waived == Some(period.start);
        self.is_done(period) || is_waived && self.has_begun_before_call(period)
    }

    fn has_begun_before_call(&self, period: &Occurrence) -> bool {
        period.start < lock(&self.memory).earliest
    }

    fn report(&self, first: Duration, periods: u64) {
        if periods > 0 {
            count_missed_periods(&self.job.request.group, periods);
            warn!(
                job = %printable(&self.job.name),
                from = %in_utc(first.as_secs()),
                %periods,
                "scheduled job missed a period: this client knows of no successful run, and does not make up for it"
            );
        }
    }

    /// Unlike the slot of a call, this does not begin early: the schedule starts the job by the same clock.
    fn present_period(&self) -> Occurrence {
        self.timetable.period_at(self.now())
    }

    /// Sleeps until `time`, or until the clock has left the period.
    async fn sleep_within(&self, period: &Occurrence, time: Duration) {
        sleep_within(&*self.client().context.clock, period.start..period.end.min(time)).await;
    }

    fn now(&self) -> Duration {
        let (now, memory) = (self.job.now(), &mut *lock(&self.memory));
        memory.earliest = memory.earliest.min(now);
        now
    }

    fn client(&self) -> &Client {
        &self.job.request.client
    }
}

#[cfg(test)]
#[path = "schedule_tests.rs"]
mod tests;
