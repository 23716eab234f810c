//! The [witness](crate::protocol::voter::witness) on a real server.
//!
//! | file | what it does |
//! |---|---|
//! | `questions.rs` | the commands of a check, and their replies |
//! | `checks.rs` | holds back votes until the check behind them has arrived |
//! | `operator.rs` | for `diagnose` and `bootstrap` |

pub(super) mod checks;
pub(super) mod operator;
pub(super) mod questions;
