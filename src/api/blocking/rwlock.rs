//! The reader-writer lock for synchronous code.

use std::fmt;
use std::sync::Arc;

use crate::api::blocking::locks::{FencedMutex, Mutex};
use crate::client::thread::BackgroundThread;

/// Any number of readers, or one writer. See [`RwLock`](crate::RwLock).
///
/// **Unlike in `std`, `read` and `write` do not acquire the lock.** Call `acquire` or `run` on their result.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let redlock = redlock_quorum::blocking::Redlock::connect("redis://127.0.0.1")?;
/// let _guard = redlock.rwlock("catalog").read().acquire()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct RwLock {
    pub(super) lock: crate::RwLock,
    pub(super) thread: Arc<BackgroundThread>,
}

impl RwLock {
    /// The side of the readers. See [`RwLock::read`](crate::RwLock::read).
    #[must_use = "this does not acquire the lock: call `acquire` or `run`"]
    pub fn read(&self) -> Mutex {
        Mutex { lock: self.lock.read(), thread: self.thread.clone() }
    }

    /// The side of the writers. See [`RwLock::write`](crate::RwLock::write).
    #[must_use = "this does not acquire the lock: call `acquire` or `run`"]
    pub fn write(&self) -> Mutex {
        Mutex { lock: self.lock.write(), thread: self.thread.clone() }
    }

    /// The side of the writers, with a fencing token. See [`RwLock::fenced_write`](crate::RwLock::fenced_write).
    #[must_use = "this does not acquire the lock: call `acquire` or `run`"]
    pub fn fenced_write(&self) -> FencedMutex {
        FencedMutex { lock: self.lock.fenced_write(), thread: self.thread.clone() }
    }
}

impl fmt::Debug for RwLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lock.fmt(f)
    }
}
