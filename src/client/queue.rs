//! The local queue. Of all callers of one `Redlock` and its clones, only one at a time asks the nodes for a lock. The
//! others wait here, in order of arrival. If they give up, they report the [`Cause`] that the first one has seen.
//!
//! A release hands the lock over to the next local caller, and the nodes notify no other client. If other clients are
//! waiting, such a series ends after `MOST_HAND_OFFS` hand-offs or after `LONGEST_SERIES`. Then the nodes notify one of
//! them, and the next local caller lets it go first: see `yielding.rs`.

use std::any::Any;
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use foldhash::fast::RandomState;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::Instant;

use crate::client::cause::Cause;
use crate::client::yielding::{SHORT_YIELD, Yielding};
use crate::protocol::wire::Key;
use crate::sync::lock;

/// The maximum number of hand-offs in a row while other clients wait.
const MOST_HAND_OFFS: u32 = 16;

/// After this time, there are no more hand-offs while other clients wait. Otherwise they would wait for 16 long jobs.
const LONGEST_SERIES: Duration = Duration::from_millis(100);

/// The local queues of all locks.
pub(crate) struct LocalQueue {
    queues: Mutex<Queues>,
    /// The number of positions that are not [detached](QueuePosition::detach).
    attached: AtomicUsize,
    /// Notified when no attached position is left.
    idle: Notify,
    /// Lets the nodes notify another client that waits for the lock.
    notify_another: Box<dyn Fn(&Key) + Send + Sync>,
}

#[derive(Default)]
struct Queues {
    by_key: HashMap<Key, Arc<CallerQueue>, RandomState>,
    /// Contended locks whose queue was removed a moment ago.
    idle: HashMap<Key, IdleQueue, RandomState>,
    swept_at: Option<Instant>,
}

/// What the next queue of a lock takes over, if it is created before `until`.
struct IdleQueue {
    since: Instant,
    until: Instant,
    others_wait: bool,
    yielding: Yielding,
}

/// The queue of one lock. Exists while a local caller requests, holds or releases the lock, or waits for it.
struct CallerQueue {
    /// Has one permit, for the caller whose turn it is.
    turn: Semaphore,
    state: Mutex<QueueState>,
}

impl CallerQueue {
    fn new(others_wait: bool, yielding: Yielding) -> Arc<Self> {
        let state = QueueState {
            positions: 0,
            present: 0,
            others_wait,
            hand_offs: 0,
            series_began: None,
            yielding,
            cause: None,
            cause_requests: Vec::new(),
            left_for_next: None,
        };
        Arc::new(CallerQueue { turn: Semaphore::new(1), state: Mutex::new(state) })
    }
}

struct QueueState {
    /// The number of positions. The last one removes the queue.
    positions: usize,
    /// The number of waiting callers, plus the caller whose turn it is.
    present: usize,
    /// Other clients wait for the lock, according to the last release.
    others_wait: bool,
    /// The number of hand-offs since the nodes last notified another client, and the time of the first one.
    hand_offs: u32,
    series_began: Option<Instant>,
    yielding: Yielding,
    /// `None` until the nodes have answered the first of the present callers.
    cause: Option<Cause>,
    /// Callers that do not wait for the lock, but for `cause`.
    cause_requests: Vec<oneshot::Sender<Cause>>,
    /// See [`QueuePosition::leave_for_next`].
    left_for_next: Option<Box<dyn Any + Send>>,
}

impl QueueState {
    fn has_notified(&self) -> bool {
        self.others_wait && self.hand_offs == 0
    }

    /// Returns `true` if the next local caller can go before the clients that wait.
    fn series_continues(&self) -> bool {
        self.hand_offs < MOST_HAND_OFFS
            && self.series_began.is_none_or(|began| began.elapsed() < LONGEST_SERIES)
    }
}

