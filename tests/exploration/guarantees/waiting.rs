//! Who gets a busy lock next, how soon, and what waiting costs. Each history has one lasting fault, and random timing.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use redlock_quorum::testing::{Partition, Process, Simulation};
use tokio::time::sleep;

use super::kinds::{Call, KINDS, Kind};
use super::{NODES, seeds};
use crate::{ms, secs};

/// A few round trips, and the 64 ms by which a simulated process can be late. Polling takes much longer.
const AT_ONCE: Duration = ms(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    NodeDown,
    NodeHangs,
    PausedWaiter,
}

/// A call that got the lock.
#[derive(Clone, Debug)]
struct Turn {
    process: String,
    /// Calls are numbered in their order.
    call: u64,
    called: Duration,
    began: Duration,
    length: Duration,
}

#[derive(Default)]
struct Log {
    calls: u64,
    turns: Vec<Turn>,
    processes: Vec<Process>,
}

struct History {
    simulation: Simulation,
    log: Rc<RefCell<Log>>,
    nodes: usize,
    kind: Kind,
    fault: Fault,
    seed: u64,
}

fn each_history(mut check: impl FnMut(&mut History)) {
    let mut number = 0;
    for (nodes, kind) in NODES.into_iter().flat_map(|nodes| KINDS.map(|kind| (nodes, kind))) {
        let faults = [Fault::None, Fault::PausedWaiter, Fault::NodeDown, Fault::NodeHangs];
        for &fault in &faults[..if nodes < 3 { 2 } else { 4 }] {
            number += 1;
            // There are many more configurations than under random faults.
            for seed in seeds(1).step_by(10).map(|seed| seed * 101 + number) {
                let mut history = History {
                    simulation: Simulation::new(nodes, seed),
                    log: Rc::default(),
                    nodes,
                    kind,
                    fault,
                    seed,
                };
                // Replies and notifications of different nodes do not arrive together.
                (1..nodes).for_each(|node| history.simulation.nodes().delay(node, ms((seed >> node) % 3)));
                // A new namespace needs all nodes.
                history.start("first", 1, 1, 1..2);
                history.simulation.run_to_end(secs(1));
                history.log.borrow_mut().turns.clear();
                match fault {
                    Fault::NodeDown => history.simulation.nodes().stop(seed as usize % nodes),
                    Fault::NodeHangs => history.simulation.nodes().stall(seed as usize % nodes),
                    Fault::None | Fault::PausedWaiter => {}
                }
                check(&mut history);
            }
        }
    }
}

impl History {
    /// Starts a process in which each caller holds the lock several times, for so many milliseconds.
    fn start(&mut self, name: &str, callers: usize, times: usize, length: std::ops::Range<u64>) {
        let (log, kind, fault) = (self.log.clone(), self.kind, self.fault);
        self.simulation.start([name], async move |process| {
            process.note(format_args!("{kind:?}, {fault:?}"));
            log.borrow_mut().processes.push(process.clone());
            let caller = async |_| {
                for _ in 0..times {
                    log.borrow_mut().calls += 1;
                    let (call, called, length) =
                        (log.borrow().calls, process.elapsed(), ms(process.random(length.clone())));
                    let work = async |_| {
                        let (began, process) = (process.elapsed(), process.name().to_owned());
                        log.borrow_mut().turns.push(Turn { process, call, called, began, length });
                        sleep(length).await;
                    };
                    // Each job has its own slot, and all sets have the same resources.
                    let result =
                        Call { kind, variant: call * 3, timeout: None }.run(&process.redlock(), work).await;
                    assert!(result.expect("a majority of the nodes can vote"));
                }
            };
            join_all((0..callers).map(caller)).await;
        });
    }

    /// Leaves one permit of a semaphore, so that all kinds have one holder.
    fn start_holder(&mut self, length: std::ops::Range<u64>) {
        if self.kind == Kind::Semaphore {
            self.start("other permit", 1, 1, 60_000..60_001);
            self.simulation.run_for(ms(10));
            self.log.borrow_mut().turns.clear();
        }
        self.start("holder", 1, 1, length);
        self.simulation.run_for(ms(300));
    }

    fn leave_dead_keys_except_on(&mut self, node: usize) {
        self.start_holder(60_000..60_001);
        self.simulation.crash("holder");
        if self.kind == Kind::Semaphore {
            self.simulation.crash("other permit");
        }
        let nodes = self.simulation.nodes();
        for name in nodes.keys(node).iter().filter_map(|key| key.strip_prefix("redlock:")) {
            nodes.lose_on(node, name);
        }
    }

    fn start_paused_waiter(&mut self) {
        if self.fault == Fault::PausedWaiter {
            self.start("paused", 1, 1, 1..2);
            self.simulation.run_for(ms(100));
            self.simulation.pause("paused");
        }
    }

