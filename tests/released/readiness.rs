//! A health page that shows whether the servers can elect a leader.

use std::error::Error;

use redlock_quorum::Redlock;

use crate::Redis;

#[tokio::test]
async fn server_of_a_leader_votes_for_elections() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let redlock = Redlock::connect(redis.addresses()).await?;
    let _leadership = redlock.election("scheduler").campaign().await?;
    let diagnosis = redlock.diagnose().await;
    assert_eq!(diagnosis.voting_for_elections(), Some(1));
    for node in diagnosis.nodes() {
        assert_eq!(node.can_vote_for_elections(), Some(true));
        assert_eq!(node.election_trouble(), None::<&str>);
    }
    Ok(())
}
