//! What the caller does with its claim: acquire, extend, release, and wait for the results.
//!
//! A claim has no task of its own. These calls wait in the caller's future, and send the claim its ticks meanwhile.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::client::cause::Cause;
use crate::client::claim::ActiveClaim;
use crate::client::claim::results::{Results, WaitingExtension};
use crate::client::claim::watching::Watching;
use crate::client::queue::QueuePosition;
use crate::clock::sleep_until;
use crate::protocol::claim::retry::LONGEST_SLEEP;
use crate::protocol::event::{AcquireFailure, Event, ExtensionFailure, FailureReason, Phase, ReleaseOutcome};
use crate::protocol::report::Report;
use crate::protocol::time::{Instant, Ttl};
use crate::sync::lock;

impl ActiveClaim {
    /// Acquires the lock, or fails.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the claim rolls back its attempt.
    pub(crate) async fn acquire(self: &Arc<Self>) -> Result<(), Cause> {
        let mut abandon = AbandonOnDrop(Some(self));
        // The first tick starts the first attempt.
        self.handle(Event::Tick);
        self.wait_for(|results| results.acquired.take()).await?;
        // The task may have been paused since the lock was acquired, so read the clock again.
        let now = self.now();
        if now >= self.wake_at() {
            self.handle(Event::Tick);
        }
        if self.has_ended() || now >= self.valid_until() {
            let report = self.acquire_report().expect("an acquired lock has a report");
            return Err(Cause::Nodes(Arc::new(AcquireFailure { reason: FailureReason::TooLate, report })));
        }
        self.schedule_renewals(now);
        abandon.0 = None;
        if let Some(recovery) = &self.recovery {
            recovery.learn_token(now, self.fencing_token().expect("a fenced lock has a token"));
        }
        Ok(())
    }

    /// Tells the local queue whether another client has used the time for which this claim has yielded.
    pub(crate) fn record_turn(self: &Arc<Self>, yielded_for: Duration) {
        self.with_state(|state| {
            if let Some(position) = &state.position {
                position.record_turn(yielded_for, state.claim.has_met_others());
            }
        });
    }

    /// Moves the claim to the end of the wait lists.
    pub(crate) fn requeue(self: &Arc<Self>) {
        self.with_state(|state| state.claim.requeue(self.now()));
        // Publishes the earlier time of the next step.
        self.handle(Event::Tick);
    }

    /// Waits until the lock is lost or released.
    pub(crate) async fn lost(&self) {
        // The caller's own future runs the timer, so a blocked network or task cannot delay the signal.
        loop {
            let results_changed = self.results_changed.notified();
            if self.is_lost() {
                return;
            }
            tokio::select! {
                biased;
                () = results_changed => {}
                () = sleep_until(&*self.context.clock, self.lost_at()) => {}
            }
        }
    }

    /// Extends the lock at the request of the holder.
    pub(crate) async fn extend(self: &Arc<Self>, ttl: Ttl) -> Result<(), ExtensionFailure> {
        let extension = WaitingExtension::begin(&self.results);
        let ticket = extension.ticket;
        self.handle(Event::Extend { ticket, ttl });
        self.wait_for(|results| results.extension(ticket)?.take()).await
    }

    /// Releases the lock and waits for the result, for at most one round.
    pub(crate) async fn release(self: &Arc<Self>) -> (ReleaseOutcome, Report) {
        self.request_release();
        let released = self.wait_for(|results| results.released.clone()).await;
        if let Some(gate) = self.gate.get() {
            gate.wait_for(|results| results.released.is_some().then_some(())).await;
        }
        released
    }

    /// Releases the lock, and does not wait for the result.
    pub(crate) fn begin_release(self: &Arc<Self>) {
        self.request_release();
        self.release_before_exit();
    }

    /// Rolls back the attempt, or releases a lock that the caller never got.
    pub(crate) fn abandon(self: &Arc<Self>) {
        self.handle(Event::Abandon);
        self.release_before_exit();
    }

    /// The own thread of a client sends a release only after the drop that requested it. The process must not end in between.
    fn release_before_exit(self: &Arc<Self>) {
        let Some(thread) = &self.context.own_thread else { return };
        self.gate.get().into_iter().for_each(Self::release_before_exit);
        if self.is_released(&lock(&self.results)) {
            return;
        }
        let (active, deadline) = (self.clone(), self.now() + self.config.node_timeout);
        thread.finish_before_exit(async move {
            tokio::select! {
                biased;
                () = active.wait_for(|results| active.is_released(results).then_some(())) => {}
                () = sleep_until(&*active.context.clock, deadline) => {}
            }
        });
    }

    /// A roll-back has no result. It has ended when the claim waits for nothing.
    fn is_released(&self, results: &Results) -> bool {
        results.released.is_some() || self.wake_at() == Instant::NEVER
    }

