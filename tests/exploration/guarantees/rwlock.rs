//! Readers, writers and mutexes of one lock: under random faults, and while they keep it busy.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use redlock_quorum::testing::{Exploration, FaultKind, Outages, Process, Simulation};
use redlock_quorum::{AnyLock, LockHandle, Redlock};
use tokio::time::{sleep, timeout};

use super::{NODES, seeds};
use crate::{ms, secs};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Read,
    Write,
    FencedWrite,
    Mutex,
}

impl Side {
    fn of(self, redlock: &Redlock) -> AnyLock {
        match self {
            Side::Read => redlock.rwlock("x").read().into(),
            Side::Write => redlock.rwlock("x").write().into(),
            Side::FencedWrite => redlock.rwlock("x").fenced_write().into(),
            Side::Mutex => redlock.mutex("x").into(),
        }
    }
}

/// The holds that may be valid.
#[derive(Clone, Default)]
struct Holds(Rc<RefCell<Vec<(Side, LockHandle)>>>);

impl Holds {
    fn begin(&self, side: Side, lock: LockHandle) {
        let mut holds = self.0.borrow_mut();
        holds.retain(|(_, other)| !other.remaining().is_zero());
        let is_shared = side == Side::Read && holds.iter().all(|(other, _)| *other == Side::Read);
        assert!(holds.is_empty() || is_shared, "Readers or one writer: {side:?} begins during {holds:?}");
        holds.push((side, lock));
    }
}

const FAULTS_END: Duration = secs(40);

/// The keys of crashed processes have expired, and restarted nodes can vote.
const RECOVERED: Duration = secs(53);

/// Guarantee: Readers or one writer
/// Guarantee: Complete roll-back
/// Guarantee: Limited wait
#[test]
fn heavy_faults_give_readers_or_one_writer() {
    let kinds = [
        &FaultKind::WITHIN_PROMISE[..],
        &[FaultKind::Pause, FaultKind::Crash],
        &[FaultKind::RestartEmpty; 3],
        &[FaultKind::Flush, FaultKind::Evict, FaultKind::EvictLedger],
    ];
    for nodes in NODES {
        let (seeds, offset) = (seeds(1), nodes as u64 * 1_000_000);
        for faults in
            [Exploration::new(nodes), Exploration::new(nodes).max_faulty_nodes(nodes).kinds(kinds.concat())]
        {
            faults
                .outages(Outages::Off)
                .seeds(seeds.start + offset..seeds.end + offset)
                .run(|simulation| compete(simulation, nodes));
        }
    }
}

fn compete(simulation: &mut Simulation, nodes: usize) {
    let holds = Holds::default();
    simulation.start(["a", "b", "c"], async move |process| {
        let redlock = process.redlock();
        let caller = async |_| {
            while process.elapsed() < FAULTS_END {
                let cancel_after =
                    if process.random(0..4) == 0 { up_to(&process, 4_000) } else { Duration::MAX };
                let _ = timeout(cancel_after, random_call(&process, &redlock, &holds)).await;
                sleep(up_to(&process, 1_000)).await;
            }
            sleep(RECOVERED.saturating_sub(process.elapsed())).await;
            for side in [Side::Read, Side::Write] {
                let result = side.of(&redlock).run(async |lock| holds.begin(side, lock)).await;
                result.expect("Failed nodes: the lock works after the faults");
            }
        };
        join_all((0..3).map(caller)).await;
    });
    simulation.run_for(FAULTS_END);
    simulation.heal();
    simulation.run_to_end(secs(90));
    simulation.run_for(ms(100));
    let left =
        (0..nodes).flat_map(|node| simulation.nodes().keys(node)).filter(|key| key.starts_with("redlock:"));
    assert_eq!(left.collect::<Vec<_>>(), [""; 0], "Complete roll-back");
}

/// Short durations are as likely as long ones.
fn up_to(process: &Process, max: u64) -> Duration {
    ms(1 + (process.random(0..max) >> process.random(0..max.ilog2().into())))
}

async fn random_call(process: &Process, redlock: &Redlock, holds: &Holds) {
    let writers = [Side::Write, Side::Write, Side::FencedWrite, Side::Mutex];
    let side = writers.get(process.random(0..10) as usize).copied().unwrap_or(Side::Read);
    let wait = up_to(process, 16_000);
    let lock = side.of(redlock).acquire_timeout(wait).ttl(secs(process.random(3..11)));
    let guard = match process.random(0..4) {
        0 => lock.try_acquire().await.ok(),
        _ => tokio::select! {
            biased;
            guard = lock.acquire() => guard.ok(),
            // After a pause, the call gets its turn first.
            () = async { sleep(wait).await; sleep(ms(1)).await } => panic!("Limited wait: {side:?}"),
        },
    };
    if let Some(guard) = guard {
        holds.begin(side, guard.handle());
        sleep(up_to(process, 12_000).min(FAULTS_END.saturating_sub(process.elapsed()))).await;
    }
}

/// Each caller locks again without a pause, and the holds of readers overlap. A call may wait for a few rounds of all others.
/// Guarantee: No starvation of either side
#[test]
fn heavy_busy_readers_and_writers_all_get_their_turns() {
    const MAX_WAIT: Duration = secs(2);
    // The callers of each process.
    let mixes: [&[&str]; 9] = [
        &["rr", "rr", "rr", "rr", "w", "w"],
        &["r", "w", "w", "w", "w"],
        &["rrrrw"],
        &["wwwr"],
        &["rrw", "rww", "rrr"],
        &["m", "m", "r", "w"],
        &["rrrr", "r", "m", "w"],
        &["mmr", "rw"],
        &["r", "m"],
    ];
    for (number, (nodes, mix)) in
        (1..).zip([1, 3].into_iter().flat_map(|nodes| mixes.map(|mix| (nodes, mix))))
    {
        for seed in seeds(1).step_by(10).map(|seed| seed * 101 + number) {
            let (mut simulation, holds) = (Simulation::new(nodes, seed), Holds::default());
            let longest = Rc::new(RefCell::new(Duration::ZERO));
            (1..nodes).for_each(|node| simulation.nodes().delay(node, ms((seed >> node) % 3)));
            for (index, callers) in mix.iter().enumerate() {
                let (holds, longest) = (holds.clone(), longest.clone());
                simulation.start([format!("{index}-{callers}")], async move |process| {
                    let redlock = process.redlock();
                    let caller = async |letter| {
                        let side = match letter {
                            'r' => Side::Read,
                            'w' => Side::Write,
                            _ => Side::Mutex,
                        };
                        while process.elapsed() < MAX_WAIT * 3 {
                            let called = process.elapsed();
                            let guard = side.of(&redlock).acquire_timeout(MAX_WAIT).await;
                            let guard =
                                guard.unwrap_or_else(|error| panic!("{side:?} starves in {mix:?}: {error}"));
                            longest.replace_with(|longest| (process.elapsed() - called).max(*longest));
                            holds.begin(side, guard.handle());
                            sleep(ms(process.random(20..60))).await;
                        }
                    };
                    join_all(callers.chars().map(caller)).await;
                });
            }
            simulation.run_to_end(MAX_WAIT * 5);
            println!("{nodes} nodes, {mix:?}, seed {seed}: the longest wait is {:?}", longest.borrow());
        }
    }
}
