//! Calls and guards while the runtime of their client is stopped, blocked or gone. These tests use real time.

use std::pin::pin;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;

use futures::FutureExt;
use harness::{Cluster, PROMPT, memory_nodes, promptly};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, ConnectError, Redlock, Renewal};
use tokio::runtime::{self, Runtime};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::common::{acquired, connected, ms, new_runtime};

/// Creates three nodes that do not answer, and a client on this runtime.
fn silent_nodes(runtime: &Runtime) -> (MemoryNodes, Redlock) {
    runtime.block_on(async {
        let nodes = memory_nodes(3);
        (0..3).for_each(|node| nodes.stall(node));
        let redlock = nodes.redlock();
        (nodes, redlock)
    })
}

#[test]
fn call_ends_in_time_while_the_clients_runtime_is_stopped() {
    let (of_the_client, of_the_caller) = (new_runtime(), new_runtime());
    let (_nodes, redlock) = silent_nodes(&of_the_client);
    // The first runtime is stopped from now on.
    let tried = of_the_caller.block_on(async {
        timeout(PROMPT, redlock.mutex("a").acquire_timeout(ms(200)).acquire())
            .await
            .expect("it ends by itself")
    });
    assert!(matches!(tried, Err(AcquireError::NoQuorum(_))), "{tried:?}");
}

/// The waiting call ends with a panic, like every timer on a runtime that has shut down.
#[test]
fn wait_on_a_runtime_that_shuts_down_does_not_hang() {
    let runtime = Runtime::new().expect("a runtime");
    let (_nodes, redlock) = silent_nodes(&runtime);
    let handle = runtime.handle().clone();
    let (waits, begun) = mpsc::channel::<()>();
    let (lives, ended) = mpsc::channel::<()>();
    thread::spawn(move || {
        let _lives = lives;
        let mutex = redlock.mutex("a").wait_forever();
        handle.block_on(async {
            let mut acquiring = pin!(mutex.acquire());
            assert!((&mut acquiring).now_or_never().is_none(), "no node answers");
            waits.send(()).expect("the test still waits");
            acquiring.await
        })
    });
    begun.recv().expect("the thread waits");
    runtime.shutdown_background();
    assert_eq!(ended.recv_timeout(PROMPT), Err(RecvTimeoutError::Disconnected), "the call still waits");
}

/// The task blocks its thread, like work that never awaits. Other tasks continue.
/// Guarantee: Limited wait
#[test]
fn wait_ends_in_time_while_another_task_blocks_its_thread() {
    let runtime =
        runtime::Builder::new_multi_thread().worker_threads(4).enable_time().build().expect("a runtime");
    let (unblock, blocked) = mpsc::channel::<()>();
    let (holds, held) = oneshot::channel();
    let waited = runtime.block_on(async {
        let nodes = memory_nodes(3);
        let (redlock, another) = (nodes.redlock(), nodes.redlock());
        let _taken = another.mutex("taken").acquire().await.expect("free");
        let blocking = redlock.mutex("mine");
        let blocking = tokio::spawn(async move {
            let _guard = blocking.acquire().await.expect("free");
            holds.send(()).expect("the test still waits");
            blocked.recv()
        });
        held.await.expect("the task has the lock");
        let waiting = redlock.mutex("taken").acquire_timeout(ms(200));
        let waited = timeout(PROMPT, tokio::spawn(async move { waiting.acquire().await.map(drop) })).await;
        unblock.send(()).expect("the thread still waits");
        blocking.await.expect("no panic").expect("the thread has ended");
        waited
    });
    let waited = waited.expect("it ends by itself").expect("no panic");
    assert!(matches!(waited, Err(AcquireError::Held(_))), "{waited:?}");
}

/// Uses real time, because the runtime of the client is stopped. The renewal task uses the same runtime, so it cannot report the
/// loss.
/// Guarantee: Reported loss
#[test]
fn loss_is_reported_while_the_clients_runtime_is_stopped() {
    let (standing_still, running) = (new_runtime(), new_runtime());
    let nodes = memory_nodes(3);
    let guard = standing_still.block_on(async {
        nodes.redlock().mutex("a").ttl(ms(200)).renewal(Renewal::Never).acquire().await.expect("free")
    });
    running.block_on(async {
        timeout(PROMPT, guard.lost()).await.expect("reported without the renewal task");
        let watch = guard.handle();
        timeout(PROMPT, watch.lost()).await.expect("reported without the renewal task");
    });
    assert!(guard.remaining() <= ms(20), "the loss was reported too early: {guard:?}");
}

#[test]
fn guard_can_outlive_its_runtime() {
    let nodes = memory_nodes(3);
    let runtime = new_runtime();
    let guard = runtime.block_on(async { nodes.redlock().mutex("a").acquire().await.expect("free") });
    drop(runtime);
    drop(guard);
    nodes.assert_nothing_left();
    assert!(matches!(nodes.builder().connect_lazy(), Err(ConnectError::NoRuntime)));
}

#[test]
fn guard_dropped_after_its_runtime_does_not_panic() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (cluster, guard) = runtime.block_on(async {
        let cluster = Cluster::start(3).await;
        let guard = acquired(cluster.redlock().await.mutex("job")).await;
        (cluster, guard)
    });
    drop(runtime);
    drop(guard);
    drop(cluster);
}

#[test]
fn acquire_after_the_clients_runtime_ended_fails_at_once() {
    let clients = tokio::runtime::Runtime::new().expect("a runtime");
    let (cluster, redlock) = clients.block_on(async {
        let cluster = Cluster::start(1).await;
        let redlock = connected(cluster.builder().own_thread(false)).await;
        (cluster, redlock)
    });
    drop(clients);
    let other = tokio::runtime::Runtime::new().expect("a runtime");
    let mutex = redlock.mutex("job").wait_forever();
    let tried = other.block_on(promptly(mutex.try_acquire())).expect_err("no task answers");
    let waited = other.block_on(promptly(mutex.acquire())).expect_err("no task answers");
    for refused in [tried, waited] {
        assert!(format!("{refused:#}").contains("create a client in each runtime"), "{refused:#}");
    }
    drop(cluster);
}

/// A task that never yields cannot be aborted, and the drop of its runtime would hang.
#[test]
fn retries_on_an_ended_client_still_yield() {
    let ended = new_runtime()
        .block_on(Redlock::builder().nodes("memory://").own_thread(false).connect())
        .expect("valid settings");
    new_runtime().block_on(async {
        let closed = memory_nodes(1).redlock();
        closed.shutdown(ms(0)).await;
        for client in [ended, closed] {
            let other_task = tokio::spawn(async {});
            for _ in 0..1_000 {
                client.mutex("a").acquire().await.expect_err("it has ended");
            }
            assert!(other_task.is_finished(), "{client:?}");
        }
    });
}
