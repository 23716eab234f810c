//! Several clients, each with its own connections, want the same lock. One gets it, and the others fail or wait. Two clients
//! never hold it at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::join_all;
use harness::judge::{Hold, assert_no_violation};
use harness::load::Witness;
use harness::{Cluster, PROMPT, UnlessHeld, promptly, soon};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Guard, Redlock};
use tokio::sync::Barrier;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::common::{assert_reports_no_loss, ms, slow_nodes};

const ROUNDS: usize = 20;

/// Guarantee: One holder
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_try_at_once_get_one_lock() {
    let cluster = Cluster::start(5).await;
    for contenders in [5, 10] {
        let clients = join_all((0..contenders).map(|_| cluster.redlock())).await;
        for round in 0..ROUNDS {
            one_gets_it(&clients, &format!("round-{round}")).await;
        }
        cluster.assert_nothing_left().await;
    }
}

async fn one_gets_it(clients: &[Redlock], resource: &str) {
    let guards = all_try(clients, resource).await;
    assert_eq!(guards.len(), 1, "of {} in {resource}", clients.len());
    for guard in guards {
        assert_reports_no_loss(&promptly(guard.release()).await);
    }
}

/// A dead client has left its key on the first node. The other clients split the votes of the other nodes only sometimes, so
/// there are many rounds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extra_lengthy_key_left_on_the_first_node_does_not_block_clients() {
    for (nodes, contenders) in [(3, 2), (3, 5), (5, 5)] {
        let cluster = Cluster::start(nodes).await;
        let clients = join_all((0..contenders).map(|_| cluster.redlock())).await;
        for round in 0..10 * ROUNDS {
            let resource = format!("round-{round}");
            cluster.servers[0].set(&format!("redlock:{resource}"), "left").await;
            one_gets_it(&clients, &resource).await;
        }
    }
}

/// Lets all clients try at once, and returns the guards of those that succeed.
async fn all_try(clients: &[Redlock], resource: &str) -> Vec<Guard> {
    let barrier = Arc::new(Barrier::new(clients.len()));
    let tries: Vec<JoinHandle<_>> = clients
        .iter()
        .map(|client| {
            let (mutex, barrier) = (client.mutex(resource), barrier.clone());
            tokio::spawn(async move {
                barrier.wait().await;
                mutex.try_acquire().await.unless_held()
            })
        })
        .collect();
    let tried = promptly(join_all(tries)).await;
    tried.into_iter().filter_map(|tried| tried.expect("no panic").expect("all nodes answer")).collect()
}

/// Guarantee: One holder
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_or_thirty_two_clients_take_turns_and_lose_no_increment() {
    let cluster = Cluster::start(3).await;
    // With many clients, a wait can take longer than the default timeout.
    for (clients, turns, waits_forever) in [(5, 10, false), (32, 3, true)] {
        let counter = Arc::new(AtomicU64::new(0));
        let redlocks = join_all((0..clients).map(|_| cluster.redlock())).await;
        let tasks = redlocks.into_iter().enumerate().map(|(number, redlock)| {
            let (mutex, counter) = (redlock.mutex("job"), counter.clone());
            let mutex = if waits_forever { mutex.wait_forever() } else { mutex };
            tokio::spawn(async move {
                let mut holds = Vec::new();
                for _ in 0..turns {
                    let guard = mutex.acquire().await.expect("the lock becomes free");
                    let witness = Witness::of(&guard, "job", &format!("client {number}"));
                    tokio::join!(increment_slowly(&counter), sleep(ms(1)));
                    holds.push(witness.ends());
                    assert_reports_no_loss(&guard.release().await);
                }
                holds
            })
        });
        let holds = soon(PROMPT * 2, join_all(tasks)).await;
        let holds: Vec<Hold> = holds.into_iter().flat_map(|holds| holds.expect("no panic")).collect();
        assert_no_violation(&holds);
        assert_eq!((holds.len() as u64, counter.load(Ordering::Relaxed)), (clients * turns, clients * turns));
        cluster.assert_nothing_left().await;
    }
}

/// Reads, lets other tasks run, and writes. If two tasks do this at once, an increment is lost.
async fn increment_slowly(counter: &AtomicU64) {
    let read = counter.load(Ordering::Relaxed);
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
    counter.store(read + 1, Ordering::Relaxed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clones_of_one_client_exclude_each_other() {
    let cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    let counter = Arc::new(AtomicU64::new(0));
    let turns = (0..20).map(|_| {
        let (mutex, counter) = (redlock.mutex("counter"), counter.clone());
        tokio::spawn(async move { mutex.run(async |_guard| increment_slowly(&counter).await).await })
    });
    for turn in promptly(join_all(turns)).await {
        turn.expect("no panic").expect("the lock was held until the release");
    }
    assert_eq!(counter.load(Ordering::Relaxed), 20);
    cluster.assert_nothing_left().await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_tries_share_one_result() {
    let nodes = slow_nodes();
    let mutex = nodes.redlock().mutex("a");
    let tries = || join_all((0..100).map(|_| mutex.try_acquire()));
    let guards: Vec<_> =
        tries().await.into_iter().filter_map(|tried| tried.unless_held().expect("answered")).collect();
    assert_eq!(guards.len(), 1);
    drop(guards);
    (0..3).for_each(|node| nodes.stall(node));
    let start = Instant::now();
    assert!(tries().await.iter().all(|tried| matches!(tried, Err(AcquireError::NoQuorum(_)))));
    assert_eq!(start.elapsed(), ms(2_253), "one wait for a quorum");
}

/// Each waiter needs both remaining nodes, so all must ask the same one first.
#[tokio::test(start_paused = true)]
async fn distant_waiters_without_a_spare_node_keep_the_lock_busy() {
    let round_trip = ms(80);
    let nodes = MemoryNodes::seeded(3, 1);
    for node in 0..3 {
        nodes.delay(node, round_trip);
    }
    nodes.stop(2);
    let (turn, mut turns) = tokio::sync::mpsc::unbounded_channel();
    for client in 0..48 {
        let mutex = nodes.redlock().mutex("a").wait_forever();
        let turn = turn.clone();
        tokio::spawn(async move {
            sleep(ms(17) * client).await;
            loop {
                mutex.run(async |_| sleep(ms(20)).await).await.expect("a quorum");
                turn.send(()).expect("the test runs");
            }
        });
    }
    for _ in 0..50 {
        soon(round_trip * 20, turns.recv()).await;
    }
}
