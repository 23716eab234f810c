//! The step-down signal: holders and leaders learn that a shutdown has begun, and keep their locks until they have finished.

use std::time::Duration;

use futures::FutureExt;
use harness::memory_nodes;
use tokio::time::{Instant, sleep};

/// Several times the ttl, so that a lock only lasts this long if it is renewed.
const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn holder_and_leader_keep_their_locks_until_they_finish() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let holder = tokio::spawn(redlock.mutex_all(["a", "b"]).run(async |lock| {
        lock.shutting_down().await;
        sleep(MINUTE).await;
        lock.is_shutting_down()
    }));
    let leader = tokio::spawn(redlock.election("c").run(async |leader| {
        leader.shutting_down().await;
        sleep(MINUTE).await;
        leader.is_shutting_down()
    }));
    sleep(2 * MINUTE).await;
    let start = Instant::now();
    assert_eq!(redlock.shutdown(10 * MINUTE).await, [""; 0]);
    assert_eq!(start.elapsed(), MINUTE);
    assert!(holder.await.expect("no panic").expect("held until the end"));
    assert!(leader.await.expect("no panic").expect("elected"));
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn holder_that_ignores_the_signal_loses_its_lock_at_the_timeout() {
    let redlock = memory_nodes(3).redlock();
    let guard = redlock.mutex("a").acquire().await.expect("free");
    assert!(!guard.is_shutting_down());
    let start = Instant::now();
    let shutdown = tokio::spawn(redlock.shutdown(MINUTE));
    guard.shutting_down().await;
    assert!(guard.is_shutting_down() && start.elapsed().is_zero());
    guard.lost().await;
    assert_eq!(start.elapsed(), MINUTE);
    assert_eq!(shutdown.await.expect("no panic"), ["redlock:a"]);
    assert!(guard.shutting_down().now_or_never().is_some(), "a late caller misses the signal");
}

#[tokio::test(start_paused = true)]
async fn loss_is_no_step_down_signal() {
    let nodes = memory_nodes(3);
    let leadership = nodes.redlock().election("a").campaign().await.expect("elected");
    nodes.lose("a");
    leadership.lost().await;
    assert!(!leadership.is_shutting_down() && leadership.shutting_down().now_or_never().is_none());
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_holder_and_leader_wake_at_the_shutdown() {
    use harness::PROMPT;

    let nodes = memory_nodes(3);
    let redlock = nodes.builder().ttl(MINUTE).max_ttl(MINUTE).connect_blocking().expect("in memory");
    let guard = redlock.mutex("a").acquire().expect("free");
    let leadership = redlock.election("b").campaign().expect("elected");
    assert!(!guard.wait_for_shutdown(Duration::from_millis(1)) && !guard.is_shutting_down());
    assert!(!leadership.wait_for_shutdown(Duration::ZERO) && !leadership.is_shutting_down());
    let holder = std::thread::spawn(move || {
        guard.wait_for_shutdown(PROMPT) && guard.is_shutting_down() && guard.is_valid()
    });
    let leader = std::thread::spawn(move || {
        leadership.wait_for_shutdown(PROMPT) && leadership.is_shutting_down() && leadership.is_leader()
    });
    assert_eq!(redlock.shutdown(2 * PROMPT), [""; 0]);
    assert!(holder.join().expect("no panic") && leader.join().expect("no panic"));
}
