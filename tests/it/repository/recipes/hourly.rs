use std::time::Duration;

use redlock_quorum::{Once, Redlock, RunError};

async fn every_hour(redlock: &Redlock) -> Result<(), RunError> {
    let job = redlock.once("report").every(Duration::from_secs(3600)).no_overlap().wait();
    let outcome = job.run(async |_lock| println!("sending the report")).await?;
    if let Once::Skipped(reason) = outcome {
        println!("not sent by this machine: {reason}");
    }
    Ok(())
}
