//! A lock for many readers or one writer.

use std::fmt;

use crate::api::lock::fenced::FencedMutex;
use crate::api::lock::kind::Kind;
use crate::api::lock::mutex::Mutex;
use crate::client::request::Access;

/// A reader-writer lock: any number of readers, or one writer. Created by
/// [`Redlock::rwlock`](crate::Redlock::rwlock).
///
/// [`read`](RwLock::read) and [`write`](RwLock::write) do not acquire it. They return a [`Mutex`] for one
/// side, with all its settings and calls: await it, or call `run` or `try_acquire`.
///
/// * Readers and writers wait in one queue, and a writer at its head keeps out new readers. So by default,
///   neither side starves, within the limits of [that order](crate::Mutex#order-of-waiters).
/// * **Do not nest reads.** The second one can wait behind a writer, which waits for the first. There is no
///   upgrade or downgrade, either.
/// * A [mutex](crate::Redlock::mutex) with the same name is a writer.
///   It takes turns with the first waiter of that queue.
/// * `inspect` shows all readers as one holder, `readers`. `force_release` of either side deletes the lock of
///   all holders. A reader may notice this only at its next renewal.
/// * If the first waiter is paused or dies, it delays the others for up to its ttl. After a timeout,
///   [`Held`](crate::Held) can name this waiter instead of the holder.
/// * New readers wait behind a waiting mutex, and up to 3 s longer if it dies or uses `hold_at_least`.
///   Without notifications, readers can starve a mutex.
/// * Unlike a mutex, readers need the ACL permissions `+time`, `+zadd`, `+zrem` and `+zrange`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (nodes, import) = (redlock_quorum::testing::MemoryNodes::new(3), async || ());
/// # let (redlock, other) = (nodes.redlock(), nodes.redlock());
/// let catalog = redlock.rwlock("catalog");
/// let readers = (catalog.read().await?, other.rwlock("catalog").read().await?);
/// assert!(catalog.write().try_acquire().await.is_err_and(|error| error.is_held()));
///
/// drop(readers);
/// catalog.write().run(async |_lock| import().await).await?;
/// # Ok(())
/// # }
/// ```
#[doc(alias("ReadWriteLock", "ReaderWriterLock", "shared lock"))]
#[derive(Clone)]
#[must_use = "this does not acquire the lock: call `read` or `write`"]
pub struct RwLock(Mutex);

impl RwLock {
    pub(crate) fn new(mutex: Mutex) -> Self {
        RwLock(mutex)
    }

    /// The side of the readers. No I/O. Acquiring it takes one round trip if no writer holds the lock or
    /// waits for it.
    ///
    /// Readers have no fencing token, and [`hold_at_least`](Mutex::hold_at_least) is an error. The default
    /// [group](Mutex::group) is `read`.
    pub fn read(&self) -> Mutex {
        self.side(Access::Read, "read")
    }

    /// The side of the writers. No I/O. Acquiring it takes two round trips if nobody holds the lock or waits
    /// for it. The default [group](Mutex::group) is `write`.
    pub fn write(&self) -> Mutex {
        self.side(Access::Write, "write")
    }

    /// Like [`write`](RwLock::write), with a [fencing token](crate::FencingToken) and the rules of a
    /// [`FencedMutex`].
    pub fn fenced_write(&self) -> FencedMutex {
        FencedMutex::new(self.write())
    }

    fn side(&self, access: Access, group: &str) -> Mutex {
        self.0.clone().edit(|request| (request.access, request.group) = (access, group.into()))
    }
}

impl fmt::Debug for RwLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RwLock({:?})", self.0.request.key())
    }
}
