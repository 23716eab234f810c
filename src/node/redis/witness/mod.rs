//! The [witness](crate::protocol::voter::witness) on a real server.
//!
//! | file | what it does |
//! |---|---|
//! | `questions.rs` | the commands of a look, and their replies |
//! | `first_look.rs` | writes the witness after a handshake |
//! | `checks.rs` | holds back votes until the look behind them has arrived |
//! | `operator.rs` | for `diagnose` and `bootstrap` |

pub(super) mod checks;
pub(super) mod first_look;
pub(super) mod operator;
pub(super) mod questions;
