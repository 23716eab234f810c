//! Reads and renews the [record of a schedule](crate::protocol::schedule) on the nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::OnceJob;
use super::name::with_slot;
use super::timetable::{Occurrence, Timetable};
use crate::client::Client;
use crate::error::AcquireError;
use crate::protocol::event::FailureReason;
use crate::protocol::once::has_record;
use crate::protocol::round::Round;
use crate::protocol::schedule::{ScheduleRecord, ScheduleRenewal};
use crate::protocol::wire::{Command, NodeIndex};

pub(super) struct Registration {
    client: Arc<Client>,
    record: ScheduleRecord,
    /// The nodes have stored or shown a record of the job.
    was_accepted: AtomicBool,
}

impl Registration {
    pub(super) fn new(job: &OnceJob, timetable: &Timetable) -> Self {
        // No slot has an empty name, and an ACL that allows the records of a job allows this one.
        let record =
            ScheduleRecord { key: job.record_key(&with_slot(&job.name, "")), name: timetable.name() };
        Registration { client: job.request.client.clone(), record, was_accepted: AtomicBool::new(false) }
    }

    /// Returns `None` while silent nodes could change the answer.
    pub(super) async fn was_known_at(&self, time: Duration) -> Option<bool> {
        self.record.was_known_at(time, &self.ask(|_| self.record.read()).await, self.client.config().quorum)
    }

    /// A record that begins anew covers `period`, unless that `is_uncertain` at the time of the write.
    ///
    /// Fails unless a majority has the record afterwards: with an error if the nodes refuse it for good.
    pub(super) async fn renew(
        &self,
        period: &Occurrence,
        is_uncertain: impl Fn() -> bool,
    ) -> Result<(), Option<AcquireError>> {
        let (config, record) = (self.client.config(), &self.record);
        let read = self.ask(|_| record.read()).await;
        let since = if is_uncertain() { period.end } else { period.start };
        let renewal = ScheduleRenewal { since, period_end: period.end, record_life: period.record_life };
        let removal = |node| record.removal(&renewal, &read, node);
        if (0..config.quorum.nodes()).any(|node| removal(node).is_some()) {
            self.ask(|node| removal(node).unwrap_or_else(|| record.read())).await;
        }
        let written = self.ask(|node| record.write(&renewal, &read, node)).await;
        if written.count_all(has_record) >= config.quorum.majority() {
            return Ok(());
        }
        let is_refused = FailureReason::of(&written, config, None) == FailureReason::Refused;
        Err(is_refused.then(|| AcquireError::Refused(Box::new(written.report(config).about(&record.key)))))
    }

    pub(super) fn was_accepted(&self) -> bool {
        self.was_accepted.load(Ordering::Relaxed)
    }

    pub(super) fn note_acceptance(&self) {
        self.was_accepted.store(true, Ordering::Relaxed);
    }

    async fn ask(&self, command: impl Fn(NodeIndex) -> Command) -> Round {
        let config = self.client.config();
        let round = self.client.context.ask_until(config, command, Round::is_complete).await;
        if round.count_all(has_record) >= config.quorum.majority() {
            self.note_acceptance();
        }
        round
    }
}
