//! The checked settings of a node. What the user has written is in `config/node.rs`.
//!
//! | file | what it does |
//! |---|---|
//! | `sentinels.rs` | how many Sentinels an address lists, and whether they are one group |
//! | `lookup.rs` | which master a node uses, and what the client has learned about it |
//! | `target.rs` | where to connect, and how to log in |
//! | `encryption.rs` | which nodes lack TLS, and whether that reveals a password |
//! | `parse.rs` | checks a `NodeConfig`, and turns it into a `Target` |

#[cfg(feature = "tls-no-provider")]
mod encryption;
pub(super) mod lookup;
mod parse;
pub(super) mod sentinels;
pub(super) mod target;
