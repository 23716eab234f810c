//! Keeps a paused tokio clock from advancing while the thread of a `memory://` client has messages.
//!
//! An idle runtime with a paused clock jumps to its next timer. If its task waits for another thread, each
//! `timeout` around that task fires. A message can cause further ones, also for other clients, as a
//! notification does. So the count is global, and a message counts until it has been processed.

use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::Handle;

static COUNT: AtomicUsize = AtomicUsize::new(0);

/// Accompanies a message to the thread of a client.
pub(super) struct InFlight(());

impl InFlight {
    pub(super) fn new() -> Self {
        COUNT.fetch_add(1, Ordering::AcqRel);
        InFlight(())
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Ordering::AcqRel);
    }
}

/// If the clock of the caller is paused, keeps its runtime busy until no message is in flight.
pub(super) fn hold_paused_clock() {
    if let Ok(caller) = Handle::try_current()
        && is_paused()
    {
        caller.spawn(async {
            while COUNT.load(Ordering::Acquire) > 0 {
                std::thread::yield_now();
                tokio::task::yield_now().await;
            }
        });
    }
}

/// tokio has no query for this, but a paused clock misses a tick of the real one.
fn is_paused() -> bool {
    let before = tokio::time::Instant::now();
    let real = std::time::Instant::now();
    while std::time::Instant::now() == real {}
    tokio::time::Instant::now() == before
}
