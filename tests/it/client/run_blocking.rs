//! Synchronous work under an async lock. A dropped caller and a loss during the work are tested with the recipe, in `repository/recipes`.

use std::sync::mpsc;
use std::time::Duration;

use futures::FutureExt;
use harness::{memory_nodes, promptly, until};
use redlock_quorum::{AnyLock, RunError};

#[tokio::test]
async fn work_runs_under_each_kind_of_lock() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let locks: [AnyLock; 3] =
        [redlock.mutex("a").into(), redlock.mutex_all(["a", "b"]).into(), redlock.semaphore("a", 2).into()];
    for lock in locks {
        assert!(lock.run_blocking(|lock| lock.is_valid()).await.expect("free"));
    }
    let fenced = redlock.fenced_mutex("a").run_blocking(|lock, token| lock.fencing_token() == Some(token));
    assert!(fenced.await.expect("free"));
    nodes.assert_nothing_left();
}

#[tokio::test]
async fn panic_reaches_the_caller_and_releases_the_lock() {
    let nodes = memory_nodes(3);
    let caller = tokio::spawn(nodes.redlock().mutex("a").run_blocking::<(), _>(|_| panic!("a bug")));
    assert_eq!(caller.await.expect_err("a panic").into_panic().downcast_ref(), Some(&"a bug"));
    nodes.assert_nothing_left();
}

#[test]
fn queued_work_does_not_start_after_a_loss_or_a_drop() {
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let nodes = memory_nodes(3);
        let (busy, wait) = mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || wait.recv());
        let (starts, started) = mpsc::channel();
        let (ours, theirs) = (nodes.redlock(), nodes.redlock());
        let [dropped, lost] = [(&ours, "dropped"), (&theirs, "lost")].map(|(redlock, name)| {
            let starts = starts.clone();
            let mut call = Box::pin(redlock.mutex(name).run_blocking(move |_| starts.send(name)));
            assert!((&mut call).now_or_never().is_none());
            call
        });
        assert_eq!(nodes.keys(0), ["redlock:dropped", "redlock:lost"]);
        drop(dropped);
        theirs.shutdown(Duration::ZERO).await;
        drop(busy);
        assert!(matches!(promptly(lost).await, Err(RunError::Lost(_))));
        until("the release", async || !nodes.keys(0).contains(&"redlock:dropped".to_owned())).await;
        assert_eq!(started.try_recv().ok(), None);
    });
}
