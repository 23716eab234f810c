//! Names whose keys belong to jobs, semaphores and reader-writer locks.

use harness::memory_nodes;
use redlock_quorum::{AcquireError, AnyLock};

use crate::common::MINUTE;

#[tokio::test(start_paused = true)]
async fn name_of_another_kind_can_be_inspected_and_released_but_not_acquired() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    for (name, owner) in [
        ("once:report", "lock of a job"),
        ("once:db%3Aseed:v1:2", "lock of a job"),
        ("semaphore:a:b:256", "permit"),
        ("rwlock:a", "gate"),
    ] {
        let locks: [AnyLock; 5] = [
            redlock.mutex(name).into(),
            redlock.fenced_mutex(name).into(),
            redlock.mutex_all(["a", name]).into(),
            redlock.rwlock(name).read().into(),
            redlock.rwlock(name).write().into(),
        ];
        let election = redlock.election(name);
        let mut errors = vec![election.campaign().await.err(), election.try_campaign().await.err()];
        for lock in &locks {
            errors.extend([lock.acquire().await.err(), lock.try_acquire().await.err()]);
        }
        for error in errors {
            let is_refused =
                matches!(&error, Some(AcquireError::Settings(why)) if why.bound().contains(owner));
            assert!(is_refused, "{name}: {error:?}");
        }
        for lock in &locks {
            nodes.hold(name, MINUTE);
            assert!(lock.inspect().await.expect("a quorum").iter().any(|state| state.by_majority()));
            lock.force_release().await.expect("a quorum");
            nodes.assert_nothing_left();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn similar_name_without_a_collision_is_acquired() {
    let redlock = memory_nodes(1).redlock();
    let permits = ["semaphore:1", "semaphore::1", "semaphore:a:0", "semaphore:a:01", "semaphore:a:257"];
    for name in ["once", "once:50%", "once:a:", "a:once:b", "rwlock:", "#done:a:1"].iter().chain(&permits) {
        assert!(redlock.mutex(name).acquire().await.is_ok(), "{name}");
    }
    assert!(redlock.semaphore("once:a", 1).acquire().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn key_of_a_record_is_refused_without_a_namespace() {
    let acquired = memory_nodes(1).redlock().namespace("").mutex("#done:a:1").acquire().await;
    assert!(matches!(acquired, Err(AcquireError::Settings(_))), "{acquired:?}");
}
