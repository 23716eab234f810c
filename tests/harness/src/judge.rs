//! The record of a hold on real servers, and the rules for such records: no overlap, increasing tokens, and progress.
//!
//! Processes that must not rely on a clock use `turns.rs` instead.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A time on the monotonic clock of this machine, in nanoseconds. All processes share it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub u64);

impl Moment {
    pub fn now() -> Self {
        let time = clock_gettime(ClockId::Monotonic);
        let (seconds, nanos) = (u64::try_from(time.tv_sec), u64::try_from(time.tv_nsec));
        Moment(seconds.expect("after the boot") * 1_000_000_000 + nanos.expect("below a second"))
    }

    /// Zero if `earlier` is later.
    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    pub fn after(self, by: Duration) -> Self {
        Moment(self.0 + u64::try_from(by.as_nanos()).expect("fits into 64 bits"))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Exclusive,
    /// A reader.
    Shared,
    /// One permit of a semaphore with this limit.
    Permit(usize),
}

/// The time in which a holder could use a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hold<Lock = String, Holder = String> {
    pub lock: Lock,
    pub mode: Mode,
    pub holder: Holder,
    pub from: Moment,
    /// The first moment that is not part of the hold.
    pub until: Moment,
    pub token: Option<u64>,
}

impl<Lock, Holder> Hold<Lock, Holder> {
    /// An exclusive hold without a token, which has not lasted yet.
    pub fn new(lock: Lock, holder: Holder, from: Moment) -> Self {
        Hold { lock, mode: Mode::Exclusive, holder, from, until: from, token: None }
    }

    /// Extends the hold so that it includes `moment`.
    pub fn was_valid_at(&mut self, moment: Moment) {
        self.until = self.until.max(Moment(moment.0 + 1));
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Violation<'a, Lock, Holder> {
    /// The lock was granted while `others` held it.
    Overlap { hold: &'a Hold<Lock, Holder>, others: Vec<&'a Hold<Lock, Holder>> },
    /// A fenced store would reject this hold, or could not tell it from the earlier one.
    Token { hold: &'a Hold<Lock, Holder>, earlier: &'a Hold<Lock, Holder> },
}

impl<Lock: Debug, Holder: Debug> fmt::Display for Violation<'_, Lock, Holder> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::Overlap { hold, others } => write!(f, "overlap: {hold:?} began during {others:?}"),
            Violation::Token { hold, earlier } => write!(f, "token: {hold:?} came after {earlier:?}"),
        }
    }
}

/// Checks each hold against those of the same lock that began before it. `holds` can be in any order.
pub fn violations<Lock: Ord, Holder>(holds: &[Hold<Lock, Holder>]) -> Vec<Violation<'_, Lock, Holder>> {
    let mut holds: Vec<_> = holds.iter().collect();
    holds.sort_by_key(|hold| hold.from);
    // For each lock: the holds that have not ended, and the one with the largest token.
    let (mut open, mut largest) = (BTreeMap::new(), BTreeMap::new());
    let mut found = Vec::new();
    for hold in holds {
        let others: &mut Vec<&Hold<_, _>> = open.entry(&hold.lock).or_default();
        others.retain(|other| hold.from < other.until);
        let has_room = match hold.mode {
            Mode::Exclusive => others.is_empty(),
            Mode::Shared => true,
            Mode::Permit(limit) => others.len() < limit,
        };
        if !has_room || others.iter().any(|other| other.mode != hold.mode) {
            found.push(Violation::Overlap { hold, others: others.clone() });
        }
        others.push(hold);
        if hold.token.is_some() {
            match largest.get(&hold.lock) {
                Some(&earlier @ &Hold { token, .. }) if hold.token <= token => {
                    found.push(Violation::Token { hold, earlier });
                }
                _ => _ = largest.insert(&hold.lock, hold),
            }
        }
    }
    found
}

#[track_caller]
pub fn assert_no_violation<Lock: Ord + Debug, Holder: Debug>(holds: &[Hold<Lock, Holder>]) {
    if let found @ [first, ..] = &violations(holds)[..] {
        panic!("{first} (the first of {} violations)", found.len());
    }
}

/// The holds that began after `moment`: only these show progress. `holds` must be ordered by `from`.
pub fn begun_after<Lock, Holder>(holds: &[Hold<Lock, Holder>], moment: Moment) -> &[Hold<Lock, Holder>] {
    &holds[holds.partition_point(|hold| hold.from <= moment)..]
}
