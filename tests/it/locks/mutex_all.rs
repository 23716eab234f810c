//! Locks several resources together. The tests on in-memory nodes run in paused time, and each seed always
//! gives the same result.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join, join_all};
use harness::size::sized;
use harness::{Cluster, SILENT, UnlessHeld, memory_nodes, until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::{FaultPlan, MemoryNodes, Partition};
use redlock_quorum::{AcquireError, Guard, LockHandle, Redlock, ReleaseError, RunError, Tried};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{ONE_SEED, counted_client, in_paused_time, ms, reads, reset_stats, seeds};

#[tokio::test(start_paused = true)]
async fn set_and_single_lock_exclude_each_other() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let guard = ours.mutex_all(["b", "a", "b"]).acquire().await.expect("free");
    assert_eq!(nodes.keys(0), ["redlock:a", "redlock:b"]);
    for resource in ["a", "b"] {
        assert!(theirs.mutex(resource).try_acquire().await.is_err_and(|error| error.is_held()));
        assert!(theirs.mutex_all([resource, "c"]).try_acquire().await.is_err_and(|error| error.is_held()));
    }
    guard.release().await.expect("the locks were held");
    nodes.assert_nothing_left();

    let _guard = ours.mutex("b").acquire().await.expect("free");
    let ran = theirs.mutex_all(["a", "b"]).try_run(async |_| ()).await;
    assert_eq!(ran.expect("answered"), Tried::Held);
    assert_eq!(nodes.keys(0), ["redlock:b"]);
}

#[tokio::test(start_paused = true)]
async fn set_is_lost_with_one_of_its_locks() {
    let nodes = memory_nodes(3);
    let mutex = nodes.redlock().mutex_all(["a", "b", "c"]).ttl(ms(900));
    for lost in ["a", "b", "c"] {
        let guard = mutex.acquire().await.expect("free");
        let handle = guard.handle();
        nodes.lose(lost);
        timeout(ms(900), guard.lost()).await.expect("lost at the next renewal");
        assert!(guard.remaining().is_zero() && handle.remaining().is_zero(), "{lost}");
        let error = guard.release().await.expect_err("one of the locks was lost");
        assert!(matches!(error, ReleaseError::Expired(_)), "{error}");
        assert!(error.to_string().contains(&format!("\"redlock:{lost}\"")), "{error}");
        nodes.assert_nothing_left();

        let ran = mutex.run(async |_| {
            nodes.lose(lost);
            std::future::pending::<()>().await;
        });
        assert!(matches!(ran.await, Err(RunError::Lost(_))), "{lost}");
        assert_eq!(nodes.keys(0).len(), 2, "the other locks stay until their validity ends");
        sleep(ms(900)).await;
        nodes.assert_nothing_left();
    }
}

#[tokio::test(start_paused = true)]
async fn extend_applies_to_all_locks_of_a_set() {
    let nodes = memory_nodes(3);
    let guard = nodes.redlock().mutex_all(["a", "b"]).ttl(ms(500)).acquire().await.expect("free");
    assert!(guard.remaining() < ms(500));
    guard.extend(ms(5_000)).await.expect("held");
    assert!(guard.remaining() > ms(4_000), "{guard:?}");
}

/// The wait for each lock starts when the lock before it is free.
#[tokio::test(start_paused = true)]
async fn timeout_of_a_set_limits_the_whole_wait() {
    let nodes = memory_nodes(3);
    for (resource, ttl) in [("a", 400), ("b", 800), ("c", 5_000)] {
        nodes.hold(resource, ms(ttl));
    }
    let start = Instant::now();
    let mutex = nodes.redlock().mutex_all(["a", "b", "c", "d"]).acquire_timeout(ms(1_000));
    let error = mutex.acquire().await.expect_err("held");
    assert_eq!(start.elapsed(), ms(1_000));
    assert!(matches!(error, AcquireError::Held(_)), "{error}");
    assert!(error.to_string().contains("\"redlock:c\""), "{error}");
    nodes.lose("c");
    nodes.assert_nothing_left();
}

