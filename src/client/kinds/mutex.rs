//! Acquires one lock: waits for the turn in the local queue, and then runs a claim.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::client::call::Call;
use crate::client::cause::{Cause, SharedCause};
use crate::client::claim::passing::LeaseReceiver;
use crate::client::claim::won::WonLock;
use crate::client::claim::{ActiveClaim, CheckedLock, Purpose};
use crate::client::queue::Position;
use crate::client::request::LockRequest;
use crate::error::AcquireError;
use crate::node::backend::Observed;
use crate::protocol::claim::Claim;
use crate::protocol::claim::retry::AcquireDeadline;
use crate::protocol::event::{AcquireFailure, FailureReason};
use crate::protocol::time::Instant;
use crate::protocol::wire::Command;
use crate::system::clock::sleep_until;
use crate::system::sync;

/// Unless the quorum is slow, a claim that is polled has its first result within this number of node
/// timeouts: four to prepare a new namespace, one for the attempt, and one to find the holder.
const MAX_TIMEOUTS_TO_FIRST_RESULT: u32 = 6;

pub(crate) async fn acquire(call: Arc<Call>) -> Result<WonLock, AcquireError> {
    take_or_receive(&call, &call.lock, call.lock.purpose == Purpose::Plain).await
}

pub(crate) async fn try_acquire(call: Arc<Call>) -> Result<WonLock, AcquireError> {
    try_take(&call, &call.lock, call.ends_at()).await
}

/// Waits for a lock until the deadline of the call.
pub(crate) fn take(call: &Call, lock: &CheckedLock) -> impl Future<Output = Result<WonLock, AcquireError>> {
    take_or_receive(call, lock, false)
}

/// With `accepts_lease`, a local holder can [pass](crate::client::claim::passing) its lease to this call.
async fn take_or_receive(
    call: &Call,
    lock: &CheckedLock,
    mut accepts_lease: bool,
) -> Result<WonLock, AcquireError> {
    let (queues, mut max_waiters) = (&call.request.client.locks, call.request.max_waiters);
    call.observe(|| {
        Observed::WaitsFor(if lock.purpose == Purpose::Gate { &call.lock.key } else { &lock.key })
    });
    loop {
        let position = match queues.try_enter(&lock.key) {
            Some(position) => position,
            None => {
                let (mut position, (channel, passed)) = (call.join(queues, &lock.key), oneshot::channel());
                if accepts_lease {
                    position.accept_lease(LeaseReceiver { lock: lock.clone(), channel });
                }
                let why = move || match call.request.local_error(&lock.key) {
                    // The queue has no caller and no cause left if a lease for this call was given back.
                    None if accepts_lease && !queues.is_taken(&lock.key) => {
                        Some(Cause::LocalHolder.into_error(&lock.key, call.now()))
                    }
                    error => error,
                };
                tokio::select! {
                    biased;
                    turn = call.wait_for_turn(&mut position, max_waiters, why) => turn?,
                    Ok(won) = passed => {
                        if won.receive_lease() {
                            return begin_hold(&call.request, won);
                        }
                        // The caller keeps its place, and asks the nodes. If it is polled slowly, it would
                        // miss each further lease, too.
                        (max_waiters, accepts_lease) = (usize::MAX, false);
                        continue;
                    }
                }
                position
            }
        };
        match claim(call, lock, call.deadline, position).await {
            // The lock has expired before this future was polled. The caller was admitted, so it is not
            // refused now.
            Err(AcquireError::TooLate(_)) if !call.is_over() => max_waiters = usize::MAX,
            result => return result,
        }
    }
}

fn begin_hold(request: &LockRequest, won: WonLock) -> Result<WonLock, AcquireError> {
    // `shutdown` marks the client as closed before it lists the held locks. It may have missed this lock.
    if request.client.is_closed() {
        return Err(AcquireError::Closed);
    }
    won.begin_hold(&request.group);
    Ok(won)
}

/// Acquires a lock if it is free, and gives up at `end`. If another local caller is asking the nodes, its
/// result is the answer.
pub(crate) async fn try_take(call: &Call, lock: &CheckedLock, end: Instant) -> Result<WonLock, AcquireError> {
    loop {
        if let Some(position) = call.request.client.locks.try_enter(&lock.key) {
            return claim(call, lock, AcquireDeadline::OnceUntil(end), position).await;
        }
        if let Some(cause) = wait_for_cause(call, lock, end).await {
            return Err(cause.into_error(&lock.key, call.now()));
        }
    }
}

/// Acquires a lock if it is free and, as far as this client knows, no other caller waits for it. After an
/// error, a later [`take`] finds the reason.
pub(super) async fn take_if_free(call: &Call, lock: &CheckedLock) -> Option<WonLock> {
    let position = enter_if_free(call, lock)?;
    let result = claim(call, lock, AcquireDeadline::OnceUntil(call.ends_at()), position).await;
    // Then `take` joins the queue without another attempt.
    if matches!(result, Err(AcquireError::Held(_)))
        && let Some(position) = call.request.client.locks.try_enter(&lock.key)
    {
        position.with_queue(|queue| queue.turns.record_waiters(true));
    }
    result.ok()
}