/// The place of a local caller in the queue of a lock. It exists until the caller's release is answered.
/// [`pass_turn`](QueuePosition::pass_turn) or a drop passes its turn to the next local caller.
pub(crate) struct QueuePosition {
    queues: Arc<LocalQueue>,
    key: Key,
    queue: Arc<CallerQueue>,
    turn: Turn,
    /// Another client holds the lock.
    is_behind_others: bool,
    is_attached: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Waiting,
    /// Only this caller can request and hold the lock. It owns the permit.
    Now,
    Over,
}

/// Too many callers are already waiting for the lock.
#[derive(Debug)]
pub(crate) struct Full;

impl LocalQueue {
    pub(crate) fn new(notify_another: impl Fn(&Key) + Send + Sync + 'static) -> Self {
        let notify_another = Box::new(notify_another);
        LocalQueue {
            queues: Mutex::default(),
            attached: AtomicUsize::new(0),
            idle: Notify::new(),
            notify_another,
        }
    }

    /// Returns `None` if another local caller has the lock or waits for it.
    pub(crate) fn try_enter(self: &Arc<Self>, key: &Key) -> Option<QueuePosition> {
        let mut position = self.join(key, 0).ok()?;
        position.queue.turn.try_acquire().ok()?.forget();
        position.turn = Turn::Now;
        Some(position)
    }

    /// Waits for this caller's turn. Fails at once if `most` callers are already waiting.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the turn passes to the next caller.
    pub(crate) async fn enter(self: &Arc<Self>, key: &Key, most: usize) -> Result<QueuePosition, Full> {
        let mut position = self.join(key, most)?;
        position.queue.turn.acquire().await.expect("a queue is never closed").forget();
        position.turn = Turn::Now;
        Ok(position)
    }

    /// Waits until all positions are dropped or detached. Then every release was answered, or has timed out.
    pub(crate) async fn wait_until_idle(&self) {
        loop {
            let idle = self.idle.notified();
            if self.attached.load(Ordering::SeqCst) == 0 {
                return;
            }
            idle.await;
        }
    }

    /// Fails if `most` callers are already waiting. The caller whose turn it is does not count as waiting.
    fn join(self: &Arc<Self>, key: &Key, most: usize) -> Result<QueuePosition, Full> {
        let mut queues = lock(&self.queues);
        let queue = match queues.by_key.get(key) {
            // Readers do not wait for each other, but `shutdown` waits for their releases.
            _ if key.is_shared() => CallerQueue::new(false, Yielding::new(Instant::now())),
            Some(queue) => queue.clone(),
            None => queues.add(key),
        };
        let mut state = lock(&queue.state);
        if state.present > most {
            return Err(Full);
        }
        state.present += 1;
        state.positions += 1;
        drop(state);
        self.attached.fetch_add(1, Ordering::SeqCst);
        let (queues, key) = (self.clone(), key.clone());
        Ok(QueuePosition {
            queues,
            key,
            queue,
            turn: Turn::Waiting,
            is_behind_others: false,
            is_attached: true,
        })
    }

    /// Returns whether a local caller has the lock, asks for it or waits for it.
    pub(crate) fn is_taken(&self, key: &Key) -> bool {
        lock(&self.queues).by_key.get(key).is_some_and(|queue| lock(&queue.state).present > 0)
    }

    /// Returns why the callers in the queue do not get the lock, if this is known.
    pub(crate) fn cause(&self, key: &Key) -> Option<Cause> {
        lock(&self.queues).by_key.get(key).and_then(|queue| lock(&queue.state).cause.clone())
    }

    /// Waits until the [`cause`](Self::cause) is known. Returns `None` as soon as the queue is empty.
    pub(crate) async fn wait_for_cause(&self, key: &Key) -> Option<Cause> {
        let cause = {
            let queues = lock(&self.queues);
            let mut state = lock(&queues.by_key.get(key)?.state);
            if state.present == 0 || state.cause.is_some() {
                return state.cause.clone();
            }
            let (request, cause) = oneshot::channel();
            state.cause_requests.push(request);
            cause
        };
        cause.await.ok()
    }
}

