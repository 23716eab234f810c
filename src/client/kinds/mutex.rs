//! Acquires one lock: waits in the local queue, and then runs a claim. Sets, semaphores, jobs and elections consist of such locks.

use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;

use crate::client::cause::Cause;
use crate::client::claim::{ActiveClaim, CheckedLock, Purpose};
use crate::client::queue::{Full, QueuePosition};
use crate::client::request::LockRequest;
use crate::clock::sleep_until;
use crate::error::AcquireError;
use crate::monitoring::AcquireTimer;
use crate::protocol::claim::Claim;
use crate::protocol::claim::retry::AcquireDeadline;
use crate::protocol::event::{AcquireFailure, FailureReason};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Command, Key};

/// Unless the quorum is slow, a claim that is polled has its first result within this number of node timeouts: four to prepare a new namespace, one for the
/// attempt, and one to find the holder.
const MAX_TIMEOUTS_TO_FIRST_RESULT: u32 = 6;

/// A lock that is acquired, but has not reached the user yet. A drop gives it back.
pub(crate) struct WonLock(Option<Arc<ActiveClaim>>);

impl WonLock {
    /// From now on, the caller must release the lock.
    pub(crate) fn into_claim(mut self) -> Arc<ActiveClaim> {
        self.0.take().expect("only this function takes it")
    }
}

impl Deref for WonLock {
    type Target = Arc<ActiveClaim>;

    fn deref(&self) -> &Arc<ActiveClaim> {
        self.0.as_ref().expect("only `into_claim` takes it")
    }
}

impl Drop for WonLock {
    fn drop(&mut self) {
        self.0.iter().for_each(ActiveClaim::give_back);
    }
}

/// The result of a call that does not wait: a held lock is no error.
pub(crate) fn unless_held(result: Result<WonLock, AcquireError>) -> Result<Option<WonLock>, AcquireError> {
    match result {
        Err(AcquireError::Held(_)) => Ok(None),
        result => result.map(Some),
    }
}

impl LockRequest {
    /// Waits for the lock. Several locks can share a [`deadline`](Self::deadline).
    pub(crate) async fn acquire(&self, deadline: AcquireDeadline) -> Result<WonLock, AcquireError> {
        let checked = self.check()?;
        self.call(&checked.key, self.take(&checked, deadline)).await
    }

    /// The part of [`acquire`](Self::acquire) inside of its [`call`](Self::call).
    pub(crate) async fn take(
        &self,
        checked: &CheckedLock,
        deadline: AcquireDeadline,
    ) -> Result<WonLock, AcquireError> {
        let (key, mut max_waiters) = (&checked.key, self.max_waiters);
        loop {
            let position = tokio::select! {
                biased;
                position = self.wait_for_turn(key, max_waiters) => position?,
                () = sleep_until(&*self.client.context.clock, deadline.ends_at()) => {
                    let cause = self.client.queue.cause(key);
                    let cause = cause.unwrap_or_else(|| Cause::no_answer(&checked.config, self.now()));
                    return Err(cause.into_error(key, self.now()));
                }
            };
            match self.claim(checked, deadline, position).await {
                // The lock has expired while this future was not polled. The caller was admitted, so it is not refused now.
                Err(AcquireError::TooLate(_)) if self.now() < deadline.ends_at() => {
                    max_waiters = usize::MAX;
                }
                result => return result,
            }
        }
    }

    /// Acquires the lock if it is free. If another local caller is asking the nodes, its result is the answer.
    pub(crate) async fn try_acquire(&self) -> Result<Option<WonLock>, AcquireError> {
        self.try_acquire_until(AcquireDeadline::Once).await
    }

    pub(crate) async fn try_acquire_until(
        &self,
        deadline: AcquireDeadline,
    ) -> Result<Option<WonLock>, AcquireError> {
        let checked = self.check()?;
        unless_held(self.call(&checked.key, self.try_take(&checked, deadline)).await)
    }

    /// The part of [`try_acquire`](Self::try_acquire) inside of its [`call`](Self::call).
    pub(crate) async fn try_take(
        &self,
        checked: &CheckedLock,
        deadline: AcquireDeadline,
    ) -> Result<WonLock, AcquireError> {
        loop {
            if let Some(position) = self.client.queue.try_enter(&checked.key) {
                return self.claim(checked, deadline, position).await;
            }
            if let Some(cause) = self.wait_for_cause(checked, deadline.ends_at()).await {
                return Err(cause.into_error(&checked.key, self.now()));
            }
        }
    }

    /// Acquires the lock if it is free and, as far as this client knows, no other client waits for it.
    pub(crate) async fn acquire_if_free(&self, deadline: AcquireDeadline) -> Option<WonLock> {
        let checked = self.check().ok()?;
        let tried = self.call(&checked.key, async {
            match self.client.queue.try_enter(&checked.key).filter(|position| !position.yields_first()) {
                Some(position) => self.claim(&checked, AcquireDeadline::Once, position).await,
                None => Err(Cause::LocalHolder.into_error(&checked.key, self.now())),
            }
        });
        tokio::select! {
            biased;
            tried = tried => tried.ok(),
            () = sleep_until(&*self.client.context.clock, deadline.ends_at()) => None,
        }
    }

