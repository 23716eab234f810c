//! What users write: the settings of a client and of its nodes, in code, in the environment and in files.
//! Nothing here connects.
//!
//! | file | what it does |
//! |---|---|
//! | `names.rs` | the names of the settings, and the check of names that users choose |
//! | `duration.rs`, `value.rs` | the grammar of values: durations, numbers and booleans |
//! | `address.rs`, `redact.rs` | the syntax of an address, and how its secrets are hidden |
//! | `login.rs`, `certificates.rs` | passwords from files and callbacks, and PEM data |
//! | `node.rs` | `NodeConfig` and `Nodes` |
//! | `redis_rs.rs` | creates them from the settings of the crate `redis` |
//! | `list.rs` | finds a list of addresses that looks like one URL |
//! | `client.rs` | all settings of a client. The setters are in `api/builder.rs` |
//! | `environment.rs`, `file.rs` | reads them from variables, and with `serde` |

pub(crate) mod address;
#[cfg(feature = "tls-no-provider")]
pub(crate) mod certificates;
pub(crate) mod client;
pub(crate) mod duration;
mod environment;
#[cfg(feature = "serde")]
mod file;
mod list;
pub(crate) mod login;
pub(crate) mod names;
pub(crate) mod node;
pub(crate) mod redact;
#[cfg(feature = "redis-rs")]
mod redis_rs;
mod value;
