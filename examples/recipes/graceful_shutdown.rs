// The rules for this code are in docs/recipes.md#graceful-shutdown
// It needs `cargo add tokio-util`.

use std::io;
use std::time::Duration;

use redlock_quorum::{FencingToken, Redlock, RedlockBuilder};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Tasks = JoinSet<Result<(), Error>>;

/// Call this first in `main`, and return its result.
async fn serve(
    builder: RedlockBuilder,
    migrate: impl AsyncFnOnce(&Redlock) -> Result<(), Error>,
    spawn_tasks: impl FnOnce(&Redlock, &CancellationToken) -> Tasks,
) -> Result<(), Error> {
    let stop = stop_at_signal()?; // first, because the start can take long
    let start = async {
        let redlock = builder.connect().await?;
        migrate(&redlock).await?;
        Ok::<_, Error>(redlock)
    };
    if let Some(started) = stop.run_until_cancelled(start).await {
        let redlock = started?;
        run_service(&redlock, &stop, spawn_tasks(&redlock, &stop)).await?;
    }
    Ok(())
}

fn stop_at_signal() -> io::Result<CancellationToken> {
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    let stop = CancellationToken::new();
    let at_signal = stop.clone();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminated.recv() => at_signal.cancel(),
            _ = interrupted.recv() => at_signal.cancel(),
        }
    });
    Ok(stop)
}

/// At `stop`, the tasks finish what they have accepted, and return.
async fn run_service(
    redlock: &Redlock,
    stop: &CancellationToken,
    mut tasks: Tasks,
) -> io::Result<()> {
    let mut results = Vec::new();
    tokio::select! {
        first = tasks.join_next() => results.extend(first), // it stops the others
        () = stop.cancelled() => {}
    }
    stop.cancel();
    let drain = async {
        while let Some(result) = tasks.join_next().await {
            results.push(result);
        }
    };
    let drained = tokio::time::timeout(Duration::from_secs(5), drain).await;
    redlock.shutdown(Duration::from_secs(3)).await;
    for result in results {
        result?.map_err(io::Error::other)?; // a panic, or the error of the task
    }
    drained.map_err(|_| io::Error::other("a task has not stopped in time"))
}

/// A task for a leader. Its last step can still take a lock.
async fn lead<F: Future<Output = Result<(), Error>>>(
    redlock: &Redlock,
    stop: &CancellationToken,
    work_until_stop: impl Fn(FencingToken) -> F,
) -> Result<(), Error> {
    let election = redlock.election("scheduler");
    while let Some(elected) = stop.run_until_cancelled(election.campaign()).await {
        let leader = elected?;
        match leader.run_until_lost(work_until_stop(leader.term())).await {
            Ok(result) => result?,
            Err(lost) => println!("campaigning again: {lost}"),
        }
    }
    Ok(())
}