/// Guarantee: Limited wait
#[tokio::test(start_paused = true)]
async fn timeout_of_a_set_ends_the_call_while_nodes_hang() {
    // The nodes hang from the start, or after they have granted the first lock and refused the second one.
    for hang_after in [ms(0), ms(1)] {
        let nodes = memory_nodes(3);
        (0..3).for_each(|node| nodes.delay(node, ms(2)));
        nodes.hold("b", ms(60_000));
        let hanging = async {
            sleep(hang_after).await;
            (0..3).for_each(|node| nodes.stall(node));
        };
        let mutex = nodes.redlock().mutex_all(["a", "b"]).acquire_timeout(ms(50));
        let start = Instant::now();
        let ((), acquired) = join(hanging, mutex.acquire()).await;
        println!("{:?}", acquired.expect_err("the nodes hang"));
        assert_eq!(start.elapsed(), ms(50));
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_set_is_rejected_before_anything_is_sent() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let numbers = |count: usize| redlock.mutex_all((0..count).map(|number| number.to_string()));
    numbers(64).acquire().await.expect("free").release().await.expect("held");
    (0..3).for_each(|node| nodes.stop(node));
    for (mutex, message) in [
        (numbers(0), "resources is \"0 names\", but must be 1 to 64 names"),
        (numbers(65), "resources is \"65 names\", but must be 1 to 64 names"),
        (redlock.mutex_all(["a", ""]), "resource is \"\", but must be at least 1 byte"),
        (numbers(2).ttl(Duration::ZERO), "ttl is 0ns, but must be at least 1ms"),
    ] {
        for error in [
            mutex.acquire().await.expect_err("invalid"),
            mutex.try_acquire().await.unless_held().expect_err("invalid"),
        ] {
            assert_eq!(error.to_string(), message);
        }
    }
}

// ── many clients ────────────────────────────────────────────────────────────────────────────────────────────────────

const CLIENTS: usize = 16;
const RESOURCES: usize = 6;

/// Returns one to four resources. Some can be the same.
fn random_set(random: &mut StdRng) -> Vec<usize> {
    (0..random.random_range(1..=4)).map(|_| random.random_range(0..RESOURCES)).collect()
}

async fn acquire(redlock: &Redlock, resources: &[usize]) -> Guard {
    let names = resources.iter().map(ToString::to_string);
    let acquired = match resources {
        [one] => redlock.mutex(one.to_string()).ttl(ms(500)).wait_forever().acquire().await,
        _ => redlock.mutex_all(names).ttl(ms(500)).wait_forever().acquire().await,
    };
    acquired.expect("waits until the locks are free")
}

/// The last holder of each resource.
#[derive(Default)]
struct Holders(RefCell<BTreeMap<usize, LockHandle>>);

impl Holders {
    fn add(&self, resources: &[usize], guard: &Guard) {
        assert!(guard.is_valid(), "a lock was lost before the last one was acquired");
        let mut holders = self.0.borrow_mut();
        for resource in resources {
            let other = holders.get(resource).filter(|former| !former.remaining().is_zero());
            assert!(other.is_none(), "two holders of {resource}: {other:?}");
        }
        holders.extend(resources.iter().map(|resource| (*resource, guard.handle())));
    }
}

/// Guarantee: Sets without deadlocks
#[test]
fn heavy_random_sets_under_faults_have_one_holder_and_no_deadlock() {
    for seed in seeds(sized(15, 1_000)) {
        println!("{ONE_SEED}={seed}");
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(3, seed);
            (0..3).for_each(|node| nodes.delay(node, ms(node as u64)));
            // Two callers share a client.
            let clients: Vec<_> = (0..CLIENTS / 2).map(|_| nodes.redlock()).collect();
            let plan = FaultPlan::seeded(seed)
                .at_most(3)
                .every(ms(150))
                .lasting(ms(1_500))
                .length(Duration::from_secs(20));
            let faults = nodes.disturb(plan);
            let holders = Holders::default();
            let work = async |caller: usize| {
                let mut random = StdRng::seed_from_u64(seed * CLIENTS as u64 + caller as u64);
                for _ in 0..5 {
                    let resources = random_set(&mut random);
                    let guard = acquire(&clients[caller / 2], &resources).await;
                    holders.add(&resources, &guard);
                    sleep(ms(random.random_range(0..100))).await;
                }
            };
            let all = join_all((0..CLIENTS).map(work));
            timeout(Duration::from_secs(300), all).await.unwrap_or_else(|_| panic!("a deadlock: {faults}"));
            drop(faults);
            nodes.heal();
            nodes.assert_nothing_left();
        });
    }
}

#[test]
fn heavy_one_of_several_competing_tries_succeeds() {
    let mut refused = 0;
    for seed in seeds(sized(300, 10_000)) {
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(3, seed);
            let mut random = StdRng::seed_from_u64(seed);
            (0..3).for_each(|node| nodes.delay(node, ms(random.random_range(0..4))));
            let tries = (0..random.random_range(2..=8)).map(|_| {
                let (redlock, resources) = (nodes.redlock(), random_set(&mut random));
                // The first commands reach some nodes later than others.
                let (late, delay) = (random.random_range(0..8), ms(random.random_range(1..4)));
                let late = (0..3).filter(|node| late >> node & 1 == 1);
                nodes.partition(&redlock, late, Partition::CommandsHeld);
                let nodes = &nodes;
                async move {
                    let mutex = redlock.mutex_all(resources.iter().map(ToString::to_string));
                    let arriving = async {
                        sleep(delay).await;
                        nodes.reconnect(&redlock);
                    };
                    join(mutex.try_acquire(), arriving).await.0.unless_held().expect("all nodes answer")
                }
            });
            let tried = join_all(tries.collect::<Vec<_>>()).await;
            assert!(tried.iter().any(Option::is_some), "{ONE_SEED}={seed}: all of {} failed", tried.len());
            refused += tried.iter().filter(|tried| tried.is_none()).count();
            drop(tried);
            nodes.assert_nothing_left();
        });
    }
    println!("{refused} tries were refused");
}

