//! What has happened to a job, and which results that allows. The reasons for a second run are those of
//! docs/jobs.md#jobs-that-run-twice. Adding one is no fix.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use redlock_quorum::testing::{MemoryNodes, Process};
use redlock_quorum::{AcquireError, Once, RunError, Skipped};

use super::{PERIOD, SPAN};
use crate::secs;

/// Keys have expired, and restarted nodes can vote.
const RECOVERY: Duration = secs(11);

type Outcome = Result<Once<Result<(), ()>>, RunError>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) nodes: usize,
    pub(super) at_most_once: bool,
    pub(super) no_overlap: bool,
    pub(super) remember: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) begin: Duration,
    pub(super) end: Duration,
}

impl Span {
    fn at(moment: Duration) -> Self {
        Span { begin: moment, end: moment }
    }

    fn overlaps(self, other: Span) -> bool {
        self.begin <= other.end && other.begin <= self.end
    }

    fn plus(self, more: Duration) -> Self {
        Span { end: self.end + more, ..self }
    }
}

#[derive(Debug)]
pub(super) struct Call {
    process: String,
    slot: String,
    waits: bool,
    span: Span,
    pub(super) started_at: Option<Duration>,
    pub(super) returned: Option<(Duration, Result<(), ()>)>,
    /// `None` if its process has crashed.
    outcome: Option<Outcome>,
}

#[derive(Debug)]
pub(super) struct Fault {
    pub(super) span: Span,
    pub(super) loses_data: bool,
}

pub(super) struct Forget {
    sent_at: Duration,
    pub(super) confirmed_at: Option<Duration>,
}

pub(super) struct History {
    nodes: MemoryNodes,
    pub(super) settings: Settings,
    pub(super) calls: Vec<Call>,
    pub(super) faults: Vec<Fault>,
    pub(super) forgets: Vec<Forget>,
    /// By slot: when a node had its record.
    records: BTreeMap<String, BTreeSet<Duration>>,
}

impl History {
    pub(super) fn new(nodes: MemoryNodes, settings: Settings) -> Self {
        let (calls, faults, forgets, records) = Default::default();
        History { nodes, settings, calls, faults, forgets, records }
    }

    fn keys(&self) -> Vec<String> {
        (0..self.settings.nodes).flat_map(|node| self.nodes.keys(node)).collect()
    }

    pub(super) fn look_at_records(&mut self, now: Duration) {
        for key in self.keys() {
            if let Some(slot) = key.strip_prefix("redlock#done:payout:") {
                self.records.entry(slot.to_owned()).or_default().insert(now);
            }
        }
    }

    pub(super) fn begin_call(&mut self, process: &Process, slot: &str, waits: bool) -> usize {
        self.look_at_records(process.elapsed());
        self.calls.push(Call {
            process: process.name().to_owned(),
            slot: slot.to_owned(),
            waits,
            span: Span { begin: process.elapsed(), end: Duration::MAX },
            started_at: None,
            returned: None,
            outcome: None,
        });
        self.calls.len() - 1
    }

    pub(super) fn end_call(&mut self, call: usize, now: Duration, outcome: Outcome) {
        self.look_at_records(now);
        self.calls[call].span.end = now;
        self.calls[call].outcome = Some(outcome);
    }

    pub(super) fn crash(&mut self, process: &str, now: Duration) {
        for call in self.calls.iter_mut().filter(|call| call.process == process) {
            call.span.end = call.span.end.min(now);
        }
    }

    pub(super) fn begin_forget(&mut self, now: Duration) -> usize {
        self.look_at_records(now);
        self.forgets.push(Forget { sent_at: now, confirmed_at: None });
        self.forgets.len() - 1
    }

