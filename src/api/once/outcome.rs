//! What a job returns, and what its caller gets.

use std::fmt;

/// What [`OnceJob::run`](crate::OnceJob::run) did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Once<T> {
    /// This machine ran the job. If the job returned an `Err`, the slot is not recorded as done, and another
    /// machine can run it, except with [`at_most_once`](crate::OnceJob::at_most_once).
    Ran(T),
    /// This machine did not run the job.
    Skipped(Skipped),
    /// This machine ran the job successfully, but its lock was lost, or no majority of the nodes recorded the
    /// success within the [`ttl`](crate::OnceJob::ttl). Another machine may run the slot again. If the job
    /// stops at [`is_lost`](crate::LockHandle::is_lost), it may be half done.
    NotRecorded(T),
}

/// Why a job was skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Skipped {
    /// The slot is recorded as done.
    Done,
    /// Another caller has the lock of the job, normally to run it, or has keys on so many nodes that this
    /// call got no majority. This call does not try again, even if that caller fails or has died. With
    /// [`OnceJob::no_overlap`](crate::OnceJob::no_overlap), it can be the run of an earlier slot.
    Running,
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Skipped::Done => "the job is done",
            Skipped::Running => "another machine is running the job, or an earlier slot of it",
        })
    }
}

/// The result of a job. Only a successful job is recorded as done, except with
/// [`at_most_once`](crate::OnceJob::at_most_once).
///
/// Only the outer `Result` counts: `Ok(Err(..))`, as from a `timeout` around a job that fails, is a success.
#[diagnostic::on_unimplemented(message = "a job must return `()` or a `Result`, not `{Self}`")]
pub trait JobResult {
    /// Returns whether the job was successful.
    fn is_success(&self) -> bool;
}

impl JobResult for () {
    fn is_success(&self) -> bool {
        true
    }
}

impl<T, E> JobResult for Result<T, E> {
    fn is_success(&self) -> bool {
        self.is_ok()
    }
}
