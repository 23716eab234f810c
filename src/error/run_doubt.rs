//! The words for a missing record that does not prove that a job has not run.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::AcquireError;
use crate::protocol::ledger::DOUBT_REMEDIES;
use crate::protocol::once::EndOfDoubt;
use crate::protocol::text::{in_utc, printable};

/// Why a call has failed with [`RunUnknown`](AcquireError::RunUnknown). `{}` prints the cause and its
/// remedies.
#[derive(Clone, Debug)]
pub struct RunDoubt {
    pub(crate) cause: DoubtCause,
    /// Such a job cannot be told to run in spite of the doubt.
    pub(crate) is_at_most_once: bool,
}

/// All times are since 1970.
#[derive(Clone, Debug)]
pub(crate) enum DoubtCause {
    Evicted(EndOfDoubt),
    Expired {
        scheduled: Duration,
    },
    /// The period of the schedule `other` that began at `done` has a record.
    OtherSchedule {
        own: String,
        other: String,
        done: Duration,
    },
}

impl RunDoubt {
    pub(crate) fn into_error(self: Box<Self>) -> AcquireError {
        AcquireError::RunUnknown { unknown_until: self.cause.until(), doubt: self }
    }
}

impl DoubtCause {
    /// Returns when a doubt after an eviction ends by itself.
    pub(crate) fn until(&self) -> Option<SystemTime> {
        match self {
            DoubtCause::Evicted(EndOfDoubt::At(time)) => Some(UNIX_EPOCH + *time),
            _ => None,
        }
    }
}

impl fmt::Display for RunDoubt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it is unknown whether the job has run: {}", self.cause)?;
        match self.cause {
            DoubtCause::Evicted(_) => write!(f, ": {DOUBT_REMEDIES}")?,
            DoubtCause::Expired { .. } => f.write_str(". Check whether another machine has run it")?,
            DoubtCause::OtherSchedule { .. } => {
                f.write_str(". A start at the next scheduled time runs as usual")?;
            }
        }
        if !self.is_at_most_once {
            f.write_str(". If a second run is better than none, use run_if_unknown (--if-unknown run)")?;
        }
        Ok(())
    }
}

/// `{:#}` leaves out the end of a doubt.
impl fmt::Display for DoubtCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const EVICTED: &str = "the servers may have evicted their ledger, so a missing record proves nothing";
        match self {
            DoubtCause::Evicted(_) if f.alternate() => f.write_str(EVICTED),
            DoubtCause::Evicted(EndOfDoubt::At(until)) => {
                write!(f, "{EVICTED} until {}", in_utc(until.as_secs() + u64::from(until.subsec_nanos() > 0)))
            }
            DoubtCause::Evicted(EndOfDoubt::Bootstrap) => {
                write!(f, "{EVICTED} for a slot that is remembered for ever, and only bootstrap ends this")
            }
            DoubtCause::Expired { scheduled } => write!(
                f,
                "it was scheduled for {}, at least ten periods ago, so its record may have expired",
                in_utc(scheduled.as_secs())
            ),
            DoubtCause::OtherSchedule { own, other, done } => write!(
                f,
                "this start is late for its schedule, {}, and the job is done for {} on another one, {}",
                printable(own),
                in_utc(done.as_secs()),
                printable(other),
            ),
        }
    }
}
