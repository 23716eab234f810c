//! The tokio runtime of the caller.

use std::future::pending;

use tokio::runtime::{Handle, RuntimeFlavor};

/// Returns whether the caller is a task of a runtime that is ending. The workers of a runtime stop one by
/// one, so a task can still run after the tasks of its client were dropped.
pub(crate) fn is_ending() -> bool {
    let Ok(runtime) = Handle::try_current() else { return false };
    // With only one thread, no task runs while the runtime ends.
    if runtime.runtime_flavor() == RuntimeFlavor::CurrentThread {
        return false;
    }
    // tokio has no query for this, but such a runtime cancels a new task at once.
    let probe = runtime.spawn(pending::<()>());
    let is_cancelled = probe.is_finished();
    probe.abort();
    is_cancelled
}
