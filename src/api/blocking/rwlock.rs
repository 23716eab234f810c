//! The reader-writer lock for synchronous code.

use std::fmt;
use std::sync::Arc;

use crate::api::blocking::guard::{FencedGuard, Guard};
use crate::api::blocking::locks::{FencedMutex, Mutex};
use crate::error::AcquireError;
use crate::system::thread::BackgroundThread;

/// Any number of readers, or one writer. See [`RwLock`](crate::RwLock).
///
/// `read`, `write` and `fenced_write` wait for the lock, up to the timeout. For settings, `run` or
/// `try_acquire`, begin with `reader`, `writer` or `fenced_writer`.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let redlock = redlock_quorum::blocking::Redlock::connect("redis://127.0.0.1")?;
/// let catalog = redlock.rwlock("catalog");
/// let _guard = catalog.read()?;
/// assert!(catalog.writer().try_acquire().is_err_and(|error| error.is_held()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "this does not acquire the lock: call `read` or `write`"]
pub struct RwLock {
    pub(super) inner: crate::RwLock,
    pub(super) thread: Arc<BackgroundThread>,
}

impl RwLock {
    /// Waits until this caller is one of the readers.
    pub fn read(&self) -> Result<Guard, AcquireError> {
        self.reader().acquire()
    }

    /// Waits until this caller is the only holder.
    pub fn write(&self) -> Result<Guard, AcquireError> {
        self.writer().acquire()
    }

    /// Like [`write`](RwLock::write), with a fencing token.
    pub fn fenced_write(&self) -> Result<FencedGuard, AcquireError> {
        self.fenced_writer().acquire()
    }

    /// The side of the readers. See [`RwLock::read`](crate::RwLock::read).
    pub fn reader(&self) -> Mutex {
        Mutex { inner: self.inner.read(), thread: self.thread.clone() }
    }

    /// The side of the writers. See [`RwLock::write`](crate::RwLock::write).
    pub fn writer(&self) -> Mutex {
        Mutex { inner: self.inner.write(), thread: self.thread.clone() }
    }

    /// The side of the writers, with a fencing token. See
    /// [`RwLock::fenced_write`](crate::RwLock::fenced_write).
    pub fn fenced_writer(&self) -> FencedMutex {
        FencedMutex { inner: self.inner.fenced_write(), thread: self.thread.clone() }
    }
}

impl fmt::Debug for RwLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}
