//! The local queue. Of all callers of one `Redlock` and its clones, only one at a time has the *turn* to ask
//! the nodes for a lock. The others wait here, in the order of their numbers. Only readers all have a turn at
//! once.
//!
//! A free turn is only offered: the first caller takes it when it is polled. So a call that starts again is
//! still ahead of later ones.

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use foldhash::fast::RandomState;
use tokio::sync::Notify;

use crate::client::context::ClientContext;
use crate::protocol::time::Instant;
use crate::protocol::turns::{IdleTurns, SHORT_YIELD, Turns};
use crate::protocol::wire::Key;
use crate::system::clock::sleep_until;
use crate::system::sync::lock;

/// What the callers in a queue share.
pub(crate) trait Shared: Default + Send + 'static {
    /// A waiter to which a holder can [give its turn](Position::give_turn) together with its lease.
    /// `Infallible` if leases are not passed in this lane.
    type Receiver: Send;
}

/// One lane: a queue for each key. The callers in a queue share an `S`, until none of them waits or has the
/// turn.
pub(crate) struct Queues<S: Shared> {
    context: Arc<ClientContext>,
    index: Mutex<Index<S>>,
    /// The number of positions that are not [detached](Position::detach).
    attached: AtomicUsize,
    /// Notified when no attached position is left.
    idle: Notify,
}

#[derive(Default)]
struct Index<S: Shared> {
    by_key: HashMap<Key, Arc<Mutex<Queue<S>>>, RandomState>,
    /// Contended locks whose queue was removed a moment ago.
    idle: HashMap<Key, IdleTurns, RandomState>,
    swept_at: Option<Instant>,
}

/// Exists while a local caller requests, holds or releases the lock, or waits for it.
pub(crate) struct Queue<S: Shared> {
    /// The number of positions. The last one removes the queue.
    positions: usize,
    /// The callers that have not had their turn, by their number.
    line: BTreeMap<u64, Caller<S>>,
    /// These callers get the next turn only if there is no other: see [`Turns::leave`]. Begins behind the
    /// last caller that had the turn.
    passed_over: Range<u64>,
    /// The number of callers that wait, plus the one that has the turn.
    present: usize,
    is_turn_taken: bool,
    pub(crate) turns: Turns,
    pub(crate) shared: S,
}

struct Caller<S: Shared> {
    arrival: Instant,
    waker: Option<Waker>,
    receiver: Option<S::Receiver>,
}

/// The place of a caller in a queue. It can outlive the turn: that of a holder stays until its release is
/// answered.
pub(crate) struct Position<S: Shared> {
    queues: Arc<Queues<S>>,
    key: Key,
    queue: Arc<Mutex<Queue<S>>>,
    stage: Stage,
    is_attached: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Keeps its place in the line, but does not count as waiting yet.
    Joined(u64),
    Waiting(u64),
    HasTurn,
    Over,
    /// Has no caller, and keeps the queue for the next one during a [slice](crate::protocol::turns).
    Keeping,
}

/// Too many callers are already waiting.
#[derive(Debug)]
pub(crate) struct Full;

impl<S: Shared> Queues<S> {
    pub(crate) fn new(context: &Arc<ClientContext>) -> Arc<Self> {
        let (index, attached, idle) = Default::default();
        Arc::new(Queues { context: context.clone(), index, attached, idle })
    }

    /// Takes the turn, unless another caller has it or is in the line.
    pub(crate) fn try_enter(self: &Arc<Self>, key: &Key) -> Option<Position<S>> {
        self.add(key, |queue| {
            let is_free = !queue.is_turn_taken && queue.line.is_empty();
            is_free.then(|| {
                (queue.is_turn_taken, queue.present) = (true, 1);
                Stage::HasTurn
            })
        })
    }

    /// Takes a place in the line, behind all smaller numbers.
    pub(crate) fn join(self: &Arc<Self>, key: &Key, number: u64, arrival: Instant) -> Position<S> {
        let joined = self.add(key, |queue| {
            queue.line.insert(number, Caller { arrival, waker: None, receiver: None });
            Some(Stage::Joined(number))
        });
        joined.expect("there is always a place")
    }

