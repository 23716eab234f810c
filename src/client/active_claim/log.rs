//! The log messages of a claim.

use std::sync::MutexGuard;

use crate::client::active_claim::results::LogMessage;
use crate::client::active_claim::{ActiveClaim, ActiveClaimState, Purpose};
use crate::protocol::event::{Loss, ReleaseOutcome};
use crate::sync::lock;

impl ActiveClaim {
    /// A log subscriber is user code. It may block, or use this client, so it only runs after the unlock.
    pub(super) fn unlock_and_log(&self, mut state: MutexGuard<'_, ActiveClaimState>) {
        let messages = std::mem::take(&mut state.to_log);
        drop(state);
        for message in messages {
            self.log(message);
        }
    }

    fn log(&self, message: LogMessage) {
        let key = &self.key;
        match message {
            LogMessage::Acquired => debug!(?key, "lock acquired"),
            LogMessage::Lost(loss) => {
                self.end_hold(Some(loss));
                let last_renewal = lock(&self.state).claim.last_report();
                let last_renewal = last_renewal.map_or_else(String::new, |report| report.to_string());
                warn!(?key, ?loss, %last_renewal, "lock lost: {loss}. The holder must stop");
            }
            LogMessage::Released(ReleaseOutcome::Expired | ReleaseOutcome::TakenOver)
                if !self.is_revoked() && self.end_hold(Some(Loss::KeysGone)) =>
            {
                warn!(?key, "lock lost: its keys were gone before the release");
            }
            LogMessage::Released(outcome) => debug!(?key, ?outcome, "lock released"),
            LogMessage::HeldLong if self.purpose == Purpose::Leadership => {}
            LogMessage::HeldLong => warn!(?key, "lock held for ten minutes; hold_at_most can limit this"),
        }
    }
}
