//! Checks each new hold against all earlier ones.
//!
//! These are the exceptions of docs/guarantees.md. Adding one is no fix.
//!
//! | exception | guarantee | checked instead |
//! |---|---|---|
//! | all nodes have just restarted, and a client that is not strict may not have known them before | One holder, Time to stop | a fenced store rejects the former holder |
//! | a node has lost the record of a job | One run of a job | |

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use redlock_quorum::testing::{FencedStore, MemoryNodes, Process};

use super::kinds::{Call, Kind, Lock};
use crate::{ms, secs};

pub(super) struct Ledger {
    nodes: MemoryNodes,
    node_count: usize,
    pub(super) is_strict: bool,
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
    pub(super) fn new(nodes: MemoryNodes, node_count: usize, is_strict: bool) -> Self {
        Ledger { nodes, node_count, is_strict, holds: RefCell::default(), done: RefCell::default() }
    }

    /// `first_hold` is when this client first had a lock. By then, it knew a quorum of the servers.
    pub(super) fn begin(&self, process: &Process, first_hold: Duration, call: Call, lock: Lock) -> Rc<Hold> {
        let (now, max, mut holds) = (process.elapsed(), call.kind.max_holders(), self.holds.borrow_mut());
        let rivals: Vec<_> =
            holds.iter().filter(|hold| hold.is_valid() || now < hold.promised_until.get()).collect();
        if rivals.len() >= max {
            let have_all_restarted = |since| self.restarted(since, false) == self.node_count;
            // A node is young for max_ttl, and the rival's lock is valid for one ttl after the last restart. Any new client can
            // reopen a fenced namespace for all others.
            let may_look_new = !self.is_strict
                && have_all_restarted(now.saturating_sub(secs(22)))
                && (lock.token.is_some() || !have_all_restarted(first_hold));
            let (mut valid, mut stopping) = (Vec::new(), Vec::new());
            for rival in rivals {
                if may_look_new {
                    assert_fenced_off(&rival.lock, &lock);
                } else {
                    valid.extend(rival.is_valid().then_some(&rival.holder));
                    stopping.push((&rival.holder, rival.promised_until.get()));
                }
            }
            assert!(valid.len() < max, "One holder: {valid:?} have a valid lock, too");
            assert!(stopping.len() < max, "Time to stop: promised to {stopping:?}");
        }
        if let Some(last) = holds.last().and_then(|last| last.lock.token) {
            assert!(lock.token > Some(last), "Increasing tokens: {:?} follows {last}", lock.token);
        }
        if let Some(began) = self.done.borrow().get(&call.variant) {
            assert!(self.restarted(*began, true) > 0, "One run of a job: slot {} is done", call.variant);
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

    /// How many nodes have restarted since then.
    pub(super) fn restarted(&self, since: Duration, only_empty: bool) -> usize {
        let history = self.nodes.history();
        let (mut stopped, mut restarted) = (BTreeSet::new(), BTreeSet::new());
        for line in history.lines() {
            let [time, "s", "node", node, verb, ..] = line.split_whitespace().collect::<Vec<_>>()[..] else {
                continue;
            };
            if verb == "stops" {
                stopped.insert(node);
            } else if stopped.remove(node)
                && (verb == "restarts" || !only_empty)
                && ms(time.replace('.', "").parse().expect("a time")) >= since
            {
                restarted.insert(node);
            }
        }
        restarted.len()
    }
}

fn assert_fenced_off(former: &Lock, next: &Lock) {
    let Some((former, next)) = former.token.zip(next.token) else { return };
    tokio::spawn(async move {
        let store = FencedStore::new(());
        store.read(next).await.expect("the first token");
        store.write(former, ()).await.expect_err("the store must reject the former holder");
    });
}
