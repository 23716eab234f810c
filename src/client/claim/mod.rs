//! A lock that is requested or held. An [`ActiveClaim`] connects one `Claim` with its environment. Everything that happens to a lock
//! goes through [`ActiveClaim::handle`]:
//!
//! 1. An event arrives: a call or a drop (`calls.rs`), a timer, or the answer of a node.
//! 2. `process_event` passes it to the claim, which returns actions.
//! 3. `send` passes commands to the nodes. `Listener::receive` gets each answer, and calls `handle` again.
//! 4. `publish` updates what other threads read: the validity, and the time of the next timer.
//! 5. `Results::record` stores results, and the caller that waits for them is woken.

mod calls;
mod causes;
mod event_queue;
mod log;
mod results;
mod watching;

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, TryLockError, Weak};
use std::time::Duration;

use tokio::sync::Notify;

use self::event_queue::EventQueue;
use self::results::{LogMessage, Results};
use self::watching::Watching;
use crate::client::context::ClientContext;
use crate::client::queue::QueuePosition;
use crate::client::recovery::NodeRecovery;
use crate::client::registry::{Registered, Registry};
use crate::monitoring::HoldTimer;
use crate::node::{Listener, ReplySender, Watcher};
use crate::protocol::claim::{Claim, WakeTime};
use crate::protocol::event::{Action, Event, Loss, Notice, Phase};
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::report::Report;
use crate::protocol::round::RoundId;
use crate::protocol::settings::LockConfig;
use crate::protocol::time::{Instant, Ttl};
use crate::protocol::wire::{Command, Key, NodeAnswer, NodeIndex, Signature, Value};
use crate::sync::lock;

/// All claims of one client that wait for a lock or hold one.
pub(crate) type ActiveClaims = Registry<ActiveClaim>;

/// Which lock a claim requests, and its checked settings.
#[derive(Clone)]
pub(crate) struct CheckedLock {
    pub(crate) key: Key,
    pub(crate) signature: Signature,
    pub(crate) config: Arc<LockConfig>,
    pub(crate) purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Plain,
    Fenced,
    /// A fenced lock that is meant to be held for a long time.
    Leadership,
    /// Only orders readers and writers, so it has no metrics and no log messages.
    Gate,
}

/// One claim, and the callers that wait for its results.
pub(crate) struct ActiveClaim {
    key: Key,
    pub(crate) config: Arc<LockConfig>,
    purpose: Purpose,
    pub(crate) context: Arc<ClientContext>,
    claims: Arc<ActiveClaims>,
    /// Lets nodes vote for fenced locks in this namespace. `None` for plain locks.
    recovery: Option<Arc<NodeRecovery>>,
    number: u64,
    /// The number of reconnects of all nodes when the claim was created.
    reconnects: u64,
    queued_events: EventQueue,
    state: Mutex<ActiveClaimState>,
    /// Copies of the claim's state that can be read without locking `state`. Only written while `state` is locked.
    /// The times are in nanoseconds. `valid_until` and `lost_at` are 0 if the lock is not held.
    valid_until: AtomicU64,
    lost_at: AtomicU64,
    wake_at: AtomicU64,
    /// The lock was lost or released, or the claim was abandoned.
    ended: AtomicBool,
    /// See [`revoke`](Self::revoke).
    revoked: AtomicBool,
    /// A loss cancels work under this lock. Requests of that work can outlive it, so the drop of the guard does not show that the holder
    /// has stopped.
    pub(crate) cancels_work: AtomicBool,
    /// Set when the caller gets the lock.
    held: OnceLock<HoldTimer>,
    /// The gate of a writer. It is released when the hold ends, even if the holder hangs.
    gate: OnceLock<Arc<ActiveClaim>>,
    results: Mutex<Results>,
    results_changed: Notify,
}

struct ActiveClaimState {
    claim: Claim,
    /// The position in the local queue. The turn passes to the next caller when the lock is released or lost. The
    /// position is dropped when the nodes have answered the release.
    position: Option<QueuePosition>,
    /// The claim may be on wait lists.
    is_on_wait_lists: bool,
    /// The caller has released the lock, or left it to expire.
    release_requested: bool,
    /// When the renewal task wakes this claim. If `None`, the caller's future wakes it.
    next_wake_at: Option<WakeTime>,
    /// The claim is counted as one that is being extended.
    is_extending: bool,
    watching: Watching,
    /// The longest delay of a due step since the last renewal.
    stall: Duration,
    /// How long the keys stay after the release, because of `hold_at_least`.
    linger: Ttl,
    to_log: Vec<LogMessage>,
}

