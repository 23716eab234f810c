// The rules for this code are in docs/recipes.md#running-a-scheduled-job-once

use redlock_quorum::{Once, Redlock};

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn every_hour(
    redlock: &Redlock,
    send_report: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    let job = redlock.once("report").cron("0 * * * * UTC")?.no_overlap().wait();
    match job.run(|_lock| send_report).await? {
        Once::Ran(result) | Once::NotRecorded(result) => result?, // the error of your job
        Once::Skipped(reason) => println!("not sent by this machine: {reason}"),
    }
    Ok(())
}