    fn add(
        self: &Arc<Self>,
        key: &Key,
        enter: impl FnOnce(&mut Queue<S>) -> Option<Stage>,
    ) -> Option<Position<S>> {
        let mut index = lock(&self.index);
        let queue = match index.by_key.get(key) {
            // Readers do not wait for each other, but `shutdown` waits for their releases.
            _ if key.is_shared() => Queue::new(Turns::new(self.context.clock.now())),
            Some(queue) => queue.clone(),
            None => index.insert(key, self.context.clock.now()),
        };
        let mut locked = lock(&queue);
        let stage = enter(&mut locked)?;
        locked.positions += 1;
        drop(locked);
        self.attached.fetch_add(1, Ordering::SeqCst);
        Some(Position { queues: self.clone(), key: key.clone(), queue, stage, is_attached: true })
    }

    /// Reads or changes what the callers share. Returns `None` if no caller waits or has the turn.
    pub(crate) fn with_shared<T>(&self, key: &Key, read: impl FnOnce(&mut S) -> T) -> Option<T> {
        let index = lock(&self.index);
        let mut queue = lock(index.by_key.get(key)?);
        (queue.present > 0).then(|| read(&mut queue.shared))
    }

    /// Returns whether a caller waits or has the turn.
    pub(crate) fn is_taken(&self, key: &Key) -> bool {
        self.with_shared(key, |_| ()).is_some()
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
}

impl<S: Shared> Index<S> {
    fn insert(&mut self, key: &Key, now: Instant) -> Arc<Mutex<Queue<S>>> {
        let turns = self.idle.remove(key).and_then(|idle| idle.resume(now));
        let queue = Queue::new(turns.unwrap_or_else(|| Turns::new(now)));
        self.by_key.insert(key.clone(), queue.clone());
        queue
    }

    fn remove(&mut self, key: &Key, idle: Option<IdleTurns>) {
        self.by_key.remove(key);
        let Some(idle @ IdleTurns { since: now, .. }) = idle else { return };
        if self.swept_at.is_none_or(|swept_at| now >= swept_at + SHORT_YIELD) {
            self.swept_at = Some(now);
            self.idle.retain(|_, idle| idle.resume(now).is_some());
        }
        self.idle.insert(key.clone(), idle);
    }
}

impl<S: Shared> Queue<S> {
    fn new(turns: Turns) -> Arc<Mutex<Self>> {
        let (line, passed_over, shared) = Default::default();
        Arc::new(Mutex::new(Queue {
            positions: 0,
            line,
            passed_over,
            present: 0,
            is_turn_taken: false,
            turns,
            shared,
        }))
    }

    /// Returns the caller to which a free turn is offered.
    fn next(&self) -> Option<u64> {
        if self.is_turn_taken { None } else { self.first() }
    }

    fn first(&self) -> Option<u64> {
        let (Range { start, end }, line) = (self.passed_over.clone(), &self.line);
        line.range(..start).chain(line.range(end..)).chain(line).next().map(|(number, _)| *number)
    }

    /// Takes a caller out of the line, because its turn begins.
    fn begin_turn(&mut self, number: u64, now: Instant) -> Caller<S> {
        let caller = self.line.remove(&number).expect("it is in the line");
        self.turns.become_first(caller.arrival, now);
        (self.passed_over, self.is_turn_taken) = (number + 1..number + 1, true);
        caller
    }

