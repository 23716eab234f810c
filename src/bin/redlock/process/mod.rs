//! Unix processes, signals and the terminal. Start with `child.rs`, which ends the program before its lock expires.

pub(crate) mod child;
pub(crate) mod ended;
pub(crate) mod init;
pub(crate) mod signals;
mod table;
pub(crate) mod terminal;
pub(crate) mod watchdog;
