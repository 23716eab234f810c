use std::time::Duration;

use redlock_quorum::{Redlock, RedlockBuilder, RunError};
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let redlock = RedlockBuilder::from_env()?.connect().await?;
    Ok(export(&redlock).await?)
}

async fn export(redlock: &Redlock) -> Result<(), RunError> {
    redlock.mutex("export").run(async |_lock| {
        for page in 1..=15 {
            println!("writing page {page}");
            sleep(Duration::from_secs(1)).await;
        }
    }).await
}

#[tokio::test(start_paused = true)]
async fn export_stops_when_redis_is_down() {
    let nodes = redlock_quorum::testing::MemoryNodes::new(1);
    let redlock = nodes.redlock();
    let outage = async {
        sleep(Duration::from_secs(1)).await;
        nodes.stop(0);
    };
    let (result, ()) = tokio::join!(export(&redlock), outage);
    assert!(matches!(result, Err(RunError::Lost(_))));
}
