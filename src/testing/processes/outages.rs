//! Outages of all nodes.
//!
//! Random faults end before a caller's timeout, so they rarely reach its error handling. An outage does. It
//! has a history of its own, so that it does not change the random faults of a seed.

use std::time::Duration;

use super::world::{Millis, Violation, ViolationKind, millis};

/// Outlasts three calls in a row with the default timeout, and leaves time to finish in a history of five
/// minutes.
const MIN_LENGTH: Duration = Duration::from_secs(120);

/// So that a call also fails if it begins a while after the outage.
const BEYOND_TIMEOUT: Duration = Duration::from_secs(60);

/// A caller with a longer timeout means to wait forever.
const MAX_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Leaves time for long backoffs. Idle time is not free, so a scenario that never ends costs this much more.
const TIME_LIMIT_FACTOR: u64 = 10;

/// Whether an exploration adds [outages](super::Exploration::outages) of all nodes, and what fails in them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outages {
    /// No outages. For a program that works without its lock on purpose while Redis is down.
    Off,
    /// Only an overlap of sections fails. Anything else, such as a panic, a failed assertion or an unfinished
    /// program, ends its history, and the exploration prints one warning. A replay of this history fails, to
    /// show its timeline.
    Lenient,
    /// Everything fails that also fails under random faults. So does a busy loop: 1,000 tries for one lock
    /// without a backoff.
    Strict,
}

impl Outages {
    pub(super) fn tolerates(self, violation: &Violation) -> bool {
        self == Outages::Lenient && violation.kind != ViolationKind::Overlap
    }
}

/// All nodes stop, and later start with their data.
#[derive(Clone, Copy)]
pub(super) struct Outage {
    pub(super) onset: Onset,
    pub(super) length: Millis,
}

impl Outage {
    /// How long a scenario may wait in `run_for`, if it takes `without_faults` otherwise.
    pub(super) fn time_limit(self, without_faults: Millis) -> Duration {
        Duration::from_millis(self.length.saturating_add(without_faults).saturating_mul(TIME_LIMIT_FACTOR))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Onset {
    /// Before any process runs.
    Start,
    /// When locks have been held for this long.
    HeldTime(Millis),
}

/// How long an outage must be for callers with these timeouts.
pub(super) fn length_for(timeouts: impl IntoIterator<Item = Duration>) -> Millis {
    let longest = timeouts.into_iter().filter(|timeout| *timeout <= MAX_TIMEOUT).max().unwrap_or_default();
    millis(MIN_LENGTH.max(longest + BEYOND_TIMEOUT))
}