impl Queues {
    fn add(&mut self, key: &Key) -> Arc<CallerQueue> {
        let now = Instant::now();
        let (others_wait, yielding) = match self.idle.remove(key).filter(|idle| now < idle.until) {
            Some(idle) => {
                let pause = now - idle.since;
                let yielding = idle.yielding.after_pause(pause, now);
                (idle.others_wait && (pause < SHORT_YIELD || yielding.long_yield(now).is_some()), yielding)
            }
            None => (false, Yielding::new(now)),
        };
        let queue = CallerQueue::new(others_wait, yielding);
        self.by_key.insert(key.clone(), queue.clone());
        queue
    }

    fn remove(&mut self, key: &Key, state: &QueueState) {
        self.by_key.remove(key);
        let QueueState { others_wait, yielding, .. } = *state;
        let Some(lifetime) = yielding.lifetime().or(others_wait.then_some(SHORT_YIELD)) else { return };
        let now = Instant::now();
        if self.swept_at.is_none_or(|swept_at| now >= swept_at + SHORT_YIELD) {
            self.swept_at = Some(now);
            self.idle.retain(|_, idle| now < idle.until);
        }
        self.idle.insert(key.clone(), IdleQueue { since: now, until: now + lifetime, others_wait, yielding });
    }
}

impl QueuePosition {
    /// Passes the turn to the next local caller. The queue itself stays until the release is answered.
    pub(crate) fn pass_turn(&mut self) {
        match std::mem::replace(&mut self.turn, Turn::Over) {
            Turn::Waiting => {}
            // Add the permit before `present` changes: if `present` is 0, `try_enter` expects a free permit.
            Turn::Now => self.queue.turn.add_permits(1),
            Turn::Over => return,
        }
        let mut state = lock(&self.queue.state);
        state.present -= 1;
        if state.present == 0 {
            state.cause = None;
            state.cause_requests.clear();
        }
    }

    /// Returns the last cause that this caller has shared, or else one of the callers before it.
    pub(crate) fn cause(&self) -> Option<Cause> {
        lock(&self.queue.state).cause.clone()
    }

    /// Tells the callers behind this one why they do not get the lock.
    pub(crate) fn share(&self, cause: Cause) {
        let mut state = lock(&self.queue.state);
        for request in state.cause_requests.drain(..) {
            let _ = request.send(cause.clone());
        }
        state.cause = Some(cause);
    }

    /// Leaves a value for the next caller whose turn it is. If there is none, the value is dropped with the queue.
    pub(crate) fn leave_for_next(&self, value: Box<dyn Any + Send>) {
        let former = lock(&self.queue.state).left_for_next.replace(value);
        drop(former);
    }

    /// Takes what an earlier caller has [left](Self::leave_for_next).
    pub(crate) fn inherit<T: Any>(&self) -> Option<Box<T>> {
        let value = lock(&self.queue.state).left_for_next.take();
        value?.downcast().ok()
    }

    /// Decides whether the next local caller goes first, without a notification to other clients. Call it once for
    /// each release.
    pub(crate) fn decide_hand_off(&self) -> bool {
        // The turn has already passed on if the lock was lost.
        if self.turn != Turn::Now {
            return false;
        }
        let mut state = lock(&self.queue.state);
        let hands_off = state.present > 1 && (!state.others_wait || state.series_continues());
        if hands_off {
            state.hand_offs = state.hand_offs.saturating_add(1);
            state.series_began.get_or_insert_with(Instant::now);
        } else {
            state.hand_offs = 0;
            state.series_began = None;
        }
        hands_off
    }

    /// Lets other clients go first after a lost lock, whose release does not report whether they wait.
    pub(crate) fn end_series(&self) {
        let mut state = lock(&self.queue.state);
        (state.others_wait, state.hand_offs, state.series_began) = (true, 0, None);
    }

