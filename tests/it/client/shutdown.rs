//! `shutdown` refuses new calls, waits for guards and releases, and ends the locks that remain. `locks/time_to_stop.rs` checks
//! how long their keys stay.

use std::future::IntoFuture;
use std::pin::pin;
use std::time::Duration;

use futures::future::join_all;
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, LONG_TTL, PROMPT, memory_nodes, over, promptly};
use redlock_quorum::{AcquireError, Guard, Mutex, Renewal};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::dropped_guards::poll_up_to;
use crate::common::backend::{Backend, Fault, on_both};
use crate::common::{acquired, ms, secs};

on_both!(shutdown_rejects_waiters_and_ends_remaining_locks);

async fn shutdown_rejects_waiters_and_ends_remaining_locks(backend: Backend) {
    let nodes = backend.start(3).await;
    let redlock = nodes.redlock().await;
    nodes.hold("taken").await;
    let short = nodes.acquired_on_all(redlock.mutex("short")).await;
    let long = nodes.acquired_on_all(redlock.mutex("long")).await;
    let waiters = [waiter(redlock.mutex("long")).await, waiter(redlock.mutex("taken")).await];

    // The shutdown is not polled again until `short` is dropped, so it cannot end earlier on a slow machine.
    let (start, mut shutdown) = (tokio::time::Instant::now(), pin!(redlock.shutdown(secs(2))));
    assert!(futures::poll!(&mut shutdown).is_pending());
    for waiter in waiters {
        let result = promptly(waiter).await.expect("no panic");
        assert!(matches!(result, Err(AcquireError::Closed)), "{result:?}");
    }
    assert!(matches!(promptly(redlock.mutex("new").acquire()).await, Err(AcquireError::Closed)));
    assert!(matches!(promptly(redlock.mutex("new").try_acquire()).await, Err(AcquireError::Closed)));
    sleep(secs(1)).await;
    assert!(short.is_valid() && long.is_valid(), "the shutdown did not wait for the guards");
    drop(short);

    assert_eq!(promptly(shutdown).await, ["redlock:long"]);
    backend.assert_eq_in_memory(start.elapsed(), secs(2));
    assert!(long.remaining().is_zero());
    backend.within(ms(1), long.lost()).await;
    nodes.delete("taken").await;
    backend
        .assert_soon("only the keys of the guard stay", async || nodes.keys().await == ["redlock:long"; 3])
        .await;
    drop(long);
    nodes.assert_nothing_left().await;
}

/// Returns a call that already waits, because it was polled before it moved to a task.
async fn waiter(mutex: Mutex) -> JoinHandle<Result<Guard, AcquireError>> {
    let mut waiting = mutex.into_future();
    assert!(
        futures::poll!(&mut waiting).is_pending(),
        "the call completed although another client holds the lock"
    );
    tokio::spawn(waiting)
}

#[tokio::test]
async fn shutdown_waits_for_guards_to_be_released() {
    let cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    let guard = acquired(redlock.mutex("job")).await;
    let (shutdown, release) = promptly(futures::future::join(redlock.shutdown(LONG_TTL), async {
        tokio::task::yield_now().await;
        guard.release().await
    }))
    .await;
    assert!(shutdown.is_empty(), "{shutdown:?}");
    release.expect("the lock was held");
    assert!(cluster.ours().await.is_empty(), "a key is left after the shutdown");
}

#[tokio::test(start_paused = true)]
async fn shutdown_names_a_lost_lock_whose_guard_still_exists() {
    let (mut nodes, ttl) = (Backend::Memory.start(3).await, secs(1));
    let redlock = nodes.redlock().await;
    let guard = acquired(redlock.mutex("a").ttl(ttl)).await;
    nodes.fail(0..3, Fault::Refused);
    sleep(ttl * 3).await;
    assert!(guard.remaining().is_zero());
    nodes.recover(0..3, Fault::Refused).await;
    assert_eq!(promptly(redlock.shutdown(ms(10))).await, ["redlock:a"]);
}

