//! Three processes with two callers each compete under random faults. They cancel calls, stop polling them, and shut their
//! clients down. Then the faults end: each caller must get the lock, and no key may remain.

use std::cell::{OnceCell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join3};
use redlock_quorum::testing::{Exploration, FaultKind, Outages, Partition, Process, Simulation, with_stalls};
use redlock_quorum::{AcquireError, Redlock, RunError};
use tokio::time::{Instant, sleep, timeout};

use super::kinds::{Call, KINDS, Kind, Lock, is_closed};
use super::ledger::{Hold, Ledger};
use super::slow::SLOWNESS;
use super::{NODES, seeds};
use crate::{ms, secs};

const PROCESSES: [&str; 3] = ["a", "b", "c"];

const FAULTS_END: Duration = secs(40);

/// The keys of crashed processes have expired, and restarted nodes can vote.
const RECOVERED: Duration = secs(53);

/// For each process and node. A caller that spins sends about 1 000.
const MAX_COMMANDS_PER_SECOND: u64 = 300;

/// Guarantee: One holder
/// Guarantee: Reported loss
/// Guarantee: Time to stop
/// Guarantee: Foreign locks
/// Guarantee: Complete roll-back
/// Guarantee: Limited wait
/// Guarantee: Sets without deadlocks
/// Guarantee: Limited number
/// Guarantee: Increasing tokens
/// Guarantee: One leader
/// Guarantee: One run of a job
#[test]
fn heavy_default_faults_break_no_guarantee() {
    explore(8, Exploration::new);
}

/// Guarantee: Restart protection
#[test]
fn heavy_flushes_and_evictions_of_all_nodes_give_one_holder() {
    explore(4, |nodes| {
        losses(nodes, &[[FaultKind::Flush; 8], [FaultKind::Evict; 8], [FaultKind::EvictLedger; 8]].concat())
    });
}

/// Guarantee: Restart protection
/// Guarantee: Detected data loss
#[test]
fn heavy_restarts_of_all_nodes_give_one_holder() {
    explore(4, |nodes| losses(nodes, &[FaultKind::RestartEmpty; 17]));
}

/// Random faults rarely combine like this. One node lacks the keys, and another one loses them.
/// Guarantee: Time to stop
#[test]
fn heavy_restart_in_a_bare_quorum_leaves_time_to_stop() {
    play(3, |simulation| {
        simulation.run_for(secs(3));
        PROCESSES.iter().for_each(|process| simulation.partition(process, [2], Partition::CommandsLost));
        simulation.run_for(secs(15));
        simulation.nodes().stop(1);
        simulation.nodes().restart_empty(1);
        PROCESSES.iter().for_each(|process| simulation.reconnect(process));
        simulation.run_for(FAULTS_END - secs(18));
    });
}

/// Guarantee: Time to stop
/// Guarantee: Restart protection
#[test]
fn heavy_restart_of_the_only_node_leaves_time_to_stop() {
    play(1, |simulation| {
        simulation.run_for(secs(25));
        simulation.nodes().stop(0);
        simulation.nodes().restart_empty(0);
        simulation.run_for(FAULTS_END - secs(25));
    });
}

/// Guarantee: Slow quorum
#[test]
fn heavy_slow_quorum_breaks_no_guarantee() {
    for nodes in [1, 3] {
        // The same seeds would give each slowness the same kinds and faults.
        for (slowness, offset) in
            SLOWNESS.into_iter().zip((1..).map(|number| number * 1_000_000 + nodes as u64 * 1_000))
        {
            let seeds = seeds(2);
            Exploration::new(nodes)
                .max_faulty_nodes(0)
                .outages(Outages::Off)
                .seeds(seeds.start + offset..seeds.end + offset)
                .run(|simulation| {
                    let run =
                        |simulation: &mut Simulation| simulation.run_with_slow_quorum(slowness, FAULTS_END);
                    scenario(simulation, nodes, OnceCell::new(), run);
                });
        }
    }
}