    /// Keeps the turn, but [`wait_until_idle`](LocalQueue::wait_until_idle) no longer waits for this position.
    pub(crate) fn detach(&mut self) {
        if std::mem::take(&mut self.is_attached) && self.queues.attached.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.queues.idle.notify_waiters();
        }
    }

    /// Records that another client holds the lock. An attempt would fail, so the claim first asks who holds the lock.
    pub(crate) fn behind_others(mut self) -> Self {
        self.is_behind_others = true;
        self
    }

    /// Returns `true` if another client goes first: it holds the lock, or the nodes have just notified it.
    pub(crate) fn yields_first(&self) -> bool {
        let state = lock(&self.queue.state);
        self.is_behind_others || state.has_notified()
    }

    /// Returns how long a caller that [yields](Self::yields_first) leaves a free lock to other clients, at least.
    pub(crate) fn yield_time(&self) -> Duration {
        let state = lock(&self.queue.state);
        state.yielding.long_yield(Instant::now()).filter(|_| state.has_notified()).unwrap_or_default()
    }

    /// See [`Yielding::note_turn`].
    pub(crate) fn record_turn(&self, yielded_for: Duration, has_met_others: bool) {
        lock(&self.queue.state).yielding.note_turn(yielded_for, has_met_others, Instant::now());
    }

    /// Stores whether other clients wait, as reported by a release.
    pub(crate) fn record_waiters(&self, others_wait: bool) {
        let mut state = lock(&self.queue.state);
        state.others_wait = others_wait;
        if others_wait {
            state.yielding.note_waiter();
        }
    }
}