    /// Releases the lock, or rolls back the attempt. If another local caller waits for the lock, it goes next, and
    /// usually no other client is notified. A second call does nothing, for example when a guard is dropped during
    /// its release.
    pub(super) fn request_release(self: &Arc<Self>) {
        let hands_off = self.with_state(|state| {
            let is_first = !std::mem::replace(&mut state.release_requested, true);
            is_first.then(|| state.position.as_ref().is_some_and(QueuePosition::decide_hand_off))
        });
        match hands_off {
            Some(true) => self.handle(Event::HandOff),
            Some(false) => self.handle(Event::Release),
            None => {}
        }
        self.end_hold(None);
    }

    /// Releases a lock that was acquired, but never used. `hold_at_least` does not apply to it.
    pub(crate) fn give_back(self: &Arc<Self>) {
        if self.config.hold_at_least.is_zero() {
            return self.begin_release();
        }
        self.abandon();
        self.end_hold(None);
    }

    /// Ends the hold against the holder's will. Its handles become invalid at once, but requests that it has begun can still be
    /// in flight. So the keys and the local turn stay until the validity ends, unless the holder itself releases the lock.
    pub(crate) fn revoke(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        let is_first = !self.revoked.swap(true, Ordering::AcqRel);
        self.process_event(&mut state, Event::Revoke);
        // `shutdown` waits for the renewals and for the queue. It must not wait for this lock.
        self.claims.held.reschedule((self.number, self), state.next_wake_at.take(), None, self.now());
        state.position.iter_mut().for_each(QueuePosition::detach);
        self.unlock_and_log(state);
        self.process_queued_events();
        self.end_hold(None);
        if is_first {
            let active = self.clone();
            self.context.runtime.spawn(async move {
                active.wait_for(|_| (active.wake_at() == Instant::NEVER).then_some(())).await;
            });
        }
    }

    /// [Revokes](Self::revoke) the lock, and ignores the drop of its guard.
    pub(crate) fn leave_to_expire(self: &Arc<Self>) {
        if !self.with_state(|state| std::mem::replace(&mut state.release_requested, true)) {
            self.revoke();
        }
    }

    /// The keys of a released lock stay for `linger`, and their expiry notifies no waiter. So this does it, unless the waiters
    /// poll earlier anyway.
    pub(super) fn notify_after_linger(&self, linger: Ttl) {
        if linger == Ttl::ZERO || linger.as_duration() >= LONGEST_SLEEP {
            return;
        }
        let expired_at = self.now() + self.config.longest_life(linger);
        let (key, clock) = (self.key.clone(), self.context.clock.clone());
        let (context, claims) = (Arc::downgrade(&self.context), Arc::downgrade(&self.claims));
        self.context.runtime.spawn(async move {
            sleep_until(&*clock, expired_at).await;
            // A local waiter would lose its place in the wait lists.
            if let Some((context, claims)) = context.upgrade().zip(claims.upgrade())
                && !lock(&claims.waiting).contains_key(&key)
            {
                context.notify_another(&key);
            }
        });
    }

    /// Registers the claim for renewals: their task wakes it from now on.
    fn schedule_renewals(self: &Arc<Self>, now: Instant) {
        self.with_state(|state| {
            if state.next_wake_at.is_none() && state.claim.phase() != Phase::Over {
                state.watching = Watching::soon(now);
                state.next_wake_at = Some(state.watching.due(&state.claim));
                self.claims.held.reschedule((self.number, self), None, state.next_wake_at, now);
            }
        });
        if self.claims.reconnects() != self.reconnects {
            self.handle(Event::Reconnected);
        }
    }

    /// Waits until `read` returns a result. Meanwhile, sends the claim its ticks.
    async fn wait_for<T>(self: &Arc<Self>, mut read: impl FnMut(&mut Results) -> Option<T>) -> T {
        loop {
            // Register before looking, so that no notification in between is missed.
            let results_changed = self.results_changed.notified();
            if let Some(found) = read(&mut lock(&self.results)) {
                return found;
            }
            let wake_at = self.wake_at();
            tokio::select! {
                biased;
                () = results_changed => {}
                () = sleep_until(&*self.context.clock, wake_at) => {
                    self.handle(Event::Tick);
                    // Another thread may be processing the claim. Let it process the tick.
                    tokio::task::yield_now().await;
                }
            }
        }
    }
}

/// Abandons the claim on drop: an attempt is rolled back, and a lock that was acquired is released.
struct AbandonOnDrop<'a>(Option<&'a Arc<ActiveClaim>>);

impl Drop for AbandonOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(active) = self.0.take() {
            active.abandon();
        }
    }
}