    /// Returns why the local callers of a lock do not get it, or `None` if there are none. Waits for their first result.
    pub(crate) async fn wait_for_cause(&self, lock: &CheckedLock, deadline: Instant) -> Option<Cause> {
        let (context, CheckedLock { key, config, .. }) = (&self.client.context, lock);
        let ask_nodes = async {
            let overdue_at = self.now() + config.node_timeout.saturating_mul(MAX_TIMEOUTS_TO_FIRST_RESULT);
            sleep_until(&*context.clock, overdue_at).await;
            // The first caller is not polled, or one after the other gives up early. If the nodes work, they block the lock.
            let round = context.ask_all(config, &Command::Inspect { key: key.clone() }).await;
            match FailureReason::of(&round, config.quorum, None) {
                FailureReason::Held { .. } => Cause::LocalHolder,
                reason => Cause::Nodes(Arc::new(AcquireFailure { reason, report: round.report(config) })),
            }
        };
        tokio::select! {
            biased;
            cause = self.client.queue.wait_for_cause(key) => cause,
            () = sleep_until(&*context.clock, deadline) => Some(Cause::no_answer(config, deadline)),
            // Boxed, because this is rare, and the future is a part of each try.
            cause = Box::pin(ask_nodes) => Some(cause),
        }
    }

    pub(crate) fn now(&self) -> Instant {
        self.client.context.clock.now()
    }

    /// Runs a call that acquires the lock. Ends it if the client is shut down, and measures how long it takes.
    pub(crate) async fn call(
        &self,
        key: &Key,
        acquire: impl Future<Output = Result<WonLock, AcquireError>>,
    ) -> Result<WonLock, AcquireError> {
        let timer = AcquireTimer::begin(key, &self.group, &self.client.known_groups);
        let result = tokio::select! {
            biased;
            () = self.client.closed() => Err(AcquireError::Closed),
            result = acquire => result,
        };
        timer.end(result.as_ref().err().map_or("acquired", AcquireError::name));
        result
    }

    /// Waits until no other caller of this client has the lock or asks for it. Fails at once if `most` callers are already waiting.
    pub(crate) async fn wait_for_turn(&self, key: &Key, most: usize) -> Result<QueuePosition, AcquireError> {
        let LockRequest { client, max_waiters, .. } = self;
        if let Some(position) = client.queue.try_enter(key) {
            return Ok(position);
        }
        client.queue.enter(key, most).await.map_err(|Full| AcquireError::Full { max_waiters: *max_waiters })
    }

    /// Asks the nodes for the lock until it is acquired, or until the deadline.
    pub(crate) async fn claim(
        &self,
        checked: &CheckedLock,
        deadline: AcquireDeadline,
        position: QueuePosition,
    ) -> Result<WonLock, AcquireError> {
        let LockRequest { client, namespace, group, .. } = self;
        let CheckedLock { key, signature, config, purpose } = checked;
        let is_fenced = matches!(purpose, Purpose::Fenced | Purpose::Leadership);
        client.context.wait_for_reconnects(deadline.ends_at()).await;
        // `shutdown` does not wait for a caller that has entered the queue too late, so this caller must not set keys.
        if client.is_closed() {
            return Err(AcquireError::Closed);
        }
        let mut claim = Claim::new(key.clone(), signature.clone(), config.clone(), deadline);
        let yield_time = position.yields_first().then(|| position.yield_time());
        if let Some(at_least) = yield_time {
            claim = claim.yielding_first(at_least);
        }
        let recovery = is_fenced.then(|| client.recovery(namespace));
        if let Some(recovery) = &recovery {
            recovery.wait_until_prepared(&*client.context.clock, deadline.ends_at()).await;
            claim = claim.of_kind(recovery.kind());
        }
        let active = ActiveClaim::new(
            client.context.clone(),
            client.claims.clone(),
            checked,
            claim,
            recovery,
            position,
        );
        active.acquire().await.map_err(|cause| cause.into_error(key, active.now()))?;
        // `shutdown` marks the client as closed before it lists the held locks. It may have missed this lock, so release it.
        if client.is_closed() {
            active.give_back();
            return Err(AcquireError::Closed);
        }
        if let Some(yielded_for) = yield_time {
            active.record_turn(yielded_for);
        }
        active.begin_hold(group);
        Ok(WonLock(Some(active)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;
    use crate::Mutex;
    use crate::sync::lock;
    use crate::testing::MemoryNodes;

    /// Lets all other tasks run until they wait.
    async fn all_run() {
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hand_off_to_a_dropped_caller_notifies_another_client() {
        let nodes = MemoryNodes::new(3);
        let (ours, theirs) = (nodes.redlock().mutex("a"), nodes.redlock().mutex("a"));
        let guard = ours.acquire().await.expect("free");
        let mut next = Box::pin(ours.acquire());
        assert!((&mut next).now_or_never().is_none());
        let start = tokio::time::Instant::now();
        let waiting = tokio::spawn(async move { theirs.acquire().await });
        all_run().await;
        // The lock is handed to the next caller of this client, whose future is dropped before it is polled again.
        guard.release().await.expect("held until now");
        drop(next);
        let theirs = waiting.await.expect("no panic").expect("it is its turn");
        assert!(start.elapsed() < Duration::from_millis(10), "after {:?}", start.elapsed());
        drop(theirs);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_in_the_local_queue_ends_in_time() {
        const WAIT: Duration = Duration::from_millis(300);
        let mutex = MemoryNodes::new(3).redlock().mutex("a");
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
        assert!(mutex.try_acquire().await.expect("all nodes answer").is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn finished_waiters_are_removed_from_the_router() {
        let nodes = MemoryNodes::new(3);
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
        let mutex = MemoryNodes::new(3).redlock().mutex("a");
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