/// Takes the turn, unless a local caller is first, or the nodes have just notified another client.
pub(super) fn enter_if_free(call: &Call, lock: &CheckedLock) -> Option<Position<SharedCause>> {
    let position = call.request.client.locks.try_enter(&lock.key)?;
    position.with_queue(|queue| queue.turns.yield_time(|| call.now())).is_none().then_some(position)
}

/// Returns why the local callers of a lock do not get it, or `None` if there are none. Waits for their first
/// result until `end`.
pub(super) async fn wait_for_cause(call: &Call, lock: &CheckedLock, end: Instant) -> Option<Cause> {
    let (client, CheckedLock { key, config, .. }) = (&call.request.client, lock);
    let ask_nodes = async {
        let overdue_at = call.now() + config.node_timeout.saturating_mul(MAX_TIMEOUTS_TO_FIRST_RESULT);
        sleep_until(&*client.context.clock, overdue_at).await;
        // The first caller is not polled, or one after the other gives up early. If the nodes work, they
        // block the lock.
        let round = client.context.ask_all(config, &Command::Inspect { key: key.clone() }).await;
        match FailureReason::of(&round, config, None) {
            FailureReason::Held { .. } => Cause::LocalHolder,
            reason => Cause::Nodes(Arc::new(AcquireFailure { reason, report: round.report(config) })),
        }
    };
    tokio::select! {
        biased;
        cause = client.locks.wait_for_cause(key) => cause,
        () = sleep_until(&*client.context.clock, end) => Some(Cause::no_answer(config, end)),
        // Boxed, because this is rare, and the future is a part of each try.
        cause = Box::pin(ask_nodes) => Some(cause),
    }
}

/// Uses the turn of a call to ask the nodes for a lock.
pub(super) async fn claim(
    call: &Call,
    lock: &CheckedLock,
    deadline: AcquireDeadline,
    position: Position<SharedCause>,
) -> Result<WonLock, AcquireError> {
    let turn =
        Turn { waits_since: call.begin_turn(&position), position, is_held: false, waits: Waiting::InQueue };
    turn.claim(&call.request, lock, deadline, Some(call)).await
}

/// The right to ask the nodes for a lock.
pub(super) struct Turn {
    pub(super) position: Position<SharedCause>,
    pub(super) waits_since: Instant,
    /// An attempt would fail, so the claim begins by joining the wait lists.
    pub(super) is_held: bool,
    pub(super) waits: Waiting,
}

/// How a claim waits at the nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Waiting {
    /// With a ticket, for a reservation.
    InQueue,
    /// For one permit of a semaphore, which has no queue. See [`Claim::polling_from`].
    ForPermit { polls_from: Instant },
}