    /// Passes over the callers that came before this time, but not over the last one.
    fn pass_over(&mut self, before: Option<Instant>) {
        let (start, line) = (self.passed_over.start, &self.line);
        let end = before.and_then(|before| {
            line.range(start..).find(|(_, caller)| caller.arrival >= before).or(line.last_key_value())
        });
        self.passed_over.end = end.map_or(start, |(number, _)| start.max(*number));
    }
}

impl<S: Shared> Position<S> {
    /// Waits for the turn. Fails at once if `max_waiters` callers are already waiting. The one that has the
    /// turn does not count.
    pub(crate) async fn wait_for_turn(&mut self, max_waiters: usize) -> Result<(), Full> {
        poll_fn(|context| {
            let (Stage::Joined(number) | Stage::Waiting(number)) = self.stage else {
                return Poll::Ready(Ok(()));
            };
            let mut queue = lock(&self.queue);
            if self.stage == Stage::Joined(number) {
                if queue.present > max_waiters {
                    return Poll::Ready(Err(Full));
                }
                (queue.present, self.stage) = (queue.present + 1, Stage::Waiting(number));
            }
            if queue.next() != Some(number) {
                queue.line.entry(number).and_modify(|caller| caller.waker = Some(context.waker().clone()));
                return Poll::Pending;
            }
            queue.begin_turn(number, self.queues.context.clock.now());
            self.stage = Stage::HasTurn;
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Lets a holder [give its turn](Self::give_turn) to this caller. In that case, this position never gets
    /// the turn, and must be dropped.
    pub(crate) fn accept_lease(&self, receiver: S::Receiver) {
        let Stage::Joined(number) = self.stage else { return };
        lock(&self.queue).line.entry(number).and_modify(|caller| caller.receiver = Some(receiver));
    }

    /// Ends this turn if the first waiter [accepts a lease](Self::accept_lease), and `pass` returns one for
    /// it. Also returns a new position for that waiter, which has the turn.
    pub(crate) fn give_turn<L>(
        &mut self,
        pass: impl FnOnce(&S::Receiver, &mut Turns, Instant) -> Option<L>,
    ) -> Option<(S::Receiver, L, Self)> {
        let (mut locked, now) = (lock(&self.queue), self.queues.context.clock.now());
        let queue = &mut *locked;
        let number = queue.first().filter(|_| self.stage == Stage::HasTurn)?;
        // Without a waker, the caller may not count as present yet.
        let Caller { waker: Some(_), receiver: Some(receiver), .. } = &queue.line[&number] else {
            return None;
        };
        let lease = pass(receiver, &mut queue.turns, now)?;
        let receiver = queue.begin_turn(number, now).receiver.expect("it accepts a lease");
        (queue.present, queue.positions, self.stage) = (queue.present - 1, queue.positions + 1, Stage::Over);
        self.queues.attached.fetch_add(1, Ordering::SeqCst);
        let (queues, key, queue) = (self.queues.clone(), self.key.clone(), self.queue.clone());
        Some((receiver, lease, Position { queues, key, queue, stage: Stage::HasTurn, is_attached: true }))
    }

    /// Leaves the line, or passes the turn to the next caller.
    pub(crate) fn pass_turn(&mut self) {
        let stage = std::mem::replace(&mut self.stage, Stage::Over);
        if matches!(stage, Stage::Over | Stage::Keeping) {
            return;
        }
        let mut queue = lock(&self.queue);
        if let Stage::Joined(number) | Stage::Waiting(number) = stage {
            // A caller that was given the turn has it with another position.
            if queue.line.remove(&number).is_none() {
                return;
            }
        } else {
            let before = queue.turns.leave(|| self.queues.context.clock.now());
            queue.pass_over(before);
            queue.is_turn_taken = false;
        }
        queue.present -= usize::from(!matches!(stage, Stage::Joined(_)));
        let next = queue.next().and_then(|next| queue.line.get_mut(&next)?.waker.take());
        let shared = (queue.present == 0).then(|| std::mem::take(&mut queue.shared));
        drop(queue);
        drop(shared);
        next.into_iter().for_each(Waker::wake);
    }

    /// `change` must not drop a position.
    pub(crate) fn with_queue<T>(&self, change: impl FnOnce(&mut Queue<S>) -> T) -> T {
        change(&mut lock(&self.queue))
    }

    /// See [`Turns::decide_hand_off`]. Call it once for each release.
    pub(crate) fn decide_hand_off(&self, was_received: bool, now: Instant) -> bool {
        // The turn has already passed on if the lock was lost.
        self.stage == Stage::HasTurn
            && self.with_queue(|queue| {
                if was_received {
                    queue.turns.end_turn(now);
                }
                queue.turns.decide_hand_off(queue.present > 1, now)
            })
    }

    /// Moves this position into a task, which drops it at `until`.
    fn keep_until(&self, until: Instant) {
        let Position { queues, key, queue, is_attached, .. } = self;
        let (queues, key, queue) = (queues.clone(), key.clone(), queue.clone());
        let mut position = Position { queues, key, queue, stage: Stage::Keeping, is_attached: *is_attached };
        self.queues.context.runtime.spawn(async move {
            sleep_until(&*position.queues.context.clock, until).await;
            position.stage = Stage::Over;
            drop(position);
        });
    }

    /// Keeps the turn, but [`wait_until_idle`](Queues::wait_until_idle) no longer waits for this position.
    pub(crate) fn detach(&mut self) {
        if std::mem::take(&mut self.is_attached) && self.queues.attached.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.queues.idle.notify_waiters();
        }
    }
}

impl<S: Shared> Drop for Position<S> {
    fn drop(&mut self) {
        // A runtime that ends drops the task before its time. It would also drop the next one at once.
        let may_keep = self.stage != Stage::Keeping;
        self.pass_turn();
        let mut index = lock(&self.queues.index);
        let mut queue = lock(&self.queue);
        if may_keep
            && queue.positions == 1
            && let Some(until) = queue.turns.kept_until()
            && self.queues.context.clock.now() < until
        {
            drop((queue, index));
            return self.keep_until(until);
        }
        queue.positions -= 1;
        let is_last = queue.positions == 0 && !self.key.is_shared();
        if is_last {
            index.remove(&self.key, queue.turns.pause(|| self.queues.context.clock.now()));
        }
        let was_handed_off = is_last && queue.turns.has_handed_off();
        drop((queue, index));
        // The last holder handed the lock over, but no local caller has acquired it. So no release will
        // notify other clients.
        if was_handed_off {
            self.queues.context.notify_another(&self.key);
        }
        self.detach();
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures::FutureExt;

    use super::*;
    use crate::testing::MemoryNodes;

    impl Shared for () {
        type Receiver = Infallible;
    }

    fn queues() -> (Arc<Queues<()>>, Key) {
        (Queues::new(&MemoryNodes::seeded(1, 1).redlock().client.context), Key::of_lock("", b"a"))
    }

    /// Polls once. Returns `None` while the caller has to wait.
    fn gets_turn(position: &mut Position<()>, max_waiters: usize) -> Option<bool> {
        position.wait_for_turn(max_waiters).now_or_never().map(|turn| turn.is_ok())
    }

    /// Guarantee: Order of waiters
    #[tokio::test]
    async fn callers_get_their_turn_in_the_order_of_their_numbers() {
        let (queues, key) = queues();
        let first = queues.try_enter(&key).expect("free");
        assert!(queues.try_enter(&key).is_none());
        assert!(queues.try_enter(&Key::of_lock("", b"b")).is_some(), "another resource");
        let [mut third, mut fourth] = [3, 4].map(|number| queues.join(&key, number, Instant::default()));
        assert_eq!([&mut third, &mut fourth].map(|next| gets_turn(next, usize::MAX)), [None, None]);
        drop(first);
        assert!(queues.try_enter(&key).is_none(), "the turn is offered");
        let second = queues.join(&key, 2, Instant::default());
        assert_eq!(gets_turn(&mut third, usize::MAX), None, "not before the second");
        drop((second, third));
        assert_eq!(gets_turn(&mut fourth, usize::MAX), Some(true));
        drop(fourth);
        assert!(lock(&queues.index).by_key.is_empty());
    }

    #[tokio::test]
    async fn callers_above_the_limit_are_refused() {
        let (queues, key) = queues();
        let holder = queues.try_enter(&key).expect("free");
        let mut waiting = queues.join(&key, 1, Instant::default());
        assert_eq!(gets_turn(&mut waiting, 1), None);
        assert_eq!(gets_turn(&mut queues.join(&key, 2, Instant::default()), 1), Some(false));
        drop(waiting);
        let mut next = queues.join(&key, 3, Instant::default());
        assert_eq!(gets_turn(&mut next, 1), None, "room again");

        // The next caller no longer counts as waiting, although its task has not run yet.
        drop(holder);
        assert_eq!(gets_turn(&mut queues.join(&key, 4, Instant::default()), 1), None, "room again");
        assert_eq!(gets_turn(&mut queues.join(&key, 5, Instant::default()), 0), Some(false));
        assert_eq!(gets_turn(&mut next, 1), Some(true));
        drop(next);
        assert!(lock(&queues.index).by_key.is_empty());
    }
}
