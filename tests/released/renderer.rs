//! A service that blocks its runtime while it renders, and therefore gives its client a thread.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::{Redlock, RedlockBuilder, RestartProtection};
use tokio::runtime::Builder;

use crate::Redis;

const TTL: Duration = Duration::from_secs(5);

fn builder(redis: &Redis) -> RedlockBuilder {
    let builder = Redlock::builder().nodes(redis.addresses()).restart_protection(RestartProtection::Off);
    builder.ttl(TTL).node_timeout(Duration::from_secs(1)).own_thread(true)
}

#[tokio::test]
async fn lock_outlasts_a_blocked_runtime() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let redlock = builder(&redis).connect().await?;
    redlock.mutex("video/7").run(async |_| std::thread::sleep(TTL + Duration::from_secs(1))).await?;
    Ok(())
}

#[test]
fn one_client_serves_several_runtimes() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let redlock = builder(&redis).connect_lazy()?;
    let runtime = || Builder::new_current_thread().enable_all().build();
    let guard = runtime()?.block_on(redlock.mutex("video/7").acquire())?;
    runtime()?.block_on(guard.release())?;
    Ok(())
}
