// The rules for this code are in docs/recipes.md#stopping-a-job-early

use std::time::Duration;

use redlock_quorum::{Once, Redlock, RunError};

async fn backfill(
    redlock: &Redlock,
    copy_table: impl AsyncFn(u32),
) -> Result<Once<Result<(), &'static str>>, RunError> {
    let done = redlock.once("backfill").slot("v42", Duration::MAX).no_overlap().wait().run(async |lock| {
        for table in 0..3 {
            if lock.is_shutting_down() {
                return Err("stopped early"); // `Ok` would record the job as done
            }
            copy_table(table).await;
        }
        Ok(())
    });
    done.await
}
