// The rules for this code are in docs/recipes.md#limiting-the-time-of-a-lock-or-job

use std::time::Duration;

use redlock_quorum::{Mutex, Redlock};

/// Async work is cancelled after 30 s, and the lock ends about 1 s later.
fn report_lock(redlock: &Redlock) -> Mutex {
    redlock.mutex("report").hold_at_most(Duration::from_secs(30))
}
