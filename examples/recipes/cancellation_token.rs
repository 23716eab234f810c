// The rules for this code are in docs/recipes.md#stopping-when-the-lock-is-lost
// It needs `cargo add tokio-util`.

use redlock_quorum::{Redlock, RunError};
use tokio_util::sync::CancellationToken;

async fn import<F: Future>(
    redlock: &Redlock,
    work: impl FnOnce(CancellationToken) -> F,
) -> Result<F::Output, RunError> {
    let guard = redlock.mutex("import").acquire().await?;
    let token = CancellationToken::new();
    let mut work = std::pin::pin!(work(token.clone()));
    let cancel = token.drop_guard(); // also if the caller is dropped
    tokio::select! {
        biased; // after a pause, the loss comes first
        () = guard.lost() => drop(cancel),
        done = &mut work => return Ok(done),
    }
    let done = work.await;
    guard.ensure_held()?; // returns the loss
    Ok(done)
}
