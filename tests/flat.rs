//! After ten thousand locks, a client has as many tasks and connections as after two thousand, and uses no more memory. Neither do nodes
//! in memory. The tests measure their own process, so they are a separate program.
#![cfg(target_os = "linux")]

use std::alloc::System;
use std::time::Duration;

use futures::future::join_all;
use harness::pausable::runtime_of;
use harness::{Cluster, alone_in_process, memory_nodes, promptly, until, until_all_have_answered};
use redlock_quorum::Redlock;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};
use tokio::runtime::Handle;

const NODES: usize = 3;
const WARM_UP: usize = 2_000;

/// The numbers of locks after which the test measures the heap. A `Vec` or a map grows by doubling its capacity, so each number is at
/// least twice the one before: otherwise, a measurement could miss a leak into one of them.
const TOTALS: [usize; 3] = [10_000, 20_000, 40_000];

/// The number of simultaneous calls. On a busy machine, thousands of single calls one after the other would take minutes.
const AT_ONCE: usize = 20;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn heap_bytes() -> usize {
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// If a server stalls for 0.1 s, the queues of the connections grow by about 80 KB, and keep that capacity. That growth is bounded, while
/// a leak of one pointer for each lock shows in every measurement. So the test passes at the first measurement with less growth than that leak.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lengthy_client_after_ten_thousand_locks_uses_no_more_memory() {
    let _alone = alone_in_process().await;
    let cluster = Cluster::start(NODES).await;
    let redlock = cluster.redlock().await;
    let heap_after = async |pairs| {
        acquire_and_release(&redlock, pairs).await;
        cluster.assert_nothing_left().await;
        nothing_but_the_client_lives(&redlock, &cluster).await;
        heap_bytes()
    };
    let (mut done, mut before) = (WARM_UP, heap_after(0..WARM_UP).await);
    for total in TOTALS {
        let after = heap_after(done..total).await;
        println!("{before} bytes after {done} locks, {after} after {total}");
        if after < before + (total - done) * size_of::<usize>() {
            return;
        }
        (done, before) = (total, after);
    }
    panic!("the heap keeps growing");
}

/// Calls `step` with ever new names. A store keeps some garbage until its next sweep, but far less than a key for each name.
async fn assert_flat(step: impl AsyncFn(String)) {
    const NAMES: usize = 3_000;
    let (_alone, padding, mut before) = (alone_in_process().await, "x".repeat(400), 0);
    for number in 0..NAMES {
        step(format!("{number}{padding}")).await;
        if number == 100 {
            before = heap_bytes();
        }
    }
    let growth = heap_bytes().saturating_sub(before);
    assert!(growth < NAMES * padding.len() / 3, "{} bytes for each name", growth / NAMES);
}

#[tokio::test(start_paused = true)]
async fn heavy_nodes_in_memory_forget_expired_records() {
    let redlock = memory_nodes(1).redlock();
    assert_flat(async |name| {
        let job = redlock.once("request").slot(name, Duration::from_secs(1));
        let _ = job.run(|_lock| tokio::time::sleep(Duration::from_secs(1))).await.expect("an answer");
    })
    .await;
}

#[tokio::test]
async fn heavy_memory_of_the_process_forgets_old_names_and_clients() {
    assert_flat(async |name| {
        let redlock = Redlock::connect("memory://").await.expect("valid");
        drop(redlock.fenced_mutex(&name).acquire().await.expect("free"));
        drop(redlock.rwlock(&name).read().acquire().await.expect("free"));
    })
    .await;
}

#[test]
fn heavy_client_in_an_idle_runtime_collects_no_changes_of_elections() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let (idle, busy) = (runtime(), runtime());
    let connect = || Redlock::builder().nodes("memory://").namespace("idle").own_thread(false).connect();
    let _idle_client = idle.block_on(connect()).expect("valid");
    busy.block_on(async {
        let election = connect().await.expect("valid").election("scheduler");
        assert_flat(async |_name| {
            let leadership = election.campaign().await.expect("elected");
            for _ in 0..4 {
                leadership.proclaim("ready").await.expect("still the leader");
            }
        })
        .await;
    });
}

/// Waits until only the client is left, with its tasks and one connection to each server. The test itself needs another connection.
async fn nothing_but_the_client_lives(redlock: &Redlock, cluster: &Cluster) {
    for server in &cluster.servers {
        let connections = async || server.info("clients", "connected_clients").await;
        until("one connection of the client, and this one", async || connections().await == "2").await;
    }
    let (its_own, callers) = (runtime_of(redlock).await.metrics(), Handle::current().metrics());
    // One renews the locks, and one keeps the thread alive.
    until("a task for each node, and two for all", async || its_own.num_alive_tasks() == NODES + 2).await;
    until("at most the task that delays the exit", async || callers.num_alive_tasks() <= 1).await;
}

/// Uses another resource for each lock, like a real service.
async fn acquire_and_release(redlock: &Redlock, pairs: std::ops::Range<usize>) {
    for first in pairs.step_by(AT_ONCE) {
        let each = (first..first + AT_ONCE).map(async |pair| {
            let guard = redlock.mutex(format!("invoices/{pair}")).acquire().await.expect("free");
            // Otherwise, a node that falls behind gets a backlog, whose buffers keep their size.
            until_all_have_answered(&guard).await;
            guard.release().await.expect("it was held");
        });
        promptly(join_all(each)).await;
    }
}
