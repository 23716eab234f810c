//! The log messages of a claim.

use std::sync::MutexGuard;
use std::time::Duration;

use crate::client::claim::results::LogMessage;
use crate::client::claim::{ActiveClaim, ActiveClaimState, Purpose};
use crate::protocol::event::{Loss, ReleaseOutcome};
use crate::protocol::settings::Renewal;
use crate::protocol::time::Instant;
use crate::sync::lock;

impl ActiveClaim {
    /// Records how late the claim of a held lock is woken. Call it before the new state is published.
    pub(super) fn measure_stall(&self, state: &mut ActiveClaimState, now: Instant) {
        if state.claim.valid_until() > Some(self.valid_until()) {
            state.stall = Duration::ZERO;
        } else {
            state.stall = state.stall.max(now.since(self.wake_at()));
        }
    }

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
            _ if self.is_gate() => {}
            LogMessage::Acquired => debug!(?key, "lock acquired"),
            LogMessage::Lost(loss) => {
                self.end_hold(Some(loss));
                self.log_loss(loss);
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

    fn log_loss(&self, loss: Loss) {
        let (key, state) = (&self.key, lock(&self.state));
        let (stall, last_renewal) = (state.stall, state.claim.last_report());
        let has_holder = self.held.get().is_some() || state.next_wake_at.is_some();
        drop(state);
        if !has_holder {
            return debug!(?key, ?loss, "lock ended before its caller was polled");
        }
        let why = match loss {
            Loss::Expired if self.config.renewal == Renewal::Never => {
                "it was not extended in time, and renewal is off".to_owned()
            }
            Loss::Expired if stall >= self.config.ttl.as_duration() / 4 => format!(
                "this process did not run for at least {stall:.1?}, so the renewal was late. The process was paused, or its tokio \
                 runtime was blocked or overloaded: move blocking work to run_blocking, or build the client with own_thread(true)"
            ),
            loss => loss.to_string(),
        };
        let last_renewal = last_renewal.map_or_else(String::new, |report| report.to_string());
        warn!(?key, ?loss, %last_renewal, "lock lost: {why}. The holder must stop");
    }
}
