use std::time::Duration;

use redlock_quorum::{AcquireError, FencingToken, Redlock};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// At `stop`, the tasks finish what they have accepted, and return.
async fn run_service(
    redlock: &Redlock,
    stop: &CancellationToken,
    mut tasks: JoinSet<()>,
) -> std::io::Result<()> {
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = tasks.join_next() => {} // the first task that ends stops the service
        _ = terminated.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    stop.cancel();
    let drained = async { while tasks.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(Duration::from_secs(5), drained).await;
    redlock.shutdown(Duration::from_secs(3)).await;
    Ok(())
}

/// A task for a leader whose last step takes a lock.
async fn lead<F: Future>(
    redlock: &Redlock,
    stop: &CancellationToken,
    work_until_stop: impl Fn(FencingToken) -> F,
) -> Result<(), AcquireError> {
    let election = redlock.election("scheduler");
    while let Some(elected) = stop.run_until_cancelled(election.campaign()).await {
        let leader = elected?;
        let _ = leader.run_until_lost(work_until_stop(leader.term())).await;
    }
    Ok(())
}
