//! Helpers to lock a `std::sync::Mutex`, and to clean up after a future that is dropped.

#[cfg(not(test))]
pub(crate) use std::sync::MutexGuard;
use std::sync::{Mutex, PoisonError, TryLockError};

#[cfg(test)]
pub(crate) use crate::tests::pauses::MutexGuard;

/// Locks the mutex, and ignores poisoning. The data behind the mutexes of this crate is consistent after each
/// statement, and distributed locks must still be released after a panic.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    #[cfg(test)]
    return MutexGuard::new(|| mutex.lock().unwrap_or_else(PoisonError::into_inner));
    #[cfg(not(test))]
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Like [`lock`], but returns `None` if the mutex is locked.
pub(crate) fn try_lock<T>(mutex: &Mutex<T>) -> Option<std::sync::MutexGuard<'_, T>> {
    match mutex.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
        Err(TryLockError::WouldBlock) => None,
    }
}

/// Calls a function when it is dropped, unless it is [cancelled](OnDrop::cancel).
pub(crate) struct OnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> OnDrop<F> {
    pub(crate) fn new(clean_up: F) -> Self {
        OnDrop(Some(clean_up))
    }

    pub(crate) fn cancel(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|clean_up| clean_up());
    }
}