/// On a slow connection, commands are executed much later than they are written. In the last case, the user may not access some
/// of the keys. So the releases are refused as a batch, and sent again one by one.
#[tokio::test]
async fn shutdown_returns_after_pending_releases_are_done() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let proxy = Proxy::before(server.port()).await;
    for story in ["dropped attempts", "dropped guards", "refused together"] {
        // `shutdown` waits this long for the last replies.
        let nodes = over([proxy.address()]).node_timeout(PROMPT);
        let redlock = nodes.connect().await.expect("a node");
        let mutexes = (0..40).map(|number| redlock.mutex(format!("job-{number}")).ttl(LONG_TTL));
        let mutexes: Vec<_> = mutexes.collect();
        proxy.throttle([Direction::ToServer], 100_000);
        if story == "dropped guards" {
            drop(join_all(mutexes.into_iter().map(acquired)).await);
        } else {
            if story == "refused together" {
                let some_keys = "~redlock:job-? ~redlock:- ~redlock#*";
                server.type_in::<()>(&format!("ACL SETUSER default resetkeys {some_keys}")).await;
            }
            let attempts = join_all(mutexes.iter().map(Mutex::acquire));
            assert!(poll_up_to(1, attempts).await.is_none(), "the attempts completed after one poll");
        }
        promptly(redlock.shutdown(Duration::ZERO)).await;
        server.type_in::<()>("ACL SETUSER default allkeys").await;
        let left = cluster.ours().await;
        assert!(left.is_empty(), "{story}: {left:?}");
        proxy.heal();
    }
}

/// This race needs many rounds. The test fails if `acquire` does not check for a shutdown at its end, or if `shutdown` does not
/// wait for the rejected callers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heavy_acquire_during_shutdown_returns_no_valid_guard() {
    for round in 0..10_000 {
        let nodes = memory_nodes(3);
        // `shutdown` waits this long for a thread that a busy machine does not run.
        let redlock = nodes.builder().node_timeout(secs(5)).connect_lazy().expect("valid settings");
        let calls: Vec<_> =
            (0..4).map(|number| tokio::spawn(redlock.mutex(format!("{number}")).into_future())).collect();
        for _ in 0..round % 200 {
            std::hint::spin_loop();
        }
        let held = redlock.shutdown(Duration::ZERO).await;
        assert!((0..3).flat_map(|node| nodes.keys(node)).all(|key| held.contains(&key)), "round {round}");
        for call in calls {
            if let Ok(guard) = call.await.expect("no panic") {
                assert!(guard.remaining().is_zero(), "round {round}: {guard:?}");
            }
        }
        nodes.assert_nothing_left();
    }
}

/// While the renewal task moves a lock in its heap, the shutdown must still see it.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn shutdown_during_renewals_finds_every_guard() {
    for round in 0..50 {
        let nodes = memory_nodes(3);
        let redlock = nodes.redlock();
        let mut tasks = Vec::new();
        for number in 0..4 {
            let mutex = redlock.mutex(format!("{number}")).renewal(Renewal::Every(ms(1)));
            let guard = mutex.acquire().await.expect("free");
            tasks.push(tokio::spawn(async move {
                while guard.extend(ms(400)).await.is_ok() {
                    tokio::task::yield_now().await;
                }
                guard
            }));
        }
        let taken = redlock.shutdown(ms(5)).await.len();
        assert_eq!(taken, 4, "round {round}");
        for task in tasks {
            assert!(task.await.expect("no panic").remaining().is_zero(), "round {round}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_waiting_callers_and_held_permits() {
    let nodes = memory_nodes(3);
    let (redlock, other) = (nodes.redlock(), nodes.redlock());
    let _guards =
        [other.semaphore("a", 2).await.expect("free"), other.semaphore("a", 2).await.expect("free")];
    let calls: Vec<_> = (0..3).map(|_| tokio::spawn(redlock.semaphore("a", 2).into_future())).collect();
    let own = redlock.semaphore("b", 2).await.expect("free");
    sleep(ms(100)).await;
    assert_eq!(redlock.shutdown(ms(10)).await.len(), 1);
    assert!(own.remaining().is_zero());
    drop(own);
    for call in calls {
        assert!(matches!(call.await.expect("no panic"), Err(AcquireError::Closed)));
    }
    assert!(nodes.keys(0).iter().all(|key| key.starts_with("redlock:semaphore:a:")), "{:?}", nodes.keys(0));
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_long_only_for_a_quorum_and_only_until_its_timeout() {
    for (hung, timeout, limit) in [(1, secs(30), ms(250)), (2, secs(30), ms(2_500)), (2, ms(700), ms(750))] {
        let nodes = memory_nodes(3);
        let redlock = nodes.redlock();
        for node in 0..hung {
            nodes.delay(node, secs(60));
        }
        let start = tokio::time::Instant::now();
        redlock.shutdown(timeout).await;
        assert!(start.elapsed() <= limit, "{hung} hung nodes, {timeout:?}: {:?}", start.elapsed());
    }
}