impl ActiveClaim {
    pub(crate) fn new(
        context: Arc<ClientContext>,
        claims: Arc<ActiveClaims>,
        checked: &CheckedLock,
        claim: Claim,
        recovery: Option<Arc<NodeRecovery>>,
        position: QueuePosition,
    ) -> Arc<Self> {
        let (number, reconnects) = (claims.next_number(), claims.reconnects());
        Arc::new(ActiveClaim {
            key: checked.key.clone(),
            config: checked.config.clone(),
            purpose: checked.purpose,
            context,
            claims,
            recovery,
            number,
            reconnects,
            queued_events: EventQueue::default(),
            valid_until: AtomicU64::new(0),
            lost_at: AtomicU64::new(0),
            wake_at: AtomicU64::new(0),
            ended: AtomicBool::new(false),
            revoked: AtomicBool::new(false),
            cancels_work: AtomicBool::new(false),
            state: Mutex::new(ActiveClaimState {
                claim,
                position: Some(position),
                is_on_wait_lists: false,
                release_requested: false,
                next_wake_at: None,
                is_extending: false,
                watching: Watching::No,
                stall: Duration::ZERO,
                linger: Ttl::ZERO,
                to_log: Vec::new(),
            }),
            held: OnceLock::new(),
            gate: OnceLock::new(),
            results: Mutex::default(),
            results_changed: Notify::new(),
        })
    }

    /// Processes an event. If another thread, or an outer call on this thread, is already processing the claim, it
    /// processes this event, too. So a node can answer from within `submit`, and commands are sent in the order of
    /// the claim's actions.
    pub(crate) fn handle(self: &Arc<Self>, event: Event) {
        if let Some(mut state) = self.try_lock_state() {
            self.process_queue(&mut state);
            self.process_event(&mut state, event);
            self.unlock_and_log(state);
        } else {
            self.queued_events.push(event);
        }
        self.process_queued_events();
    }

    /// Processes events until none is left. Checks again after each unlock, because another thread can add an event
    /// just before the unlock.
    fn process_queued_events(self: &Arc<Self>) {
        while self.queued_events.has_events() {
            let Some(mut state) = self.try_lock_state() else { return };
            self.process_queue(&mut state);
            self.unlock_and_log(state);
        }
    }

