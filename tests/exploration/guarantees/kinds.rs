//! One way to call all kinds of locks.

use std::rc::Rc;
use std::time::Duration;

use harness::UnlessHeld;
use redlock_quorum::{
    AcquireError, AnyLock, FencingToken, LeaderHandle, LockHandle, Once, OnceJob, Redlock, RunError,
};

use crate::secs;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Mutex,
    Fenced,
    Set,
    Semaphore,
    Once,
    Election,
    Reader,
    Writer,
}

/// The kinds whose calls compete with each other. Readers and writers have their own histories.
pub(crate) const KINDS: [Kind; 6] =
    [Kind::Mutex, Kind::Fenced, Kind::Set, Kind::Semaphore, Kind::Once, Kind::Election];

/// What the work knows about its lock.
#[derive(Clone)]
pub(crate) struct Lock {
    pub(crate) remaining: Rc<dyn Fn() -> Duration>,
    /// The time to stop that `remaining` does not include.
    pub(crate) grace: Duration,
    pub(crate) token: Option<FencingToken>,
}

impl Lock {
    fn of(handle: LockHandle, token: Option<FencingToken>) -> Lock {
        Lock { remaining: Rc::new(move || handle.remaining()), grace: Duration::ZERO, token }
    }

    fn of_leader(leader: LeaderHandle) -> Lock {
        Lock { token: Some(leader.term()), grace: secs(3), remaining: Rc::new(move || leader.remaining()) }
    }

    pub(crate) fn is_valid(&self) -> bool {
        !(self.remaining)().is_zero()
    }
}

/// Any two calls of the same kind compete, except for two readers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) kind: Kind,
    /// The slot of a job, or which two of three resources a set has.
    pub(crate) variant: u64,
    /// `None` for the default.
    pub(crate) timeout: Option<Duration>,
}

impl Kind {
    pub(crate) fn all() -> impl Iterator<Item = Kind> {
        KINDS.into_iter().chain([Kind::Reader, Kind::Writer])
    }

    /// The kind that keeps out this one and itself.
    pub(crate) fn rival(self) -> Kind {
        if self == Kind::Reader { Kind::Writer } else { self }
    }

    pub(crate) fn max_holders(self) -> usize {
        if self == Kind::Semaphore { 2 } else { 1 }
    }

    pub(crate) fn has_timeout(self) -> bool {
        !matches!(self, Kind::Once | Kind::Election)
    }
}

impl Call {
    /// Returns `false` if a job was skipped or not recorded.
    pub(crate) async fn run(self, redlock: &Redlock, work: impl AsyncFn(Lock)) -> Result<bool, RunError> {
        macro_rules! run {
            ($lock:expr, $work:expr) => {
                self.timeout
                    .into_iter()
                    .fold($lock, |lock, timeout| lock.acquire_timeout(timeout))
                    .run($work)
                    .await?
            };
        }
        let plain = |handle| work(Lock::of(handle, None));
        match self.kind {
            Kind::Mutex => run!(redlock.mutex("x"), plain),
            Kind::Fenced => {
                run!(redlock.fenced_mutex("x"), |handle, token| work(Lock::of(handle, Some(token))));
            }
            Kind::Set => run!(redlock.mutex_all(self.resources()), plain),
            Kind::Semaphore => run!(redlock.semaphore("x", self.kind.max_holders()), plain),
            Kind::Once => {
                let job = redlock.once("x").slot(self.variant.to_string(), Duration::MAX).no_overlap().wait();
                let job = self.timeout.into_iter().fold(job, OnceJob::acquire_timeout);
                return Ok(job.run(plain).await? == Once::Ran(()));
            }
            Kind::Election => redlock.election("x").run(|leader| work(Lock::of_leader(leader))).await?,
            Kind::Reader => run!(redlock.rwlock("x").read(), plain),
            Kind::Writer => run!(redlock.rwlock("x").write(), plain),
        }
        Ok(true)
    }

    /// Does not wait for a holder, and has no work. Returns whether it got the lock.
    pub(crate) async fn try_run(self, redlock: &Redlock) -> Result<bool, RunError> {
        let lock: AnyLock = match self.kind {
            Kind::Mutex => redlock.mutex("x").into(),
            Kind::Fenced => redlock.fenced_mutex("x").into(),
            Kind::Set => redlock.mutex_all(self.resources()).into(),
            Kind::Semaphore => redlock.semaphore("x", self.kind.max_holders()).into(),
            Kind::Once => {
                let job = redlock.once("x").slot(self.variant.to_string(), Duration::MAX).no_overlap();
                return Ok(job.run(async |_| ()).await? == Once::Ran(()));
            }
            Kind::Election => return Ok(redlock.election("x").try_campaign().await.unless_held()?.is_some()),
            Kind::Reader => redlock.rwlock("x").read().into(),
            Kind::Writer => redlock.rwlock("x").write().into(),
        };
        Ok(lock.try_acquire().await.unless_held()?.is_some())
    }

    fn resources(self) -> [String; 2] {
        [0, 1].map(|next| format!("x{}", (self.variant + next) % 3))
    }
}

pub(crate) fn is_closed<T>(result: &Result<T, RunError>) -> bool {
    matches!(result, Err(RunError::Acquire(AcquireError::Closed)))
}
