// The rules for this code are in docs/recipes.md#nesting-locks

use std::time::Duration;

use redlock_quorum::{Once, Redlock};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// `Ok` means that this or another machine has finished the import of `day`.
/// After an error, call it again.
async fn import(
    redlock: &Redlock,
    day: &str,
    work: impl AsyncFnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    // The lock of stopped work can stay for its ttl. So wait for it, and do not use `try_run`.
    let ledger = redlock.mutex("ledger");
    let job = redlock.once("import").slot(day, Duration::MAX).wait().run(async |_job| -> Result<(), Error> {
        ledger.run(async |_ledger| work().await).await?
    });
    match job.await? {
        Once::Ran(result) | Once::NotRecorded(result) => result,
        Once::Skipped(_) => Ok(()), // with `wait`, the job is done
    }
}