    fn turns(&self) -> Vec<Turn> {
        self.log.borrow().turns.clone()
    }

    /// Of the newest process, for each node.
    fn commands(&self) -> u64 {
        self.log.borrow().processes.last().expect("a process").commands_sent() / self.nodes as u64
    }

    fn wait_for(&mut self, process: &str, limit: Duration) -> Turn {
        for _ in 0..limit.as_millis() / 64 {
            self.simulation.run_for(ms(64));
            if let Some(turn) = self.log.borrow().turns.iter().find(|turn| turn.process == process) {
                return turn.clone();
            }
        }
        panic!("{:?}, {:?}: {process} has not got the lock within {limit:?}", self.kind, self.fault);
    }
}

/// Guarantee: Order of waiters
/// Guarantee: New leader
/// Guarantee: Failed nodes
#[test]
fn release_passes_the_lock_to_the_longest_waiter_at_once() {
    let (mut histories, mut overtaken) = (0, Vec::new());
    each_history(|history| {
        history.start_holder(2_000..3_000);
        history.start_paused_waiter();
        for name in ["w1", "w2", "w3"] {
            history.start(name, 1, 1, 20..200);
            history.simulation.run_for(ms(300));
        }
        for name in ["w1", "w2", "w3"] {
            history.wait_for(name, secs(5));
        }
        let (turns, is_paused) = (history.turns(), history.fault == Fault::PausedWaiter);
        for (index, pair) in turns.windows(2).enumerate() {
            let idle = pair[1].began - (pair[0].began + pair[0].length);
            let delay = match history.fault {
                Fault::PausedWaiter if index == 0 => secs(1),
                // A job keeps its lock while it waits for all nodes to record it.
                Fault::NodeHangs if history.kind == Kind::Once => ms(200),
                _ => Duration::ZERO,
            };
            assert!(idle <= delay + AT_ONCE, "the lock was free for {idle:?}: {pair:?}");
        }
        histories += 1;
        // After the notification of a paused waiter, the first one that polls gets the lock.
        if !turns[if is_paused { 2 } else { 1 }..].is_sorted_by_key(|turn| turn.call) {
            overtaken.push((history.nodes, history.kind, history.fault, history.seed));
        }
    });
    // A waiter that polls at the moment of a release can be faster: in about 2 ms of 750.
    assert!(overtaken.len() * 25 <= histories, "{overtaken:?} of {histories} histories");
}

/// Guarantee: Fair share
/// Guarantee: Order of waiters
/// Guarantee: Limited number
#[test]
fn heavy_busy_client_lets_a_waiter_in_and_keeps_its_own_order() {
    each_history(|history| {
        let length = [1, 10, 150][history.seed as usize % 3];
        history.start_holder(900..901);
        history.start("busy", 4, usize::MAX, length..length + 1);
        let is_paused = history.fault == Fault::PausedWaiter;
        if is_paused {
            history.simulation.run_for(ms(100));
            history.start_paused_waiter();
        } else {
            history.wait_for("busy", secs(3));
        }
        history.simulation.run_for(ms(history.seed % 50));
        history.start("lone", 1, 1, 1..2);
        let lone = history.wait_for("lone", secs(5));
        let busy: Vec<_> = history.turns().into_iter().filter(|turn| turn.process == "busy").collect();
        // It takes a few round trips to join the wait lists, and a release to learn of it.
        let joined = lone.called + ms(10);
        // The paused waiter misses its turn, and another series follows.
        let max = (16.min(100 / length + 1) + 1) * if is_paused { 2 } else { 1 };
        let passed = busy.iter().filter(|turn| (joined..lone.began).contains(&turn.began)).count() as u64;
        assert!(
            passed <= max,
            "{:?}, {:?}: {passed} holds of {length} ms came before {lone:?}",
            history.kind,
            history.fault
        );
        assert!(busy.is_sorted_by_key(|turn| turn.call), "{:?}: {busy:?}", history.kind);
    });
}

/// Guarantee: Limited number
#[test]
fn client_with_several_waiters_gets_only_one_permit_before_the_next_client() {
    each_history(|history| {
        if history.kind != Kind::Semaphore || history.fault != Fault::None {
            return;
        }
        history.start("one permit", 1, 1, 2_000..2_001);
        history.start("other permit", 1, 1, 2_050..2_051);
        for (name, callers) in [("many", 2), ("lone", 1)] {
            history.simulation.run_for(ms(300));
            history.start(name, callers, 1, 5_000..5_001);
        }
        let lone = history.wait_for("lone", secs(10));
        assert!(lone.began < lone.called + secs(2), "{:?}", history.turns());
    });
}