#[test]
fn heavy_same_seed_repeats_the_history() {
    // These kinds consist of the others, and have the most tasks and locks.
    for kind in [Kind::Set, Kind::Semaphore, Kind::Election] {
        let timelines = || {
            let timelines = RefCell::new(Vec::new());
            let seeds = seeds(1);
            let _ = Exploration::new(3)
                .outages(Outages::Off)
                .seeds(seeds.start..seeds.end.min(seeds.start + 20))
                .try_run(|simulation| {
                    scenario(simulation, 3, kind.into(), run_faults);
                    timelines.borrow_mut().push(simulation.timeline());
                });
            timelines.into_inner()
        };
        let first = timelines();
        assert!(first.len() > 1 && first == timelines(), "{kind:?}");
    }
}

/// All nodes can fail together, and nearly half of the faults are these losses of data.
fn losses(nodes: usize, losses: &[FaultKind]) -> Exploration {
    let kinds = [&FaultKind::WITHIN_PROMISE[..], &[FaultKind::Pause, FaultKind::Crash], losses];
    Exploration::new(nodes).max_faulty_nodes(nodes).kinds(kinds.concat())
}

fn explore(quick: u64, faults: fn(usize) -> Exploration) {
    for nodes in NODES {
        // The same seeds would give each number of nodes the same kinds and faults.
        let (seeds, offset) = (seeds(quick), nodes as u64 * 1_000_000);
        let exploration = faults(nodes).outages(Outages::Off).seeds(seeds.start + offset..seeds.end + offset);
        let coverage = exploration.run(|simulation| scenario(simulation, nodes, OnceCell::new(), run_faults));
        println!("{nodes} nodes: {coverage:?}");
    }
}

fn run_faults(simulation: &mut Simulation) {
    simulation.run_for(FAULTS_END);
}

/// Each kind of lock has the same faults, and only the callers are random.
fn play(nodes: usize, faults: fn(&mut Simulation)) {
    for kind in KINDS {
        for seed in seeds(2) {
            scenario(&mut Simulation::new(nodes, seed), nodes, kind.into(), faults);
        }
    }
}

/// If `kind` is empty, the seed chooses it. `run` takes until `FAULTS_END`, and can add faults.
fn scenario(
    simulation: &mut Simulation,
    nodes: usize,
    kind: OnceCell<Kind>,
    run: impl FnOnce(&mut Simulation),
) {
    let ledger = Ledger::new(simulation.nodes().clone());
    simulation.start(PROCESSES, async move |process| {
        let kind = *kind.get_or_init(|| KINDS[process.random(0..6) as usize]);
        process.note(format_args!("{kind:?}"));
        tokio::spawn(limit_commands(process.clone(), nodes as u64));
        loop {
            let redlock = process.builder().connect().await.expect("valid settings");
            let caller = Caller { process: &process, redlock: &redlock, ledger: &ledger, kind };
            if let ((), (), false) = join3(caller.compete(), caller.compete(), caller.may_shut_down()).await {
                join(caller.finish(), caller.finish()).await;
                return;
            }
        }
    });
    run(simulation);
    simulation.heal();
    simulation.run_to_end(secs(90));
    simulation.run_for(ms(100));
    let left: Vec<_> = (0..nodes)
        .flat_map(|node| simulation.nodes().keys(node))
        .filter(|key| key.starts_with("redlock:"))
        .collect();
    assert!(left.is_empty(), "Complete roll-back: {left:?} are left");
}

async fn limit_commands(process: Process, nodes: u64) {
    loop {
        let before = process.commands_sent();
        sleep(secs(1)).await;
        let sent = (process.commands_sent() - before) / nodes;
        assert!(sent <= MAX_COMMANDS_PER_SECOND, "{sent} commands to each node in one second");
    }
}

struct Caller<'a> {
    process: &'a Process,
    redlock: &'a Redlock,
    ledger: &'a Ledger,
    kind: Kind,
}

