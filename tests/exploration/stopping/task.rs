use redlock_quorum::{Redlock, RunError};
use tokio::task::JoinSet;

async fn import(redlock: &Redlock, parts: Vec<impl Future<Output = ()> + Send + 'static>) -> Result<(), RunError> {
    let imported = redlock.mutex("import").run(async |lock| {
        let tasks: JoinSet<_> = parts.into_iter().map(|part| lock.run_until_lost(part)).collect();
        tasks.join_all().await;
    });
    imported.await
}
