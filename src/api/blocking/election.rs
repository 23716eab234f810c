//! Leader election for synchronous code.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use crate::api::election::{self, ElectionStatus, Leader, LeaderChange, LeaderHandle};
use crate::api::lock::guard::Owner;
use crate::api::lock::inspect::Inspection;
use crate::api::lock::kind::unless_held;
use crate::api::lock::run::{Finished, HoldEnd, Tried};
use crate::error::{
    AcquireError, InspectError, LossCause, LostError, ProclaimError, ReleaseError, RunError, SettingsError,
};
use crate::protocol::fencing::token::FencingToken;
use crate::system::thread::BackgroundThread;

/// An election with at most one leader at a time. See [`Election`](crate::Election).
///
/// No call can stop synchronous code. So a leader must check [`is_leader`](Leadership::is_leader) before each
/// step. If the lease cannot be renewed, it has the `lease` minus the `renew_deadline` to finish a step that
/// began with `true`: about 3 s by default. If its keys are gone, for example after `force_release`, the next
/// leader can start immediately.
///
/// ```
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let redlock = redlock_quorum::testing::MemoryNodes::new(3).builder().connect_blocking()?;
/// # let mut jobs = vec!["report"];
/// redlock.election("scheduler").run(|leader| {
///     while leader.is_leader() && !leader.is_shutting_down() {
///         let Some(job) = jobs.pop() else { break };
///         println!("starting {job} in term {}", leader.term());
///     }
/// })?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "this does not campaign: call `campaign` or `run`"]
pub struct Election {
    pub(super) election: election::Election,
    pub(super) thread: Arc<BackgroundThread>,
}

impl Election {
    same_settings! { Election.election:
        candidate(candidate: impl Into<String>),
        metadata(metadata: impl Into<String>),
        lease(lease: Duration),
        renew_deadline(deadline: Duration),
        retry(retry: Duration),
        poll_interval(interval: Duration),
        hold_at_most(bound: Duration),
        group(name: impl AsRef<str>),
    }

    /// Waits until this process is elected, runs `lead`, and resigns when `lead` returns. Returns the value
    /// of `lead`.
    ///
    /// `lead` must return when the leadership is lost. Its value is then dropped, and it is called again when
    /// this process is elected again. Unlike the async [`run`](crate::Election::run), this also happens if
    /// `lead` has not seen the loss: nothing can stop synchronous code, so it may have continued beside the
    /// next leader. To lead only once, and always get the value, use [`run_to_end`](Election::run_to_end).
    ///
    /// Only one call leads at a time, also within a process: a second one waits until the first has returned.
    /// So run all loops of a leader inside one `lead`, in the threads of a [`std::thread::scope`].
    ///
    /// # Errors
    ///
    /// See [`campaign`](Election::campaign).
    pub fn run<T>(&self, mut lead: impl FnMut(&Leadership) -> T) -> Result<T, AcquireError> {
        loop {
            let (_, (value, is_leader)) =
                self.campaign()?.run(Owner::Run, |leader| (lead(leader), leader.is_leader()));
            if is_leader {
                return Ok(value);
            }
        }
    }

    /// Leads once, if [`try_campaign`](Election::try_campaign) elects this process. Otherwise returns
    /// [`Tried::Held`], even if nobody leads.
    ///
    /// # Errors
    ///
    /// See [`RunError`]. `Lost` is returned after `lead` has ended, if it has seen the loss, or the lease was
    /// no longer valid.
    pub fn try_run<T>(&self, lead: impl FnOnce(&Leadership) -> T) -> Result<Tried<T>, RunError> {
        let Some(leadership) = unless_held(self.try_campaign())? else { return Ok(Tried::Held) };
        let (end, value) = leadership.run(Owner::Run, lead);
        end.check(Tried::Ran(value))
    }

    /// Waits until this process is elected, runs `lead` once, and resigns. Also returns the value of `lead`
    /// if the leadership was lost.
    ///
    /// # Errors
    ///
    /// See [`campaign`](Election::campaign).
    pub fn run_to_end<T>(&self, lead: impl FnOnce(&Leadership) -> T) -> Result<Finished<T>, AcquireError> {
        let (end, value) = self.campaign()?.run(Owner::RunToEnd, lead);
        Ok(end.with(value))
    }

    /// Waits until this process is elected, without a timeout. Another thread can end the wait with
    /// [`shutdown`](crate::blocking::Redlock::shutdown).
    ///
    /// # Errors
    ///
    /// See [`Election::campaign`](crate::Election::campaign).
    pub fn campaign(&self) -> Result<Leadership, AcquireError> {
        Ok(self.elected(self.thread.run(self.election.campaign())?))
    }

    /// Becomes the leader without waiting. Fails with [`Held`](AcquireError::Held) if there is a leader, or
    /// if the keys of a former one have not expired yet.
    ///
    /// # Errors
    ///
    /// See [`AcquireError`], and its [`is_held`](AcquireError::is_held).
    pub fn try_campaign(&self) -> Result<Leadership, AcquireError> {
        Ok(self.elected(self.thread.run(self.election.try_campaign())?))
    }

    fn elected(&self, leadership: election::Leadership) -> Leadership {
        Leadership { handle: leadership.handle(), leadership: Some(leadership), thread: self.thread.clone() }
    }

    /// Deletes the lock of a leader that hangs. **Stop that leader first:** see
    /// [`Election::force_release`](crate::Election::force_release).
    ///
    /// # Errors
    ///
    /// See [`InspectError`].
    pub fn force_release(&self) -> Result<Inspection, InspectError> {
        self.thread.run(self.election.force_release())
    }