/// One client asks for the same pair again and again. It must not overtake the clients that wait for one of
/// these two locks.
/// Guarantee: Sets without deadlocks
#[test]
fn heavy_clients_with_overlapping_pairs_all_make_progress() {
    for seed in seeds(3) {
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(3, seed);
            (0..3).for_each(|node| nodes.delay(node, ms(1)));
            let start = Instant::now();
            let work = async |client: usize| {
                let redlock = nodes.redlock();
                let mut random = StdRng::seed_from_u64(seed * CLIENTS as u64 + client as u64);
                let mut waits = Vec::new();
                while start.elapsed() < ms(2_000) {
                    let random_pair = [(); 2].map(|()| random.random_range(1..RESOURCES));
                    let pair = if client == 0 { [0, 1] } else { random_pair };
                    let asked = Instant::now();
                    let guard = redlock.mutex_all(pair.map(|resource| resource.to_string())).acquire().await;
                    waits.push(asked.elapsed());
                    sleep(ms(5)).await;
                    drop(guard.expect("the locks become free"));
                }
                waits
            };
            for (client, waits) in join_all((0..CLIENTS).map(work)).await.into_iter().enumerate() {
                let (sum, longest) = (waits.iter().sum::<Duration>(), *waits.iter().max().expect("a wait"));
                let mean = sum / u32::try_from(waits.len()).expect("a small number");
                println!(
                    "seed {seed}, client {client}: {} locks, mean wait {mean:.1?}, longest {longest:?}",
                    waits.len()
                );
                assert!(longest < ms(1_000), "{ONE_SEED}={seed}: client {client} waited {longest:?}");
            }
        });
    }
}

// ── real servers ────────────────────────────────────────────────────────────────────────────────────────────────────

#[tokio::test]
async fn free_set_takes_one_write_to_each_node() {
    const RESOURCES: usize = 8;
    const TURNS: usize = 50;
    let cluster = Cluster::start_with(3, &SILENT).await;
    let connected_at = Instant::now();
    let redlock = counted_client(cluster.builder()).await;
    let mutex = redlock.mutex_all((0..RESOURCES).map(|number| number.to_string()));
    reset_stats(&cluster).await;
    let before = reads(&cluster).await;
    for _ in 0..TURNS {
        let guard = redlock.at_once(mutex.acquire()).await.expect("free");
        redlock.at_once(guard.release()).await.expect("the locks were held");
    }
    for (before, after) in before.into_iter().zip(reads(&cluster).await) {
        let reads = after - before;
        assert!(reads < TURNS * 5 / 2, "{reads} writes for {TURNS} sets: one to acquire and one to release");
    }
    for server in &cluster.servers {
        until("the last release", async || server.calls("evalsha").await >= 2 * TURNS as u64).await;
        assert_eq!(server.calls("set").await, (TURNS * RESOURCES) as u64);
        // A client also sweeps its ledger with a script, every 5 s.
        let (scripts, sweeps) = (server.calls("evalsha").await, connected_at.elapsed().as_secs() / 5);
        assert!(
            scripts <= 2 * TURNS as u64 + sweeps,
            "{scripts}: one script acquires a set, and one releases it"
        );
    }
    cluster.assert_nothing_left().await;
}

#[tokio::test(start_paused = true)]
async fn set_takes_a_lock_again_that_it_lost_while_waiting() {
    let nodes = memory_nodes(3);
    let other = nodes.redlock();
    let second = other.mutex("b").acquire().await.expect("free");
    let set = tokio::spawn(nodes.redlock().mutex_all(["a", "b"]).acquire());
    sleep(Duration::from_secs(1)).await;
    nodes.lose("a");
    sleep(Duration::from_secs(5)).await;
    drop(second);
    let _set = set.await.expect("no panic").expect("its turn");
    assert!(other.mutex("a").try_acquire().await.is_err_and(|error| error.is_held()), "two holders");
}

#[tokio::test(start_paused = true)]
async fn try_of_a_set_fails_if_its_first_lock_has_ended() {
    let nodes = memory_nodes(1);
    nodes.delay(0, Duration::from_millis(160));
    let set = nodes.redlock().mutex_all(["a", "b"]).hold_at_most(Duration::from_millis(300));
    let result = set.try_acquire().await.unless_held();
    assert!(matches!(result, Err(AcquireError::TooLate(_))), "{result:?}");
}
