//! Tests nodes in memory that behave like production: after a fault, one client has the lock, as with real servers. The same faults on
//! ordinary nodes in memory lead to two holders, which shows that these histories can find such a mistake.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::future::join_all;
use harness::size::sized;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, LockHandle, RestartProtection};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{in_paused_time, ms, secs};

/// The ttl plus the drift allowance.
const EXCLUDED: Duration = ms(10_102);

/// Guarantee: Restart protection
#[tokio::test(start_paused = true)]
async fn restarted_node_in_memory_cannot_vote() {
    let stop_and_start = |nodes: &MemoryNodes, node| {
        nodes.stop(node);
        nodes.start(node);
    };
    let restarts: [fn(&MemoryNodes, usize); 3] =
        [MemoryNodes::restart_empty, MemoryNodes::restart, stop_and_start];
    for restart in restarts {
        let nodes = MemoryNodes::like_production(3, 1);
        let redlock = nodes.redlock();
        drop(redlock.mutex("a").try_acquire().await.expect("all nodes can vote").expect("free"));
        restart(&nodes, 0);
        drop(redlock.mutex("a").try_acquire().await.expect("two of three nodes can vote").expect("free"));
        restart(&nodes, 1);
        let error = redlock.mutex("a").try_acquire().await.expect_err("one of three nodes can vote");
        assert!(matches!(&error, AcquireError::NotReady { ready_in, .. } if *ready_in > secs(9)), "{error}");
        let start = Instant::now();
        drop(redlock.mutex("a").acquire().await.expect("the default timeout is long enough"));
        assert!(start.elapsed() >= secs(10) && start.elapsed() < secs(11), "after {:?}", start.elapsed());
        // A new client does not know that the nodes have restarted, but their age shows it.
        restart(&nodes, 0);
        restart(&nodes, 1);
        let error = nodes.redlock().mutex("a").try_acquire().await.expect_err("one of three nodes can vote");
        assert!(matches!(error, AcquireError::NotReady { .. }), "{error}");
    }
}

/// The holder is cut off from the nodes, so it cannot notice that they have lost its lock.
async fn two_hold(nodes: &MemoryNodes, protection: RestartProtection) -> bool {
    let client = || nodes.builder().restart_protection(protection).connect_lazy().expect("valid settings");
    let (ours, theirs) = (client(), client());
    let guard = ours.mutex("a").acquire().await.expect("free");
    nodes.partition(&ours, 0..3, Partition::CommandsLost);
    (0..2).for_each(|node| nodes.restart_empty(node));
    let taken = theirs.mutex("a").acquire().await.expect("free in the end");
    guard.is_valid() && taken.is_valid()
}

/// Guarantee: One holder
#[tokio::test(start_paused = true)]
async fn lock_that_nodes_in_memory_have_lost_has_one_holder() {
    for protection in [RestartProtection::Standard, RestartProtection::Strict] {
        assert!(!two_hold(&MemoryNodes::like_production(3, 1), protection).await, "{protection:?}");
    }
    assert!(two_hold(&MemoryNodes::like_production(3, 1), RestartProtection::Off).await);
    assert!(two_hold(&MemoryNodes::new(3), RestartProtection::Strict).await);
}

