//! The loop of every load: acquire a lock of any kind, let a [`Holder`] work, release the lock, and pause.

use std::error::Error;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redlock_quorum::{FencedGuard, Guard, LeaderHandle, Leadership, LockHandle, Redlock, ReleaseError};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::judge::{Mode, Moment};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Mutex,
    Fenced,
    /// Two mutexes.
    Set,
    /// With this number of permits.
    Semaphore(usize),
    /// A job with `no_overlap`, which gets a new slot for each turn.
    Job,
    Election,
    Read,
    Write,
    FencedWrite,
}

impl Kind {
    pub fn mode(self) -> Mode {
        match self {
            Kind::Semaphore(permits) => Mode::Permit(permits),
            Kind::Read => Mode::Shared,
            _ => Mode::Exclusive,
        }
    }
}

/// One acquire, and what follows it.
#[derive(Clone)]
pub struct Turn {
    pub lock: String,
    pub kind: Kind,
    pub wait: Wait,
    /// Whether the turn waits for the release, or only drops the guard.
    pub awaits_release: bool,
    /// After each turn.
    pub pause: Duration,
    /// In addition, after an error.
    pub backoff: Duration,
}

/// The timeout of a mutex, a reader or a writer. The other kinds always have that of their client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    AsConfigured,
    AtMost(Duration),
    /// The end of the load cancels the wait.
    Forever,
}

/// A lock that has just been acquired.
pub struct Grant {
    pub handle: Handle,
    pub token: Option<u64>,
    /// When the wait began.
    pub asked: Moment,
}

#[derive(Clone)]
pub enum Handle {
    Lock(LockHandle),
    Leader(LeaderHandle),
}

impl Handle {
    /// Includes the margin of a lock, in which no other holder may start.
    pub fn is_valid(&self) -> bool {
        match self {
            Handle::Lock(lock) => !lock.remaining().is_zero(),
            Handle::Leader(leader) => leader.is_leader(),
        }
    }

    pub async fn lost(&self) {
        match self {
            Handle::Lock(lock) => lock.lost().await,
            Handle::Leader(leader) => leader.lost().await,
        }
    }
}

/// An error if the acquire or the job has failed. Otherwise the result of the release, which may fail under faults.
pub type Ending = Result<Result<(), ReleaseError>, Box<dyn Error + Send + Sync>>;

/// Chooses the turns, works under each lock, and keeps a record for the [judge](crate::judge).
pub trait Holder: Send {
    fn next_turn(&mut self) -> Option<Turn>;
    /// A job cancels this future at a loss.
    fn work(&mut self, turn: &Turn, grant: Grant) -> impl Future<Output = ()> + Send;
    fn ended(&mut self, turn: &Turn, ending: &Ending);
}

/// Runs until the holder has no more turns, or `is_over` is true.
pub async fn take_turns(client: &Redlock, holder: &mut impl Holder, mut is_over: watch::Receiver<bool>) {
    while let Some(turn) = holder.next_turn().filter(|_| !*is_over.borrow()) {
        let (asked, is_granted) = (Moment::now(), AtomicBool::new(false));
        let taken = turn.take(client, |handle, token| {
            is_granted.store(true, Ordering::Relaxed);
            holder.work(&turn, Grant { handle, token, asked })
        });
        let cancelled = async {
            let _ = is_over.wait_for(|is_over| *is_over).await;
            if is_granted.load(Ordering::Relaxed) {
                pending::<()>().await;
            }
        };
        let ending = tokio::select! {
            ending = taken => ending,
            () = cancelled, if turn.wait == Wait::Forever => return,
        };
        holder.ended(&turn, &ending);
        let pause = if ending.is_ok() { turn.pause } else { turn.pause + turn.backoff };
        if !pause.is_zero() {
            sleep(pause).await;
        } else if ending.is_err() {
            // An acquire can fail without yielding.
            yield_now().await;
        }
    }
}

impl Turn {
    /// A turn that drops its guard, without pauses.
    pub fn new(lock: impl Into<String>, kind: Kind) -> Self {
        let (lock, pause, backoff) = (lock.into(), Duration::ZERO, Duration::ZERO);
        Turn { lock, kind, wait: Wait::AsConfigured, awaits_release: false, pause, backoff }
    }

    async fn take<F>(&self, client: &Redlock, work: impl FnOnce(Handle, Option<u64>) -> F) -> Ending
    where
        F: Future<Output = ()>,
    {
        enum Held {
            Plain(Guard),
            Fenced(FencedGuard),
            Leader(Leadership),
        }
        // Plain and fenced locks share no trait.
        macro_rules! acquire {
            ($mutex:expr) => {
                match self.wait {
                    Wait::AsConfigured => $mutex,
                    Wait::AtMost(timeout) => $mutex.acquire_timeout(timeout),
                    Wait::Forever => $mutex.wait_forever(),
                }
                .acquire()
                .await?
            };
        }
        let name = self.lock.as_str();
        let held = match self.kind {
            Kind::Mutex => Held::Plain(acquire!(client.mutex(name))),
            Kind::Fenced => Held::Fenced(acquire!(client.fenced_mutex(name))),
            Kind::Set => {
                Held::Plain(client.mutex_all([format!("{name}/a"), format!("{name}/b")]).acquire().await?)
            }
            Kind::Election => Held::Leader(client.election(name).campaign().await?),
            Kind::Semaphore(permits) => Held::Plain(client.semaphore(name, permits).acquire().await?),
            Kind::Job => {
                let job = client
                    .once(name)
                    .slot(rand::random::<u64>().to_string(), Duration::MAX)
                    .no_overlap()
                    .wait();
                let _outcome = job.run(|lock| work(Handle::Lock(lock), None)).await?;
                return Ok(Ok(()));
            }
            Kind::Read => Held::Plain(acquire!(client.rwlock(name).read())),
            Kind::Write => Held::Plain(acquire!(client.rwlock(name).write())),
            Kind::FencedWrite => Held::Fenced(acquire!(client.rwlock(name).fenced_write())),
        };
        let (handle, token) = match &held {
            Held::Plain(guard) => (Handle::Lock(guard.handle()), None),
            Held::Fenced(guard) => (Handle::Lock(guard.handle()), Some(guard.fencing_token())),
            Held::Leader(leadership) => (Handle::Leader(leadership.handle()), Some(leadership.term())),
        };
        work(handle, token.map(u64::from)).await;
        Ok(match held {
            _ if !self.awaits_release => Ok(()),
            Held::Plain(guard) => guard.release().await,
            Held::Fenced(guard) => guard.release().await,
            Held::Leader(leadership) => leadership.resign().await,
        })
    }
}
