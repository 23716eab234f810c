//! A lock on its way to the caller.

use std::ops::Deref;
use std::sync::Arc;

use crate::client::claim::ActiveClaim;

/// A lock that is acquired, but that the caller has not received yet. A drop gives it back.
pub(crate) struct WonLock(pub(super) Option<Arc<ActiveClaim>>);

impl WonLock {
    /// From now on, the caller must release the lock.
    pub(crate) fn into_claim(mut self) -> Arc<ActiveClaim> {
        self.0.take().expect("only this function takes it")
    }
}

impl Deref for WonLock {
    type Target = Arc<ActiveClaim>;

    fn deref(&self) -> &Arc<ActiveClaim> {
        self.0.as_ref().expect("only `into_claim` takes it")
    }
}

impl Drop for WonLock {
    fn drop(&mut self) {
        self.0.iter().for_each(ActiveClaim::give_back);
    }
}
