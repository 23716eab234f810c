// The rules for this code are in docs/recipes.md#keeping-a-claim-after-the-request

use redlock_quorum::{AcquireError, Redlock};

async fn start_export(
    redlock: &Redlock,
    export: impl Future<Output = ()> + Send + 'static,
) -> Result<&'static str, AcquireError> {
    let guard = match redlock.mutex("export").try_acquire().await {
        Err(error) if error.is_held() => return Ok("already running"),
        result => result?,
    };
    tokio::spawn(async move { guard.run_until_lost(export).await });
    Ok("started")
}
