//! Locks several resources together. `client/kinds/set.rs` has the algorithm.

use std::fmt;
use std::sync::Arc;

use crate::api::lock::guard::Guard;
use crate::api::lock::inspect::{Inspection, Question};
use crate::api::lock::kind::Kind;
use crate::api::lock::mutex::Mutex;
use crate::api::lock::reserved::check_not_reserved;
use crate::client::call::Call;
use crate::client::claim::CheckedLock;
use crate::client::kinds::set;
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
/// While a set waits for one lock, it keeps those that sort before it. So it can delay callers that need only
/// those.
///
/// * [`acquire`](MutexAll::acquire) takes one round trip if all resources are free. After an error, the
///   client holds none of the locks.
/// * [`try_acquire`](MutexAll::try_acquire) takes one round trip for each free resource. If several clients
///   try at the same time, and no other client holds a lock, one of them normally succeeds.
/// * If one of the locks is lost, [`run`](MutexAll::run) stops the work, and the other locks stay until their
///   validity ends.
/// * A lost guard keeps renewing the other locks until you drop it, to protect work that continues. So stop
///   the work, and drop the guard before you acquire the set again: `guard = set.acquire().await?` would wait
///   for your own locks. After the drop, the new call can still wait for them, for up to one ttl.
/// * [`inspect`](MutexAll::inspect) and [`force_release`](MutexAll::force_release) return a state for each
///   resource, sorted by name.
/// * The timeout applies to the whole set, and other settings to each lock. So
///   [`hold_at_most`](MutexAll::hold_at_most), [`hold_at_least`](MutexAll::hold_at_least) and a ttl without
///   renewal count from the acquisition of that lock, and include the wait for the later ones.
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
#[must_use = "this does not acquire the lock: call `acquire` or `run`"]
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
    fn check(&self) -> Result<Arc<[CheckedLock]>, SettingsError> {
        check_resource_count(self.mutexes.len())?;
        self.mutexes.iter().map(|mutex| mutex.request.check()).collect()
    }

    fn check_to_acquire(&self) -> Result<Arc<[CheckedLock]>, SettingsError> {
        self.mutexes.iter().try_for_each(|mutex| check_not_reserved(&mutex.request))?;
        self.check()
    }
}

impl Kind for MutexAll {
    type State = Vec<Inspection>;

    fn edit(self, change: impl Fn(&mut LockRequest)) -> Self {
        MutexAll { mutexes: self.mutexes.into_iter().map(|mutex| mutex.edit(&change)).collect() }
    }

    async fn wait(&self) -> Result<Guard, AcquireError> {
        let locks = self.check_to_acquire()?;
        if self.mutexes[0].request.tries_once() {
            return self.try_once().await;
        }
        let call = Call::waiting(&self.mutexes[0].request)?;
        call.run(|call| set::acquire(call, locks.clone())).await.map(Guard::of_all)
    }

    async fn try_once(&self) -> Result<Guard, AcquireError> {
        let locks = self.check_to_acquire()?;
        let call = Call::trying(&self.mutexes[0].request)?;
        call.run(|call| set::try_acquire(call, locks.clone())).await.map(Guard::of_all)
    }

    async fn ask(&self, question: Question) -> Result<Vec<Inspection>, InspectError> {
        let locks = self.check()?;
        question.ask_each(&self.mutexes[0].request.client, &locks).await
    }
}

impl fmt::Debug for MutexAll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MutexAll").field(&self.mutexes).finish()
    }
}
