//! The steps of one call of a job: the wait for its turn, the work, and the records.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;

use super::OnceJob;
use super::outcome::{Once, Skipped};
use super::registration::Registration;
use super::slot::Slot;
use super::success::JobResult;
use super::timetable::Occurrence;
use crate::api::lock::guard::{Guard, Owner};
use crate::api::lock::handle::LockHandle;
use crate::api::lock::inspect::Question;
use crate::api::lock::run::HoldEnd;
use crate::client::call::Call;
use crate::client::claim::CheckedLock;
use crate::client::kinds::job::{Job, LastCheck, StopSignal, Turn};
use crate::client::kinds::job_wait::{ScheduledTimes, WaitLimit};
use crate::error::{AcquireError, DoubtCause, InspectError, RunError, SettingsError};
use crate::protocol::once::{EndOfDoubt, JobEnd, JobState};
use crate::protocol::text::printable;

/// A run may block this many later periods without a warning.
const SILENT_OVERLAPS: usize = 2;

/// A call that begins later after its scheduled time may come from a scheduler whose schedule was just
/// edited.
const MAX_USUAL_DELAY: Duration = Duration::from_secs(600);

impl OnceJob {
    pub(super) async fn run_as<T: JobResult, F>(
        &self,
        owner: Owner,
        job: impl FnOnce(LockHandle) -> F,
    ) -> Result<Once<T>, RunError>
    where
        F: Future<Output = T>,
    {
        let slot = self.present_slot().map_err(AcquireError::from)?;
        let last_check = slot.period().and_then(|period| self.check_of_late_start(period));
        let is_late = last_check.is_some();
        let call = Arc::new(Job { last_check, ..self.begin(&slot).map_err(AcquireError::from)? });
        let turn = call.wait_for_turn().await;
        // The lock may belong to a run on the former schedule, or to a late call that is about to find that
        // run. The next late call must find it, too.
        let keeps_other = is_late && !matches!(turn, Ok(Turn::Run(..) | Turn::Done(_)));
        // In a task, so that a job that blocks its thread or ends the process is listed, too.
        let stored = slot.period().filter(|_| stores_schedule(&turn)).map(|period| {
            let registration = Registration::new(self, &period.timetable);
            self.request
                .client
                .context
                .runtime
                .spawn(async move { registration.renew_for_call(keeps_other).await })
        });
        let outcome = self.take_turn(owner, &slot, call.clone(), turn, job).await;
        if let Some(stored) = stored {
            // The process can exit as soon as this call returns.
            call.with_fresh_timeout().unwrap_or(call).in_time(stored).await;
        }
        outcome
    }

    /// Returns the check for a former schedule, if the call is late enough to need it.
    fn check_of_late_start(&self, period: &Occurrence) -> Option<LastCheck> {
        if self.now() <= period.start + MAX_USUAL_DELAY {
            return None;
        }
        let late_start = Arc::new((Registration::new(self, &period.timetable), period.clone()));
        Some(Arc::new(move || {
            let late_start = late_start.clone();
            Box::pin(async move { late_start.0.run_on_other_schedule(&late_start.1).await })
        }))
    }

    /// Runs or skips the job, as its turn says.
    pub(super) async fn take_turn<T: JobResult, F>(
        &self,
        owner: Owner,
        slot: &Slot,
        call: Arc<Job>,
        turn: Result<Turn, AcquireError>,
        job: impl FnOnce(LockHandle) -> F,
    ) -> Result<Once<T>, RunError>
    where
        F: Future<Output = T>,
    {
        let (mut run, mut guard) = match turn.map_err(|error| with_next_slot(error, slot))? {
            Turn::Run(run, locks) => (run, Guard::of_all(locks)),
            Turn::Done(_) => return Ok(Once::Skipped(Skipped::Done)),
            Turn::Taken(key) => {
                if let Some(shared) = call.shared_lock.as_ref().filter(|shared| shared.key == key)
                    && let Some(period) = slot.period()
                {
                    // Boxed, because the future is a part of each call.
                    let warn = Box::pin(self.warn_of_long_run(shared, period));
                    call.with_fresh_timeout()?.in_time(warn).await;
                }
                return Ok(Once::Skipped(Skipped::Running));
            }
        };
        call.write_record(&mut run, || guard.has_time_left()).await?;
        let mut result = None;
        if run.state() == JobState::Running {
            result = match owner {
                Owner::RunToEnd => Some(guard.until_done(job).await),
                _ => guard.until_lost(job).await.ok(),
            };
            call.finish(&mut run, result.as_ref().map(T::is_success), seen_signal(&guard, owner));
        }
        let handle = guard.handle();
        // In a task, because the caller may not poll this future again, which would keep the lock for ever.
        let end = self.request.client.context.runtime.spawn(async move {
            // The success of a job can still be recorded within the margin.
            call.write_record(&mut run, || guard.has_time_left()).await?;
            Ok::<_, AcquireError>((run.state(), matches!(guard.end().await, HoldEnd::Lost(_))))
        });
        let (state, is_lost) = match end.await {
            Ok(ended) => ended?,
            // The runtime of the client has ended, and with it the lock.
            Err(_)
                if self.is_recorded_first || result.as_ref().is_some_and(|result| !result.is_success()) =>
            {
                (JobState::Ended(JobEnd::Ran), true)
            }
            Err(_) => (JobState::Ended(JobEnd::NotRecorded), true),
        };
        match (state, result) {
            // The keys were gone, so another machine may have started the job before it could find the
            // record.
            (JobState::Ended(JobEnd::Ran), Some(result))
                if is_lost && result.is_success() && !self.is_recorded_first =>
            {
                Ok(Once::NotRecorded(result))
            }
            (JobState::Ended(JobEnd::Ran), Some(result)) => Ok(Once::Ran(result)),
            (JobState::Ended(JobEnd::NotRecorded | JobEnd::NotLocked), Some(result)) => {
                Ok(Once::NotRecorded(result))
            }
            _ => Err(handle.known_loss().into()),
        }
    }

