//! Reads and renews the [record of a schedule](crate::protocol::schedule) on the nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::OnceJob;
use super::slot::Slot;
use super::timetable::{Occurrence, Timetable};
use crate::error::{AcquireError, DoubtCause};
use crate::protocol::event::FailureReason;
use crate::protocol::once::has_record;
use crate::protocol::round::Round;
use crate::protocol::schedule::{ScheduleRecord, ScheduleRenewal};
use crate::protocol::text::printable;
use crate::protocol::wire::{Command, Key, NodeIndex};

pub(super) struct Registration {
    job: OnceJob,
    timetable: Timetable,
    key: Key,
    /// The nodes have stored or shown a record of the job.
    was_accepted: AtomicBool,
}

impl Registration {
    pub(super) fn new(job: &OnceJob, timetable: &Timetable) -> Self {
        let (key, was_accepted) = (job.schedule_key(), AtomicBool::new(false));
        Registration { job: job.clone(), timetable: timetable.clone(), key, was_accepted }
    }

    /// Returns `None` while silent nodes could change the answer.
    pub(super) async fn was_known_at(&self, time: Duration) -> Option<bool> {
        let (read, record, _) = self.read().await;
        record.was_known_at(time, &read, self.job.request.client.config().quorum)
    }

    /// For a late start in `period`. A scheduler such as Kubernetes makes up for the last time of a schedule
    /// that was edited, although the former schedule has done that work under another slot.
    pub(super) async fn run_on_other_schedule(&self, period: &Occurrence) -> Option<DoubtCause> {
        let (_, _, other) = self.read().await;
        let other = Timetable::named(&other?)?;
        let latest = other.period_at(self.job.now());
        let done = latest.start;
        let is_done = done > period.previous().start
            && self.job.inspect_slot(&Slot::Period(latest)).await.is_ok_and(|status| status.is_done());
        is_done.then(|| DoubtCause::OtherSchedule {
            own: self.timetable.to_string(),
            other: other.to_string(),
            done,
        })
    }

    /// For a call of `run`, which cannot tell what the nodes have lost in the present period. The call may
    /// have waited, so this is not about the call's own period. With `keeps_other`, the record of another
    /// schedule stays.
    pub(super) async fn renew_for_call(&self, keeps_other: bool) {
        let (read, record, other) = self.read().await;
        self.warn_of(other.as_deref());
        if other.is_none() || !keeps_other {
            _ = self.write(&read, &record, || self.timetable.slot_at(self.job.now()), || true).await;
        }
    }

    /// A record that begins anew covers `period`, unless that `is_uncertain` at the time of the write.
    ///
    /// Fails unless a majority has the record afterwards: with an error if the nodes refuse it for good.
    pub(super) async fn renew(
        &self,
        period: &Occurrence,
        is_uncertain: impl Fn() -> bool,
    ) -> Result<(), Option<AcquireError>> {
        let (read, record, other) = self.read().await;
        self.warn_of(other.as_deref());
        self.write(&read, &record, || period.clone(), is_uncertain).await
    }

    fn warn_of(&self, other_schedule: Option<&str>) {
        let Some(other) = other_schedule else { return };
        self.job.warnings().warn(format_args!(
            "had the schedule {}, and now has {}. After an edit, ignore this. If both are in use, they can skip or \
             repeat each other's runs, and hide that one is overdue: give each its own name",
            printable(&Timetable::in_words(other)),
            printable(&self.timetable.to_string()),
        ));
    }

    /// Asks for the `present` period again just before the write, because a removal can take seconds.
    async fn write(
        &self,
        read: &Round,
        record: &ScheduleRecord,
        present: impl Fn() -> Occurrence,
        is_uncertain: impl Fn() -> bool,
    ) -> Result<(), Option<AcquireError>> {
        let config = self.job.request.client.config();
        let renewal = || {
            let period = present();
            let since = if is_uncertain() { period.end } else { period.start };
            ScheduleRenewal { since, period_end: period.end, period_length: period.length() }
        };
        // A node that hangs must not delay each of the three rounds.
        let is_answered = |round: &Round| {
            (0..config.quorum.nodes()).all(|node| round.answer(node).is_some() || read.is_late(node))
        };
        let first = renewal();
        let removal = |node| record.removal(&first, read, node);
        if (0..config.quorum.nodes()).any(|node| removal(node).is_some()) {
            self.ask(|node| removal(node).unwrap_or_else(|| ScheduleRecord::read(&self.key)), is_answered)
                .await;
        }
        let renewal = renewal();
        let written = self.ask(|node| record.write(&renewal, read, node), is_answered).await;
        if written.count_all(has_record) >= config.quorum.majority() {
            return Ok(());
        }
        let is_refused = FailureReason::of(&written, config, None) == FailureReason::Refused;
        Err(is_refused.then(|| AcquireError::Refused(Box::new(written.report(config).about(&self.key)))))
    }

    pub(super) fn was_accepted(&self) -> bool {
        self.was_accepted.load(Ordering::Relaxed)
    }

    pub(super) fn note_acceptance(&self) {
        self.was_accepted.store(true, Ordering::Relaxed);
    }

    /// Returns the answers, the record of this schedule, and the name of another schedule if the nodes have
    /// that.
    async fn read(&self) -> (Round, ScheduleRecord, Option<String>) {
        let read = self.ask(|_| ScheduleRecord::read(&self.key), Round::is_complete).await;
        match ScheduleRecord::found_by(&self.key, &read) {
            Some(found) if self.timetable.has_name(&found.name, self.job.now()) => (read, found, None),
            other => {
                let own = ScheduleRecord { key: self.key.clone(), name: self.timetable.name() };
                (read, own, other.map(|other| other.name))
            }
        }
    }

    async fn ask(&self, command: impl Fn(NodeIndex) -> Command, is_enough: impl Fn(&Round) -> bool) -> Round {
        let client = &self.job.request.client;
        let round = client.context.ask_until(client.config(), command, is_enough).await;
        if round.count_all(has_record) >= client.config().quorum.majority() {
            self.note_acceptance();
        }
        round
    }
}
