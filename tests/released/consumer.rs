//! A queue consumer that keeps its guard, and stops all its tasks when the lock is lost.

use std::error::Error;
use std::future::pending;

use redlock_quorum::LostError;
use redlock_quorum::testing::MemoryNodes;

#[tokio::test(start_paused = true)]
async fn tasks_stop_when_the_lock_is_lost() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let guard = nodes.redlock().mutex("queue").acquire().await?;
    let message = String::from("hello");
    assert_eq!(guard.run_until_lost(async { message.len() }).await?, 5);
    assert!(!guard.is_lost() && !guard.handle().is_lost());

    let task = tokio::spawn(guard.handle().run_until_lost(pending::<()>()));
    nodes.lose("queue");
    let stopped: Result<(), LostError> = guard.run_until_lost(pending()).await;
    assert!(matches!(stopped, Err(LostError { .. })));
    assert_eq!(task.await?, stopped);
    assert!(guard.is_lost() && guard.handle().is_lost());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn task_stops_when_the_lock_is_released() -> Result<(), Box<dyn Error>> {
    let guard = MemoryNodes::new(1).redlock().fenced_mutex("queue").acquire().await?;
    let task = tokio::spawn(guard.run_until_lost(pending::<()>()));
    assert!(!guard.is_lost());
    guard.release().await?;
    assert!(task.await?.is_err());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn tasks_of_a_leader_stop_in_an_outage() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(1);
    let leadership = nodes.redlock().election("dispatcher").campaign().await?;
    assert_eq!(leadership.run_until_lost(async { 7 }).await?, 7);
    assert!(!leadership.is_lost());

    let task = tokio::spawn(leadership.handle().run_until_lost(pending::<()>()));
    nodes.stop(0);
    assert!(task.await?.is_err());
    assert!(leadership.is_lost() && leadership.handle().is_lost());
    Ok(())
}

#[test]
fn loop_without_async_ends_when_the_lock_is_lost() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let redlock = nodes.builder().connect_blocking()?;
    assert!(!redlock.election("dispatcher").campaign()?.is_lost());
    let guard = redlock.mutex("queue").acquire()?;
    assert!(!guard.is_lost());

    nodes.lose("queue");
    let started = std::time::Instant::now();
    while !guard.is_lost() {
        assert!(started.elapsed().as_secs() < 60, "the loss is not reported");
        std::thread::yield_now();
    }
    Ok(())
}
