//! The options that decide how a program is stopped. The command and its watchdog both need them.

use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, ValueEnum, Serialize, Deserialize)]
pub(crate) enum ForwardTo {
    Group,
    Program,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) max_time: Option<Duration>,
    /// The time between TERM and KILL. If the lock cannot be renewed, there may be less time.
    pub(crate) grace: Duration,
    pub(crate) forward_to: ForwardTo,
    /// The exit code 0 means that the work is done, and need not be repeated.
    pub(crate) is_job: bool,
}
