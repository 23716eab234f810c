//! Reports for tenants. Two of the jobs have both `every` and `slot`, of which the later one counts.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Once, OnceJob, RunError};

const HOUR: Duration = Duration::from_secs(3_600);

async fn is_sent(report: OnceJob) -> Result<bool, RunError> {
    Ok(report.run(async |_lock| ()).await? == Once::Ran(()))
}

#[tokio::test(start_paused = true)]
async fn later_one_of_every_and_slot_counts() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let redlock = nodes.redlock();
    for hour in 0..2 {
        for tenant in ["a", "b"] {
            assert_eq!(is_sent(redlock.once("welcome").every(HOUR).slot(tenant)).await?, hour == 0);
            assert_eq!(is_sent(redlock.once("totals").slot(tenant).every(HOUR)).await?, tenant == "a");
            assert!(is_sent(redlock.once(format!("usage/{tenant}")).every(HOUR)).await?);
        }
        tokio::time::sleep(HOUR).await;
    }
    Ok(())
}
