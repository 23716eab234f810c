//! A service that already has a client of the crate `redis` for its cache, and locks on the same server.

use std::error::Error;
use std::time::Duration;

use redis::{Client, ConnectionInfo, IntoConnectionInfo};
use redlock_quorum::{NodeConfig, Redlock};

use crate::Redis;

#[tokio::test]
async fn locks_use_the_login_and_database_of_the_cache() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let cache = Client::open(format!("redis://operator:any@{}/2", redis.addresses()[0]))?;
    let guard = Redlock::connect(&cache).await?.mutex("refresh").await?;
    let mut connection = cache.get_multiplexed_async_connection().await?;
    assert!(redis::cmd("EXISTS").arg("redlock:refresh").query_async::<bool>(&mut connection).await?);
    drop(guard);
    Ok(())
}

#[tokio::test]
async fn nodes_come_from_connection_infos() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(3);
    let infos =
        redis.addresses().into_iter().map(|address| format!("redis://{address}").into_connection_info());
    let infos: Vec<ConnectionInfo> = infos.collect::<Result<_, _>>()?;
    let nodes: Vec<NodeConfig> = infos.iter().map(NodeConfig::from).collect();
    let redlock = Redlock::builder().nodes(nodes).node_timeout(Duration::from_secs(1)).connect().await?;
    assert_eq!(redlock.mutex("refresh").run(async |lock| lock.last_report().majority()).await?, 2);
    Ok(())
}
