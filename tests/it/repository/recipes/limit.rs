use std::time::Duration;

use redlock_quorum::{Mutex, Redlock};

/// The work is stopped after 29 s, and the lock ends after 30 s.
fn report_lock(redlock: &Redlock) -> Mutex {
    let mutex = redlock.mutex("report").hold_at_most(Duration::from_secs(30));
    mutex.margin(Duration::from_secs(1))
}
