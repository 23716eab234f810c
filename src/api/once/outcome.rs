//! What the caller of a job gets.

use std::fmt;

/// What [`OnceJob::run`](crate::OnceJob::run) did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Once<T> {
    /// This machine ran the job. If the job has [failed](crate::JobResult), the slot is not recorded as done,
    /// and another machine can run it, except with [`at_most_once`](crate::OnceJob::at_most_once).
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
    /// Another caller has the lock of the job, and is alive: it belongs to this client, or this call has seen
    /// it renew or release the lock. That can take a third of the holder's [`ttl`](crate::OnceJob::ttl), or
    /// its whole hold if it does not renew. If the lock expires instead, the call runs the job. A lock that
    /// vanishes in a restart, a flush or an eviction does not count as released.
    ///
    /// This call does not try again, even if that caller fails or dies later. With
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
