use redlock_quorum::{Redlock, RunError};

async fn import(redlock: &Redlock, work: impl Future<Output = ()>) -> Result<(), RunError> {
    let guard = redlock.mutex("import").acquire().await?;
    guard.run_until_lost(work).await?;
    Ok(()) // drops the guard, which releases the lock
}
