// The rules for this code are in docs/recipes.md#limiting-a-rate

use std::time::Duration;

use futures::future::join; // cargo add futures
use redlock_quorum::{Redlock, RunError};
use tokio::time::sleep;

async fn limit_rate(
    redlock: &Redlock,
    call_api_and_store_reply: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let second = Duration::from_secs(1);
    let api = redlock.semaphore("api", 10).hold_at_least(second);
    api.run(|_permit| join(call_api_and_store_reply, sleep(second))).await?;
    Ok(())
}
