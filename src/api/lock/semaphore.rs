//! At most N holders at the same time. Each permit is an ordinary lock, so all guarantees of a lock apply to it.
//!
//! `acquire` takes these steps:
//!
//! 1. **Try.** It tries one permit. If this fails, it asks the nodes which permits are free, and tries those. While permits are free, the callers of
//!    one client do not wait for each other.
//! 2. **Wait in the local queue.** If all permits are held, only one caller of each client waits at the nodes.
//! 3. **Wait for all permits at once,** and keep the first one. If two permits become free at the same moment, the client can get both, and returns
//!    one of them at once.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{FutureExt, join_all, maybe_done};
use futures::stream::{FuturesUnordered, StreamExt};

use crate::api::lock::guard::Guard;
use crate::api::lock::inspect::{Inspection, Question};
use crate::api::lock::kind::Kind;
use crate::client::Client;
use crate::client::acquire::{Hold, unless_held};
use crate::client::active_claim::CheckedLock;
use crate::client::request::LockRequest;
use crate::clock::sleep_until;
use crate::error::{AcquireError, Held, InspectError, SettingsError};
use crate::protocol::claim::holder::HolderStatus;
use crate::protocol::claim::retry::AcquireDeadline;
use crate::protocol::round::Round;
use crate::protocol::settings::{check_permits, check_resource};
use crate::protocol::wire::{Command, Key};

