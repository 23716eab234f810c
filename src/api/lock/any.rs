//! One type for all kinds of locks.

use std::fmt;

use crate::api::lock::fenced::FencedMutex;
use crate::api::lock::guard::Guard;
use crate::api::lock::inspect::{Inspection, Question};
use crate::api::lock::kind::Kind;
use crate::api::lock::mutex::Mutex;
use crate::api::lock::semaphore::Semaphore;
use crate::api::lock::set::MutexAll;
use crate::client::request::LockRequest;
use crate::error::{AcquireError, InspectError};

/// A [`Mutex`], [`FencedMutex`], [`MutexAll`] or [`Semaphore`], with all their settings and calls. Use it to
/// write one function for any kind of lock, or to choose the kind at run time. Created with `into()`.
///
/// The token of a fenced lock is [`LockHandle::fencing_token`](crate::LockHandle::fencing_token).
/// [`inspect`](AnyLock::inspect) returns a state for each resource or permit.
///
/// ```
/// use redlock_quorum::{AnyLock, RunError};
///
/// async fn export(lock: impl Into<AnyLock>) -> Result<(), RunError> {
///     lock.into().run(async |lock| println!("exporting with the token {:?}", lock.fencing_token())).await
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), RunError> {
/// # let redlock = redlock_quorum::testing::MemoryNodes::new(3).redlock();
/// export(redlock.fenced_mutex("export")).await?;
/// export(redlock.semaphore("exports", 3)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "this does not acquire the lock: call `acquire` or `run`"]
pub struct AnyLock(Inner);

#[derive(Clone)]
enum Inner {
    /// Plain or fenced: its request knows which.
    One(Mutex),
    Set(MutexAll),
    Semaphore(Semaphore),
}

impl Kind for AnyLock {
    type State = Vec<Inspection>;

    fn edit(self, change: impl Fn(&mut LockRequest)) -> Self {
        AnyLock(match self.0 {
            Inner::One(lock) => Inner::One(lock.edit(change)),
            Inner::Set(lock) => Inner::Set(lock.edit(change)),
            Inner::Semaphore(lock) => Inner::Semaphore(lock.edit(change)),
        })
    }

    async fn wait(&self) -> Result<Guard, AcquireError> {
        match &self.0 {
            Inner::One(lock) => lock.wait().await,
            Inner::Set(lock) => lock.wait().await,
            Inner::Semaphore(lock) => lock.wait().await,
        }
    }

    async fn try_once(&self) -> Result<Guard, AcquireError> {
        match &self.0 {
            Inner::One(lock) => lock.try_once().await,
            Inner::Set(lock) => lock.try_once().await,
            Inner::Semaphore(lock) => lock.try_once().await,
        }
    }

    async fn ask(&self, question: Question) -> Result<Vec<Inspection>, InspectError> {
        match &self.0 {
            Inner::One(lock) => question.ask_each(&lock.request.client, &[lock.request.check()?]).await,
            Inner::Set(lock) => lock.ask(question).await,
            Inner::Semaphore(lock) => lock.ask(question).await,
        }
    }
}

impl From<Mutex> for AnyLock {
    fn from(lock: Mutex) -> Self {
        AnyLock(Inner::One(lock))
    }
}

impl From<FencedMutex> for AnyLock {
    fn from(lock: FencedMutex) -> Self {
        AnyLock(Inner::One(lock.0))
    }
}

impl From<MutexAll> for AnyLock {
    fn from(lock: MutexAll) -> Self {
        AnyLock(Inner::Set(lock))
    }
}

impl From<Semaphore> for AnyLock {
    fn from(lock: Semaphore) -> Self {
        AnyLock(Inner::Semaphore(lock))
    }
}

impl fmt::Debug for AnyLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Inner::One(lock) => lock.fmt(f),
            Inner::Set(lock) => lock.fmt(f),
            Inner::Semaphore(lock) => lock.fmt(f),
        }
    }
}
