// The rules for this code are in docs/recipes.md#electing-a-leader

use redlock_quorum::{Election, InspectError, Redlock};

/// Each replica calls `run` on this election.
fn scheduler(redlock: &Redlock, own_address: &str) -> Election {
    redlock.election("scheduler").candidate(own_address)
}

async fn address_of_leader(election: &Election) -> Result<Option<String>, InspectError> {
    Ok(election.leader().await?.map(|leader| leader.candidate().to_owned()))
}
