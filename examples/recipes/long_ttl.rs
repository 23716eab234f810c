// The rules for this code are in docs/recipes.md#replacing-a-long-ttl

use std::time::Duration;

use redlock_quorum::RedlockBuilder;

fn with_long_ttl(builder: RedlockBuilder) -> RedlockBuilder {
    let minute = Duration::from_secs(60);
    builder.max_ttl(minute).ttl(minute)
}