    /// Locks the state if it is free.
    fn try_lock_state(&self) -> Option<MutexGuard<'_, ActiveClaimState>> {
        match self.state.try_lock() {
            Ok(state) => Some(state),
            Err(TryLockError::Poisoned(state)) => Some(state.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    fn process_queue(self: &Arc<Self>, state: &mut ActiveClaimState) {
        while let Some(event) = self.queued_events.next() {
            self.process_event(state, event);
        }
    }

    /// Waits for the state and calls `read`. Then processes events that arrived in the meantime.
    fn with_state<T>(self: &Arc<Self>, read: impl FnOnce(&mut ActiveClaimState) -> T) -> T {
        let seen = read(&mut lock(&self.state));
        self.process_queued_events();
        seen
    }

    fn process_event(self: &Arc<Self>, state: &mut ActiveClaimState, event: Event) {
        let (now, phase) = (self.now(), state.claim.phase());
        let mut actions = take_action_buffer();
        state.claim.handle(now, event, &mut || self.context.entropy.draw(), &mut actions);
        // Shorten the validity before sending: after a release is sent, another client can acquire the lock.
        let valid_until = state.claim.valid_until().map_or(0, Instant::as_nanos);
        if valid_until < self.valid_until.load(Ordering::Relaxed) {
            self.publish_validity(&state.claim);
        }
        for action in actions.extract_if(.., |action| matches!(action, Action::Send { .. })) {
            let Action::Send { node, round, command } = action else { continue };
            self.send(state, node, round, command);
        }
        // Before `publish`, which can drop `position`, and overwrites the former times.
        match phase {
            Phase::Claiming => self.share_cause(state, &actions, now),
            Phase::Held => self.measure_stall(state, now),
            Phase::Lost | Phase::Over => {}
        }
        if let (Some(others_wait), Some(position)) = (others_wait(&actions), &state.position) {
            position.record_waiters(others_wait);
            self.notify_after_linger(state.linger);
        }
        // Extend the validity before waking callers, so that they see it.
        let mut wake = self.publish(state, now);
        for action in actions.drain(..) {
            let Action::Tell(notice) = action else { unreachable!("sent before") };
            wake |= lock(&self.results).record(notice, &mut state.to_log);
        }
        return_action_buffer(actions);
        if wake {
            self.results_changed.notify_waiters();
        }
    }

    fn send(
        self: &Arc<Self>,
        state: &mut ActiveClaimState,
        node: NodeIndex,
        round: RoundId,
        command: Command,
    ) {
        if matches!(command, Command::JoinWaitList { .. })
            && !std::mem::replace(&mut state.is_on_wait_lists, true)
        {
            lock(&self.claims.waiting).insert(self.key.clone(), Arc::downgrade(self));
        }
        let is_observed = self.purpose == Purpose::Leadership && matches!(command, Command::Release { .. });
        if let Command::Release { linger, .. } = command {
            state.linger = linger;
        }
        self.context.nodes[node].submit(command, ReplySender::new(self.clone(), round, node));
        if is_observed {
            self.wake_observers();
        }
    }

    /// Tells the observers of this client that it has changed the keys of this election.
    pub(crate) fn wake_observers(&self) {
        self.claims.observers.wake(&self.key);
    }

    /// Updates what other threads see of the claim's state. Returns `true` if waiting callers must check again.
    fn publish(self: &Arc<Self>, state: &mut ActiveClaimState, now: Instant) -> bool {
        let (phase, wake_at) = (state.claim.phase(), state.claim.wake_at());
        let valid_until = state.claim.valid_until();
        self.publish_validity(&state.claim);
        let before = self.wake_at.load(Ordering::Relaxed);
        self.wake_at.store(wake_at.as_nanos(), Ordering::Release);
        if phase > Phase::Claiming && std::mem::take(&mut state.is_on_wait_lists) {
            lock(&self.claims.waiting).remove(&self.key);
        }
        let has_expired = phase == Phase::Lost && valid_until.is_none_or(|end| now >= end);
        if has_expired
            && self.held.get().is_some()
            && let Some(position) = &state.position
        {
            position.end_series();
        }
        if phase == Phase::Over || has_expired {
            state.pass_turn(has_expired || wake_at == Instant::NEVER);
        }
        let watcher = || -> Weak<dyn Watcher> { Arc::<ActiveClaim>::downgrade(self) };
        let starts_watching =
            state.watching.update(&state.claim, &self.key, now, &self.context.nodes, watcher);
        // A competitor has rolled its key back by now. With a bare majority of the keys, one restart would end the lock.
        if starts_watching && state.claim.was_denied_a_vote() {
            self.queued_events.push(Event::Reconnected);
        }
        let is_extending = state.claim.is_extending();
        match (std::mem::replace(&mut state.is_extending, is_extending), is_extending) {
            (false, true) => self.claims.held.extension_begins(),
            (true, false) => self.claims.held.extension_ends(),
            _ => {}
        }
        if let Some(next_wake_at) = state.next_wake_at {
            state.next_wake_at = (phase != Phase::Over).then_some(state.watching.due(&state.claim));
            self.claims.held.reschedule((self.number, self), Some(next_wake_at), state.next_wake_at, now);
        }
        let just_ended = phase >= Phase::Lost && !self.ended.load(Ordering::Relaxed);
        if just_ended {
            self.ended.store(true, Ordering::Release);
        }
        just_ended || wake_at.as_nanos() < before
    }

    fn publish_validity(&self, claim: &Claim) {
        self.lost_at.store(claim.lost_at().map_or(0, Instant::as_nanos), Ordering::Release);
        self.valid_until.store(claim.valid_until().map_or(0, Instant::as_nanos), Ordering::Release);
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.revoked.load(Ordering::Acquire)
    }

    /// Measures from now on how long the caller holds the lock.
    pub(crate) fn begin_hold(self: &Arc<Self>, group: &Arc<str>) {
        if !self.is_gate() {
            let _ = self.held.set(HoldTimer::begin(&self.key, group));
        }
        if let Some(host) = &self.context.hold_observer {
            let token = self.fencing_token();
            host.hold_begins(self.address(), &self.key, &self.config, token);
        }
    }

    /// Ends the measurement, and releases the gate. Returns `true` if this is the first loss of a held lock.
    fn end_hold(&self, loss: Option<Loss>) -> bool {
        self.gate.get().into_iter().for_each(Self::request_release);
        if let Some(host) = &self.context.hold_observer {
            host.hold_ends(self.address(), loss.is_some() || self.is_revoked());
        }
        self.held.get().is_some_and(|held| held.end(loss))
    }

    pub(crate) fn keep_gate(self: &Arc<Self>, gate: Arc<ActiveClaim>) {
        // With the state locked, a loss on another thread either finds the gate, or has already happened.
        let (gate, has_ended) = self.with_state(|_| (self.gate.get_or_init(|| gate), self.has_ended()));
        if has_ended {
            gate.request_release();
        }
    }

    pub(crate) fn is_gate(&self) -> bool {
        self.purpose == Purpose::Gate
    }

    /// Identifies the claim among those of all clients, while it exists.
    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    pub(crate) fn now(&self) -> Instant {
        self.context.clock.now()
    }

    /// The end of the validity. Zero if the lock is not held.
    pub(crate) fn valid_until(&self) -> Instant {
        Instant::from_nanos(self.valid_until.load(Ordering::Acquire))
    }

    /// When the claim needs the next [`Event::Tick`].
    fn wake_at(&self) -> Instant {
        Instant::from_nanos(self.wake_at.load(Ordering::Acquire))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire) || self.is_revoked()
    }

    /// When the loss is reported, unless the lock is renewed first.
    pub(crate) fn lost_at(&self) -> Instant {
        Instant::from_nanos(self.lost_at.load(Ordering::Acquire))
    }

    /// Returns whether [`lost`](Self::lost) would complete now.
    pub(crate) fn is_lost(&self) -> bool {
        self.has_ended() || self.now() >= self.lost_at()
    }

    /// Returns the fencing token. `None` for plain locks.
    pub(crate) fn fencing_token(self: &Arc<Self>) -> Option<FencingToken> {
        self.with_state(|state| state.claim.fencing_token())
    }

    /// Returns the value that is stored in the lock's keys.
    pub(crate) fn value(self: &Arc<Self>) -> Option<Value> {
        self.with_state(|state| state.claim.value().cloned())
    }

    pub(crate) fn acquire_report(self: &Arc<Self>) -> Option<Report> {
        self.with_state(|state| state.claim.acquire_report())
    }

    pub(crate) fn last_report(self: &Arc<Self>) -> Option<Report> {
        self.with_state(|state| state.claim.last_report())
    }
}

/// Returns whether other clients wait for the lock, if the actions report a release.
fn others_wait(actions: &[Action]) -> Option<bool> {
    actions.iter().find_map(|action| match action {
        Action::Tell(Notice::Released { others_wait, .. }) => Some(*others_wait),
        _ => None,
    })
}

thread_local! {
    /// A buffer for actions, shared by all claims on a thread. It is only used while an event is processed.
    static ACTION_BUFFER: Cell<Vec<Action>> = const { Cell::new(Vec::new()) };
}

/// Takes the shared buffer. Returns a new one if an outer call is using it, or if the thread is ending.
fn take_action_buffer() -> Vec<Action> {
    ACTION_BUFFER.try_with(Cell::take).unwrap_or_default()
}

fn return_action_buffer(actions: Vec<Action>) {
    let _ = ACTION_BUFFER.try_with(|buffer| buffer.set(actions));
}

impl ActiveClaimState {
    /// Lets the next local caller request the lock. `is_answered` means that no answer to a release is missing.
    fn pass_turn(&mut self, is_answered: bool) {
        match &mut self.position {
            Some(position) if !is_answered => position.pass_turn(),
            position => *position = None,
        }
    }
}

impl Registered for ActiveClaim {
    fn number(&self) -> u64 {
        self.number
    }

    fn deliver(self: &Arc<Self>, event: Event) {
        self.handle(event);
    }
}

impl Watcher for ActiveClaim {
    fn changed(self: Arc<Self>) {
        self.handle(Event::KeyChanged);
    }
}

impl Listener for ActiveClaim {
    fn receive(self: Arc<Self>, round: RoundId, node: NodeIndex, answer: NodeAnswer) {
        let answer = match &self.recovery {
            Some(recovery) => recovery.receive_vote(node, answer),
            None => answer,
        };
        self.handle(Event::Answer { round, node, answer });
    }
}
