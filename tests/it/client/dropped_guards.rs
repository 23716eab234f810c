//! Drops attempts and guards at any moment and on any thread. No key may be left. The ttl is long, so that only a roll-back or a
//! release can have deleted the keys.
//!
//! Some moments are random. The seed is printed, and `REDLOCK_TEST_SEED=<seed>` repeats them.

use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::poll_fn;
use harness::pausable::PausableClient;
use harness::storm::seed;
use harness::{Cluster, LONG_TTL, promptly, renewed, until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::{Backoff, Mutex, Renewal};

use crate::common::acquired;
use crate::common::backend::{Backend, on_both};

on_both!(guard_dropped_anywhere_is_released);

#[tokio::test]
async fn attempt_dropped_after_any_number_of_polls_is_rolled_back() {
    let cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    for polls in 0..=20 {
        let free = redlock.mutex(format!("free-{polls}"));
        drop(poll_up_to(polls, free.acquire()).await);

        cluster.take([1, 2], &format!("redlock:taken-{polls}")).await;
        let quick = Backoff::exponential(Duration::from_millis(1), Duration::from_millis(1));
        let taken = redlock.mutex(format!("taken-{polls}")).backoff(quick);
        assert!(
            poll_up_to(polls, taken.acquire()).await.is_none(),
            "the call succeeded although another client holds the lock"
        );
    }
    cluster.assert_nothing_left().await;
}

/// Polls a future when it is woken, at most this many times, and then drops it.
pub(super) async fn poll_up_to<T>(polls: u32, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    let mut left = polls;
    poll_fn(|context| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Guarantee: Complete roll-back
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attempt_dropped_at_any_moment_is_rolled_back() {
    drop_at_many_moments().await;
}

#[tokio::test]
async fn attempt_dropped_on_a_single_thread_is_rolled_back() {
    drop_at_many_moments().await;
}

async fn drop_at_many_moments() {
    const ROUNDS: u32 = 200;
    let mut random = StdRng::seed_from_u64(seed());
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes).await;
        let redlock = cluster.redlock().await;
        let mut won = 0;
        for round in 0..ROUNDS {
            let moment = Duration::from_micros(random.random_range(0..2_000));
            let attempt = redlock.mutex(format!("round-{round}"));
            won += u32::from(drop_at(moment, attempt).await);
        }
        println!("of {nodes} nodes {won} of {ROUNDS} locks were won before they were dropped");
        cluster.assert_nothing_left().await;
    }
}

/// Drops the attempt or the guard at that moment. Returns true if the lock was already acquired.
async fn drop_at(moment: Duration, attempt: Mutex) -> bool {
    let begun = Instant::now();
    let task = tokio::spawn(async move {
        let guard = attempt.acquire().await.expect("free");
        drop(guard);
    });
    while begun.elapsed() < moment {
        tokio::task::yield_now().await;
    }
    task.abort();
    task.await.is_ok()
}

/// Guarantee: Complete roll-back
async fn guard_dropped_anywhere_is_released(backend: Backend) {
    let nodes = backend.start(3).await;
    let (ours, theirs) = (nodes.redlock().await, nodes.redlock().await);
    for place in ["here", "outside a runtime", "in a panic"] {
        let guard = acquired(ours.mutex("a")).await;
        let handle = guard.handle();
        match place {
            "here" => drop(guard),
            "outside a runtime" => std::thread::spawn(move || drop(guard)).join().expect("no panic"),
            _ => {
                let holder = tokio::spawn(async move {
                    let _guard = guard;
                    panic!("on purpose");
                });
                assert!(promptly(holder).await.expect_err("the holder panics").is_panic());
            }
        }
        nodes.assert_nothing_left().await;
        promptly(handle.lost()).await;
        assert!(handle.remaining().is_zero(), "{place}");
        drop(acquired(theirs.mutex("a")).await);
        nodes.assert_nothing_left().await;
    }
}

#[tokio::test]
async fn client_dropped_right_after_the_guard_releases_the_lock() {
    let cluster = Cluster::start(3).await;
    for round in 0..20 {
        let redlock = cluster.redlock().await;
        let guard = acquired(redlock.mutex(format!("job-{round}"))).await;
        drop(guard);
        drop(redlock);
    }
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn guard_outlives_its_client_and_is_renewed() {
    let cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    let guard = acquired(redlock.mutex("job").renewal(Renewal::Every(Duration::from_secs(1)))).await;
    drop(redlock);
    renewed(&guard).await;
    promptly(guard.release()).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn dropped_attempt_ignores_hold_at_least() {
    let cluster = Cluster::start(1).await;
    let redlock = PausableClient::connect(cluster.builder()).await;
    let mutex = redlock.mutex("nightly").hold_at_least(LONG_TTL);
    let mut attempt = Box::pin(mutex.acquire());
    redlock.at_once(async { assert!(futures::poll!(&mut attempt).is_pending()) }).await;
    until("the key, before the caller knows it", async || !cluster.ours().await.is_empty()).await;
    drop(attempt);
    cluster.assert_nothing_left().await;
}
