//! What determines a history, and its form as a string. Users keep these strings, so each must keep its
//! meaning.
//!
//! The seed is followed by one of `,outage:LENGTH@start` and `,outage:LENGTH@HELD_TIME`, or by the random
//! faults. One that aims at any lock is `,NUMBER@HELD_TIME`, and one that aims at a group of locks is
//! `,NUMBER@DUE:UNIT:GROUP`, perhaps followed by `:FALLBACK`. Times are in milliseconds.

use std::fmt;
use std::time::Duration;

use super::groups::GroupId;
use super::outages::{Onset, Outage};
use super::targets::{Target, Trigger, Unit};

pub(super) const REPLAY: &str = "REDLOCK_TEST_REPLAY";

#[derive(Clone)]
pub(super) struct Schedule {
    pub(super) seed: u64,
    pub(super) triggers: Vec<Trigger>,
    pub(super) outage: Option<Outage>,
    /// Follows from the outage and the scenario, so it is not part of the string.
    pub(super) time_limit: Option<Duration>,
}

impl Schedule {
    pub(super) fn with_faults(seed: u64, triggers: Vec<Trigger>) -> Self {
        Schedule { seed, triggers, outage: None, time_limit: None }
    }

    pub(super) fn with_outage(seed: u64, outage: Outage) -> Self {
        Schedule { seed, triggers: Vec::new(), outage: Some(outage), time_limit: None }
    }

    pub(super) fn parse(value: &str) -> Option<Self> {
        if let Some((seed, outage)) = value.split_once(",outage:") {
            return Some(Schedule::with_outage(seed.parse().ok()?, parse_outage(outage)?));
        }
        let mut parts = value.split(',');
        let seed = parts.next()?.parse().ok()?;
        Some(Schedule::with_faults(seed, parts.map(parse_trigger).collect::<Option<_>>()?))
    }
}

fn parse_trigger(part: &str) -> Option<Trigger> {
    let (number, rest) = part.split_once('@')?;
    let number = number.parse().ok()?;
    let (due, target, fallback) = match rest.split(':').collect::<Vec<_>>()[..] {
        [due] => (due, Target::AnyLock, None),
        [due, unit, group] => (due, parse_target(unit, group)?, None),
        [due, unit, group, fallback] => (due, parse_target(unit, group)?, Some(fallback.parse().ok()?)),
        _ => return None,
    };
    Some(Trigger { due: due.parse().ok()?, number, target, fallback })
}

fn parse_target(unit: &str, group: &str) -> Option<Target> {
    let unit = Unit::ALL.into_iter().find(|known| name_of(*known) == unit)?;
    Some(Target::Group(GroupId::parse(group)?, unit))
}

fn name_of(unit: Unit) -> &'static str {
    match unit {
        Unit::HeldTime => "ms",
        Unit::Step => "step",
        Unit::Write => "write",
    }
}

fn parse_outage(part: &str) -> Option<Outage> {
    let (length, onset) = part.split_once('@')?;
    let onset = match onset {
        "start" => Onset::Start,
        held_time => Onset::HeldTime(held_time.parse().ok()?),
    };
    Some(Outage { onset, length: length.parse().ok()? })
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        for Trigger { number, due, target, fallback } in &self.triggers {
            write!(f, ",{number}@{due}")?;
            if let Target::Group(group, unit) = target {
                write!(f, ":{}:{group}", name_of(*unit))?;
            }
            if let Some(fallback) = fallback {
                write!(f, ":{fallback}")?;
            }
        }
        match self.outage {
            Some(Outage { length, onset: Onset::Start }) => write!(f, ",outage:{length}@start"),
            Some(Outage { length, onset: Onset::HeldTime(time) }) => write!(f, ",outage:{length}@{time}"),
            None => Ok(()),
        }
    }
}
