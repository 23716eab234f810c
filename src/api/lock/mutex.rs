//! A lock on one resource.

use std::fmt;
use std::sync::Arc;

use crate::api::lock::guard::Guard;
use crate::api::lock::inspect::{Inspection, Question};
use crate::api::lock::kind::Kind;
use crate::api::lock::reserved::check_not_reserved;
use crate::client::call::Call;
use crate::client::claim::won::WonLock;
use crate::client::claim::{CheckedLock, Purpose};
use crate::client::kinds::{mutex, rwlock};
use crate::client::request::{Access, LockRequest};
use crate::error::{AcquireError, InspectError};

/// A lock on one resource. Creating it does no I/O, and it can be cloned and used any number of times.
///
/// [`run`](Mutex::run) waits for the lock, renews it while you work, and releases it:
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// # let redlock = redlock_quorum::testing::MemoryNodes::new(3).redlock();
/// # async fn send_invoice() {}
/// let mutex = redlock.mutex("invoices/42").acquire_timeout(Duration::from_secs(2));
/// mutex.run(async |_lock| send_invoice().await).await?;
/// # Ok(())
/// # }
/// ```
///
/// # A lock can be lost
///
/// Unlike a mutex in memory, this one can end while you work: if Redis is unreachable for several seconds, if
/// this process is paused, or if the keys are deleted. Another client can then get it.
///
/// * [`run`](Mutex::run) cancels your work, and returns [`RunError::Lost`](crate::RunError::Lost).
/// * The guard of [`acquire`](Mutex::acquire) stops nothing. Pass your work to [`Guard::run_until_lost`].
/// * Neither stops a request in flight. If a late write would do harm, use a
///   [`FencedMutex`](crate::FencedMutex).
///
/// [Before production](crate::guide::production) lists the common mistakes.
///
/// # Order of waiters
///
/// Waiters get the lock [in order](crate::guide::guarantees#order-of-waiters). A distant waiter gets its
/// turn, and so slows the others. A paused first waiter delays them by up to about 1 s, and each further one
/// by its reservation of about 100 ms. A waiter that has been silent for about 3 s delays nobody, and regains
/// its place when it returns. A dead one costs nothing once the servers have closed its connections, unless
/// it had no notifications.
///
/// The order has these exceptions:
///
/// * Callers of one client hand the lock to each other up to 16 times, or for 100 ms, while other clients
///   wait.
/// * A client that needs under 0.5 ms to acquire, hold, release and come back may keep taking the lock for 5
///   ms. If it stays away for 1 ms, the lock goes on. If it exits then without `shutdown`, the waiters notice
///   within 1 s.
/// * A lock that ends by time, as at its expiry, after `hold_at_least` or after a paused waiter's
///   reservation, is free for a moment, so a new caller can overtake the waiters.
/// * In the first two round trips of a client's first wait, each server places it by its own clock. If these
///   clocks differ, it can overtake then.
/// * For permits and readers, a release only notifies a waiter, which another client can overtake.
/// * Without the [ACL permissions](crate::guide::servers#acl-permissions) for wait lists, waiters poll in no
///   order, and can starve. If only notifications are missing, they poll, but keep their order.
/// * Clients of another library can starve on a busy lock, but never become a second holder for that reason.
///
/// # A busy lock
///
/// If another caller of the same client waits, a short hold can *pass the lock on*: that caller begins at
/// once, without a round trip, and goes on with the same keys. The former holder only confirms them, and its
/// `release` or `run` awaits the replies, so it reports a loss as after an ordinary release.
///
/// * Both callers need a plain mutex with renewal, and without `hold_at_least` and `hold_at_most`. Their
///   holder, metadata and other settings must be equal, but their `acquire_timeout`, `max_waiters` and
///   `group` can differ. A panic or cancelled work passes nothing.
/// * The lock is passed on at most 64 times, and only for ten round trips (5 to 50 ms) after the nodes have
///   granted it. That time is also below 1 % of the ttl, so a short ttl slows a busy lock. While other
///   clients wait, the limits above apply, too.
/// * If the next caller is not polled, the client gives the lock back after 50 ms. While calls wait, use
///   [`shutdown`](crate::Redlock::shutdown) before an exit, or the lock can stay until it expires.
/// * These holds share the value of the keys, and the [`acquire_report`](Guard::acquire_report). So do not
///   use that value to tell holds apart.
///
/// # Futures and settings
///
/// The futures of a mutex do not borrow it. So you can write `redlock.mutex("a").acquire()` in a `select!`,
/// or spawn it as a task.
///
/// All settings are optional. An invalid setting is reported by the next call that needs it, with its name,
/// its value and the limit. The compiler warns of a setting that has no effect:
///
/// ```compile_fail
/// # #![deny(unused_must_use)]
/// # fn example(redlock: redlock_quorum::Redlock, ttl: std::time::Duration) {
/// redlock.mutex("a").ttl(ttl);
/// # }
/// ```
#[derive(Clone)]
#[must_use = "this does not acquire the lock: call `acquire` or `run`"]
pub struct Mutex {
    pub(crate) request: Arc<LockRequest>,
}

impl Mutex {
    fn guard(&self, won: WonLock) -> Guard {
        let mut guard = Guard::new(won);
        guard.may_pass = self.request.access == Access::Mutex;
        guard
    }
}

impl Kind for Mutex {
    type State = Inspection;

    fn edit(self, change: impl Fn(&mut LockRequest)) -> Self {
        Mutex { request: self.request.with(change) }
    }

    async fn wait(&self) -> Result<Guard, AcquireError> {
        if self.request.tries_once() {
            return self.try_once().await;
        }
        check_not_reserved(&self.request)?;
        let call = Call::waiting(&self.request)?;
        let won = match self.request.access {
            Access::Mutex => call.run(mutex::acquire).await,
            Access::Read => call.run(rwlock::read).await,
            Access::Write => call.run(rwlock::write).await,
        };
        won.map(|won| self.guard(won))
    }

    async fn try_once(&self) -> Result<Guard, AcquireError> {
        check_not_reserved(&self.request)?;
        let call = Call::trying(&self.request)?;
        let won = match self.request.access {
            Access::Mutex | Access::Read => call.run(mutex::try_acquire).await,
            Access::Write => call.run(rwlock::try_write).await,
        };
        won.map(|won| self.guard(won))
    }

    async fn ask(&self, question: Question) -> Result<Inspection, InspectError> {
        let (client, lock) = (&self.request.client, self.request.check()?);
        if self.request.access == Access::Mutex || matches!(question, Question::Inspect) {
            return question.ask(client, &lock).await;
        }
        // A dead writer also has the gate.
        let gate = CheckedLock { key: lock.key.gate(), ..lock.clone() };
        futures::future::join(question.ask(client, &lock), question.ask(client, &gate)).await.0
    }
}

impl fmt::Debug for Mutex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match (self.request.access, self.request.purpose) {
            (Access::Mutex, Purpose::Plain) => "Mutex",
            (Access::Mutex, _) => "FencedMutex",
            (Access::Read, _) => "Reader",
            (Access::Write, Purpose::Plain) => "Writer",
            (Access::Write, _) => "FencedWriter",
        };
        write!(f, "{name}({:?})", self.request.key())
    }
}
