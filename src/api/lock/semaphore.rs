//! At most N holders at the same time. Each permit is an ordinary lock, so all guarantees of a lock apply to it.
//!
//! `acquire` takes these steps:
//!
//! 1. **Try.** It tries one permit. If this fails, it asks the nodes which permits are free, and tries those. While permits are free, the callers of
//!    one client do not wait for each other.
//! 2. **Wait in the local queue.** If all permits are held, only one caller of each client waits at the nodes.
//! 3. **Wait for all permits at once,** with a claim for each, and keep the first one. The next local caller continues the other claims. So
//!    a job does not cost N new claims, and permits that become free together are acquired together. The last caller rolls them back.

use std::fmt;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, join_all, maybe_done};
use futures::stream::{FuturesUnordered, StreamExt};

use crate::api::lock::guard::Guard;
use crate::api::lock::inspect::{Inspection, Question};
use crate::api::lock::kind::Kind;
use crate::client::Client;
use crate::client::cause::Cause;
use crate::client::claim::{ActiveClaim, CheckedLock};
use crate::client::kinds::mutex::{WonLock, unless_held};
use crate::client::queue::QueuePosition;
use crate::client::request::LockRequest;
use crate::clock::sleep_until;
use crate::error::{AcquireError, Held, InspectError, SettingsError};
use crate::protocol::claim::holder::HolderStatus;
use crate::protocol::claim::retry::AcquireDeadline;
use crate::protocol::round::Round;
use crate::protocol::settings::{check_permits, check_resource};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Command, Key};
use crate::sync::lock;

/// If the nodes show a free permit, but another client is faster, the call tries the next one. After this many tries, it treats all permits as held.
const MOST_TRIES: usize = 8;

/// After a failed try, a caller that can wait asks about this number of permits. If all are held, it waits, which also finds free ones.
/// Otherwise, a burst of N callers would send N² commands.
const SAMPLE_SIZE: usize = 16;

/// Lets at most N clients work at the same time, over all machines. Created by [`Redlock::semaphore`](crate::Redlock::semaphore).
///
/// Each permit is an ordinary lock: it is renewed until its guard is dropped, and its holder is told if it is lost. If a holder dies, its permit is free
/// again after the ttl. There is nothing to create first, and no count that can become wrong.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let redlock = redlock_quorum::testing::MemoryNodes::new(3).redlock();
/// # async fn export() {}
/// let exports = redlock.semaphore("exports", 3);
/// exports.run(async |_permit| export().await).await?; // waits while three exports are running
/// # Ok(())
/// # }
/// ```
///
/// * [`acquire`](Semaphore::acquire) usually takes one round trip if a permit is free. `Held` means that all permits were held until the
///   timeout.
/// * A waiting client can get two permits that become free at the same moment. It returns one of them at once, but
///   [`try_acquire`](Semaphore::try_acquire) can return `None` in this moment.
/// * With [`max_waiters(0)`](Semaphore::max_waiters), `acquire` fails at once with `Full` if all permits are held.
/// * [`inspect`](Semaphore::inspect) returns a state for each permit.
/// * [`force_release`](Semaphore::force_release) deletes **all** permits. To free only one, delete its lock: the second permit of `exports`
///   is the mutex `semaphore:exports:2`.
///
/// # How many permits?
///
/// **Use the same number in all clients.** If the numbers differ, the largest one is the limit for all clients. To reduce it, restart the clients with the
/// new number: it is the limit when the last client with the old number has ended.
///
/// A semaphore has at most 256 permits, because a waiting client asks about each permit for each of its waiters, and about
/// once per second. With more than 16 permits, contended jobs should therefore take a second or longer. Waiters cost least if they use the same settings, including the [`metadata`](Semaphore::metadata).
///
/// Permits have no fencing token.
#[derive(Clone)]
pub struct Semaphore {
    name: Vec<u8>,
    permits: usize,
    /// The settings of all permits. No client locks its resource, `semaphore:NAME:*`: it only names the local queue.
    request: Arc<LockRequest>,
}

impl Kind for Semaphore {
    type State = Vec<Inspection>;

    fn edit(self, change: impl Fn(&mut LockRequest)) -> Self {
        Semaphore { request: self.request.with(change), ..self }
    }

    async fn wait(&self) -> Result<Guard, AcquireError> {
        let all = self.check()?;
        let deadline = self.request.deadline()?;
        let acquired = self.request.call(&all.key, self.acquire_permit(&all, deadline));
        acquired.await.map(Guard::new).map_err(|error| match error {
            AcquireError::Held(last) => {
                AcquireError::Held(Box::new(Held::all_permits(self.permits, &all.key, &last)))
            }
            error => error,
        })
    }

