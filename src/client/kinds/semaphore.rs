//! At most N holders at the same time. Each permit is an ordinary lock, so all guarantees of a lock apply to
//! it.
//!
//! `acquire` takes these steps:
//!
//! 1. **Try.** It tries one permit. If this fails, it asks the nodes which permits are free, and tries those.
//!    While permits are free, the callers of one client do not wait for each other.
//! 2. **Wait in the local queue.** If all permits are held, only one caller of each client waits at the
//!    nodes.
//! 3. **Wait for all permits at once,** with a claim for each, and keep the first one. The next local caller
//!    continues the other claims. So a job does not cost N new claims, and permits that become free together
//!    are acquired together. The last caller rolls them back. The claims poll at the same moments, so the
//!    task of a node sends their commands in one call.

use std::sync::Arc;

use futures::future::{FutureExt, join_all};
use futures::stream::{FuturesUnordered, StreamExt};

use crate::client::call::Call;
use crate::client::cause::Cause;
use crate::client::claim::CheckedLock;
use crate::client::claim::won::WonLock;
use crate::client::kinds::mutex::{Turn, Waiting, claim, enter_if_free, wait_for_cause};
use crate::client::lanes::PermitClaims;
use crate::client::queue::Position;
use crate::client::request::LockRequest;
use crate::error::{AcquireError, Held};
use crate::node::backend::Observed;
use crate::protocol::claim::retry::AcquireDeadline;
use crate::protocol::round::Round;
use crate::protocol::settings::MAX_PERMITS;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Command, Key};
use crate::system::sync::lock;

/// If the nodes show free permits, but another client is faster, the call tries again. In a burst, fewer
/// permits are free each time, so that ends by itself. After this many tries without such progress, the call
/// treats all permits as held.
const MAX_TRIES: usize = 8;

const PREFIX: &[u8] = b"semaphore:";

#[derive(Clone)]
pub(crate) struct Permits {
    pub(crate) name: Arc<[u8]>,
    pub(crate) count: usize,
}

impl Permits {
    /// The name of the lock of a permit. The number comes last, so two semaphores never have the same lock.
    pub(crate) fn resource(&self, permit: &str) -> Vec<u8> {
        [PREFIX, &*self.name, b":", permit.as_bytes()].concat()
    }

    /// Returns whether a permit of some semaphore has the lock with this name.
    pub(crate) fn is_resource(resource: &[u8]) -> bool {
        let Some(rest) = resource.strip_prefix(PREFIX) else { return false };
        let Some(colon @ 1..) = rest.iter().rposition(|byte| *byte == b':') else { return false };
        (1..=MAX_PERMITS).any(|number| number.to_string().as_bytes() == &rest[colon + 1..])
    }

    /// Returns the lock of a permit, with the settings of `all`. `index` begins at 0.
    pub(crate) fn lock(&self, namespace: &str, all: &CheckedLock, index: usize) -> CheckedLock {
        CheckedLock { key: Key::of_lock(namespace, &self.resource(&(index + 1).to_string())), ..all.clone() }
    }

    fn locks(&self, call: &Call) -> impl Iterator<Item = CheckedLock> {
        (0..self.count).map(|index| self.lock(&call.request.namespace, &call.lock, index))
    }

    pub(crate) async fn acquire(self, call: Arc<Call>) -> Result<WonLock, AcquireError> {
        let (queues, key, max_waiters) =
            (&call.request.client.permits, &call.lock.key, call.request.max_waiters);
        call.observe(|| Observed::Permits(self.count));
        call.observe(|| Observed::WaitsFor(key));
        // A caller that tries a permit needs round trips, and one that finds none to try does not. So it
        // takes its place first.
        let mut waiter = Waiter { call: &call, position: call.join(queues, key), claims: None };
        let mut failure = None;
        if !queues.is_taken(key) {
            match self.try_permits(&call).await {
                Ok(won) => return Ok(won),
                Err(error) => failure = error,
            }
        }
        if max_waiters == 0 {
            let error = match failure {
                None | Some(AcquireError::Held(_)) => why_none_is_free(&call, self.local_causes(&call).await),
                Some(error) => error,
            };
            return Err(if is_held(&error) { AcquireError::Full { max_waiters } } else { error });
        }
        // The caller whose turn it is waits, too, so one caller less can wait for its turn.
        let why = || self.why(&call, failure.as_ref());
        call.wait_for_turn(&mut waiter.position, max_waiters - 1, why).await?;
        let since = call.begin_turn(&waiter.position);
        let claims = match waiter.position.with_queue(|queue| queue.shared.take()) {
            Some(claims) if claims.serve(&call, self.count) => claims.continued(&call.request, since),
            other_claims => {
                // What they have seen ends with them.
                if other_claims.is_some() {
                    failure = self.why(&call, failure.as_ref());
                }
                drop(other_claims);
                PermitClaims::begin(&call.request, self.locks(&call).collect(), since)
            }
        };
        let claims = waiter.claims.insert(claims);
        while let Some((index, result)) =
            call.wait(|| self.why(&call, failure.as_ref()), claims.running.next()).await?
        {
            match result {
                // The permit has expired before a caller polled its claim.
                Err(AcquireError::TooLate(_)) => claims.start(&call.request, index, since, false),
                Err(error) => {
                    claims.ended.push(index);
                    failure = Some(error);
                }
                Ok(won) => {
                    claims.ended.push(index);
                    waiter.position.with_queue(|queue| queue.turns.end_turn(call.now()));
                    return Ok(won);
                }
            }
        }
        Err(failure.expect("each claim has failed"))
    }

