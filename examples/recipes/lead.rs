// The rules for this code are in docs/recipes.md#electing-a-leader
// Your `async fn schedule(term: FencingToken) -> Result<(), String>` does one step of the work.

use std::time::Duration;

use redlock_quorum::{AcquireError, FencingToken, Redlock};

async fn lead(redlock: &Redlock) -> Result<(), AcquireError> {
    let election = redlock.election("scheduler");
    let leading = election.run(async |leader| {
        while !leader.is_shutting_down() {
            if let Err(error) = schedule(leader.term()).await {
                println!("trying again: {error}"); // returning would resign
            }
            let _ = tokio::time::timeout(Duration::from_secs(1), leader.shutting_down()).await;
        }
    });
    match leading.await {
        Err(AcquireError::Closed) => Ok(()), // shut down as a follower
        result => result,
    }
}
