//! Tests held locks: a lock is renewed while its guard exists, it ends when it should, and the holder is told in time. Each test
//! checks the guard as well as the servers.

use std::time::Duration;

use harness::{memory_nodes, promptly, soon, until, until_all_have_answered};
use redlock_quorum::{ExtendError, ReleaseError, Renewal};
use tokio::time::{Instant, sleep, timeout};

use crate::common::backend::{Backend, on_both};
use crate::common::{acquired, all_vote, ms, released, secs, tried};

on_both!(deleted_lock_is_lost_and_not_restored);

/// Guarantee: Automatic renewal
#[tokio::test(start_paused = true)]
async fn guard_renews_the_lock_while_it_is_held() {
    let nodes = Backend::Memory.start(3).await;
    let (ours, theirs) = (nodes.redlock().await, nodes.redlock().await);
    let guard = acquired(ours.mutex("a").ttl(secs(1))).await;
    Backend::Memory.assert_stays_held(&guard, &theirs.mutex("a")).await;
    released(guard).await.expect("the lock was held");
    nodes.assert_nothing_left().await;
}

#[tokio::test(start_paused = true)]
async fn unrenewed_lock_reports_its_loss_before_the_end() {
    let (nodes, ttl) = (Backend::Memory.start(3).await, secs(1));
    let (ours, theirs) = (nodes.redlock().await, nodes.redlock().await);
    let start = Instant::now();
    let guard = acquired(ours.mutex("a").ttl(ttl).renewal(Renewal::Never)).await;
    let handle = guard.handle();
    assert!(tried(theirs.mutex("a")).await.is_none());

    promptly(guard.lost()).await;
    assert!(guard.remaining() <= ttl / 10, "the loss was reported too early: {guard:?}");
    // 1 s minus 12 ms of drift and 98.8 ms of margin.
    assert_eq!((start.elapsed(), handle.is_valid(), handle.remaining()), (ms(890), false, ms(98)));
    sleep(guard.remaining()).await;
    assert!(guard.remaining().is_zero() && handle.remaining().is_zero());
    assert!(matches!(guard.extend(ttl).await, Err(ExtendError::Lost)), "a lost lock is valid again");
    // The keys are released at the end of the validity, before they would expire.
    nodes.assert_nothing_left().await;
    released(tried(theirs.mutex("a")).await.expect("free")).await.expect("the lock was held");
    assert!(matches!(released(guard).await, Err(ReleaseError::Expired(_))));
    nodes.assert_nothing_left().await;
}

/// Guarantee: Foreign locks
#[tokio::test(start_paused = true)]
async fn release_does_not_delete_the_lock_of_the_next_holder() {
    let nodes = Backend::Memory.start(3).await;
    let (ours, theirs) = (nodes.redlock().await, nodes.redlock().await);
    let guard = acquired(ours.mutex("a").ttl(secs(1)).renewal(Renewal::Never)).await;
    promptly(guard.lost()).await;
    let next = acquired(theirs.mutex("a")).await;

    assert!(guard.remaining().is_zero());
    let release = released(guard).await;
    assert!(matches!(release, Err(ReleaseError::TakenOver(_))), "{release:?}");
    assert!(next.is_valid());
    released(next).await.expect("the lock was held");
}

async fn deleted_lock_is_lost_and_not_restored(backend: Backend) {
    for count in [3, 5] {
        let (nodes, ttl) = (backend.start(count).await, backend.short_ttl());
        let (ours, theirs) = (nodes.redlock().await, nodes.redlock().await);
        let guard = nodes.acquired_on_all(ours.mutex("a").ttl(ttl)).await;
        nodes.delete("a").await;
        // At the next renewal, at the latest.
        backend.within(ttl / 3, guard.lost()).await;
        assert!(guard.remaining().is_zero(), "the lock is valid although a majority has no key");
        nodes.assert_nothing_left().await;
        let next = tried(theirs.mutex("a")).await.expect("free");
        until_all_have_answered(&next).await;
        assert!(matches!(released(guard).await, Err(ReleaseError::TakenOver(_))));
        released(next).await.expect("the lock was held");
    }
}

/// Guarantee: Automatic renewal
#[tokio::test(start_paused = true)]
async fn key_lost_on_one_node_is_restored_by_the_next_renewal() {
    let nodes = Backend::Memory.start(3).await;
    let redlock = nodes.redlock().await;
    all_vote(&redlock).await;
    let guard = nodes.acquired_on_all(redlock.mutex("a").ttl(secs(1))).await;
    for node in 0..3 {
        nodes.delete_on(node, "a").await;
        assert_eq!(nodes.keys().await.len(), 2);
        soon(ms(700), until("the key is back", async || nodes.keys().await.len() == 3)).await;
        // Otherwise, a slow node could lose its key before it executes the same renewal.
        until("a renewal by all nodes", async || guard.last_report().granted() == 3).await;
        assert!(guard.is_valid());
    }
    released(guard).await.expect("the lock was held");
    nodes.assert_nothing_left().await;
}

/// Guarantee: Reported loss
#[tokio::test(start_paused = true)]
async fn clock_ends_a_lock_without_a_timer() {
    let nodes = memory_nodes(3);
    let guard = nodes.redlock().mutex("a").ttl(secs(1)).acquire().await.expect("free");
    // The whole process is paused for longer than the ttl. No timer runs during the pause, and all of them run after it.
    tokio::time::advance(secs(5)).await;
    assert!(guard.remaining().is_zero(), "the lock is valid after a long pause");
    timeout(Duration::ZERO, guard.lost()).await.expect("the loss is reported at once");
    assert!(guard.ensure_valid_for(ms(1)).is_err());
}

#[tokio::test(start_paused = true)]
async fn forgotten_guard_ends_unless_it_is_renewed() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let unrenewed = ours.mutex("a").ttl(secs(2)).renewal(Renewal::Never);
    std::mem::forget(unrenewed.acquire().await.expect("free"));
    let bounded = ours.mutex("b").ttl(secs(1)).hold_at_most(secs(5));
    std::mem::forget(bounded.acquire().await.expect("free"));

    sleep(secs(2)).await;
    assert!(theirs.mutex("a").try_acquire().await.is_ok(), "the lock outlives its ttl");
    assert!(
        theirs.mutex("b").try_acquire().await.is_err_and(|error| error.is_held()),
        "the lock was not renewed until its limit"
    );
    // The margin follows the limit.
    sleep(secs(3) + ms(100)).await;
    assert!(theirs.mutex("b").try_acquire().await.is_ok(), "the lock outlives its limit");
    nodes.assert_nothing_left();
}