    /// Returns the kinds of the results.
    pub(super) fn check(&self) -> BTreeSet<&'static str> {
        let mut kinds = BTreeSet::new();
        for call in &self.calls {
            for earlier in self.others(call).filter(|other| other.slot == call.slot) {
                assert!(self.may_follow(earlier, call), "One run of a job: {call:?} follows {earlier:?}");
            }
            let Some(outcome) = &call.outcome else { continue };
            let (kind, is_true) = self.judge(call, outcome);
            assert!(is_true, "untrue result: {call:?}, with {:?}", self.faults);
            kinds.insert(kind);
        }
        kinds
    }

    fn judge(&self, call: &Call, outcome: &Outcome) -> (&'static str, bool) {
        let has_started = call.started_at.is_some();
        let has_fault = self.faults_in(call.span).next().is_some();
        let returned = call.returned.map(|(_, result)| result);
        match outcome {
            Ok(Once::Ran(Ok(()))) => ("ran", returned == Some(Ok(())) && self.had_record(call)),
            Ok(Once::Ran(Err(()))) => ("failed", returned == Some(Err(()))),
            Ok(Once::NotRecorded(_)) => ("not recorded", returned == Some(Ok(())) && has_fault),
            Ok(Once::Skipped(Skipped::Done)) => {
                ("done", !has_started && self.had_record(call) && self.has_author(call))
            }
            Ok(Once::Skipped(Skipped::Running)) => {
                ("running", !has_started && !call.waits && self.has_rival(call))
            }
            Err(RunError::Lost(_)) => {
                ("lost", has_fault && (has_started || self.settings.at_most_once && self.had_record(call)))
            }
            Err(RunError::Acquire(AcquireError::RunUnknown { .. })) => {
                // A call begins within a period after its scheduled time.
                ("unknown", !has_started && call.span.end - call.span.begin >= SPAN - PERIOD)
            }
            Err(RunError::Acquire(AcquireError::Held(_))) => ("held", !has_started && self.has_rival(call)),
            Err(_) => ("error", !has_started && has_fault),
        }
    }

    fn others(&self, call: &Call) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(move |other| !std::ptr::eq(*other, call))
    }

    fn faults_in(&self, span: Span) -> impl Iterator<Item = &Fault> {
        self.faults.iter().filter(move |fault| fault.span.plus(RECOVERY).overlaps(span))
    }

    /// Adds the time for which faults can delay the commands of a span, or keep its keys.
    fn with_aftermath(&self, span: Span) -> Span {
        let end = self.faults_in(span).map(|fault| fault.span.end + RECOVERY).fold(span.end, Duration::max);
        Span { end, ..span }
    }

    fn had_record(&self, call: &Call) -> bool {
        let during = call.span.begin..=call.span.end;
        // At the end of a fault, a node can execute a write and a deletion before anybody looks.
        let may_hide_it = |forget: &Forget| {
            let sent = Span::at(forget.sent_at);
            self.faults.iter().any(|fault| fault.span.overlaps(sent) && fault.span.overlaps(call.span))
        };
        self.records.get(&call.slot).is_some_and(|times| times.range(during).next().is_some())
            || self.forgets.iter().any(may_hide_it)
    }

    /// Whether another caller may have had a key of one of the locks.
    fn has_rival(&self, call: &Call) -> bool {
        let mut rivals =
            self.others(call).filter(|other| other.slot == call.slot || self.settings.no_overlap);
        rivals.any(|other| self.with_aftermath(other.span).overlaps(call.span))
    }

    /// Whether a call has written a record that is not forgotten.
    fn has_author(&self, skipped: &Call) -> bool {
        let may_write = |call: &&Call| match self.settings.at_most_once {
            true => !matches!(call.outcome, Some(Ok(Once::Skipped(_)))),
            false => matches!(call.returned, Some((_, Ok(())))),
        };
        let is_forgotten = |author: &Call| {
            self.forgets.iter().any(|forget| {
                let Some(end) = forget.confirmed_at else { return false };
                // After a fault, a write can be late, or a call can be repairing a node.
                let is_calm = self.faults_in(Span { end, ..author.span }).next().is_none();
                author.span.end < forget.sent_at && end < skipped.span.begin && is_calm
            })
        };
        let earlier = |call: &&Call| call.slot == skipped.slot && call.span.begin <= skipped.span.end;
        self.others(skipped).filter(earlier).filter(may_write).any(|author| !is_forgotten(author))
    }

    /// Whether `later` may start the slot although `earlier` has started it.
    fn may_follow(&self, earlier: &Call, later: &Call) -> bool {
        let Some((first, second)) = earlier.started_at.zip(later.started_at) else { return true };
        let recorded_from = match (earlier.returned, &earlier.outcome) {
            _ if second < first => return true,
            _ if self.settings.at_most_once => earlier.span.begin,
            (Some((at, _)), Some(Ok(Once::Ran(Ok(()))))) => at,
            // It has failed, was interrupted, or has lost its lock.
            _ => return true,
        };
        let between = Span { begin: recorded_from, end: second };
        // A default record lives until no call of its slot can begin.
        let has_expired = self.settings.remember.is_some_and(|time| second >= recorded_from + time);
        let is_deleted = self.forgets.iter().any(|forget| {
            let sent = Span::at(forget.sent_at);
            forget
                .confirmed_at
                .map_or(self.with_aftermath(sent), |end| Span { end, ..sent })
                .overlaps(between)
        });
        // With three nodes, a second fault must hide or delete another copy.
        let is_lost = self.faults.iter().any(|fault| fault.loses_data && fault.span.overlaps(between))
            && self.faults_in(between).count() > self.settings.nodes / 2;
        has_expired || is_deleted || is_lost
    }
}
