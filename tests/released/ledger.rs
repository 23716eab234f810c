//! An import whose requests to a ledger can outlive its limit.

use std::error::Error;
use std::future::pending;
use std::time::Duration;

use redlock_quorum::RunError;
use redlock_quorum::testing::MemoryNodes;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn hanging_import_keeps_its_ledger_for_the_margin() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let (redlock, auditor) = (nodes.redlock(), nodes.redlock());
    let hang = redlock.mutex("ledger").run(|_lock| pending::<()>());
    let job = redlock.once("import").slot("monday").hold_at_most(Duration::from_secs(5));
    assert!(matches!(job.margin(Duration::from_secs(2)).run(|_lock| hang).await, Err(RunError::Lost)));
    sleep(Duration::from_secs(1)).await;
    assert!(auditor.mutex("ledger").try_acquire().await?.is_none());
    assert!(redlock.shutdown(Duration::from_secs(3)).await.is_empty());
    assert!(auditor.mutex("ledger").try_acquire().await?.is_some());
    Ok(())
}
