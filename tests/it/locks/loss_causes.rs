//! A loss says why.

use std::cell::OnceCell;
use std::future::pending;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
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
        let nodes = MemoryNodes::new(3);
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

#[tokio::test(start_paused = true)]
async fn deletion_that_only_the_release_finds_is_the_cause() {
    let nodes = MemoryNodes::new(3);
    let handle = OnceCell::new();
    let run = nodes.redlock().mutex_all(["a", "b"]).run(async |lock| {
        handle.get_or_init(|| lock);
        nodes.lose("b");
    });
    assert!(matches!(run.await, Err(RunError::Lost)));
    assert_eq!(handle.get().expect("it has run").loss_cause(), Some(LossCause::KeysGone));
}

#[tokio::test]
async fn cause_is_known_while_the_runtime_is_blocked() {
    let guard = MemoryNodes::new(1).redlock().mutex("a").hold_at_most(ms(100)).await.expect("free");
    std::thread::sleep(guard.remaining());
    assert_eq!(guard.loss_cause(), Some(LossCause::HoldAtMost));
}
