// The rules for this code are in docs/recipes.md#asking-do-i-lead
// It needs `cargo add tokio-util`.

use std::time::Duration;

use redlock_quorum::{FencingToken, Redlock};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

async fn tick_while_leading<F: Future<Output = ()>>(
    redlock: &Redlock,
    stop: &CancellationToken,
    tick: impl Fn(FencingToken) -> F,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let election = redlock.election("scheduler");
    let mut campaign = JoinSet::new(); // resigns if a tick panics
    campaign.spawn(election.run(|leader| leader.shutting_down()));
    loop {
        let status = election.status();
        if let (true, Some(term)) = (status.is_leader(), status.term()) {
            tick(term).await; // pass the term to your store
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            Some(ended) = campaign.join_next() => return Ok(ended??),
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
    }
    redlock.shutdown(Duration::from_secs(3)).await; // only after the last tick
    Ok(())
}