    async fn try_now(&self) -> Result<Option<Guard>, AcquireError> {
        let all = self.check()?;
        let tried = async {
            loop {
                let has_tried = match self.try_permits(&all, AcquireDeadline::Once).await {
                    Err(None) => false,
                    Err(Some(AcquireError::Held(_))) => true,
                    Err(Some(error)) => return Err(error),
                    Ok(hold) => return Ok(hold),
                };
                let causes = self.local_causes(&all, Instant::NEVER).await;
                // Callers that give up before a slow quorum answers have shown nothing about their permits.
                if has_tried || causes.len() == self.permits {
                    return Err(self.why_none_is_free(&all, causes));
                }
            }
        };
        Ok(unless_held(self.request.call(&all.key, tried).await)?.map(Guard::new))
    }

    async fn ask(&self, question: Question) -> Result<Vec<Inspection>, InspectError> {
        question.ask_each(&self.request.client, &self.permits(&self.check()?)).await
    }
}

impl Semaphore {
    pub(crate) fn new(client: &Arc<Client>, namespace: &Arc<str>, name: &[u8], permits: usize) -> Self {
        let request = LockRequest::new(client, namespace, &resource(name, "*"));
        Semaphore {
            name: name.to_vec(),
            permits,
            request: request.with(|request| request.group = "semaphore".into()),
        }
    }

    fn check(&self) -> Result<CheckedLock, SettingsError> {
        check_permits(self.permits)?;
        check_resource(&self.name)?;
        self.request.check()
    }

    /// Returns the lock of a permit. `index` begins at 0.
    fn permit(&self, all: &CheckedLock, index: usize) -> CheckedLock {
        let resource = resource(&self.name, &(index + 1).to_string());
        CheckedLock { key: Key::of_lock(&self.request.namespace, &resource), ..all.clone() }
    }

    fn permits(&self, all: &CheckedLock) -> Vec<CheckedLock> {
        (0..self.permits).map(|index| self.permit(all, index)).collect()
    }

    async fn acquire_permit(
        &self,
        all: &CheckedLock,
        deadline: AcquireDeadline,
    ) -> Result<WonLock, AcquireError> {
        let (request, max_waiters) = (&self.request, self.request.max_waiters);
        // A caller that tries a permit needs round trips, and one that finds none to try does not. This second queue lets them
        // enter the local queue in the order of their calls. The first poll takes the place.
        let arrivals = Key::of_lock(&request.namespace, &resource(&self.name, "+"));
        let mut arrival = pin!(maybe_done(request.wait_for_turn(&arrivals, usize::MAX)));
        arrival.as_mut().now_or_never();
        let mut waiter = Waiter { semaphore: self, all, deadline, failure: None };
        if !request.client.queue.is_taken(&all.key) {
            match self.try_permits(all, AcquireDeadline::OnceUntil(deadline.ends_at())).await {
                Ok(hold) => return Ok(hold),
                Err(failure) => waiter.failure = failure,
            }
        }
        if max_waiters == 0 {
            let error = match waiter.failure {
                None | Some(AcquireError::Held(_)) => {
                    self.why_none_is_free(all, self.local_causes(all, deadline.ends_at()).await)
                }
                Some(error) => error,
            };
            return Err(if is_held(&error) { AcquireError::Full { max_waiters } } else { error });
        }
        if let Some(AcquireError::NotReady { ready_in, .. }) = waiter.failure {
            waiter.deadline.extend_for_restarts(ready_in);
        }
        let turn = async {
            arrival.as_mut().await;
            drop(arrival.take_output());
            // The caller whose turn it is waits, too, so one caller less can wait for its turn.
            request.wait_for_turn(&all.key, max_waiters - 1).await
        };
        let turn = waiter.until_deadline(turn).await??;
        waiter.wait_for_permits(turn).await
    }