#[tokio::test(start_paused = true)]
async fn nodes_restarted_empty_vote_early_only_for_a_new_client() {
    for (protection, is_new, earliest, latest) in [
        (RestartProtection::Standard, true, secs(2), secs(4)),
        (RestartProtection::Standard, false, secs(10), EXCLUDED * 2),
        (RestartProtection::Strict, true, secs(10), EXCLUDED * 2),
        (RestartProtection::Strict, false, secs(10), EXCLUDED * 2),
    ] {
        let nodes = MemoryNodes::like_production(3, 1);
        let connect =
            || nodes.builder().restart_protection(protection).connect_lazy().expect("valid settings");
        let running = connect();
        (0..3).for_each(|node| nodes.restart_empty(node));
        let redlock = if is_new { connect() } else { running };
        let start = Instant::now();
        drop(redlock.mutex("a").acquire().await.expect("free"));
        let waited = start.elapsed();
        assert!(waited >= earliest && waited <= latest, "{protection:?}: after {waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn holder_on_nodes_like_production_learns_at_once_that_its_keys_are_deleted() {
    let nodes = MemoryNodes::like_production(3, 1);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    for operator in [None, Some(&theirs), Some(&ours)] {
        let guard = ours.mutex("a").acquire().await.expect("free");
        sleep(secs(1)).await;
        match operator {
            None => nodes.lose("a"),
            Some(operator) => _ = operator.mutex("a").force_release().await.expect("answered"),
        }
        timeout(ms(10), guard.lost()).await.expect("not only at the next renewal");
    }
    let guard = ours.mutex("a").acquire().await.expect("free");
    sleep(secs(1)).await;
    nodes.restart_empty(1);
    sleep(ms(10)).await;
    assert_eq!(nodes.keys(1), ["redlock:a"], "the holder notices the restart");
    guard.release().await.expect("held until now");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn first_fenced_lock_on_nodes_like_production_needs_all_nodes() {
    let nodes = MemoryNodes::like_production(3, 1);
    let redlock = nodes.redlock();
    let start = Instant::now();
    let first = redlock.fenced_mutex("a").acquire().await.expect("free").fencing_token();
    assert_eq!(start.elapsed(), Duration::ZERO, "all nodes are up, and have been running for long");
    nodes.restart_empty(0);
    assert!(redlock.fenced_mutex("a").acquire().await.expect("free").fencing_token() > first);

    let nodes = MemoryNodes::like_production(3, 1);
    nodes.stop(2);
    let mutex = nodes.redlock().fenced_mutex("a").wait_forever();
    let mut waiting = std::pin::pin!(mutex.acquire());
    timeout(secs(5), &mut waiting).await.expect_err("a node is down");
    nodes.start(2);
    drop(timeout(secs(15), waiting).await.expect("all nodes are up").expect("free"));
}

/// Three clients work under the lock again and again. At random times, a client is cut off, or nodes lose their data. Returns how often a
/// client got the lock, and whether another one still had a valid lock then.
async fn work_under_faults(seed: u64, protection: RestartProtection) -> (usize, bool) {
    let nodes = MemoryNodes::like_production(3, seed);
    let client = || nodes.builder().restart_protection(protection).connect_lazy().expect("valid settings");
    let clients = [client(), client(), client()];
    let (locks, two_hold) = (RefCell::new(Vec::<LockHandle>::new()), Cell::new(false));
    let work = clients.iter().map(async |client| {
        loop {
            let Ok(guard) = client.mutex("a").acquire().await else { continue };
            two_hold.set(two_hold.get() || locks.borrow().iter().any(LockHandle::is_valid));
            locks.borrow_mut().push(guard.handle());
            let _ = timeout(secs(7), guard.lost()).await;
        }
    });
    let faults = async {
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..60 {
            sleep(ms(random.random_range(0..2_000))).await;
            let client = &clients[random.random_range(0..3)];
            match random.random_range(0..3) {
                0 => nodes.partition(client, 0..3, Partition::CommandsLost),
                1 => nodes.reconnect(client),
                _ => (0..3).filter(|_| random.random_bool(0.5)).for_each(|node| nodes.restart_empty(node)),
            }
        }
    };
    tokio::select! {
        _ = join_all(work) => {}
        () = faults => {}
    }
    (locks.borrow().len(), two_hold.get())
}

/// Guarantee: One holder
#[test]
fn heavy_nodes_like_production_never_have_two_holders_under_random_restarts() {
    let run = |seed, protection| in_paused_time(work_under_faults(seed, protection));
    let seeds = 0..sized(20, 2_000);
    let mut locks = 0;
    for seed in seeds.clone() {
        let (count, two_hold) = run(seed, RestartProtection::Strict);
        assert!(!two_hold, "seed {seed}: two clients have the lock");
        locks += count;
    }
    assert!(locks > 20, "the clients had the lock only {locks} times");
    let without_protection = seeds.filter(|seed| run(*seed, RestartProtection::Off).1).take(4).count();
    assert!(without_protection > 3, "these faults are harmless without restart protection");
}
