//! The state of one slot of a job, as the nodes show it.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::slot::Slot;
use crate::api::lock::inspect::Inspection;
use crate::error::{DoubtCause, InspectError};
use crate::protocol::once::{EndOfDoubt, Record, RecordKey, is_not_done};
use crate::protocol::report::Report;
use crate::protocol::round::Round;
use crate::protocol::settings::LockConfig;
use crate::protocol::text::{in_utc, printable};

/// The state of one slot of a job. Returned by [`OnceJob::inspect`](crate::OnceJob::inspect).
///
/// `{}` prints `not done`, `done since 2026-12-24 14:05:03 UTC by host-1/4711`, or
/// [`unknown`](JobStatus::is_unknown) with its cause.
#[derive(Clone, Debug)]
pub struct JobStatus {
    lock_name: String,
    pub(super) record: Option<Record>,
    pub(super) doubt: Option<DoubtCause>,
    lock: Inspection,
    /// The replies about the record.
    #[cfg_attr(not(feature = "cli"), allow(dead_code))]
    pub(crate) report: Report,
}

impl JobStatus {
    pub(crate) fn new(
        lock_name: String,
        slot: &Slot,
        key: &RecordKey,
        round: &Round,
        lock: Inspection,
        config: &LockConfig,
    ) -> Result<Self, InspectError> {
        let record = Record::found_by(round);
        let majority = config.quorum.majority();
        let doubt = key.end_of_doubt(round, majority).map(|end| match end {
            EndOfDoubt::At(time) => EndOfDoubt::At(slot.first_start_from(time)),
            EndOfDoubt::Bootstrap => end,
        });
        let doubt = doubt.map(DoubtCause::Evicted);
        if record.is_none() && doubt.is_none() && !is_not_done(round, majority) {
            return Err(InspectError::NoQuorum(Box::new(round.report(config))));
        }
        Ok(JobStatus { lock_name, record, doubt, lock, report: round.report(config) })
    }

    /// Whether a node has shown a record that the slot is done. [`run`](crate::OnceJob::run) skips the slot
    /// if such a node replies within one [node timeout](crate::RedlockBuilder::node_timeout) after a
    /// majority.
    ///
    /// `false` does not prove that the job has not run: its record may have expired, or the answer is
    /// [unknown](JobStatus::is_unknown).
    pub fn is_done(&self) -> bool {
        self.record.is_some()
    }

    /// Whether no node has a record, but the nodes may have evicted it together with their
    /// [ledger](crate::guide::servers#flushes-and-evictions). [`run`](crate::OnceJob::run) would fail with
    /// [`RunUnknown`](crate::AcquireError::RunUnknown).
    pub fn is_unknown(&self) -> bool {
        self.doubt.is_some()
    }

    /// When the answer stops being [unknown](JobStatus::is_unknown): the same time as in the error. `None` also
    /// for a slot that is remembered for ever, whose doubt only [`bootstrap`](crate::Redlock::bootstrap) ends.
    pub fn unknown_until(&self) -> Option<SystemTime> {
        self.doubt.as_ref()?.until()
    }

    /// When the slot was done, by the clock of the machine that ran it. With
    /// [`at_most_once`](crate::OnceJob::at_most_once), when it was started.
    ///
    /// `None` if the slot is not done, or if its record has no time.
    pub fn done_since(&self) -> Option<SystemTime> {
        UNIX_EPOCH.checked_add(Duration::from_secs(self.record.as_ref()?.since?))
    }

    /// The name of the [client](crate::RedlockBuilder::holder) that ran the job, not escaped. `None` in the
    /// same cases as for [`done_since`](JobStatus::done_since).
    pub fn done_by(&self) -> Option<&str> {
        self.record.as_ref()?.by.as_deref()
    }

    /// The name of the [lock](JobStatus::lock), for example `once:backfill:v42`. The commands
    /// `redlock status` and `redlock release` take this name.
    pub fn lock_name(&self) -> &str {
        &self.lock_name
    }

    /// The lock that a machine holds while it runs this slot.
    pub fn lock(&self) -> &Inspection {
        &self.lock
    }
}

impl fmt::Display for JobStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(doubt) = &self.doubt {
            return write!(f, "unknown: {doubt}");
        }
        let Some(record) = &self.record else { return f.write_str("not done") };
        f.write_str("done")?;
        if let Some(since) = record.since {
            write!(f, " since {}", in_utc(since))?;
        }
        match &record.by {
            Some(by) => write!(f, " by {}", printable(by)),
            None => Ok(()),
        }
    }
}
