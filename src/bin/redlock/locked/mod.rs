//! The verbs that run a program under a lock: `run.rs` and `once.rs`. Both go through `launch.rs`.

mod connect;
mod kind;
mod launch;
pub(crate) mod once;
pub(crate) mod run;
mod sighting;
