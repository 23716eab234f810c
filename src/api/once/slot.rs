//! A slot is one occurrence of a job: its name, and how long the nodes remember it.

use std::time::Duration;

use super::timetable::{MIN_TIME, Occurrence, Timetable};
use crate::error::SettingsError;
use crate::protocol::once::{FOREVER, Lifetime, RECORD_LEAD};
use crate::protocol::time::Ttl;

/// What the setters of a job have chosen.
#[derive(Clone)]
pub(crate) enum SlotSetting {
    Unset,
    One(Slot),
    Periodic(Timetable),
    /// These two setters were called. Either choice could skip runs.
    Ambiguous(&'static str, &'static str),
}

impl SlotSetting {
    /// Applies a setter.
    pub(super) fn set(&mut self, new: SlotSetting) {
        *self = match (self.setter(), new.setter()) {
            _ if matches!(self, SlotSetting::Ambiguous(..)) => return,
            (Some(one), Some(other)) if one != other => {
                SlotSetting::Ambiguous(one.min(other), one.max(other))
            }
            _ => new,
        };
    }

    pub(super) fn setter(&self) -> Option<&'static str> {
        match self {
            SlotSetting::Unset | SlotSetting::Ambiguous(..) => None,
            SlotSetting::One(Slot::Named { .. }) => Some("slot"),
            SlotSetting::One(Slot::Period(_)) => Some("pin_period"),
            #[cfg(feature = "cron")]
            SlotSetting::Periodic(Timetable::Cron(_)) => Some("cron"),
            SlotSetting::Periodic(_) => Some("every"),
        }
    }

    /// Checks the setting, and returns the slot of a call that begins at `now`, since 1970.
    pub(super) fn slot_at(&self, now: Duration) -> Result<Slot, SettingsError> {
        match self {
            // The caller has used an unset variable. All later runs would have the same name, and be skipped.
            SlotSetting::One(Slot::Named { name, .. }) if name.is_empty() => {
                Err(SettingsError::new("slot", "", format_args!("at least 1 byte")))
            }
            SlotSetting::One(slot) => {
                if let Slot::Named { remember, .. } = *slot
                    && remember != Duration::MAX
                {
                    check_time("remember", remember, ", or Duration::MAX for ever")?;
                }
                Ok(slot.clone())
            }
            SlotSetting::Periodic(timetable @ Timetable::Every(length)) => {
                check_time("every", *length, "")?;
                Ok(Slot::Period(timetable.slot_at(now)))
            }
            #[cfg(feature = "cron")]
            SlotSetting::Periodic(timetable) => Ok(Slot::Period(timetable.slot_at(now))),
            SlotSetting::Unset => Err(SettingsError::new(
                "every",
                format_args!("not set"),
                format_args!(
                    "set for a job without a slot: call `every` or `cron` to run it once in each period, or `slot` to run it once for a name"
                ),
            )),
            SlotSetting::Ambiguous(one, other) => Err(SettingsError::new(
                one,
                format_args!("set together with `{other}`"),
                format_args!(
                    "used alone. To run a job for each tenant in each period, put the tenant in the name of the job"
                ),
            )),
        }
    }
}

#[derive(Clone)]
pub(crate) enum Slot {
    Named { name: String, remember: Duration },
    Period(Occurrence),
}

impl Slot {
    pub(super) fn name(&self) -> String {
        match self {
            Slot::Named { name, .. } => name.clone(),
            Slot::Period(period) => period.slot(),
        }
    }

    pub(super) fn period(&self) -> Option<&Occurrence> {
        match self {
            Slot::Named { .. } => None,
            Slot::Period(period) => Some(period),
        }
    }

    /// How long the slot is recorded as done. The record of a period outlasts its span even if it is written
    /// early.
    pub(super) fn lifetime(&self) -> Lifetime {
        match self {
            Slot::Named { remember: Duration::MAX, .. } => Lifetime::Forever,
            Slot::Named { remember, .. } => Lifetime::AfterWriting(Ttl::from_duration(*remember)),
            Slot::Period(period) => {
                Lifetime::AfterWriting(Ttl::from_duration(period.record_span() + RECORD_LEAD))
            }
        }
    }

    /// Returns when a job can run again for which a missing record counts from `time` on.
    pub(super) fn first_start_from(&self, time: Duration) -> Duration {
        self.period().map_or(time, |period| period.first_start_from(time))
    }
}

fn check_time(setting: &'static str, time: Duration, or_else: &str) -> Result<(), SettingsError> {
    if time < MIN_TIME {
        Err(SettingsError::new(setting, time, format_args!("at least {MIN_TIME:?}")))
    } else if time > FOREVER.as_duration() {
        Err(SettingsError::new(setting, time, format_args!("at most a million years{or_else}")))
    } else {
        Ok(())
    }
}
