//! A task runner whose configuration chooses the kind of lock, and whose tasks can be synchronous.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AnyLock, FencingToken, Finished, LockHandle, Once, Redlock, RunError, blocking};

const KINDS: [&str; 5] = ["plain", "fenced", "set", "limited", "writer"];

fn lock(redlock: &Redlock, kind: &str) -> AnyLock {
    match kind {
        "fenced" => redlock.fenced_mutex(kind).into(),
        "set" => redlock.mutex_all([kind, "other"]).into(),
        "limited" => redlock.semaphore(kind, 1).into(),
        "writer" => redlock.rwlock(kind).write().into(),
        _ => redlock.mutex(kind).into(),
    }
}

async fn token_of(lock: impl Into<AnyLock>) -> Result<Option<FencingToken>, RunError> {
    lock.into().ttl(Duration::from_secs(8)).run(async |lock: LockHandle| lock.fencing_token()).await
}

#[tokio::test(start_paused = true)]
async fn one_function_runs_under_each_kind() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    for kind in KINDS {
        let (here, there) = (lock(&nodes.redlock(), kind), lock(&nodes.redlock(), kind));
        assert_eq!(token_of(here.clone()).await?.is_some(), kind == "fenced");
        let guard = here.metadata("task 7").acquire().await?;
        assert_eq!(there.try_run(async |_| ()).await?, None, "{kind}");
        let states = there.inspect().await?;
        assert_eq!((states.len(), states[0].metadata()), (1 + usize::from(kind == "set"), Some("task 7")));
        guard.release().await?;
        assert_eq!(tokio::spawn(there.run_to_end(async |_| 1)).await??, Finished::Held(1));
    }
    Ok(())
}

#[tokio::test]
async fn synchronous_task_holds_its_lock_until_it_returns() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let redlock = nodes.redlock();
    for kind in KINDS {
        assert!(lock(&redlock, kind).run_blocking(|lock: LockHandle| lock.is_valid()).await?);
    }
    let fenced = redlock.fenced_mutex("pdf").run_blocking(|lock, token| lock.fencing_token() == Some(token));
    assert!(fenced.await?);

    let (starts, started) = tokio::sync::oneshot::channel();
    let (ends, ended) = std::sync::mpsc::channel::<()>();
    let caller = tokio::spawn(redlock.mutex("zip").run_blocking(move |_lock| {
        let _ = starts.send(());
        let _ = ended.recv();
    }));
    started.await?;
    caller.abort();
    assert!(caller.await.is_err());
    assert!(nodes.redlock().mutex("zip").try_acquire().await?.is_none());
    drop(ends);
    nodes.redlock().mutex("zip").acquire().await?.release().await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn scheduled_task_that_hangs_is_stopped() -> Result<(), Box<dyn Error>> {
    let redlock = MemoryNodes::new(3).redlock();
    let job = redlock.once("sync").slot("monday").ttl(Duration::from_secs(5)).metadata("crm").group("sync");
    let job = job.wait().acquire_timeout(Duration::from_secs(30)).hold_at_most(Duration::from_secs(60));
    assert!(matches!(job.clone().run(|_| std::future::pending::<()>()).await, Err(RunError::Lost)));
    assert_eq!(job.run_to_end(async |_| ()).await?, Once::Ran(()));
    Ok(())
}

#[test]
fn runner_without_async_takes_each_kind() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let redlock = nodes.builder().connect_blocking()?;
    let locks: [(blocking::AnyLock, bool); 4] = [
        (redlock.mutex("a").into(), false),
        (redlock.fenced_mutex("b").into(), true),
        (redlock.mutex_all(["c", "d"]).into(), false),
        (redlock.semaphore("e", 256).into(), false),
    ];
    for (lock, is_fenced) in locks {
        assert_eq!(lock.run(|guard| guard.handle().fencing_token().is_some())?, is_fenced);
    }
    Ok(())
}
