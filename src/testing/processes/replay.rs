//! What determines a history, and its form as a string. Users keep these strings, so each must keep its
//! meaning.
//!
//! The seed is followed by `,NUMBER@HELD_TIME` for each random fault, or by one of `,outage:LENGTH@start` and
//! `,outage:LENGTH@HELD_TIME`. Times are in milliseconds.

use std::fmt;
use std::time::Duration;

use super::injector::Trigger;
use super::outages::{Onset, Outage};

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
    let (number, held_time) = part.split_once('@')?;
    Some(Trigger { held_time: held_time.parse().ok()?, number: number.parse().ok()? })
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
        for Trigger { number, held_time } in &self.triggers {
            write!(f, ",{number}@{held_time}")?;
        }
        match self.outage {
            Some(Outage { length, onset: Onset::Start }) => write!(f, ",outage:{length}@start"),
            Some(Outage { length, onset: Onset::HeldTime(time) }) => write!(f, ",outage:{length}@{time}"),
            None => Ok(()),
        }
    }
}
