//! Which locks the random faults have reached, and the warnings of a scenario that cannot show a bug.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::groups::{Group, GroupId};
use super::locks::Hold;

/// How many locks a warning names.
const MAX_NAMES: usize = 3;

/// Leaves time for a hold, a fault of two ttl, and the work after it.
const ADVISED_TTLS: u32 = 6;

/// Of one history, or of several together.
#[derive(Default)]
pub(super) struct Reach {
    hit: BTreeSet<GroupId>,
    /// The ttl of each lock whose holder was paused, and one such lock.
    paused: BTreeMap<Duration, String>,
    /// The longest ttl that a pause of its holder has outlasted, among the pauses that have ended.
    outlasted: Duration,
}

impl Reach {
    pub(super) fn hit(&mut self, holds: &[Hold]) {
        self.hit.extend(holds.iter().filter_map(|hold| hold.group));
    }

    pub(super) fn pause(&mut self, holds: &[Hold]) {
        for hold in holds.iter().filter(|hold| !hold.is_gate) {
            self.paused.entry(hold.ttl).or_insert_with(|| hold.describe());
        }
    }

    pub(super) fn resume(&mut self, holds: &[Hold], length: Duration) {
        for hold in holds.iter().filter(|hold| !hold.is_gate && hold.ttl < length) {
            self.outlasted = self.outlasted.max(hold.ttl);
        }
    }

    pub(super) fn add(&mut self, other: Reach) {
        self.hit.extend(other.hit);
        self.paused.extend(other.paused);
        self.outlasted = self.outlasted.max(other.outlasted);
    }

    /// The end of a warning that begins with the exploration.
    pub(super) fn short_scenario(&self) -> Option<String> {
        let (ttl, lock) = self.paused.last_key_value().filter(|(ttl, _)| **ttl > self.outlasted)?;
        Some(format!(
            "is too short to test the loss of {lock}: no holder that was paused for more than its ttl of \
             {ttl:?} has resumed before the scenario ended. Let the scenario run for at least {:?} from the \
             first hold, and call heal only after that. Or use a shorter ttl in the test.",
            ttl.saturating_mul(ADVISED_TTLS)
        ))
    }

    /// The same, if no fault has hit some of the groups that were `held`.
    pub(super) fn missed_groups(&self, held: &BTreeMap<GroupId, Group>) -> Option<String> {
        let missed =
            held.iter().filter(|(id, group)| !self.hit.contains(id) && !group.has_hash_without_digit());
        let mut names: Vec<_> = missed.map(|(_, group)| &*group.example).collect();
        names.sort_unstable();
        let locks = match names.len() {
            0 => return None,
            1..=MAX_NAMES => names.join(" or "),
            count => format!("{} or {} more", names[..MAX_NAMES].join(", "), count - MAX_NAMES),
        };
        Some(format!(
            "has not tested all locks: no fault has hit {locks}. Take such a lock in each history, give it a \
             scenario of its own, or use more seeds. If many locks protect the same code, let their names \
             differ only in a number, as in order/17: they then count as one."
        ))
    }
}