/// Guarantee: Automatic renewal
/// Guarantee: Cheap waiting
/// Guarantee: Dead holder
/// Guarantee: New leader
#[test]
fn heavy_waiter_is_quiet_until_the_lock_of_a_dead_holder_expires() {
    each_history(|history| {
        // Without a key on the last node, each attempt of a waiter gets one vote.
        let free_node = (history.nodes > 2 && history.fault == Fault::None).then_some(history.nodes - 1);
        history.start_holder(60_000..60_001);
        history.simulation.partition("holder", free_node, Partition::CommandsLost);
        if free_node.is_some() {
            history.simulation.run_for(secs(10));
        }
        history.start_paused_waiter();
        history.start("waiter", 1, 1, 1..2);
        history.simulation.run_for(secs(2));
        let before = history.commands();
        history.simulation.run_for(secs(10));
        let (sent, locks) = (history.commands() - before, history.kind.max_holders() as u64);
        assert!(sent <= 30 * locks, "{sent} commands to each node in 10 s");
        assert_eq!(history.turns().len(), 1, "the lock is renewed");
        history.simulation.crash("holder");
        let reservation = if history.fault == Fault::PausedWaiter { ms(300) } else { Duration::ZERO };
        history.wait_for("waiter", secs(10) + reservation + AT_ONCE);
    });
}

/// A dead holder has a key on some nodes, and the others cannot vote yet. So each attempt sets keys, and rolls them back.
#[test]
fn waiters_that_cannot_win_do_not_wake_each_other() {
    each_history(|history| {
        if history.nodes < 3 || history.fault != Fault::None {
            return;
        }
        history.start_holder(60_000..60_001);
        for name in ["w1", "w2", "w3"] {
            history.start(name, 1, 1, 1..2);
        }
        history.simulation.run_for(ms(100));
        history.simulation.crash("holder");
        if history.kind == Kind::Semaphore {
            history.simulation.crash("other permit");
        }
        for node in 0..=history.nodes / 2 {
            history.simulation.nodes().restart_empty((history.seed as usize + node) % history.nodes);
        }
        history.simulation.run_for(secs(2));
        let before = history.commands();
        history.simulation.run_for(secs(5));
        let sent = history.commands() - before;
        assert!(sent <= 100 * history.kind.max_holders() as u64, "{sent} commands to each node in 5 s");
    });
}

/// The key of a dead holder leaves too few free nodes, although no client has a quorum.
#[test]
fn waiter_backs_off_while_the_votes_stay_split() {
    each_history(|history| {
        if ![(2, Fault::None), (3, Fault::NodeDown)].contains(&(history.nodes, history.fault)) {
            return;
        }
        history.leave_dead_keys_except_on((history.seed as usize + 1) % history.nodes);
        history.start("waiter", 1, 1, 1..2);
        history.simulation.run_for(secs(3));
        let before = history.commands();
        history.simulation.run_for(secs(5));
        let sent = history.commands() - before;
        assert!(sent <= 100 * history.kind.max_holders() as u64, "{sent} commands to each node in 5 s");
    });
}

/// Each roll-back frees two of three nodes and notifies the next waiter, but one of these nodes cannot vote.
#[test]
fn node_that_cannot_vote_ends_no_backoff() {
    each_history(|history| {
        if history.nodes != 3 || history.fault != Fault::None || history.kind == Kind::Semaphore {
            return;
        }
        history.leave_dead_keys_except_on(0);
        let nodes = history.simulation.nodes();
        (0..3).for_each(|node| nodes.delay(node, Duration::ZERO));
        nodes.restart_empty(2);
        for name in ["w1", "w2", "w3"] {
            history.start(name, 1, 1, 1..2);
            history.simulation.run_for(ms(10));
        }
        let before = history.commands();
        history.simulation.run_for(secs(5));
        let sent = history.commands() - before;
        assert!(sent <= 150, "{:?}: {sent} commands to each node in 5 s", history.kind);
    });
}

/// A try has no backoff, so its commands are all sent at once.
#[test]
fn try_gives_up_soon_if_an_old_key_splits_the_votes() {
    let mut simulation = Simulation::new(2, 1);
    for name in ["x", "semaphore:x:1"] {
        simulation.nodes().hold(name, secs(5));
        simulation.nodes().lose_on(1, name);
    }
    simulation.start(["a"], async |process| {
        let redlock = process.redlock();
        assert!(redlock.mutex("x").try_acquire().await.is_err_and(|error| error.is_held()));
        let mutex = process.commands_sent();
        assert!(redlock.semaphore("x", 1).try_acquire().await.is_err_and(|error| error.is_held()));
        let semaphore = process.commands_sent() - mutex;
        assert!(mutex <= 18 && semaphore <= 40, "{mutex} and {semaphore} commands");
    });
    simulation.run_to_end(secs(1));
}