    /// Warns if the holder of the lock that all slots share has blocked too many periods.
    async fn warn_of_long_run(&self, shared: &CheckedLock, period: &Occurrence) {
        let Ok(Some(holder)) = self.holder_of_old_run(shared, period).await else { return };
        self.warnings().warn(format_args!(
            "is skipped, because a run of {} has blocked it for at least {} periods: stop that run if it hangs, and \
             limit the time of this job",
            printable(&holder),
            SILENT_OVERLAPS + 1,
        ));
    }

    /// A lock does not show its age. But a run also holds the lock of its slot, so it is older than the
    /// recent periods if it has none of their locks. If one of them is done, the run is that of a named slot.
    async fn holder_of_old_run(
        &self,
        shared: &CheckedLock,
        period: &Occurrence,
    ) -> Result<Option<String>, InspectError> {
        let before = Question::Inspect.ask(&self.request.client, shared).await?;
        // Includes the next period, because the holder's clock can be ahead.
        let recent = period.next().and_earlier();
        let recent: Vec<_> = recent.take(SILENT_OVERLAPS + 2).map(Slot::Period).collect();
        let recent = try_join_all(recent.iter().map(|slot| self.inspect_slot(slot))).await?;
        if recent.iter().any(|slot| slot.is_done() || slot.lock().holder() == before.holder()) {
            return Ok(None);
        }
        // The run may have ended meanwhile.
        let after = Question::Inspect.ask(&self.request.client, shared).await?;
        Ok(after.holder().filter(|_| after.value() == before.value()).map(str::to_owned))
    }

    /// Checks the settings, and begins a call for a slot.
    pub(super) fn begin(&self, slot: &Slot) -> Result<Job, SettingsError> {
        if self.runs_if_unknown && self.is_recorded_first {
            let bound = format_args!("left out for a job with `at_most_once`, because it can repeat a run");
            return Err(SettingsError::new("run_if_unknown", format_args!("set"), bound));
        }
        let name = self.full_name(slot);
        let record = self.record(slot, &name);
        let wait_limit =
            slot.period().filter(|_| self.waits && self.acquire_timeout.is_none()).map(|period| {
                let times =
                    ScheduledTimes { own: period.start, next: period.end, third: period.end_of_wait() };
                Arc::new(WaitLimit::new(times, self.warnings()))
            });
        Ok(Job {
            call: Call::waiting(&self.slot_lock(&name))?,
            shared_lock: self.avoids_overlap.then(|| self.shared_lock().check()).transpose()?,
            record,
            waits: self.waits,
            has_own_timeout: self.acquire_timeout.is_some(),
            is_recorded_first: self.is_recorded_first,
            warnings: self.warnings(),
            last_check: None,
            wait_limit,
        })
    }
}

/// Returns whether the nodes have answered a call, unless its error names another schedule already.
fn stores_schedule(turn: &Result<Turn, AcquireError>) -> bool {
    match turn {
        Ok(_) | Err(AcquireError::Held(_)) => true,
        Err(AcquireError::RunUnknown { doubt, .. }) => {
            !matches!(doubt.cause, DoubtCause::OtherSchedule { .. })
        }
        Err(_) => false,
    }
}

/// Lets the end of a doubt name a time at which the job is scheduled.
fn with_next_slot(error: AcquireError, slot: &Slot) -> AcquireError {
    let AcquireError::RunUnknown { mut doubt, .. } = error else { return error };
    if let DoubtCause::Evicted(EndOfDoubt::At(time)) = &mut doubt.cause {
        *time = slot.first_start_from(*time);
    }
    doubt.into_error()
}

/// Read it once, when the job returns: what a clone of its handle sees later says nothing about the job.
fn seen_signal(guard: &Guard, owner: Owner) -> Option<StopSignal> {
    let claim = guard.handle().first;
    if !claim.is_loss_seen() {
        return claim.is_shutdown_seen().then_some(StopSignal::Finish);
    }
    Some(if owner == Owner::RunToEnd && guard.has_time_left() {
        StopSignal::Finish
    } else {
        StopSignal::Abort
    })
}
