//! `run_to_end` returns the result of the work in any case, and says whether the lock was held until the end. `run` agrees with it.

use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::testing::Partition;
use redlock_quorum::{Finished, LockHandle, Once, ReleaseError, Renewal, RunError};
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn work_runs_to_its_end_although_the_lock_is_lost() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let mutex = redlock.mutex("a");
    let charge = async |_lock: LockHandle| {
        nodes.lose("a");
        sleep(TTL).await;
        42
    };
    assert!(matches!(mutex.run(charge).await, Err(RunError::Lost(_))), "the number of the payment is gone");
    assert_eq!(mutex.run_to_end(charge).await.expect("free"), Finished::Lost(42));
    assert_eq!(mutex.run_to_end(async |_| 42).await.expect("free"), Finished::Held(42));

    let fenced = redlock.fenced_mutex("a").run_to_end(async |lock, _token| charge(lock).await);
    assert_eq!(fenced.await.expect("free"), Finished::Lost(42));
    let set = redlock.mutex_all(["a", "b"]).run_to_end(charge);
    assert_eq!(set.await.expect("free"), Finished::Lost(42));
    nodes.assert_nothing_left();
}

/// The holder has not noticed that its keys are gone. The answers to its release show it.
#[tokio::test(start_paused = true)]
async fn release_shows_that_the_lock_was_lost() {
    let nodes = memory_nodes(3);
    let work = nodes.redlock().mutex("a").run_to_end(async |lock| {
        nodes.lose("a");
        assert!(lock.is_valid());
        42
    });
    assert_eq!(work.await.expect("free"), Finished::Lost(42));
}

/// Guarantee: Reported loss
#[tokio::test(start_paused = true)]
async fn run_whose_release_shows_a_loss_fails() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let lose = async |resource| nodes.lose(resource);
    let results = [
        redlock.mutex("a").run(|_| lose("a")).await,
        redlock.mutex("a").try_run(|_| lose("a")).await.map(drop),
        redlock.fenced_mutex("a").run(|_, _| lose("a")).await,
        redlock.mutex_all(["a", "b"]).run(|_| lose("b")).await,
        redlock.semaphore("a", 1).run(|_| lose("semaphore:a:1")).await,
    ];
    assert!(results.iter().all(|result| matches!(result, Err(RunError::Lost(_)))), "{results:?}");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn job_whose_release_shows_a_loss_is_not_recorded() {
    let nodes = memory_nodes(3);
    let job = nodes.redlock().once("a").slot("1", Duration::MAX);
    let outcome = job.clone().run(async |_| nodes.lose("once:a:1")).await;
    assert_eq!(outcome.expect("free"), Once::NotRecorded(()));
    // This record was written while the lock was held.
    let outcome = job.slot("2", Duration::MAX).at_most_once().run(async |_| nodes.lose("once:a:2")).await;
    assert_eq!(outcome.expect("free"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn run_whose_release_gets_no_answer_succeeds() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let work = async |_| nodes.partition(&redlock, 0..3, Partition::AnswersLost);
    redlock.mutex("a").run(work).await.expect("valid until the end");
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_release_in_a_set_does_not_hide_a_loss() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    nodes.stop(0);
    let guard = redlock.mutex_all(["a", "b"]).acquire().await.expect("free");
    // Node 0 has no key, node 1 has one, and node 2 is silent: unknown for `a`.
    nodes.start(0);
    nodes.lose("b");
    nodes.partition(&redlock, 2..3, Partition::AnswersLost);
    let release = guard.release().await;
    assert!(matches!(release, Err(ReleaseError::Expired(_))), "{release:?}");
}

/// Guarantee: Reported loss
#[cfg(feature = "blocking")]
#[test]
fn blocking_run_whose_release_shows_a_loss_fails() {
    let nodes = memory_nodes(3);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    let results =
        [redlock.mutex("a").run(|_| nodes.lose("a")), redlock.fenced_mutex("b").run(|_| nodes.lose("b"))];
    assert!(results.iter().all(|result| matches!(result, Err(RunError::Lost(_)))), "{results:?}");
}

#[tokio::test(start_paused = true)]
async fn release_that_arrives_after_the_validity_shows_no_loss() {
    let nodes = memory_nodes(1);
    let mutex = nodes.redlock().mutex("a").ttl(Duration::from_millis(500)).renewal(Renewal::Never);
    let mutex = mutex.margin(Duration::from_millis(5));
    let work = mutex.run(async |_lock| {
        sleep(Duration::from_millis(480)).await;
        nodes.stall(0);
    });
    // The key has expired by then, and the release has not timed out.
    let resume = async {
        sleep(Duration::from_millis(510)).await;
        nodes.start(0);
    };
    tokio::join!(work, resume).0.expect("the lock was held during the work");
}
