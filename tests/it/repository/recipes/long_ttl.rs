use std::time::Duration;

use redlock_quorum::{RedlockBuilder, RestartProtection};

fn with_long_ttl(builder: RedlockBuilder) -> RedlockBuilder {
    let minute = Duration::from_secs(60);
    builder.max_ttl(minute).ttl(minute).restart_protection(RestartProtection::Strict)
}
