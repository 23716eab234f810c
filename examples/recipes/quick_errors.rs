// The rules for this code are in docs/recipes.md#answering-quickly-while-redis-is-down

use std::time::Duration;

use redlock_quorum::{ConnectError, Redlock, RedlockBuilder, RunError};

fn connect(builder: RedlockBuilder) -> Result<Redlock, ConnectError> {
    builder.acquire_timeout(Duration::from_millis(250)).connect_lazy() // succeeds without Redis
}

async fn handle(redlock: &Redlock, work: impl Future<Output = ()>) -> Result<(), RunError> {
    let guard = redlock.mutex("quota").acquire().await?;
    Ok(guard.run_until_lost(work).await?)
}
