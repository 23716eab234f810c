//! The verbs for operators. `jobs.rs`, `list.rs` and `status.rs` only read, and `change.rs` has those that
//! write.

pub(crate) mod change;
pub(crate) mod jobs;
pub(crate) mod list;
mod related;
pub(crate) mod status;
