// The rules for this code are in docs/recipes.md#running-a-scheduled-job-once

use std::time::{Duration, SystemTime};

use redlock_quorum::{AcquireError, Redlock};

/// Returns when the client shuts down.
async fn send_reports<F: Future<Output = std::io::Result<()>>>(
    redlock: &Redlock,
    send_report: impl Fn(SystemTime) -> F,
) -> Result<(), AcquireError> {
    let job = redlock.once("report").cron("0 * * * * UTC")?;
    let job = job.hold_at_most(Duration::from_secs(900)); // stops a run that hangs
    let schedule = job.run_on_schedule(async |_lock, period| {
        let sent = send_report(period.start()).await;
        sent.inspect_err(|error| eprintln!("the report has failed: {error}"))
    });
    schedule.await
}