    pub(crate) async fn try_acquire(self, call: Arc<Call>) -> Result<WonLock, AcquireError> {
        call.observe(|| Observed::Permits(self.count));
        loop {
            let has_tried = match self.try_permits(&call).await {
                Err(None) => false,
                Err(Some(AcquireError::Held(_))) => true,
                Err(Some(error)) => return Err(error),
                Ok(won) => return Ok(won),
            };
            let causes = self.local_causes(&call).await;
            // Callers that give up before a slow quorum answers have shown nothing about their permits.
            if has_tried || causes.len() == self.count {
                return Err(why_none_is_free(&call, causes));
            }
        }
    }

    /// Tries free permits until it has one, or until all are held. Fails with `None` if there was no permit
    /// to try.
    async fn try_permits(&self, call: &Call) -> Result<WonLock, Option<AcquireError>> {
        let LockRequest { client, namespace, .. } = &*call.request;
        let is_try = call.deadline == AcquireDeadline::Once;
        let enter = |permit: CheckedLock| {
            // As for a mutex, only `try_acquire` overtakes a client that was just notified.
            let position =
                if is_try { client.locks.try_enter(&permit.key) } else { enter_if_free(call, &permit) };
            Some((permit, position?))
        };
        // Random, because clients would otherwise compete for the same permit.
        let random_below =
            |count: usize| (client.context.entropy.draw().jitter % count.max(1) as u64) as usize;
        let first = random_below(self.count);
        let mut permits =
            (first..self.count).chain(0..first).map(|index| self.lock(namespace, &call.lock, index));
        let (mut next, mut failure) = (permits.find_map(enter), None);
        let (mut tried, mut fewest_free, mut tries_left) = (Vec::new(), usize::MAX, MAX_TRIES);
        while let Some((permit, position)) = next.take() {
            match claim(call, &permit, AcquireDeadline::OnceUntil(call.ends_at()), position).await {
                Err(held @ AcquireError::Held(_)) => failure = Some(held),
                result => return result.map_err(Some),
            }
            tried.push(permit.key);
            // A permit that a dead key blocks has no holder, so it always looks free.
            let others = self.locks(call).filter(|CheckedLock { key, .. }| {
                !client.locks.is_taken(key) && tried.iter().filter(|other| *other == key).count() < 2
            });
            let mut free = find_free(call, others).await;
            tries_left -= usize::from(free.len() >= fewest_free);
            fewest_free = fewest_free.min(free.len());
            if tries_left > 0 {
                let first = random_below(free.len());
                free.rotate_left(first);
                next = free.into_iter().find_map(enter);
            }
        }
        Err(failure)
    }

    /// Returns what the local callers see, for each permit that has one.
    async fn local_causes(&self, call: &Call) -> Vec<Cause> {
        let permits: Vec<_> = self.locks(call).collect();
        let causes = permits.iter().map(|permit| wait_for_cause(call, permit, call.ends_at()));
        join_all(causes).await.into_iter().flatten().collect()
    }

    /// Returns what the local callers of the permits see now, or else what this call has seen `last`. A
    /// refusal stays, because its claim has ended.
    fn why(&self, call: &Call, last: Option<&AcquireError>) -> Option<AcquireError> {
        let causes = self.locks(call).filter_map(|permit| call.request.client.locks.cause(&permit.key));
        match last {
            Some(AcquireError::Refused(_)) => last.map(AcquireError::duplicate),
            _ => most_telling(call, causes).or_else(|| last.map(AcquireError::duplicate)),
        }
    }
}

