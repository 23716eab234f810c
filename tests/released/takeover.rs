//! A service whose admin page deletes a lock that one of its own tasks holds.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::LossCause;
use redlock_quorum::testing::MemoryNodes;
use tokio::time::{sleep, timeout};

#[tokio::test(start_paused = true)]
async fn task_notices_the_deletion_before_its_next_renewal() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::like_production(3, 1);
    let redlock = nodes.redlock();
    let guard = redlock.mutex("export").acquire().await?;
    sleep(Duration::from_secs(1)).await;
    redlock.mutex("export").force_release().await?;
    timeout(Duration::from_millis(100), guard.lost()).await?;
    assert_eq!(guard.loss_cause(), Some(LossCause::KeysGone));
    Ok(())
}