impl Caller<'_> {
    /// Short durations are as likely as long ones.
    fn up_to(&self, max: u64) -> Duration {
        ms(1 + (self.process.random(0..max) >> self.process.random(0..max.ilog2().into())))
    }

    fn one_in(&self, count: u64) -> bool {
        self.process.random(0..count) == 0
    }

    async fn may_shut_down(&self) -> bool {
        let after = ms(self.process.random(0..80_000));
        if self.process.elapsed() + after >= FAULTS_END {
            return false;
        }
        sleep(after).await;
        self.process.note("shutdown");
        self.redlock.shutdown(self.up_to(500)).await;
        true
    }

    async fn compete(&self) {
        while self.process.elapsed() < FAULTS_END {
            let work =
                if self.one_in(4) { ms(self.process.random(5_000..20_000)) } else { self.up_to(2_000) };
            let acquire_timeout = self.one_in(3).then(|| self.up_to(8_000));
            let cancel_after = if self.one_in(4) { self.up_to(4_000) } else { Duration::MAX };
            if self.call(work, acquire_timeout, cancel_after).await.is_some_and(|result| is_closed(&result)) {
                return;
            }
            sleep(self.up_to(1_000)).await;
        }
    }

    async fn finish(&self) {
        sleep(RECOVERED.saturating_sub(self.process.elapsed())).await;
        let result = self.call(ms(10), None, Duration::MAX).await.expect("not cancelled");
        match result {
            Err(RunError::Acquire(AcquireError::RunUnknown { .. })) if self.ledger.has_evicted() => {}
            result => _ = result.expect("Failed nodes: the lock works after the faults"),
        }
        self.call(ms(10), Some(self.up_to(20)), self.up_to(20) - ms(1)).await;
    }

    /// Returns `None` if the call was cancelled.
    async fn call(
        &self,
        length: Duration,
        acquire_timeout: Option<Duration>,
        cancel_after: Duration,
    ) -> Option<Result<bool, RunError>> {
        let Caller { process, redlock, ledger, kind } = *self;
        let call = Call {
            kind,
            variant: process.elapsed().as_secs() / 2 + process.random(0..3),
            timeout: acquire_timeout,
        };
        let current = RefCell::new(None::<Rc<Hold>>);
        let work = async |lock: Lock| {
            let hold = ledger.begin(process, call, lock.clone());
            current.replace(Some(hold.clone()));
            let end = (process.elapsed() + length).min(FAULTS_END).max(process.elapsed() + ms(1));
            hold.begin_step(process.elapsed());
            while process.elapsed() < end {
                sleep((end - process.elapsed()).min((lock.remaining)()).min(secs(1))).await;
                hold.begin_step(process.elapsed());
            }
            hold.end();
        };
        // A pause ends by the deadline, so that the call can return in time.
        let (has_pauses, deadline) = (self.one_in(4), Instant::now() + acquire_timeout.unwrap_or(secs(30)));
        let pause = || {
            let max = (deadline - Instant::now()).min(FAULTS_END.saturating_sub(process.elapsed()));
            let may_pause = has_pauses && current.borrow().is_none() && !max.is_zero();
            (may_pause && self.one_in(3)).then(|| ms(process.random(1..4_000)).min(max))
        };
        let has_new_nodes = kind == Kind::Fenced && ledger.is_empty();
        let limit_wait = async {
            sleep(acquire_timeout.unwrap_or(secs(30))).await;
            if acquire_timeout.is_none() && (ledger.may_have_lost_data() || has_new_nodes) {
                sleep(ms(10_102)).await;
            }
            // After a pause, the call gets its turn first.
            sleep(ms(1)).await;
            assert!(!kind.has_timeout() || current.borrow().is_some(), "Limited wait: {call:?}");
            pending().await
        };
        let result = tokio::select! {
            biased;
            result = timeout(cancel_after, with_stalls(call.run(redlock, work), pause)) => result.ok(),
            never = limit_wait => never,
        };
        match (&result, current.take()) {
            (None, Some(hold)) => hold.end(),
            (Some(Ok(true)), Some(hold)) => ledger.succeed(call, &hold),
            // A new namespace also lets fenced locks wait. And a command from before a client's first connect is no vote, but the next one is.
            (Some(Err(RunError::Acquire(error @ AcquireError::NotReady { ready_in, .. }))), _)
                if kind != Kind::Fenced && *ready_in > ms(1) =>
            {
                assert!(ledger.may_have_lost_data(), "no node may have lost data: {error}");
            }
            _ => {}
        }
        result
    }
}