/// Asks about all these permits at the same time, so each node gets one call. Returns those without a key on
/// a majority, and those whose state is unknown: an attempt then shows the reason.
async fn find_free(call: &Call, permits: impl Iterator<Item = CheckedLock>) -> Vec<CheckedLock> {
    let context = &call.request.client.context;
    let asked = permits.map(|permit| async move {
        let CheckedLock { key, config, .. } = &permit;
        let is_taken =
            |round: &Round| round.count(|answer| *answer == Answer::Foreign) >= config.quorum.majority();
        let is_free =
            |round: &Round| round.count(|answer| *answer == Answer::Missing) >= config.quorum.majority();
        let is_known = |round: &Round| is_taken(round) || is_free(round) || round.is_complete();
        let round = context.ask_until(config, |_| Command::Exists { key: key.clone() }, is_known).await;
        (!is_taken(&round)).then_some(permit)
    });
    call.wait(|| None, join_all(asked)).await.into_iter().flatten().flatten().collect()
}

/// A call in the local queue of a semaphore.
struct Waiter<'a> {
    call: &'a Call,
    position: Position<Option<PermitClaims>>,
    /// `Some` during its turn.
    claims: Option<PermitClaims>,
}

/// The next caller continues the claims. But they may have won permits, so they end if a caller sleeps.
impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if self.call.is_asleep() {
            self.claims = None;
        } else if self.claims.is_none() {
            return;
        }
        let _ended =
            self.position.with_queue(|queue| std::mem::replace(&mut queue.shared, self.claims.take()));
    }
}

impl PermitClaims {
    fn begin(request: &Arc<LockRequest>, permits: Vec<CheckedLock>, since: Instant) -> Self {
        let (group, began) = (request.group.clone(), request.now());
        let claims =
            PermitClaims { permits, group, began, running: FuturesUnordered::new(), ended: Vec::new() };
        (0..claims.permits.len()).for_each(|index| claims.start(request, index, since, true));
        claims
    }

    /// Returns whether the claims have the settings of this call.
    fn serve(&self, call: &Call, count: usize) -> bool {
        let CheckedLock { signature, config, .. } = &self.permits[0];
        (self.permits.len(), &self.group, signature, config)
            == (count, &call.request.group, &call.lock.signature, &call.lock.config)
    }

    /// The place in the wait lists belonged to the former caller. Changing it costs a command for each permit
    /// of another client. Without that, this client would get all of them before a client that has waited
    /// longer than this caller.
    fn continued(mut self, request: &Arc<LockRequest>, since: Instant) -> Self {
        let waiting: Vec<_> = {
            let waiting = lock(&request.client.claims.waiting);
            self.permits.iter().filter_map(|permit| waiting.get(&permit.key)?.upgrade()).collect()
        };
        waiting.iter().for_each(|claim| claim.requeue(since));
        std::mem::take(&mut self.ended)
            .into_iter()
            .for_each(|index| self.start(request, index, since, false));
        self
    }

    /// The claim serves several calls, so it has no deadline.
    fn start(&self, request: &Arc<LockRequest>, index: usize, waits_since: Instant, is_held: bool) {
        let (request, permit) = (request.clone(), self.permits[index].clone());
        let waits = Waiting::ForPermit { polls_from: self.began };
        let claim = async move {
            let client = &request.client;
            let turn = match client.locks.try_enter(&permit.key) {
                Some(position) => Turn { position, waits_since, is_held, waits },
                // A caller of this client holds the permit, and hands it over.
                None => {
                    let mut position =
                        client.locks.join(&permit.key, client.claims.next_number(), request.now());
                    position.wait_for_turn(usize::MAX).await.expect("there is no limit");
                    Turn { position, waits_since, is_held: false, waits }
                }
            };
            turn.claim(&request, &permit, AcquireDeadline::Until(Instant::NEVER), None).await
        };
        self.running.push(Box::pin(claim.map(move |result| (index, result))));
    }
}

fn is_held(error: &AcquireError) -> bool {
    matches!(error, AcquireError::Held(_))
}

/// Other local callers hold the permits that a try has skipped, or ask for them. "All permits are held" is
/// only true if none of these callers sees another problem.
fn why_none_is_free(call: &Call, causes: Vec<Cause>) -> AcquireError {
    most_telling(call, causes).unwrap_or_else(|| AcquireError::Held(Box::new(Held::locally(&call.lock.key))))
}

/// Prefers a problem to a held permit, and the replies of the nodes to a local holder.
fn most_telling(call: &Call, causes: impl IntoIterator<Item = Cause>) -> Option<AcquireError> {
    let errors = causes.into_iter().map(|cause| cause.into_error(&call.lock.key, call.now()));
    errors.min_by_key(|error| (is_held(error), error.report().is_none()))
}