    /// Tries free permits until it has one, or until all are held. Fails with `None` if there was no permit to try.
    async fn try_permits(
        &self,
        all: &CheckedLock,
        deadline: AcquireDeadline,
    ) -> Result<WonLock, Option<AcquireError>> {
        // Clients begin with different permits. Otherwise, they would all compete for the first one.
        let begin = self.request.client.context.entropy.draw().jitter % self.permits as u64;
        let begin = usize::try_from(begin).expect("less than the number of permits");
        let permits = || (begin..self.permits).chain(0..begin).map(|index| self.permit(all, index));
        let enter = |permit: CheckedLock| {
            let position = self.request.client.queue.try_enter(&permit.key)?;
            // As for a mutex, only `try_acquire` overtakes a client that was just notified.
            let may_try = deadline == AcquireDeadline::Once || !position.yields_first();
            may_try.then_some((permit, position))
        };
        let can_wait = deadline != AcquireDeadline::Once && self.request.max_waiters == usize::MAX;
        let sample_size = if can_wait { SAMPLE_SIZE } else { self.permits };
        let (mut next, mut failure) = (permits().find_map(enter), None);
        let mut tried = Vec::new();
        for tries in 1..=MOST_TRIES {
            let Some((permit, position)) = next.take() else { break };
            match self.request.claim(&permit, deadline, position).await {
                Err(held @ AcquireError::Held(_)) => failure = Some(held),
                result => return result.map_err(Some),
            }
            tried.push(permit.key);
            if tries < MOST_TRIES {
                // A permit that a dead key blocks has no holder, so it always looks free.
                let others = permits().filter(|CheckedLock { key, .. }| {
                    !self.request.client.queue.is_taken(key)
                        && tried.iter().filter(|other| *other == key).count() < 2
                });
                next = self.find_free(others.take(sample_size), deadline).await.into_iter().find_map(enter);
            }
        }
        Err(failure)
    }

    /// Returns what the local callers see, for each permit that has one.
    async fn local_causes(&self, all: &CheckedLock, deadline: Instant) -> Vec<Cause> {
        let permits = self.permits(all);
        let causes = permits.iter().map(|permit| self.request.wait_for_cause(permit, deadline));
        join_all(causes).await.into_iter().flatten().collect()
    }

    /// Other local callers hold the permits that a try has skipped, or ask for them. "All permits are held" is only true if none of
    /// these callers sees another problem.
    fn why_none_is_free(&self, all: &CheckedLock, causes: Vec<Cause>) -> AcquireError {
        let errors = causes.into_iter().map(|cause| cause.into_error(&all.key, self.request.now()));
        most_telling(errors).unwrap_or_else(|| AcquireError::Held(Box::new(Held::locally(&all.key))))
    }

    /// Asks the nodes about these permits at the same time. Returns those that no client holds, and those whose state is unknown: an attempt then shows the
    /// reason.
    async fn find_free(
        &self,
        permits: impl Iterator<Item = CheckedLock>,
        deadline: AcquireDeadline,
    ) -> Vec<CheckedLock> {
        let context = &self.request.client.context;
        let asked = permits.map(|permit| async move {
            let CheckedLock { key, config, .. } = &permit;
            let status = |round: &Round| HolderStatus::of(round, config.quorum);
            let question = |_| Command::Inspect { key: key.clone() };
            let is_known = |round: &Round| status(round) != HolderStatus::Pending;
            let round = context.ask_until(config, question, is_known).await;
            (!matches!(status(&round), HolderStatus::Held { .. })).then_some(permit)
        });
        tokio::select! {
            biased;
            free = join_all(asked) => free.into_iter().flatten().collect(),
            () = sleep_until(&*context.clock, deadline.ends_at()) => Vec::new(),
        }
    }
}

/// A call that waits for a permit.
struct Waiter<'a> {
    semaphore: &'a Semaphore,
    all: &'a CheckedLock,
    deadline: AcquireDeadline,
    /// What this call has seen last.
    failure: Option<AcquireError>,
}

impl Waiter<'_> {
    /// The claims serve several callers, so they have no deadline of their own.
    async fn until_deadline<T>(&mut self, future: impl Future<Output = T>) -> Result<T, AcquireError> {
        let (request, mut future) = (&self.semaphore.request, pin!(future));
        loop {
            let end = self.deadline.ends_at();
            tokio::select! {
                biased;
                () = sleep_until(&*request.client.context.clock, end) => self.update_failure(),
                output = &mut future => return Ok(output),
            }
            if let Some(AcquireError::NotReady { .. }) = self.failure {
                self.deadline.extend_for_restarts(Duration::MAX);
            }
            if self.deadline.ends_at() == end {
                let no_answer = || Cause::no_answer(&self.all.config, end).into_error(&self.all.key, end);
                return Err(self.failure.take().unwrap_or_else(no_answer));
            }
        }
    }

    /// Reads what the local callers of the permits see now. A refusal stays, because its claim has ended.
    fn update_failure(&mut self) {
        let Waiter { semaphore, all, .. } = *self;
        let LockRequest { client, .. } = &*semaphore.request;
        let causes = semaphore.permits(all).into_iter().filter_map(|permit| client.queue.cause(&permit.key));
        let seen = most_telling(causes.map(|cause| cause.into_error(&all.key, semaphore.request.now())));
        if seen.is_some() && !matches!(self.failure, Some(AcquireError::Refused(_))) {
            self.failure = seen;
        }
    }

    async fn wait_for_permits(mut self, position: QueuePosition) -> Result<WonLock, AcquireError> {
        let mut turn = Turn { claims: position.inherit(), position };
        if turn.claims.as_ref().is_some_and(|claims| !claims.serve(self.semaphore, self.all)) {
            self.update_failure();
            turn.claims = None;
        }
        let claims = turn.claims.get_or_insert_with(|| Box::new(Claims::new(self.semaphore, self.all)));
        claims.begin_turn();
        loop {
            let next = self.until_deadline(claims.running.next()).await?;
            let Some((index, result)) = next else {
                return Err(self.failure.expect("each claim has failed"));
            };
            match result {
                // The permit has expired while no caller polled its claim.
                Err(AcquireError::TooLate(_)) => claims.start(index, false),
                result => {
                    claims.ended.push(index);
                    match result {
                        Ok(hold) => return Ok(hold),
                        Err(error) => self.failure = Some(error),
                    }
                }
            }
        }
    }
}