    /// Asks the nodes who leads now.
    ///
    /// # Errors
    ///
    /// See [`InspectError`].
    pub fn leader(&self) -> Result<Option<Leader>, InspectError> {
        self.thread.run(self.election.leader())
    }

    /// Reports leader changes, without being a candidate.
    ///
    /// # Errors
    ///
    /// If a setting is invalid.
    pub fn observe(&self) -> Result<Observer, SettingsError> {
        Ok(Observer { observer: Arc::new(Mutex::new(self.election.observe()?)), thread: self.thread.clone() })
    }

    /// The state of this candidate. Does not ask the nodes. See
    /// [`Election::status`](crate::Election::status).
    pub fn status(&self) -> ElectionStatus {
        self.election.status()
    }
}

/// This process leads until the value is dropped or the leadership is lost. The drop resigns, and waits until
/// a majority of the nodes has answered, at most for [about 2 s](crate::RedlockBuilder::node_timeout) by
/// default. As with a [`Guard`](crate::blocking::Guard), many drops delay an exit about as long as one.
#[must_use = "bind the leadership to a name, such as `_leadership`: `let _ =` resigns at once"]
pub struct Leadership {
    /// `None` after the resignation.
    leadership: Option<election::Leadership>,
    handle: LeaderHandle,
    thread: Arc<BackgroundThread>,
}

impl Leadership {
    /// The term of this leader. See [`LeaderHandle::term`].
    pub fn term(&self) -> FencingToken {
        self.handle.term()
    }

    /// Returns `false` once the leadership is lost. Then stop the work. Does not ask the nodes.
    pub fn is_leader(&self) -> bool {
        self.handle.is_leader()
    }

    /// The opposite of [`is_leader`](Leadership::is_leader).
    pub fn is_lost(&self) -> bool {
        self.handle.is_lost()
    }

    /// Why the leadership is lost. `None` until [`is_lost`](Leadership::is_lost) is `true`.
    pub fn loss_cause(&self) -> Option<LossCause> {
        self.handle.loss_cause()
    }

    /// Like [`is_lost`](Leadership::is_lost), for the operator `?`.
    ///
    /// # Errors
    ///
    /// If the leadership is lost.
    pub fn ensure_held(&self) -> Result<(), LostError> {
        self.handle.ensure_held()
    }

    /// The time until the leadership is lost, if it is not renewed. Does not ask the nodes.
    pub fn remaining(&self) -> Duration {
        self.handle.remaining()
    }

    /// Returns `true` once [`shutdown`](crate::blocking::Redlock::shutdown) is called. Then finish the work,
    /// and return or resign. See [`LeaderHandle::shutting_down`].
    pub fn is_shutting_down(&self) -> bool {
        self.handle.is_shutting_down()
    }

    /// Sleeps for `timeout`, or until a shutdown begins. Returns
    /// [`is_shutting_down`](Leadership::is_shutting_down). A loss does not end the sleep.
    pub fn wait_for_shutdown(&self, timeout: Duration) -> bool {
        let signal = self.handle.shutting_down();
        self.thread.run(async move { tokio::time::timeout(timeout, signal).await.is_ok() })
    }

    /// Returns a handle for other threads. Dropping it has no effect.
    pub fn handle(&self) -> LeaderHandle {
        self.handle.clone()
    }

    /// Publishes a text for observers. See [`LeaderHandle::proclaim`].
    ///
    /// # Errors
    ///
    /// See [`ProclaimError`].
    pub fn proclaim(&self, text: impl Into<String>) -> Result<(), ProclaimError> {
        self.thread.run(self.handle.proclaim(text.into()))
    }

    /// Resigns, and reports whether the nodes still had its keys. So it can return `Ok` after a
    /// [loss](Leadership::is_lost). The next candidate can be elected immediately, so stop the work of a
    /// leader before this call.
    ///
    /// # Errors
    ///
    /// See [`ReleaseError`].
    pub fn resign(mut self) -> Result<(), ReleaseError> {
        self.thread.run(self.leadership.take().expect("only its end takes it").resign())
    }

    fn run<T>(mut self, owner: Owner, lead: impl FnOnce(&Self) -> T) -> (HoldEnd, T) {
        self.leadership.as_mut().expect("only its end takes it").guard.owner = owner;
        let value = lead(&self);
        let guard = self.leadership.take().expect("only its end takes it").into_guard();
        (self.thread.run(guard.end()), value)
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        if let Some(leadership) = self.leadership.take() {
            self.thread.run_in_drop(leadership.into_guard().end_in_drop());
        }
    }
}

/// Reports leader changes. Created by [`Election::observe`].
pub struct Observer {
    /// The background thread uses it during a call.
    observer: Arc<Mutex<election::Observer>>,
    thread: Arc<BackgroundThread>,
}

impl Observer {
    /// Waits for the next change, like [`Observer::changed`](crate::Observer::changed). The first change is
    /// the current state.
    ///
    /// Returns `None` if it has seen none within `timeout`. The next call asks the nodes again, so use a
    /// `timeout` well above one round trip: shorter calls may never report a change.
    pub fn changed(&mut self, timeout: Duration) -> Option<LeaderChange> {
        let observer = self.observer.clone();
        self.thread
            .run(async move { tokio::time::timeout(timeout, observer.lock().await.changed()).await.ok() })
    }
}

impl fmt::Debug for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.election.fmt(f)
    }
}

impl fmt::Debug for Leadership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.describe("Leadership", f)
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}
