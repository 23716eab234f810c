//! What random faults aim at, and how an exploration divides them.
//!
//! Each target has its own clock, which counts held time, steps or writes. A fault is due at a random reading
//! of one clock. So a lock gets its share however rarely it is held, and a write however short it is.

use std::collections::BTreeMap;

use super::groups::{Group, GroupId};
use crate::system::entropy::SeededEntropy;
use crate::testing::plan::below;

/// A history has up to this many faults, and up to one more for each [`HELD_MILLIS_PER_FAULT`].
const MAX_FAULTS: u64 = 8;
const HELD_MILLIS_PER_FAULT: u64 = 10_000;

/// `None` stands for any lock. That hits the locks that are held most, such as a leader's, and those that no
/// history has shown yet. Writes get two shares, because ordinary tests never find a missing fencing check.
const SHARES: [Option<Unit>; 5] =
    [None, Some(Unit::HeldTime), Some(Unit::Step), Some(Unit::Write), Some(Unit::Write)];

/// Groups whose names begin alike get at most this many shares together. Otherwise, a lock for each customer,
/// such as `user/alice`, would attract nearly all faults.
const MAX_SHARES_PER_PREFIX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Target {
    /// Its clock counts the milliseconds in which a running process holds any lock.
    AnyLock,
    Group(GroupId, Unit),
}

/// What the clock of a group counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unit {
    /// A millisecond in which a running process holds one of its locks.
    HeldTime,
    /// A caller receives one of its locks, or the work under it continues from an `.await`. Work that a
    /// loss would cancel is also woken by each renewal.
    Step,
    /// A holder sends a write to a `FencedStore`, or enters a section.
    Write,
}

impl Unit {
    pub(super) const ALL: [Unit; 3] = [Unit::HeldTime, Unit::Step, Unit::Write];
}

/// A planned fault. Everything else about it follows from the seed and its number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Trigger {
    /// By the clock of the target.
    pub(super) due: u64,
    pub(super) number: u32,
    pub(super) target: Target,
    /// By the clock of `AnyLock`. If the group has not been held by then, the fault aims at any lock instead.
    /// Otherwise, a scenario whose locks depend on the seed would lose most of its faults.
    pub(super) fallback: Option<u64>,
}

impl Trigger {
    pub(super) fn for_any_lock(number: u32, due: u64) -> Self {
        Trigger { due, number, target: Target::AnyLock, fallback: None }
    }

    /// What it aims at for now: its fallback, until its group is `held` for the first time.
    pub(super) fn resolved(self, clocks: &Clocks, held: &[Target]) -> Self {
        let (Target::Group(group, _), Some(due)) = (self.target, self.fallback) else { return self };
        let has_begun =
            clocks.start_of(group).is_some() || held.contains(&Target::Group(group, Unit::HeldTime));
        if has_begun { self } else { Trigger::for_any_lock(self.number, due) }
    }
}

#[derive(Default)]
pub(super) struct Clocks(BTreeMap<Target, Clock>);

#[derive(Clone, Copy)]
struct Clock {
    reading: u64,
    /// The reading of `AnyLock` when this clock first advanced.
    start: u64,
}

impl Clocks {
    pub(super) fn read(&self, target: Target) -> u64 {
        self.0.get(&target).map_or(0, |clock| clock.reading)
    }

    pub(super) fn advance(&mut self, target: Target, amount: u64) {
        let start = self.read(Target::AnyLock);
        self.0.entry(target).or_insert(Clock { reading: 0, start }).reading += amount;
    }

    fn start_of(&self, group: GroupId) -> Option<u64> {
        self.0.get(&Target::Group(group, Unit::HeldTime)).map(|clock| clock.start)
    }
}

/// The targets that the histories of an exploration have shown so far.
#[derive(Default)]
pub(super) struct Targets {
    /// Each clock at the end of the first history in which it ran. That is usually the one without faults, so
    /// the faults of a seed depend on earlier seeds only if these have shown further targets.
    pub(super) ends: Clocks,
    /// Only those that were held while simulated time passed.
    pub(super) groups: BTreeMap<GroupId, Group>,
}

impl Targets {
    pub(super) fn add(&mut self, clocks: &Clocks, groups: &BTreeMap<GroupId, Group>) {
        for (&target, &end) in clocks.0.iter().filter(|(_, end)| end.reading > 0) {
            self.ends.0.entry(target).or_insert(end);
            if let Target::Group(id, Unit::HeldTime) = target {
                self.groups.entry(id).or_insert_with(|| groups[&id].clone());
            }
        }
    }

    pub(super) fn draw_triggers(&self, seed: u64) -> Vec<Trigger> {
        let dice = SeededEntropy::new(seed, u64::MAX - 1);
        let count = 1 + dice.below(MAX_FAULTS + self.ends.read(Target::AnyLock) / HELD_MILLIS_PER_FAULT);
        let mut units = SHARES.to_vec();
        units.retain(|unit| unit.is_none_or(|unit| !self.groups_with(unit).is_empty()));
        // Half of the histories have only one unit, because other faults often end a hold before its write.
        if dice.below(2) == 0 {
            units = vec![units[below(units.len(), &dice)]];
        }
        let draw = |number| self.draw_trigger(number, units[below(units.len(), &dice)], &dice);
        (0..).take(count as usize).map(draw).collect()
    }

    fn draw_trigger(&self, number: u32, unit: Option<Unit>, dice: &SeededEntropy) -> Trigger {
        let held_time = self.ends.read(Target::AnyLock);
        let Some(unit) = unit else { return Trigger::for_any_lock(number, dice.below(held_time)) };
        let group = draw_group(self.groups_with(unit), dice);
        let target = Target::Group(group, unit);
        let due = dice.below(self.ends.read(target));
        let fallback =
            self.ends.start_of(group).map(|start| start + dice.below(held_time.saturating_sub(start)));
        Trigger { due, number, target, fallback }
    }

    fn groups_with(&self, unit: Unit) -> Vec<&Group> {
        let groups = self.groups.iter().filter(|(id, _)| self.ends.read(Target::Group(**id, unit)) > 0);
        groups.map(|(_, group)| group).collect()
    }
}

/// Draws the name word by word, to apply [`MAX_SHARES_PER_PREFIX`].
fn draw_group(mut groups: Vec<&Group>, dice: &SeededEntropy) -> GroupId {
    groups.sort_by_key(|group| &group.words);
    let mut left = &groups[..];
    let mut word = 0;
    while left.len() > 1 {
        let alike = left.chunk_by(|one, other| one.words.get(word) == other.words.get(word));
        let shares: Vec<_> =
            alike.flat_map(|alike| vec![alike; alike.len().min(MAX_SHARES_PER_PREFIX)]).collect();
        left = shares[below(shares.len(), dice)];
        word += 1;
    }
    left[0].id()
}
