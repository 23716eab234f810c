//! The kinds of locks for synchronous code. Their public methods are in `api/verbs.rs` and `api/setters.rs`.

use std::fmt;
use std::sync::Arc;

use crate::api::lock::kind::Kind;
use crate::client::request::LockRequest;
use crate::system::thread::BackgroundThread;

/// Wraps the async kinds of the same names.
macro_rules! locks {
    ($($(#[$doc:meta])+ $Lock:ident,)+) => {$(
        $(#[$doc])+
        #[derive(Clone)]
        #[must_use = "this does not acquire the lock: call `acquire` or `run`"]
        pub struct $Lock {
            /// Not named `lock`: for a user's `mutex.lock()`, the compiler would point to this field.
            pub(crate) inner: crate::$Lock,
            pub(crate) thread: Arc<BackgroundThread>,
        }

        impl $Lock {
            pub(crate) fn edit(self, change: impl Fn(&mut LockRequest)) -> Self {
                $Lock { inner: self.inner.edit(change), ..self }
            }
        }

        impl fmt::Debug for $Lock {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.inner.fmt(f)
            }
        }
    )+};
}

locks! {
    /// A lock on one resource. See [`Mutex`](crate::Mutex).
    Mutex,
    /// A mutex whose locks come with a fencing token. See [`FencedMutex`](crate::FencedMutex). The work of
    /// `run` gets the token from its [guard](crate::blocking::FencedGuard::fencing_token).
    FencedMutex,
    /// A lock on several resources. See [`MutexAll`](crate::MutexAll).
    MutexAll,
    /// Lets at most N callers work at the same time. See [`Semaphore`](crate::Semaphore).
    Semaphore,
    /// A [`Mutex`], [`FencedMutex`], [`MutexAll`] or [`Semaphore`], created with `into()`. See
    /// [`AnyLock`](crate::AnyLock). The token of a fenced lock is `guard.handle().fencing_token()`.
    AnyLock,
}

macro_rules! into_any_lock {
    ($($Lock:ident),+) => {$(
        impl From<$Lock> for AnyLock {
            fn from(lock: $Lock) -> Self {
                AnyLock { inner: lock.inner.into(), thread: lock.thread }
            }
        }
    )+};
}

into_any_lock!(Mutex, FencedMutex, MutexAll, Semaphore);