impl Turn {
    /// Asks the nodes until the lock is acquired, or until the deadline. Without a `call`, the claim serves
    /// several of them.
    pub(super) async fn claim(
        self,
        request: &LockRequest,
        lock: &CheckedLock,
        deadline: AcquireDeadline,
        call: Option<&Call>,
    ) -> Result<WonLock, AcquireError> {
        let LockRequest { client, namespace, .. } = request;
        let CheckedLock { key, signature, config, purpose } = lock;
        client.context.wait_for_reconnects(deadline.ends_at()).await;
        // `shutdown` does not wait for a caller that has entered the queue too late, so this caller must not
        // set keys.
        if client.is_closed() {
            return Err(AcquireError::Closed);
        }
        let is_fenced = matches!(purpose, Purpose::Fenced | Purpose::Leadership);
        let recovery = is_fenced.then(|| client.recovery(namespace));
        if let Some(recovery) = &recovery {
            recovery.wait_until_prepared(&*client.context.clock, deadline.ends_at()).await;
        }
        let turns = self.position.with_queue(|queue| queue.turns);
        let yield_time = turns.yield_time(|| request.now()).or(self.is_held.then_some(Duration::ZERO));
        // In a block, so that the future does not contain the claim.
        let active = {
            let mut claim = Claim::new(key.clone(), signature.clone(), config.clone(), deadline);
            claim = match self.waits {
                Waiting::ForPermit { polls_from } => claim.polling_from(polls_from),
                Waiting::InQueue => {
                    claim.queueing(*sync::lock(&client.context.ticket_clock), turns.round_trip())
                }
            };
            claim = claim.waiting_since(turns.after_last_turn(self.waits_since));
            if let Some(at_least) = yield_time {
                claim = claim.yielding_first(at_least);
            }
            if let Some(recovery) = &recovery {
                claim = claim.of_kind(recovery.kind());
            }
            ActiveClaim::new(
                client.context.clone(),
                client.claims.clone(),
                lock,
                claim,
                recovery,
                self.position,
            )
        };
        let acquire = pin!(active.acquire());
        let won = match call {
            Some(call) => call.explained(|| active.why_not_received(), acquire).await,
            None => acquire.await,
        };
        let won = won.map_err(|cause| cause.into_error(key, request.now()))?;
        if let Some(yielded_for) = yield_time {
            won.record_yield(yielded_for);
        }
        if self.waits == Waiting::InQueue && !deadline.is_once() {
            won.record_win(self.waits_since);
        }
        begin_hold(request, won)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use crate::protocol::time::Instant;
    use crate::system::sync::lock;
    use crate::testing::MemoryNodes;
    use crate::{AcquireError, Mutex};

    /// Lets all other tasks run until they wait.
    async fn all_run() {
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hand_off_to_a_dropped_caller_notifies_another_client() {
        let nodes = MemoryNodes::seeded(3, 1);
        let (ours, theirs) = (nodes.redlock().mutex("a"), nodes.redlock().mutex("a"));
        let guard = ours.acquire().await.expect("free");
        let mut next = Box::pin(ours.acquire());
        assert!((&mut next).now_or_never().is_none());
        let start = tokio::time::Instant::now();
        let waiting = tokio::spawn(async move { theirs.acquire().await });
        all_run().await;
        // The lock is handed to the next caller of this client, whose future is dropped before it is polled
        // again.
        guard.release().await.expect("held until now");
        drop(next);
        let theirs = waiting.await.expect("no panic").expect("it is its turn");
        assert!(start.elapsed() < Duration::from_millis(10), "after {:?}", start.elapsed());
        drop(theirs);
    }

    /// Guarantee: Fair share
    #[tokio::test(start_paused = true)]
    async fn other_client_waits_for_two_long_jobs_of_a_busy_client() {
        const JOB: Duration = Duration::from_secs(60);
        let nodes = MemoryNodes::seeded(3, 1);
        let (busy, lone) =
            (nodes.redlock().mutex("a").wait_forever(), nodes.redlock().mutex("a").wait_forever());
        let job = async || {
            let guard = busy.acquire().await.expect("no timeout");
            tokio::time::sleep(JOB).await;
            guard.release().await.expect("renewed while held");
        };
        let start = tokio::time::Instant::now();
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
    async fn wait_in_the_local_queue_ends_in_time() {
        const WAIT: Duration = Duration::from_millis(300);
        let mutex = MemoryNodes::seeded(3, 1).redlock().mutex("a");
        let guard = mutex.acquire().await.expect("free");
        // The first caller in the queue has the longer timeout.
        let start = tokio::time::Instant::now();
        let waits = [WAIT * 2, WAIT].map(|wait| {
            async move |mutex: Mutex| {
                let waited = mutex.acquire_timeout(wait).acquire().await;
                assert!(matches!(&waited, Err(AcquireError::Held(held)) if held.is_local()), "{waited:?}");
                assert_eq!(start.elapsed(), wait);
            }
        });
        futures::future::join_all(waits.iter().map(|wait| wait(mutex.clone()))).await;
        // Callers that gave up do not block the next one.
        guard.release().await.expect("held until now");
        assert!(mutex.try_acquire().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn finished_waiters_are_removed_from_the_router() {
        let nodes = MemoryNodes::seeded(3, 1);
        let (holder, other) = (nodes.redlock().mutex("a"), nodes.redlock().mutex("a"));
        let waiting_claims = || lock(&other.request.client.claims.waiting).len();
        for ending in ["given up", "dropped", "won"] {
            let guard = holder.acquire().await.expect("free");
            let mutex = other.clone().acquire_timeout(Duration::from_millis(300));
            let waiting = tokio::spawn(async move { mutex.acquire().await });
            all_run().await;
            assert_eq!(waiting_claims(), 1, "{ending}");
            match ending {
                "given up" => assert!(waiting.await.expect("no panic").is_err()),
                "dropped" => {
                    waiting.abort();
                    all_run().await;
                }
                _ => {
                    guard.release().await.expect("held until now");
                    let won = waiting.await.expect("no panic").expect("its turn");
                    assert_eq!(waiting_claims(), 0, "while it holds");
                    won.release().await.expect("held until now");
                    continue;
                }
            }
            assert_eq!(waiting_claims(), 0, "{ending}");
            guard.release().await.expect("held until now");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn short_locks_do_not_wake_the_renewal_task_each_time() {
        let mutex = MemoryNodes::seeded(3, 1).redlock().mutex("a");
        let renewals = &mutex.request.client.claims.held;
        all_run().await;
        let mut looks = std::collections::BTreeSet::new();
        for _ in 0..30 {
            let guard = mutex.acquire().await.expect("free");
            guard.release().await.expect("held until now");
            all_run().await;
            looks.insert(renewals.next_check_at());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(looks.len() == 1 && !looks.contains(&Instant::NEVER), "{looks:?}");
        // Without held locks, the task sleeps until it is notified.
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(renewals.next_check_at(), Instant::NEVER);
    }
}
