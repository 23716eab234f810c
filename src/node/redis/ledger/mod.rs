//! The [ledger](crate::protocol::ledger) on a real server, apart from the scripts of the locks.
//!
//! | file | what it does |
//! |---|---|
//! | `access.rs` | finds out at the connect whether the server allows a ledger |
//! | `questions.rs` | the commands of a check, and their replies |
//! | `checks.rs` | holds back votes until the check behind them has arrived |
//! | `sweeps.rs` | deletes ended shadows |
//! | `operator.rs` | for `diagnose` and `bootstrap` |

pub(super) mod access;
pub(super) mod checks;
pub(super) mod operator;
pub(super) mod questions;
pub(super) mod sweeps;
