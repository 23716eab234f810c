//! A settlement service whose leader runs a job, which takes a mutex.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Once, RunError};

#[tokio::test(start_paused = true)]
async fn finished_settlement_frees_its_account() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let (redlock, teller) = (nodes.redlock(), nodes.redlock());
    let settle = async |_lock| redlock.mutex("account").run(async |_lock| 42).await;
    let lead = async |_leader| redlock.once("settlement").slot("monday").run(&settle).await;
    let settled = redlock.election("settlement").run(lead).await??;
    assert!(matches!(settled, Once::Ran(Ok(42))));
    assert!(teller.mutex("account").try_acquire().await?.is_some());
    assert!(redlock.shutdown(Duration::from_secs(1)).await.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn hanging_settlement_frees_its_account_at_the_limit() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let (redlock, teller) = (nodes.redlock(), nodes.redlock());
    let hang = redlock.mutex("account").run(|_lock| std::future::pending::<()>());
    let job = redlock.once("settlement").slot("monday").hold_at_most(Duration::from_secs(3));
    assert!(matches!(job.run(|_lock| hang).await, Err(RunError::Lost)));
    assert!(teller.mutex("account").try_acquire().await?.is_some());
    Ok(())
}
