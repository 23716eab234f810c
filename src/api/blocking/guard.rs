//! Held locks for synchronous code.

use std::borrow::Cow;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use crate::api::lock::fenced;
use crate::api::lock::guard::{self, Owner};
use crate::api::lock::handle::LockHandle;
use crate::api::lock::run::HoldEnd;
use crate::error::{ExtendError, LossCause, LostError, ReleaseError, ValidityError};
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::report::Report;
use crate::system::thread::BackgroundThread;

/// A value that owns a guard, and is lent to the work of `run`.
pub(crate) trait Runs: Sized {
    fn guard(&mut self) -> &mut Guard;

    /// Runs `work` on this thread, and ends the hold.
    fn run<T>(mut self, owner: Owner, work: impl FnOnce(&Self) -> T) -> (HoldEnd, T) {
        self.guard().guard.as_mut().expect("only a release takes it").owner = owner;
        let value = work(&self);
        let Guard { guard, thread } = self.guard();
        (thread.run(guard.take().expect("only a release takes it").end()), value)
    }
}

/// A held lock, released when it is dropped. The drop waits until a majority of the nodes has answered, at
/// most for [about 2 s](crate::RedlockBuilder::node_timeout) by default. After such a timeout, further drops
/// only send their releases, until a majority has replied. So many guards delay an exit about as long as one.
#[must_use = "bind the guard to a name, such as `_guard`: `let _ =` releases the lock at once"]
pub struct Guard {
    /// `None` after the release.
    guard: Option<guard::Guard>,
    thread: Arc<BackgroundThread>,
}

impl Guard {
    pub(crate) fn new(guard: guard::Guard, thread: &Arc<BackgroundThread>) -> Self {
        Guard { guard: Some(guard), thread: thread.clone() }
    }

    fn held(&self) -> &guard::Guard {
        self.guard.as_ref().expect("only a release takes it")
    }

    /// The name of the key in Redis. See [`Guard::key`](crate::Guard::key).
    pub fn key(&self) -> Cow<'_, str> {
        self.held().key()
    }

    /// The name of the [holder](crate::RedlockBuilder::holder).
    pub fn holder(&self) -> String {
        self.held().holder()
    }

    /// The [text](crate::Mutex::metadata) that is stored with the lock.
    pub fn metadata(&self) -> Option<String> {
        self.held().metadata()
    }

    /// Returns whether the work must stop. Check it before each step: see
    /// [`Guard::is_lost`](crate::Guard::is_lost).
    pub fn is_lost(&self) -> bool {
        self.held().is_lost()
    }

    /// Why the lock is lost. `None` until [`is_lost`](Guard::is_lost) is `true`.
    pub fn loss_cause(&self) -> Option<LossCause> {
        self.held().loss_cause()
    }

    /// Like [`is_lost`](Guard::is_lost), for the operator `?`.
    ///
    /// # Errors
    ///
    /// If the lock is lost.
    pub fn ensure_held(&self) -> Result<(), LostError> {
        self.held().ensure_held()
    }

    /// The opposite of [`is_lost`](Guard::is_lost): returns whether the work may continue.
    pub fn is_valid(&self) -> bool {
        self.held().is_valid()
    }

    /// Returns the time until the lock expires if no renewal succeeds. It includes the margin.
    pub fn remaining(&self) -> Duration {
        self.held().remaining()
    }

    /// Checks that the lock is valid for at least this time. Call it before a step that must not be
    /// interrupted. For its limits, see [`Guard::ensure_valid_for`](crate::Guard::ensure_valid_for).
    ///
    /// # Errors
    ///
    /// If the lock expires too soon.
    pub fn ensure_valid_for(&self, needed: Duration) -> Result<(), ValidityError> {
        self.held().ensure_valid_for(needed)
    }

    /// Returns `true` once [`shutdown`](crate::blocking::Redlock::shutdown) is called. Then finish the work,
    /// and drop the guard. See [`Guard::shutting_down`](crate::Guard::shutting_down).
    pub fn is_shutting_down(&self) -> bool {
        self.held().is_shutting_down()
    }

    /// Sleeps for `timeout`, or until a shutdown begins. Returns
    /// [`is_shutting_down`](Guard::is_shutting_down). A loss does not end the sleep.
    pub fn wait_for_shutdown(&self, timeout: Duration) -> bool {
        let signal = self.held().shutting_down();
        self.thread.run(async move { tokio::time::timeout(timeout, signal).await.is_ok() })
    }

    /// Extends the lock to `ttl` from now, within the limits of [`max_ttl`](crate::RedlockBuilder::max_ttl)
    /// and [`hold_at_most`](crate::Mutex::hold_at_most). You rarely need this, because locks are renewed by
    /// default. See [`Guard::extend`](crate::Guard::extend).
    ///
    /// # Errors
    ///
    /// See [`ExtendError`].
    pub fn extend(&self, ttl: Duration) -> Result<(), ExtendError> {
        self.thread.run(self.held().extend(ttl))
    }

    /// Returns a handle for other threads. When the guard is dropped, the lock is released, even if handles
    /// still exist.
    pub fn handle(&self) -> LockHandle {
        self.held().handle()
    }

    /// What each node replied when the lock was acquired. For a set, this is about its first lock.
    pub fn acquire_report(&self) -> Report {
        self.held().acquire_report()
    }

    /// What each node replied last. See [`Guard::last_report`](crate::Guard::last_report).
    pub fn last_report(&self) -> Report {
        self.held().last_report()
    }

    /// Releases the lock, and reports whether it was still held.
    ///
    /// # Errors
    ///
    /// See [`ReleaseError`].
    pub fn release(mut self) -> Result<(), ReleaseError> {
        let guard = self.guard.take().expect("only a release takes it");
        self.thread.run(guard.release())
    }
}

impl Runs for Guard {
    fn guard(&mut self) -> &mut Guard {
        self
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(guard) = self.guard.take() {
            self.thread.run_in_drop(guard.end_in_drop());
        }
    }
}

/// A held lock with its [fencing token](FencingToken). It has the methods of [`Guard`].
#[must_use = "bind the guard to a name, such as `_guard`: `let _ =` releases the lock at once"]
pub struct FencedGuard {
    guard: Guard,
    token: FencingToken,
}

impl FencedGuard {
    pub(crate) fn new(guard: fenced::FencedGuard, thread: &Arc<BackgroundThread>) -> Self {
        FencedGuard { token: guard.fencing_token(), guard: Guard::new(guard.guard, thread) }
    }

    /// The fencing token of this lock. Pass it to your database with each read and write.
    pub fn fencing_token(&self) -> FencingToken {
        self.token
    }

    /// Releases the lock, and reports whether it was still held.
    ///
    /// # Errors
    ///
    /// See [`ReleaseError`].
    pub fn release(self) -> Result<(), ReleaseError> {
        self.guard.release()
    }
}

impl Runs for FencedGuard {
    fn guard(&mut self) -> &mut Guard {
        &mut self.guard
    }
}

impl Deref for FencedGuard {
    type Target = Guard;

    fn deref(&self) -> &Guard {
        &self.guard
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.held(), f)
    }
}

impl fmt::Debug for FencedGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FencedGuard").field("guard", &self.guard).field("token", &self.token).finish()
    }
}
