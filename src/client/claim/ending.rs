//! Why a hold has ended, and whether its holder knows.

use std::sync::atomic::Ordering;

use crate::client::claim::ActiveClaim;
use crate::error::LossCause;
use crate::protocol::event::{Notice, ReleaseOutcome};
use crate::protocol::time::Instant;
use crate::sync::lock;

/// The first cause counts.
#[derive(Default)]
pub(super) struct Ending {
    cause: Option<LossCause>,
    /// The end of the validity, if the holder has released the lock before any loss.
    released_before: Option<Instant>,
}

impl Ending {
    pub(super) fn record(&mut self, notice: &Notice, now: Instant) {
        match notice {
            // A release can be the event that finds the loss, which was earlier.
            Notice::Lost(loss) => *self = Ending { cause: Some(LossCause::of(*loss)), released_before: None },
            // After the validity, the keys may have expired while the release was on its way.
            Notice::Released { outcome: ReleaseOutcome::Expired | ReleaseOutcome::TakenOver, .. }
                if self.released_before.is_some_and(|end| now < end) =>
            {
                self.cause = Some(LossCause::KeysGone);
            }
            _ => {}
        }
    }

    pub(super) fn revoke(&mut self, cause: LossCause) {
        self.cause.get_or_insert(cause);
    }

    pub(super) fn release(&mut self, valid_until: Option<Instant>) {
        if self.cause.is_none() {
            *self = Ending { cause: Some(LossCause::Released), released_before: valid_until };
        }
    }
}

impl ActiveClaim {
    /// Returns `None` until the lock [is lost](Self::is_lost).
    pub(crate) fn loss_cause(&self) -> Option<LossCause> {
        if !self.is_lost() {
            return None;
        }
        let state = lock(&self.state);
        // The clock can show the loss before the claim gets its tick.
        Some(state.ending.cause.unwrap_or_else(|| LossCause::of(state.claim.loss_by_time())))
    }

    /// Records that the holder was told to stop.
    pub(crate) fn mark_loss_as_seen(&self) {
        self.is_loss_seen.store(true, Ordering::Release);
    }

    pub(crate) fn is_loss_seen(&self) -> bool {
        self.is_loss_seen.load(Ordering::Acquire)
    }
}
