//! Unix processes, signals and the terminal. `child.rs` starts the program, `supervisor.rs` ends it before
//! its lock expires, and `members.rs` finds its processes.

pub(crate) mod child;
pub(crate) mod ended;
pub(crate) mod init;
mod members;
pub(crate) mod signals;
pub(crate) mod supervisor;
mod table;
pub(crate) mod terminal;
pub(crate) mod watchdog;
mod witness;