impl Drop for QueuePosition {
    fn drop(&mut self) {
        self.pass_turn();
        let mut queues = lock(&self.queues.queues);
        let mut state = lock(&self.queue.state);
        state.positions -= 1;
        let is_last = state.positions == 0 && !self.key.is_shared();
        if is_last {
            queues.remove(&self.key, &state);
        }
        let was_handed_off = is_last && state.hand_offs > 0;
        drop((state, queues));
        // The last holder handed the lock over, but no local caller has acquired it. So no release will notify other
        // clients.
        if was_handed_off {
            (self.queues.notify_another)(&self.key);
        }
        self.detach();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn key(name: &str) -> Key {
        Key::of_lock("", name.as_bytes())
    }

    /// Returns empty queues, and the number of notifications.
    fn queues() -> (Arc<LocalQueue>, Arc<AtomicUsize>) {
        let notified = Arc::new(AtomicUsize::new(0));
        let count = notified.clone();
        let notify = move |_: &Key| {
            count.fetch_add(1, Ordering::Relaxed);
        };
        (Arc::new(LocalQueue::new(notify)), notified)
    }

    fn count(queues: &LocalQueue) -> usize {
        lock(&queues.queues).by_key.len()
    }

    /// Guarantee: Order of waiters
    #[tokio::test]
    async fn callers_get_their_turn_in_the_order_of_arrival() {
        let (queues, _) = queues();
        let first = queues.try_enter(&key("a")).expect("free");
        assert!(queues.try_enter(&key("a")).is_none());
        assert!(queues.try_enter(&key("b")).is_some(), "another resource");

        let name = key("a");
        let mut second = Box::pin(queues.enter(&name, usize::MAX));
        let mut third = Box::pin(queues.enter(&name, usize::MAX));
        assert!((&mut second).now_or_never().is_none());
        assert!((&mut third).now_or_never().is_none());
        drop(first);
        assert!((&mut third).now_or_never().is_none(), "not before the second");
        drop(second);
        let third = third.now_or_never().expect("the second gave up its turn");
        assert!(queues.try_enter(&key("a")).is_none());
        drop(third);
        assert_eq!(count(&queues), 0);
    }

    #[tokio::test]
    async fn hand_off_that_no_caller_uses_notifies_another_client() {
        let (queues, notified) = queues();
        let name = key("a");
        for next_holds in [true, false] {
            let mut holder = queues.try_enter(&name).expect("free");
            assert!(!holder.decide_hand_off(), "no caller waits");
            let mut next = Box::pin(queues.enter(&name, usize::MAX));
            assert!((&mut next).now_or_never().is_none());
            assert!(holder.decide_hand_off());
            holder.pass_turn();
            if next_holds {
                let next = next.now_or_never().expect("its turn").expect("not full");
                assert!(!next.decide_hand_off(), "its release notifies another client");
            } else {
                drop(next);
            }
            assert_eq!(notified.load(Ordering::Relaxed), 0, "the release is not answered");
            drop(holder);
            assert_eq!(notified.load(Ordering::Relaxed), usize::from(!next_holds));
            assert_eq!(count(&queues), 0);
        }
    }

    /// Guarantee: Fair share
    #[tokio::test]
    async fn hand_offs_are_limited_while_other_clients_wait() {
        let (queues, _) = queues();
        let name = key("a");
        let holder = queues.try_enter(&name).expect("free");
        let mut next = Box::pin(queues.enter(&name, usize::MAX));
        assert!((&mut next).now_or_never().is_none());
        let in_a_row = || (0..1_000).take_while(|_| holder.decide_hand_off()).count();
        assert_eq!(in_a_row(), 1_000, "no other client waits");
        holder.record_waiters(true);
        assert_eq!(in_a_row(), 0, "the limit is exceeded");
        assert!(holder.yields_first());
        assert_eq!(in_a_row(), MOST_HAND_OFFS as usize);
        assert!(
            holder.decide_hand_off() && !holder.yields_first(),
            "after a hand-off, the next caller goes first"
        );
    }

    /// Guarantee: Fair share
    #[tokio::test(start_paused = true)]
    async fn other_client_waits_for_two_long_jobs_of_a_busy_client() {
        const JOB: Duration = Duration::from_secs(60);
        let nodes = crate::testing::MemoryNodes::new(3);
        let (busy, lone) =
            (nodes.redlock().mutex("a").wait_forever(), nodes.redlock().mutex("a").wait_forever());
        let job = async || {
            let guard = busy.acquire().await.expect("no timeout");
            tokio::time::sleep(JOB).await;
            guard.release().await.expect("renewed while held");
        };
        let start = Instant::now();
        let waited = tokio::select! {
            _ = futures::future::join_all((0..10).map(|_| job())) => panic!("ten jobs came first"),
            waited = async {
                tokio::time::sleep(Duration::from_secs(1)).await;
                lone.acquire().await.map(|_guard| start.elapsed())
            } => waited.expect("no timeout"),
        };
        assert!(waited < JOB * 2 + Duration::from_secs(1), "waited for {waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn returning_client_yields_for_a_moment_only() {
        let (queues, _) = queues();
        for (back_after, yields_first) in [(Duration::ZERO, true), (SHORT_YIELD, false)] {
            queues.try_enter(&key("a")).expect("free").record_waiters(true);
            assert_eq!(count(&queues), 0);
            tokio::time::advance(back_after).await;
            let position = queues.try_enter(&key("a")).expect("free");
            assert_eq!(position.yields_first(), yields_first, "after {back_after:?}");
        }
    }

    #[tokio::test]
    async fn callers_above_the_limit_are_refused() {
        let (queues, _) = queues();
        let name = key("a");
        let holder = queues.try_enter(&name).expect("free");
        let mut waiting = Box::pin(queues.enter(&name, 1));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(matches!(queues.enter(&name, 1).now_or_never(), Some(Err(Full))));
        drop(waiting);
        assert!(queues.enter(&name, 1).now_or_never().is_none(), "room again");

        // The next caller no longer counts as waiting, although its task has not run yet.
        let mut next = Box::pin(queues.enter(&name, 1));
        assert!((&mut next).now_or_never().is_none());
        drop(holder);
        assert!(queues.enter(&name, 1).now_or_never().is_none(), "room again");
        assert!(matches!(queues.enter(&name, 0).now_or_never(), Some(Err(Full))));
        drop(next.now_or_never().expect("its turn"));
        assert_eq!(count(&queues), 0);
    }
}
