//! Why a hold has ended.

use crate::error::LossCause;
use crate::protocol::event::{Notice, ReleaseOutcome};
use crate::protocol::time::Instant;

/// The first cause counts.
#[derive(Default)]
pub(super) struct Ending {
    pub(super) cause: Option<LossCause>,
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
