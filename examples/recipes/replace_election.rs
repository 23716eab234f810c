// The rules for this code are in docs/coming-from.md#replacing-an-existing-election

use std::time::Duration;

use redlock_quorum::{ConnectError, Election, RedlockBuilder};

/// The old replicas use the key `app:leader`, with this `ttl`.
async fn election(builder: RedlockBuilder, ttl: Duration) -> Result<Election, ConnectError> {
    let builder = builder.max_ttl(ttl).ttl(ttl);
    Ok(builder.namespace("app").connect().await?.election("leader"))
}
