//! Locks several resources together. A set consists of ordinary locks, one for each resource.
//!
//! **No deadlock.** All clients use the same order, the order of the names. While a client waits for a lock,
//! it only holds locks that come before this one. So clients cannot wait for each other in a circle. Each
//! wait is like the wait for an ordinary lock: the client that has waited longest is notified.
//!
//! **One of several tries succeeds.** `try_acquire` acquires one lock after the other, in the same order.
//! Let X be the last lock in this order at which any client fails. The client that holds X already has all
//! locks of its set that come before X. No client fails at a lock after X. So this client gets its whole set.

use std::fmt;
use std::pin::pin;

use futures::future::{Either, join_all, select};

use crate::api::lock::guard::Guard;
use crate::api::lock::inspect::{Inspection, Question};
use crate::api::lock::kind::Kind;
use crate::api::lock::mutex::Mutex;
use crate::client::claim::CheckedLock;
use crate::client::kinds::mutex::WonLock;
use crate::client::request::LockRequest;
use crate::error::{AcquireError, InspectError, SettingsError};
use crate::protocol::settings::check_resource_count;

/// A lock on a set of resources: a client gets all of them or none. Created by
/// [`Redlock::mutex_all`](crate::Redlock::mutex_all).
///
/// Sets can overlap, and each resource can also be locked alone with
/// [`Redlock::mutex`](crate::Redlock::mutex). The order of the resources does not matter.
///
/// Clients with overlapping sets never wait for each other forever, if each of them names all its resources
/// in one call. So do not wait for a lock while you hold another one.
///
/// * [`acquire`](MutexAll::acquire) takes one round trip if all resources are free. After an error, the client holds none of the locks.
/// * [`try_acquire`](MutexAll::try_acquire) takes one round trip for each resource. If several clients try at the same time, and no other
///   client holds a lock, at least one of them succeeds.
/// * If one of the locks is lost, [`run`](MutexAll::run) stops the work, and the other locks stay until their validity ends.
/// * [`inspect`](MutexAll::inspect) and [`force_release`](MutexAll::force_release) return a state for each resource, sorted by name.
/// * Each setting applies to each lock. So [`hold_at_most`](MutexAll::hold_at_most), [`hold_at_least`](MutexAll::hold_at_least) and a ttl
///   without renewal count from the acquisition of that lock, and include the wait for the later ones.
///
/// A set has no fencing token. To reject late writes of a client that was paused, give each row in your
/// database a version, and check in each write that the version has not changed since the read.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let redlock = redlock_quorum::testing::MemoryNodes::new(3).redlock();
/// # async fn transfer(from: &str, to: &str, cents: u64) {}
/// let (from, to) = ("account/2", "account/1");
/// redlock.mutex_all([from, to]).run(async |_lock| transfer(from, to, 500).await).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct MutexAll {
    /// Sorted by resource, without duplicates.
    mutexes: Vec<Mutex>,
}

impl MutexAll {
    /// `mutexes` must be sorted by resource, without duplicates.
    pub(crate) fn new(mutexes: Vec<Mutex>) -> Self {
        MutexAll { mutexes }
    }

    /// Checks all settings before anything is sent.
    fn check(&self) -> Result<Vec<CheckedLock>, SettingsError> {
        check_resource_count(self.mutexes.len())?;
        self.mutexes.iter().map(|mutex| mutex.request.check()).collect()
    }
}

impl Kind for MutexAll {
    type State = Vec<Inspection>;

    fn edit(self, change: impl Fn(&mut LockRequest)) -> Self {
        MutexAll { mutexes: self.mutexes.into_iter().map(|mutex| mutex.edit(&change)).collect() }
    }

    async fn wait(&self) -> Result<Guard, AcquireError> {
        self.check()?;
        let deadline = self.mutexes[0].request.deadline()?;
        let mut held: Vec<WonLock> = Vec::with_capacity(self.mutexes.len());
        while let Some((next, later)) = self.mutexes[held.len()..].split_first() {
            let next = pin!(next.request.acquire(deadline));
            let later = pin!(join_all(later.iter().map(|mutex| mutex.request.acquire_if_free(deadline))));
            // `select` polls `next` first. If this lock is free, it is acquired before the later ones.
            match select(next, later).await {
                Either::Left((next, later)) => {
                    held.push(next?);
                    held.extend(later.await.into_iter().map_while(|hold| hold));
                }
                // Usually, another client has the next lock. Release the later ones before the wait.
                Either::Right((later, next)) => {
                    drop(later);
                    held.push(next.await?);
                }
            }
            // A lock can be lost while the client waits for another one.
            held.truncate(held.iter().position(|hold| hold.is_lost()).unwrap_or(held.len()));
        }
        Ok(guard(held))
    }

    async fn try_now(&self) -> Result<Option<Guard>, AcquireError> {
        self.check()?;
        let mut held: Vec<WonLock> = Vec::with_capacity(self.mutexes.len());
        // Not at the same time: two clients could then get one half each, and both fail.
        for mutex in &self.mutexes {
            let Some(hold) = mutex.request.try_acquire().await? else { return Ok(None) };
            held.push(hold);
        }
        match held.iter().find(|hold| hold.is_lost()) {
            Some(lost) => Err(AcquireError::TooLate(Box::new(
                lost.acquire_report().expect("an acquired lock has a report"),
            ))),
            None => Ok(Some(guard(held))),
        }
    }

    async fn ask(&self, question: Question) -> Result<Vec<Inspection>, InspectError> {
        let locks = self.check()?;
        question.ask_each(&self.mutexes[0].request.client, &locks).await
    }
}

fn guard(held: Vec<WonLock>) -> Guard {
    let mut held = held.into_iter();
    Guard::new(held.next().expect("at least one lock")).with_others(held)
}

impl fmt::Debug for MutexAll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MutexAll").field(&self.mutexes).finish()
    }
}
