//! Passes the lease of a holder to the next local caller, if the [rule](crate::protocol::claim::passing)
//! allows that. The receiver gets a claim of its own, so the handles of the former holder look released.
//!
//! The receiver may never be polled. So its claim is registered for renewals at once, and gives the lease
//! back if the renewal task wakes it first, which is after 50 ms at the latest. `shutdown` waits for that,
//! too.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::client::cause::SharedCause;
use crate::client::claim::won::WonLock;
use crate::client::claim::{ActiveClaim, CheckedLock, State};
use crate::client::queue::Shared;
use crate::protocol::event::{Event, Phase};
use crate::system::sync::lock;

/// A caller that waits for a plain mutex. If it leaves before it has received a lease that was passed to it,
/// the drop of the channel gives the lock back.
pub(crate) struct LeaseReceiver {
    pub(crate) lock: CheckedLock,
    pub(crate) channel: oneshot::Sender<WonLock>,
}

impl Shared for SharedCause {
    type Receiver = LeaseReceiver;
}

impl ActiveClaim {
    /// Ends the hold by passing the lease on, if that is possible. A later release then only waits for the
    /// confirmation.
    pub(crate) fn try_pass(self: &Arc<Self>) {
        // Sent after the effects, so that this hold has ended for all observers before the next one begins.
        let Some((channel, won)) = self.update(|state| self.pass(state)) else { return };
        // If this fails, the lease has ended, and the receiver finds that out.
        let _ = won.update(|state| won.schedule_renewals(state, won.now()));
        let _ = channel.send(won);
    }

    fn pass(self: &Arc<Self>, state: &mut State) -> Option<(oneshot::Sender<WonLock>, WonLock)> {
        // Work that has not finished can have requests in flight. A release gives them a head start of a
        // round trip.
        if state.release_requested || state.unfinished_work > 0 || self.context.shutdown.has_begun() {
            return None;
        }
        let (receiver, claim, position) = state.position.as_mut()?.give_turn(|receiver, turns, now| {
            state.claim.pass_to(&receiver.lock.signature, &receiver.lock.config, turns, now)
        })?;
        let mut next = ActiveClaim::new(
            self.context.clone(),
            self.claims.clone(),
            &receiver.lock,
            claim,
            None,
            position,
        );
        let shared = state.shared_lease.get_or_insert_default();
        let new = Arc::get_mut(&mut next).expect("it is new");
        // The receiver must restore the keys after any reconnect since the win.
        new.reconnects = self.reconnects;
        let new_state = new.state.get_mut().expect("it is new");
        (new_state.shared_lease, new_state.awaits_receiver) = (Some(shared.clone()), true);
        lock(shared).pass_to(Arc::<ActiveClaim>::downgrade(&next));
        (state.release_requested, state.has_passed, state.effects.ends_hold) = (true, true, true);
        state.ending.release(state.claim.valid_until());
        self.step(state, Event::Pass);
        Some((receiver.channel, WonLock(Some(next))))
    }

    /// The caller receives a lease that was passed to it. Returns `false` if the lease has ended, was given
    /// back, or has come into doubt meanwhile.
    pub(crate) fn receive_lease(self: &Arc<Self>) -> bool {
        self.update(|state| {
            state.awaits_receiver = false;
            // The task may have been paused since the pass. This also publishes the validity.
            self.step(state, Event::Tick);
            let is_in_doubt = state.shared_lease.as_ref().is_some_and(|shared| lock(shared).is_in_doubt());
            let is_received = !is_in_doubt && state.claim.phase() == Phase::Held;
            state.effects.to_log.is_acquired = is_received;
            is_received
        })
    }
}