/// The turn of a caller to poll the claims. However it ends, the next caller continues them.
struct Turn {
    position: QueuePosition,
    claims: Option<Box<Claims>>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(claims) = self.claims.take() {
            self.position.leave_for_next(claims);
        }
    }
}

/// A claim for each permit. A drop rolls them back.
struct Claims {
    semaphore: Semaphore,
    permits: Vec<CheckedLock>,
    /// Each returns the index of its permit.
    running: FuturesUnordered<BoxFuture<'static, (usize, Result<WonLock, AcquireError>)>>,
    ended: Vec<usize>,
}

impl Claims {
    fn new(semaphore: &Semaphore, all: &CheckedLock) -> Self {
        let (running, permits) = (FuturesUnordered::new(), semaphore.permits(all));
        let claims = Claims { semaphore: semaphore.clone(), permits, running, ended: Vec::new() };
        (0..semaphore.permits).for_each(|index| claims.start(index, true));
        claims
    }

    /// Returns whether the claims have the settings of this caller.
    fn serve(&self, semaphore: &Semaphore, all: &CheckedLock) -> bool {
        let CheckedLock { signature, config, .. } = &self.permits[0];
        (self.permits.len(), &self.semaphore.request.group, signature, config)
            == (semaphore.permits, &semaphore.request.group, &all.signature, &all.config)
    }

    /// The place in the wait lists belonged to the former caller. Giving it up costs a command for each permit of another client. Without
    /// that, this client would get all of them before a client that has waited longer than this caller.
    fn begin_turn(&mut self) {
        let waiting: Vec<_> = {
            let waiting = lock(&self.semaphore.request.client.claims.waiting);
            self.permits.iter().filter_map(|permit| waiting.get(&permit.key)?.upgrade()).collect()
        };
        waiting.iter().for_each(ActiveClaim::requeue);
        std::mem::take(&mut self.ended).into_iter().for_each(|index| self.start(index, false));
    }

    /// If the permit `is_held`, an attempt would fail, so the claim begins by joining the wait lists.
    fn start(&self, index: usize, is_held: bool) {
        let (request, permit) = (self.semaphore.request.clone(), self.permits[index].clone());
        let claim = async move {
            let position = match request.client.queue.try_enter(&permit.key) {
                Some(position) if is_held => position.behind_others(),
                Some(position) => position,
                // A caller of this client holds the permit, and hands it over.
                None => request.wait_for_turn(&permit.key, usize::MAX).await?,
            };
            request.claim(&permit, AcquireDeadline::Until(Instant::NEVER), position).await
        };
        self.running.push(Box::pin(claim.map(move |result| (index, result))));
    }
}

fn is_held(error: &AcquireError) -> bool {
    matches!(error, AcquireError::Held(_))
}

/// Prefers a problem to a held permit, and the replies of the nodes to a local holder.
fn most_telling(errors: impl Iterator<Item = AcquireError>) -> Option<AcquireError> {
    errors.min_by_key(|error| (is_held(error), error.report().is_none()))
}

/// The name of the lock of a permit. The number comes last, so two semaphores never have the same lock.
fn resource(name: &[u8], permit: &str) -> Vec<u8> {
    [b"semaphore:", name, b":", permit.as_bytes()].concat()
}

impl fmt::Debug for Semaphore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Semaphore({:?}, {} permits)", self.request.key(), self.permits)
    }
}
