//! A service that gets a new `max_ttl`. Its new replicas wait until the operator calls `reconfigure`.

use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, RedlockBuilder};
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn new_replica_leads_after_reconfigure() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = MemoryNodes::like_production(3, 1);
    let old_term = nodes.redlock().election("scheduler").run(async |leader| leader.term()).await?;
    sleep(MINUTE).await;

    let settings = nodes.builder().max_ttl(Duration::from_secs(20));
    let replica = settings.clone().wait_for_reconfigure().connect().await?;
    let campaign = tokio::spawn(replica.election("scheduler").campaign());
    sleep(MINUTE).await;
    assert!(!campaign.is_finished());
    assert!(matches!(replica.fenced_mutex("a").try_acquire().await, Err(AcquireError::NoQuorum(_))));

    settings.connect().await?.reconfigure().await?;
    assert!(timeout(MINUTE, campaign).await???.term() > old_term);
    Ok(())
}

#[test]
fn settings_file_is_accepted() {
    toml::from_str::<RedlockBuilder>("nodes = 'memory://'\nwait_for_reconfigure = true")
        .expect("known settings");
}
