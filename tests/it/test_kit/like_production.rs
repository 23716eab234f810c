//! Tests nodes in memory that behave like production: after a fault, one client has the lock, as with real servers. The same faults on
//! ordinary nodes in memory lead to two holders, which shows that these histories can find such a mistake.

use std::cell::{Cell, RefCell};
use std::convert::identity;
use std::time::Duration;

use futures::future::join_all;
use harness::memory_nodes;
use harness::size::sized;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, LockHandle, RedlockBuilder, RestartProtection};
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
        drop(redlock.mutex("a").try_acquire().await.expect("free"));
        restart(&nodes, 0);
        drop(redlock.mutex("a").try_acquire().await.expect("free"));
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

type Loss = fn(&MemoryNodes, usize);

const EVICT: Loss = |nodes, node| {
    nodes.evict(node, "a");
    nodes.evict_ledger(node);
};

const LOSSES: [Loss; 3] = [MemoryNodes::restart_empty, MemoryNodes::flush, EVICT];

/// The holder is cut off from the nodes, so it cannot notice that they have lost its lock.
async fn two_hold(nodes: MemoryNodes, settings: fn(RedlockBuilder) -> RedlockBuilder, loss: Loss) -> bool {
    let client = || settings(nodes.builder()).connect_lazy().expect("valid settings");
    let (ours, theirs) = (client(), client());
    let guard = ours.mutex("a").acquire().await.expect("free");
    nodes.partition(&ours, 0..3, Partition::CommandsLost);
    (0..2).for_each(|node| loss(&nodes, node));
    let taken = theirs.mutex("a").acquire().await.expect("free in the end");
    guard.is_valid() && taken.is_valid()
}

/// Guarantee: One holder
#[tokio::test(start_paused = true)]
async fn lock_that_nodes_in_memory_have_lost_has_one_holder() {
    let nodes = || MemoryNodes::like_production(3, 1);
    for loss in LOSSES {
        assert!(!two_hold(nodes(), identity, loss).await);
        assert!(two_hold(nodes(), |builder| builder.restart_protection(RestartProtection::Off), loss).await);
        assert!(two_hold(memory_nodes(3), identity, loss).await);
    }
    assert!(!two_hold(memory_nodes(3), identity, |nodes, node| nodes.evict(node, "a")).await);
    assert!(two_hold(nodes(), identity, |nodes, node| nodes.lose_on(node, "a")).await);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_lost_data_make_running_and_new_clients_wait() {
    for (number, loss) in LOSSES.into_iter().enumerate() {
        for (has_running_client, is_new) in [(true, false), (true, true), (false, true)] {
            let nodes = MemoryNodes::like_production(3, 1);
            let running = has_running_client.then(|| nodes.redlock());
            (0..3).for_each(|node| loss(&nodes, node));
            let redlock = running.clone().filter(|_| !is_new).unwrap_or_else(|| nodes.redlock());
            let start = Instant::now();
            drop(redlock.mutex("a").acquire().await.expect("free"));
            let waited = start.elapsed();
            assert!(waited >= EXCLUDED && waited < secs(11), "loss {number}, new {is_new}: {waited:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn bootstrap_ends_the_wait_after_a_flush_or_an_eviction() {
    for loss in [MemoryNodes::flush, EVICT] {
        let nodes = MemoryNodes::like_production(1, 1);
        let (redlock, operator) = (nodes.redlock(), nodes.redlock());
        drop(redlock.fenced_mutex("b").acquire().await.expect("free"));
        loss(&nodes, 0);
        let error = redlock.mutex("a").try_acquire().await.expect_err("the witness is young");
        assert!(error.to_string().contains("has lost its ledger"), "{error}");
        redlock.fenced_mutex("b").try_acquire().await.expect_err("the witness is young");
        operator.bootstrap().await.expect("the node runs");
        assert!(redlock.mutex("a").try_acquire().await.expect("the node can vote").is_valid());
        assert!(redlock.fenced_mutex("b").try_acquire().await.expect("the node can vote").is_valid());
    }
}

#[tokio::test(start_paused = true)]
async fn namespace_opens_at_once_only_on_nodes_that_never_lost_data() {
    for (loss, waits) in [(MemoryNodes::restart as Loss, false), (MemoryNodes::restart_empty, true)] {
        let nodes = MemoryNodes::like_production(1, 1);
        loss(&nodes, 0);
        let redlock = nodes.redlock();
        sleep(secs(60)).await;
        let start = Instant::now();
        drop(redlock.fenced_mutex("a").acquire().await.expect("free"));
        assert_eq!(start.elapsed() >= secs(10), waits, "after {:?}", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn holder_learns_at_once_of_a_flush() {
    let nodes = MemoryNodes::like_production(1, 1);
    let guard = nodes.redlock().mutex("a").acquire().await.expect("free");
    sleep(secs(1)).await;
    nodes.flush(0);
    timeout(ms(10), guard.lost()).await.expect("not only at the next renewal");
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
            two_hold.set(
                two_hold.get() || locks.borrow().iter().any(|lock: &LockHandle| !lock.remaining().is_zero()),
            );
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
                _ => {
                    let loss = LOSSES[random.random_range(0..3)];
                    (0..3).filter(|_| random.random_bool(0.5)).for_each(|node| loss(&nodes, node));
                }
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
fn heavy_nodes_like_production_never_have_two_holders_under_random_losses() {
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

#[tokio::test(start_paused = true)]
async fn lock_is_available_after_ready_in() {
    for loss in LOSSES {
        let nodes = MemoryNodes::like_production(3, 1);
        let mutex = nodes.redlock().mutex("job");
        (0..3).for_each(|node| loss(&nodes, node));
        let refused = mutex.clone().try_acquire().await.expect_err("no node can vote");
        let AcquireError::NotReady { ready_in, .. } = refused else { panic!("{refused:#}") };
        tokio::time::sleep(ready_in - Duration::from_millis(2)).await;
        mutex.clone().try_acquire().await.expect_err("too early");
        tokio::time::sleep(Duration::from_millis(2)).await;
        drop(mutex.try_acquire().await.expect("a majority can vote"));
    }
}
