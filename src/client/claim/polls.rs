//! Finds work of a leader that is no longer polled. Its wait for the loss polls it at least once per lease, so
//! idle work does not look hung.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::time::Instant;

const MIN_HANG: Duration = Duration::from_secs(30);

/// When each work was last polled. One time for all would let a healthy task hide a hung one.
#[derive(Default)]
pub(super) struct LastPolls {
    pub(super) by_work: BTreeMap<usize, Instant>,
    has_reported: bool,
}

impl LastPolls {
    /// Returns for how long a work has not been polled, the first time that this is too long.
    pub(super) fn report_hang(&mut self, now: Instant, lease: Duration) -> Option<Duration> {
        let unpolled_for = now.since(*self.by_work.values().min()?);
        let is_hung = unpolled_for >= MIN_HANG.max(3 * lease);
        (is_hung && !std::mem::replace(&mut self.has_reported, true)).then_some(unpolled_for)
    }
}
