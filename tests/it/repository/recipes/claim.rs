use redlock_quorum::{AcquireError, Redlock};

async fn start_export(
    redlock: &Redlock,
    export: impl Future<Output = ()> + Send + 'static,
) -> Result<&'static str, AcquireError> {
    let Some(guard) = redlock.mutex("export").try_acquire().await? else {
        return Ok("already running");
    };
    tokio::spawn(async move { guard.run_until_lost(export).await });
    Ok("started")
}