/// If the nodes show a free permit, but another client is faster, the call tries the next one. After this many tries, it treats all permits as held.
const MOST_TRIES: usize = 8;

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
/// * [`inspect`](Semaphore::inspect) returns a state for each permit.
/// * [`force_release`](Semaphore::force_release) deletes **all** permits. To free only one, delete its lock: the second permit of `exports`
///   is the mutex `semaphore:exports:2`.
///
/// # How many permits?
///
/// **Use the same number in all clients.** If the numbers differ, the largest one is the limit for all clients. To reduce it, restart the clients with the
/// new number: it is the limit when the last client with the old number has ended.
///
/// Up to 16 permits work well for jobs of any length. With more permits, jobs should take a second or longer, because each waiting client asks about all
/// permits about once per second.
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
        let acquired = self.request.call(&all.key, async {
            let (permits, max_waiters) = (self.permits(&all), self.request.max_waiters);
            // A caller that tries a permit needs round trips, and one that finds none to try does not. This second queue lets them
            // enter the local queue in the order of their calls. The first poll takes the place.
            let arrivals = Key::of_lock(&self.request.namespace, &resource(&self.name, "+"));
            let mut arrival =
                pin!(maybe_done(self.request.wait_for_turn(&arrivals, usize::MAX, deadline.ends_at())));
            arrival.as_mut().now_or_never();
            let tried = if self.request.client.queue.is_taken(&all.key) {
                Err(all_held(&all))
            } else {
                self.try_permits(&all, &permits, AcquireDeadline::OnceUntil(deadline.ends_at())).await
            };
            let is_in_time = self.request.client.context.clock.now() < deadline.ends_at();
            match tried {
                Err(AcquireError::Held(_)) if max_waiters == 0 => {
                    return Err(AcquireError::Full { max_waiters });
                }
                Err(_) if max_waiters > 0 && is_in_time => {}
                result => return result,
            }
            arrival.as_mut().await;
            drop(arrival.take_output());
            // The caller whose turn it is waits, too, so one caller less can wait for its turn.
            let _turn = self.request.wait_for_turn(&all.key, max_waiters - 1, deadline.ends_at()).await?;
            self.wait_for_permits(&permits, deadline).await
        });
        acquired.await.map(Guard::new).map_err(|error| match error {
            AcquireError::Held(last) => {
                AcquireError::Held(Box::new(Held::all_permits(self.permits, &all.key, &last)))
            }
            error => error,
        })
    }

    async fn try_now(&self) -> Result<Option<Guard>, AcquireError> {
        let all = self.check()?;
        let permits = self.permits(&all);
        let tried = self.try_permits(&all, &permits, AcquireDeadline::Once);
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

    /// Returns the lock of each permit.
    fn permits(&self, all: &CheckedLock) -> Vec<CheckedLock> {
        let key =
            |number: usize| Key::of_lock(&self.request.namespace, &resource(&self.name, &number.to_string()));
        (1..=self.permits).map(|number| CheckedLock { key: key(number), ..all.clone() }).collect()
    }

    /// Tries free permits until it has one, or until all are held.
    async fn try_permits(
        &self,
        all: &CheckedLock,
        permits: &[CheckedLock],
        deadline: AcquireDeadline,
    ) -> Result<Hold, AcquireError> {
        // Clients begin with different permits. Otherwise, they would all compete for the first one.
        let begin = self.request.client.context.entropy.draw().jitter % permits.len() as u64;
        let (later, first) =
            permits.split_at(usize::try_from(begin).expect("less than the number of permits"));
        let permits: Vec<&CheckedLock> = first.iter().chain(later).collect();
        let mut free = permits.clone();
        for _ in 0..MOST_TRIES {
            let next = free.iter().find_map(|permit| {
                let position = self.request.client.queue.try_enter(&permit.key)?;
                // As for a mutex, only `try_acquire` overtakes a client that was just notified.
                let may_try = deadline == AcquireDeadline::Once || !position.yields_first();
                may_try.then_some((permit, position))
            });
            let Some((permit, position)) = next else { break };
            match self.request.claim(permit, deadline, position).await {
                Err(AcquireError::Held(_)) => {}
                result => return result,
            }
            free = self.find_free(&permits, deadline).await;
        }
        Err(all_held(all))
    }

    /// Asks the nodes about all permits at the same time. Returns those that no client holds, and those whose state is unknown: an attempt then shows the
    /// reason.
    async fn find_free<'a>(
        &self,
        permits: &[&'a CheckedLock],
        deadline: AcquireDeadline,
    ) -> Vec<&'a CheckedLock> {
        let context = &self.request.client.context;
        let asked = permits.iter().filter(|permit| !self.request.client.queue.is_taken(&permit.key)).map(
            |permit| async move {
                let CheckedLock { key, config, .. } = permit;
                let status = |round: &Round| HolderStatus::of(round, config.quorum);
                let question = |_| Command::Inspect { key: key.clone() };
                let is_known = |round: &Round| status(round) != HolderStatus::Pending;
                let round = context.ask_until(config, question, is_known).await;
                (!matches!(status(&round), HolderStatus::Held { .. })).then_some(*permit)
            },
        );
        tokio::select! {
            biased;
            free = join_all(asked) => free.into_iter().flatten().collect(),
            () = sleep_until(&*context.clock, deadline.ends_at()) => Vec::new(),
        }
    }

    /// Waits for all permits at the same time, and keeps the first one. The other claims are dropped, which rolls them back.
    async fn wait_for_permits(
        &self,
        permits: &[CheckedLock],
        deadline: AcquireDeadline,
    ) -> Result<Hold, AcquireError> {
        let mut waits: FuturesUnordered<_> =
            permits.iter().map(|permit| self.wait_for_permit(permit, deadline)).collect();
        let mut reason: Option<AcquireError> = None;
        while let Some(result) = waits.next().await {
            let error = match result {
                Ok(hold) => return Ok(hold),
                Err(error) => error,
            };
            // The answer "all permits are held" is only true if no permit has another problem.
            if reason.as_ref().is_none_or(|known| matches!(known, AcquireError::Held(_))) {
                reason = Some(error);
            }
        }
        Err(reason.expect("at least one permit"))
    }

    async fn wait_for_permit(
        &self,
        permit: &CheckedLock,
        deadline: AcquireDeadline,
    ) -> Result<Hold, AcquireError> {
        let position = match self.request.client.queue.try_enter(&permit.key) {
            Some(position) => position.behind_others(),
            // A caller of this client holds the permit, and hands it over.
            None => self.request.wait_for_turn(&permit.key, usize::MAX, deadline.ends_at()).await?,
        };
        self.request.claim(permit, deadline, position).await
    }
}

fn all_held(all: &CheckedLock) -> AcquireError {
    AcquireError::Held(Box::new(Held::locally(&all.key)))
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
