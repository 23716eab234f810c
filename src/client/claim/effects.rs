//! What follows an update of a claim, after the unlock. A log subscriber and a metrics recorder are user
//! code, which may use this client. And a delivery locks a claim, maybe this one.

use std::sync::atomic::Ordering;

use crate::client::claim::results::ToLog;
use crate::client::claim::{ActiveClaim, Effects, Purpose};
use crate::node::backend::Observed;
use crate::protocol::event::{Loss, ReleaseOutcome};
use crate::protocol::reservation::is_reservation;
use crate::protocol::settings::Renewal;
use crate::protocol::wire::Answer;
use crate::system::sync::lock;

impl ActiveClaim {
    pub(super) fn run(&self, effects: Effects) {
        let Effects { wakes_callers, ends_hold, position, must_check_keys, to_log, deliveries } = effects;
        drop(position);
        if let Some(holder) = must_check_keys {
            holder.changed();
        }
        if wakes_callers {
            self.changed.notify_waiters();
        }
        if ends_hold || to_log.loss.is_some() {
            self.end_hold(to_log.loss);
        }
        if !self.is_gate() {
            self.log(&to_log);
        }
        deliveries.run();
    }

    /// Releases the gate, and ends the measurement. Returns `true` if this is the first loss of a held lock.
    fn end_hold(&self, loss: Option<Loss>) -> bool {
        let state = lock(&self.state);
        let (gate, is_revoked) = (state.gate.clone(), state.is_revoked);
        // The holder can get here before the thread that has found the loss.
        let known_loss = loss.or(state.results.loss);
        drop(state);
        gate.iter().for_each(Self::request_release);
        self.context
            .observe(|| Observed::HoldEnds { hold: self.address(), is_lost: loss.is_some() || is_revoked });
        self.held.get().is_some_and(|held| held.end(known_loss))
    }

    /// Warns once per client if a waiter finds a key that outlives `max_ttl`. Restart protection would end
    /// before that lock.
    pub(super) fn log_long_key(&self, reply: &Answer) {
        let Some(state) = reply.sighting().flatten().filter(|key| !is_reservation(&key.value)) else {
            return;
        };
        let max_ttl = self.config.max_ttl;
        let is_long = state.expires_in.is_none_or(|left| left > self.config.longest_life(max_ttl));
        if is_long && !self.context.has_logged_long_key.swap(true, Ordering::Relaxed) {
            warn!(
                key = ?self.key,
                expires_in = ?state.expires_in,
                max_ttl = ?max_ttl.as_duration(),
                "another client's lock outlives max_ttl, so a restart of a server can give two holders: raise max_ttl, or \
                 lower the ttl of that client (see docs/operations.md#changing-max_ttl)"
            );
        }
    }

    /// Other locks warn after ten minutes, but a leadership is meant to last. It is kept, because a deadlock
    /// looks like a long call.
    pub(super) fn log_hung_leader(&self) {
        // A process that was paused for so long has lost its lease, and logs that instead.
        let Some(polls) = self.last_polls.as_ref().filter(|_| !self.is_lost()) else { return };
        let Some(unpolled_for) = lock(polls).report_hang(self.now(), self.config.ttl.as_duration()) else {
            return;
        };
        warn!(
            key = ?self.key,
            ?unpolled_for,
            "the work of this leader is not polled, and no other candidate can lead: restart the process if it \
             hangs, or move blocking calls to spawn_blocking"
        );
    }

    fn log(&self, to_log: &ToLog) {
        let key = &self.key;
        if to_log.is_acquired {
            debug!(?key, "lock acquired");
        }
        if to_log.is_held_long && self.purpose != Purpose::Leadership {
            warn!(?key, "lock held for ten minutes; hold_at_most can limit this");
        }
        to_log.loss.into_iter().for_each(|loss| self.log_loss(loss));
        let Some(outcome) = to_log.release else { return };
        let is_gone = matches!(outcome, ReleaseOutcome::Expired | ReleaseOutcome::TakenOver)
            && !lock(&self.state).is_revoked;
        if is_gone && self.end_hold(Some(Loss::KeysGone)) {
            warn!(?key, "lock lost: its keys were gone before the release");
        } else if self.is_release_unconfirmed() {
            warn!(?key, "release not confirmed: the lock may stay until it expires");
        } else {
            debug!(?key, ?outcome, "lock released");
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
            Loss::Expired if stall >= self.config.renewal_span() / 4 => format!(
                "this process did not run for at least {stall:.1?}, so the renewal was late. The process was paused or \
                 overloaded, or the client has own_thread(false) and its tokio runtime was blocked"
            ),
            loss => loss.to_string(),
        };
        let last_renewal = last_renewal.map_or_else(String::new, |report| report.to_string());
        warn!(?key, ?loss, %last_renewal, "lock lost: {why}. The holder must stop");
    }
}
