use std::time::Duration;

use redlock_quorum::{AcquireError, Period, Redlock, RedlockBuilder};
use tokio::signal::unix::{SignalKind, signal};

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn lead(redlock: &Redlock) -> Result<(), AcquireError> {
    let leading = redlock.election("dispatcher").run(async |leader| {
        while !leader.is_shutting_down() {
            println!("leading in term {}", leader.term()); // log errors here, and continue
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    match leading.await {
        Err(AcquireError::Closed) => Ok(()), // shut down as a follower
        result => result,
    }
}

async fn report_each_minute(redlock: &Redlock) -> Result<(), AcquireError> {
    let job = redlock.once("report").cron("* * * * * UTC")?;
    let job = job.hold_at_most(Duration::from_secs(40)); // stops a run that hangs
    job.run_on_schedule(async |_lock, period| {
        report(redlock, period).await.inspect_err(|error| eprintln!("no report: {error}"))
    }).await
}

async fn report(redlock: &Redlock, period: Period) -> Result<(), Error> {
    redlock.mutex("ledger").run(async |_lock| {
        println!("reporting for the Unix time {}", period.number());
        Ok(())
    }).await? // `?` is for the lock. The result of the work is returned.
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut terminated = signal(SignalKind::terminate())?;
    let redlock = RedlockBuilder::from_env()?.connect().await?;
    let stop = async {
        terminated.recv().await;
        redlock.shutdown(Duration::from_secs(5)).await;
        Ok(())
    };
    tokio::try_join!(lead(&redlock), report_each_minute(&redlock), stop)?;
    Ok(())
}
