use redlock_quorum::Redlock;

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn migrate(
    redlock: &Redlock,
    apply_missing_versions: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    let mutex = redlock.mutex("migrate").wait_forever();
    mutex.run(|_lock| apply_missing_versions).await?
}
