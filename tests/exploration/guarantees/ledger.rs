//! Checks each new hold against all earlier ones.
//!
//! It allows one exception of docs/jobs.md#jobs-that-run-twice: a job can run again if a node has lost its record
//! in an empty restart or a flush. Adding another is no fix.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use redlock_quorum::testing::{MemoryNodes, Process};

use super::kinds::{Call, Kind, Lock};
use crate::ms;

pub(super) struct Ledger {
    nodes: MemoryNodes,
    holds: RefCell<Vec<Rc<Hold>>>,
    /// By slot: when the recorded run began.
    done: RefCell<BTreeMap<u64, Duration>>,
}

pub(super) struct Hold {
    holder: String,
    lock: Lock,
    began: Duration,
    /// Requests of the holder can be in flight until then.
    promised_until: Cell<Duration>,
    was_invalid: Cell<bool>,
}

impl Hold {
    /// The holder begins the longest step that `ensure_valid_for` allows now. A loss does not stop that step.
    pub(super) fn begin_step(&self, now: Duration) {
        assert!(self.is_valid(), "Reported loss: the work continues without a valid lock");
        self.promised_until.set(now + (self.lock.remaining)() + self.lock.grace);
    }

    /// The holder itself ends the hold, so it needs no time to stop.
    pub(super) fn end(&self) {
        self.promised_until.take();
    }

    fn is_valid(&self) -> bool {
        let is_valid = self.lock.is_valid();
        assert!(!(self.was_invalid.replace(!is_valid) && is_valid), "Reported loss: a lock is valid again");
        is_valid
    }
}

impl Ledger {
    pub(super) fn new(nodes: MemoryNodes) -> Self {
        Ledger { nodes, holds: RefCell::default(), done: RefCell::default() }
    }

    pub(super) fn begin(&self, process: &Process, call: Call, lock: Lock) -> Rc<Hold> {
        let (now, max, mut holds) = (process.elapsed(), call.kind.max_holders(), self.holds.borrow_mut());
        let rivals = holds.iter().filter(|hold| hold.is_valid() || now < hold.promised_until.get());
        let valid: Vec<_> = rivals.clone().filter(|hold| hold.is_valid()).map(|hold| &hold.holder).collect();
        assert!(valid.len() < max, "One holder: {valid:?} have a valid lock, too");
        let stopping: Vec<_> = rivals.map(|hold| (&hold.holder, hold.promised_until.get())).collect();
        assert!(stopping.len() < max, "Time to stop: promised to {stopping:?}");
        if let Some(last) = holds.last().and_then(|last| last.lock.token) {
            assert!(lock.token > Some(last), "Increasing tokens: {:?} follows {last}", lock.token);
        }
        if let Some(began) = self.done.borrow().get(&call.variant) {
            assert!(self.was_emptied_since(*began), "One run of a job: slot {} is done", call.variant);
        }
        let holder = process.name().to_owned();
        let hold = Rc::new(Hold {
            holder,
            lock,
            began: now,
            promised_until: Cell::default(),
            was_invalid: Cell::default(),
        });
        holds.push(hold.clone());
        hold
    }

    /// No client has had a lock yet.
    pub(super) fn is_empty(&self) -> bool {
        self.holds.borrow().is_empty()
    }

    pub(super) fn succeed(&self, call: Call, hold: &Hold) {
        if call.kind == Kind::Once {
            self.done.borrow_mut().insert(call.variant, hold.began);
        }
    }

    /// Whether a node has been stopped or flushed, or has evicted a key.
    pub(super) fn may_have_lost_data(&self) -> bool {
        self.has_fault(Duration::ZERO, &["stops", "is flushed", "evicts"])
    }

    pub(super) fn has_evicted(&self) -> bool {
        self.has_fault(Duration::ZERO, &["evicts"])
    }

    fn was_emptied_since(&self, since: Duration) -> bool {
        self.has_fault(since, &["restarts empty", "is flushed"])
    }

    fn has_fault(&self, since: Duration, faults: &[&str]) -> bool {
        self.nodes.history().lines().filter_map(|line| line.split_once(" s  node ")).any(|(time, fault)| {
            let time = ms(time.trim().replace('.', "").parse().expect("a time"));
            time >= since && faults.iter().any(|wanted| fault.contains(wanted))
        })
    }
}
