//! Connects the holds that share one lease, so that a failed confirmation of any of them ends the series.

use std::sync::{Arc, Weak};

use crate::node::Watcher;

#[derive(Default)]
pub(super) struct SharedLease {
    /// The claim to which the lease was passed last.
    holder: Option<Weak<dyn Watcher>>,
    /// The keys may be gone, so no further caller receives the lease.
    is_in_doubt: bool,
}

impl SharedLease {
    pub(super) fn pass_to(&mut self, holder: Weak<dyn Watcher>) {
        self.holder = Some(holder);
    }

    /// Records a failed confirmation. Returns the claim that must check its keys, unless it was told before.
    pub(super) fn doubt(&mut self) -> Option<Arc<dyn Watcher>> {
        self.is_in_doubt = true;
        self.holder.take()?.upgrade()
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }
}
