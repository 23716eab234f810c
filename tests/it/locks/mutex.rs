//! The plain mutex: acquire, run and release, namespaces, and settings that are reused.

use std::time::Duration;

use harness::{PROMPT, SHORT_TTL, SHORT_WAIT, memory_nodes, promptly};
use redlock_quorum::{AcquireError, Backoff, RunError, Tried};
use tokio::time::sleep;

use crate::common::backend::{Backend, on_both};
use crate::common::{connected, ms, released, secs, tried};

on_both!(lock_is_held_until_its_release, work_is_dropped_when_its_lock_is_lost);

/// The servers are new, and the ttl and restart protection have their defaults.
async fn lock_is_held_until_its_release(backend: Backend) {
    for count in backend.pick(1..=7, 1..=1) {
        let nodes = backend.start(count).await;
        let (ours, theirs) =
            (connected(nodes.default_builder()).await, connected(nodes.default_builder()).await);
        let guard = nodes.acquired_on_all(ours.mutex("a").metadata("order 42")).await;
        assert!(guard.is_valid());
        assert_eq!((&*guard.key(), guard.metadata().as_deref()), ("redlock:a", Some("order 42")));
        // The ttl minus the drift allowance.
        backend
            .assert_eq_in_memory((guard.remaining(), guard.acquire_report().granted()), (ms(9_898), count));
        assert!(tried(theirs.mutex("a")).await.is_none());
        assert!(tried(theirs.mutex("b")).await.is_some(), "another resource");
        let waited = theirs.mutex("a").acquire_timeout(SHORT_WAIT).await;
        let Err(AcquireError::Held(held)) = waited else { panic!("{waited:?}") };
        assert_eq!(held.holder(), Some(&*guard.holder()));

        released(guard).await.expect("the lock was held");
        nodes.assert_nothing_left().await;
        assert!(tried(theirs.mutex("a")).await.is_some());
        nodes.assert_nothing_left().await;
    }
}

#[tokio::test(start_paused = true)]
async fn run_holds_the_lock_until_the_work_ends() {
    let nodes = Backend::Memory.start(3).await;
    let (ours, theirs) = (nodes.redlock().await.mutex("a"), nodes.redlock().await.mutex("a"));
    let ran = ours.ttl(secs(1)).run(async |lock| {
        let waited = theirs.clone().acquire_timeout(SHORT_WAIT).run(async |_| ()).await;
        assert!(matches!(waited, Err(RunError::Acquire(AcquireError::Held(_)))), "{waited:?}");
        sleep(SHORT_TTL).await;
        assert!(lock.is_valid(), "the lock was not renewed");
        assert_eq!(
            theirs.try_run(async |_| panic!("two holders")).await.expect("answered"),
            Tried::<()>::Held
        );
        42
    });
    assert_eq!(promptly(ran).await.expect("the lock was held until the release"), 42);
    assert_eq!(promptly(theirs.try_run(async |_| "done")).await.expect("answered"), Tried::Ran("done"));
    nodes.assert_nothing_left().await;
}

/// Guarantee: Reported loss
async fn work_is_dropped_when_its_lock_is_lost(backend: Backend) {
    let nodes = backend.start(3).await;
    let lost = nodes.redlock().await.mutex("a").ttl(backend.short_ttl()).run(async |_| {
        nodes.delete("a").await;
        sleep(backend.pick(secs(5), PROMPT)).await;
        panic!("the work continued after the loss");
    });
    let lost: Result<(), _> = lost.await;
    assert!(matches!(lost, Err(RunError::Lost(_))), "{lost:?}");
    nodes.assert_nothing_left().await;
}

/// Guarantee: Reported loss
#[tokio::test(start_paused = true)]
async fn run_that_ends_after_the_lock_fails() {
    let nodes = memory_nodes(3);
    let mutex = nodes.redlock().mutex("a").ttl(secs(1));
    // Blocking code keeps the runtime from noticing the loss, and then completes.
    let done = mutex.run(async |_| tokio::time::advance(secs(5)).await).await;
    assert!(matches!(done, Err(RunError::Lost(_))), "{done:?}");
}

#[tokio::test(start_paused = true)]
async fn namespaces_are_independent() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    let _one = redlock.mutex("a").await.expect("free");
    let _two = redlock.namespace("billing").mutex("a").await.expect("another namespace");
    let _three = redlock.namespace("").mutex("a").await.expect("the bare resource");
    assert_eq!(nodes.keys(0), ["a", "billing:a", "redlock:a"]);
}

#[tokio::test(start_paused = true)]
async fn mutex_can_be_reused_with_other_settings() {
    let nodes = memory_nodes(3);
    // A ttl with a fraction of a millisecond is rounded down, even if the max_ttl has the same fraction.
    let redlock = nodes
        .builder()
        .ttl(Duration::from_micros(2_000_500))
        .max_ttl(Duration::from_micros(2_000_500))
        .connect()
        .await
        .expect("valid settings");
    let mutex = redlock.mutex("a");
    for mutex in [mutex.clone(), mutex.clone(), mutex.backoff(Backoff::DEFAULT)] {
        let guard = mutex.acquire().await.expect("free");
        assert_eq!(guard.remaining(), ms(1_978));
        drop(guard);
        let guard = mutex.clone().ttl(secs(1)).metadata("changed").acquire().await.expect("free");
        assert_eq!(guard.remaining(), ms(988));
        assert_eq!(mutex.inspect().await.expect("answered").metadata(), Some("changed"));
        drop(guard);
    }
}
