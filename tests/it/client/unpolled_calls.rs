//! Calls that are not polled for a while, although the nodes answer in time.

use std::pin::pin;

use futures::{FutureExt, poll};
use harness::{UnlessHeld, memory_nodes};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, AnyLock, ExtendError, ReleaseError, Renewal, RunError};
use tokio::time::{sleep, timeout};

use crate::common::{ms, secs, slow_nodes};

#[tokio::test(start_paused = true)]
async fn wait_that_ends_before_any_request_reports_held() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let guard = redlock.mutex("a").acquire().await.expect("free");
    let mutex = redlock.mutex("a").acquire_timeout(ms(100));
    let mut waiting = Box::pin(mutex.acquire());
    assert!(futures::poll!(&mut waiting).is_pending());
    drop(guard);
    // The caller gets its turn while it is not polled, and then its timeout ends.
    sleep(ms(200)).await;
    let error = waiting.await.expect_err("the wait is over");
    assert!(matches!(error, AcquireError::Held(_)), "{error}");
}

/// Guarantee: One holder
#[tokio::test(start_paused = true)]
async fn lock_seen_too_late_by_its_caller_is_released() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let redlock = nodes.redlock();
    let mutex = redlock.mutex("a").ttl(ms(100)).acquire_timeout(ms(50));
    // The validity ends after 97 ms. After 94 ms, less than the margin is left, which is also too late.
    for late in [94, 200] {
        let mut attempt = Box::pin(mutex.acquire());
        assert!(futures::poll!(&mut attempt).is_pending());
        // The nodes grant the lock, but the caller is not polled until its timeout is over.
        sleep(ms(late)).await;
        let error = attempt.await.expect_err("its validity is over");
        assert!(matches!(error, AcquireError::TooLate(_)), "{late} ms: {error}");
        // Wait for the releases. Without a release, the keys would exist until 101 ms.
        sleep(ms(2)).await;
        nodes.assert_nothing_left();
    }
}

/// Each future is polled once, and then not again until the validity has ended, although the nodes answered in time.
#[tokio::test(start_paused = true)]
async fn call_that_returns_too_late_reports_it() {
    async fn seen_late<T>(verb: impl Future<Output = T>) -> T {
        let mut verb = std::pin::pin!(verb);
        assert!(futures::poll!(&mut verb).is_pending());
        sleep(ms(200)).await;
        verb.await
    }
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let redlock = nodes.redlock();
    let mutex = redlock.mutex("a").ttl(ms(100)).renewal(Renewal::Never).acquire_timeout(ms(150));

    let acquired = seen_late(mutex.acquire()).await;
    assert!(matches!(acquired, Err(AcquireError::TooLate(_))), "{acquired:?}");
    let tried = seen_late(mutex.try_acquire()).await.unless_held();
    assert!(matches!(tried, Err(AcquireError::TooLate(_))), "{tried:?}");
    let run = seen_late(mutex.run(async |_| panic!("the work runs without the lock"))).await;
    assert!(matches!(run, Err(RunError::Acquire(AcquireError::TooLate(_)))), "{run:?}");
    let run = seen_late(mutex.try_run(async |_| panic!("the work runs without the lock"))).await;
    assert!(matches!(run, Err(RunError::Acquire(AcquireError::TooLate(_)))), "{run:?}");

    let guard = mutex.acquire().await.expect("free");
    let extended = seen_late(guard.extend(ms(100))).await;
    assert!(matches!(extended, Err(ExtendError::TooLate)), "{extended:?}");
    let extended = guard.extend(ms(100)).await;
    assert!(matches!(extended, Err(ExtendError::Lost)), "{extended:?}");
    assert!(matches!(guard.release().await, Err(ReleaseError::Expired(_))));
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn lock_of_an_unpolled_future_ends_with_its_ttl() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let (redlock, others) = (nodes.redlock(), nodes.redlock());
    let mutex = redlock.mutex("a").ttl(secs(1));
    let mut acquiring = pin!(mutex.acquire());
    assert!((&mut acquiring).now_or_never().is_none(), "the call completed before the answers arrived");
    sleep(ms(500)).await;
    assert!(others.mutex("a").try_acquire().await.is_err_and(|error| error.is_held()), "it was won");
    sleep(ms(600)).await;
    others.mutex("a").try_acquire().await.expect("the lock was not renewed").release().await.expect("held");
    assert!(acquiring.await.expect("it tries again").remaining() > ms(900));
}

#[tokio::test(start_paused = true)]
async fn try_behind_an_unpolled_call_gets_the_lock() {
    let mutex = slow_nodes().redlock().fenced_mutex("a");
    let mut first = pin!(mutex.acquire());
    assert!(poll!(&mut first).is_pending());
    let tried = timeout(ms(2_000), mutex.try_acquire())
        .await
        .expect("it does not wait for the first call")
        .unless_held();
    assert!(tried.expect("no error").is_some());
}

#[tokio::test(start_paused = true)]
async fn unpolled_call_tries_again_within_its_timeout() {
    let nodes = slow_nodes();
    let redlock = nodes.redlock();
    let locks: [AnyLock; 3] =
        [redlock.mutex("a").into(), redlock.mutex_all(["a", "b"]).into(), redlock.semaphore("a", 1).into()];
    for lock in locks {
        let guard = lock.acquire().await.expect("free");
        let mut call = pin!(lock.run(async |lock| lock.remaining()));
        assert!(poll!(&mut call).is_pending());
        drop(guard);
        assert!(poll!(&mut call).is_pending());
        // The nodes grant the lock, and it expires.
        sleep(ms(12_000)).await;
        assert!(call.await.expect("18 s are left") > ms(9_000));
        sleep(ms(10)).await;
        nodes.assert_nothing_left();
    }
}

/// A reconnect makes all holders restore their keys, but this winner is not yet registered as a holder.
#[tokio::test(start_paused = true)]
async fn key_lost_between_the_win_and_the_next_poll_is_restored() {
    let nodes = MemoryNodes::like_production(3, 1);
    for node in 0..3 {
        nodes.delay(node, ms(1));
    }
    let mut call = pin!(nodes.redlock().mutex("a").acquire());
    assert!(poll!(&mut call).is_pending());
    sleep(ms(5)).await;
    nodes.restart_empty(0);
    sleep(ms(5)).await;
    let _guard = call.await.expect("won");
    sleep(ms(10)).await;
    assert_eq!(nodes.keys(0), ["redlock:a"]);
}
