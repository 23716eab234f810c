//! A service that finishes its work and hands over when it is deployed again.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, blocking};
use tokio::time::{Instant, sleep};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn holder_and_leader_step_down_with_their_locks() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let (old, new) = (nodes.redlock(), nodes.redlock());
    let consumer = tokio::spawn(old.mutex("queue").run(async |lock| {
        lock.shutting_down().await;
        sleep(MINUTE).await; // the last batch
        lock.is_shutting_down() && lock.is_valid()
    }));
    let scheduler = tokio::spawn(old.election("scheduler").run(async |leader| {
        leader.shutting_down().await;
        leader.is_shutting_down()
    }));
    sleep(MINUTE).await;

    let started = Instant::now();
    assert!(old.shutdown(5 * MINUTE).await.is_empty());
    assert!((MINUTE..2 * MINUTE).contains(&started.elapsed()));
    assert!(consumer.await?? && scheduler.await??);
    assert!(matches!(old.mutex("queue").acquire().await, Err(AcquireError::Closed)));
    assert!(new.mutex("queue").try_acquire().await?.is_some());
    assert_eq!(new.election("scheduler").try_run(async |_| 1).await?, Some(1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn holder_that_ignores_the_signal_loses_its_lock() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let redlock = nodes.redlock();
    let guard = redlock.mutex("queue").await?;
    assert!(!guard.is_shutting_down());
    let (left, ()) = tokio::join!(redlock.shutdown(MINUTE), guard.shutting_down());
    assert!(left == ["redlock:queue"] && !guard.is_valid());
    assert!(nodes.redlock().mutex("queue").try_acquire().await?.is_none());
    Ok(())
}

#[test]
fn threads_step_down_without_async() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let redlock = nodes.builder().connect_blocking()?;
    let guard: blocking::Guard = redlock.mutex("queue").acquire()?;
    let leadership: blocking::Leadership = redlock.election("scheduler").campaign()?;
    assert!(!guard.wait_for_shutdown(Duration::ZERO) && !leadership.is_shutting_down());
    let consumer = std::thread::spawn(move || guard.wait_for_shutdown(MINUTE) && guard.is_shutting_down());
    let scheduler =
        std::thread::spawn(move || leadership.wait_for_shutdown(MINUTE) && leadership.is_leader());
    assert!(redlock.shutdown(MINUTE).is_empty());
    assert!(consumer.join().expect("no panic") && scheduler.join().expect("no panic"));
    Ok(())
}
