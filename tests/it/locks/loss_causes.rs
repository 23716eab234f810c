//! A loss says why.

use std::cell::OnceCell;
use std::fmt::Debug;
use std::future::pending;
use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::{LossCause, RunError};
use tokio::time::sleep;

use crate::common::{MINUTE, ms};

/// A deletion hits only the second lock of the set.
#[tokio::test(start_paused = true)]
async fn error_and_handle_name_the_first_cause() {
    for (cause, text) in [
        (LossCause::Expired, "not renewed"),
        (LossCause::KeysGone, "deleted"),
        (LossCause::HoldAtMost, "hold_at_most"),
        (LossCause::Shutdown, "shutdown"),
        (LossCause::Released, "released"),
    ] {
        let nodes = memory_nodes(3);
        let redlock = nodes.redlock();
        let guard = redlock.mutex_all(["a", "b"]).hold_at_most(MINUTE).await.expect("free");
        assert_eq!(guard.loss_cause(), None);
        let handle = guard.handle();
        let mut guard = Some(guard);
        match cause {
            LossCause::Expired => (0..3).for_each(|node| nodes.stop(node)),
            LossCause::KeysGone => nodes.lose("b"),
            LossCause::Shutdown => drop(redlock.shutdown(Duration::ZERO).await),
            LossCause::Released => drop(guard.take()),
            _ => {}
        }
        let error = handle.run_until_lost(pending::<()>()).await.expect_err("lost");
        assert_eq!(error.loss_cause(), cause);
        assert!(error.to_string().contains(text), "{error}");
        drop(guard);
        sleep(2 * MINUTE).await;
        assert_eq!(handle.loss_cause(), Some(cause));
    }
}

fn loss_of<T: Debug>(result: Result<T, RunError>) -> (String, LossCause) {
    let error = result.expect_err("lost");
    let RunError::Lost(lost) = &error else { panic!("{error}") };
    let (key, cause) = (lost.key(), lost.loss_cause());
    let expected = format!("the lock \"{key}\" was lost during the work, which may be half done: {cause}");
    assert_eq!([error.to_string(), format!("{error:?}")], [&*expected; 2]);
    (key.into_owned(), cause)
}

/// If the work returns at once, only the release finds the deletion.
#[tokio::test(start_paused = true)]
async fn error_of_a_set_names_the_deleted_lock() {
    for time in [Duration::ZERO, MINUTE] {
        let nodes = memory_nodes(3);
        let handle = OnceCell::new();
        let run = nodes.redlock().mutex_all(["a", "b"]).run(async |lock| {
            handle.get_or_init(|| lock);
            nodes.lose("b");
            if !time.is_zero() {
                sleep(time).await;
            }
        });
        assert_eq!(loss_of(run.await), ("redlock:b".to_owned(), LossCause::KeysGone), "{time:?}");
        assert_eq!(handle.get().expect("it has run").loss_cause(), Some(LossCause::KeysGone));
    }
}

#[tokio::test(start_paused = true)]
async fn error_of_each_verb_names_the_lock_and_the_cause() {
    let redlock = memory_nodes(3).redlock();
    let at_limit = |key: &str| (key.to_owned(), LossCause::HoldAtMost);
    let mutex = redlock.mutex("a").hold_at_most(MINUTE);
    assert_eq!(loss_of(mutex.run(|_| pending::<()>()).await), at_limit("redlock:a"));
    let job = redlock.once("b").slot("1", Duration::MAX).hold_at_most(MINUTE);
    assert_eq!(loss_of(job.run(|_| pending::<()>()).await), at_limit("redlock:once:b:1"));
    let election = redlock.election("c").hold_at_most(MINUTE);
    assert_eq!(loss_of(election.try_run(|_| pending::<()>()).await), at_limit("redlock:c"));

    let guard = mutex.acquire().await.expect("free");
    assert_eq!(guard.ensure_held(), Ok(()));
    guard.lost().await;
    assert_eq!(loss_of(guard.ensure_held().map_err(RunError::from)), at_limit("redlock:a"));
}

#[cfg(feature = "blocking")]
#[test]
fn error_of_blocking_work_names_the_lock_and_the_cause() {
    let redlock = memory_nodes(1).builder().connect_blocking().expect("valid settings");
    let result = redlock.mutex("a").run(|guard| {
        redlock.shutdown(Duration::ZERO);
        assert!(guard.ensure_held().is_err());
    });
    assert_eq!(loss_of(result), ("redlock:a".to_owned(), LossCause::Shutdown));
}

#[tokio::test]
async fn cause_is_known_while_the_runtime_is_blocked() {
    let guard = memory_nodes(1).redlock().mutex("a").hold_at_most(ms(100)).await.expect("free");
    std::thread::sleep(guard.remaining());
    assert_eq!(guard.loss_cause(), Some(LossCause::HoldAtMost));
}
