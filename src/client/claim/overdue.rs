//! Keeps the waits of dropped guards from adding up while a quorum hangs.
//!
//! A release is *overdue* from the end of a wait for it, until a quorum has replied or no reply can come.
//! Nodes reply in order, so a later drop would wait in vain, too. A hung minority makes no release overdue.

use std::sync::Arc;

use crate::client::claim::ActiveClaim;
use crate::system::sync::lock;

impl ActiveClaim {
    /// Waits for `release` on behalf of a drop. While an earlier release is overdue, only starts it.
    pub(crate) async fn wait_in_drop(&self, release: impl Future) {
        let earlier = lock(&self.claims.overdue_release).upgrade();
        let is_in_vain = earlier.is_some_and(|earlier| earlier.release_lacks_quorum());
        tokio::select! {
            biased;
            _ = release => {}
            // The tasks of the nodes run on this thread, and must write the release before the process can
            // end.
            () = tokio::task::yield_now(), if is_in_vain => {}
        }
    }

    /// Call this when a wait for the release has ended.
    pub(super) fn record_if_overdue(self: &Arc<Self>) {
        if self.release_lacks_quorum() {
            *lock(&self.claims.overdue_release) = Arc::downgrade(self);
        }
    }

    pub(super) fn release_lacks_quorum(&self) -> bool {
        lock(&self.state).release_replies.lack(self.config.quorum)
    }
}
