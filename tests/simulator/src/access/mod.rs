//! Methods of protocol types that only the simulator needs. The other files of this folder are compiled as children of the protocol's
//! modules, so they can read private fields.
//!
//! The search treats two worlds as equal if they differ only in the names of clients or in the order of nodes. So `hash_by_node` writes
//! what concerns one node into the hasher of that node, and the rest into `all`.
//!
//! Patterns that feed a hash name every field. With `..`, a new field would silently drop out of the search.

use crate::protocol::wire::{Command, Value};

/// The library defines this macro as empty.
macro_rules! open_to_simulator {
    ($file:literal) => {
        mod access {
            use super::*;
            include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/access/", $file));
        }
    };
}

impl Command {
    /// The value that the command writes or compares.
    pub fn value(&self) -> Option<&Value> {
        match self {
            Command::Acquire { value, .. }
            | Command::Extend { value, .. }
            | Command::Propose { value, .. }
            | Command::Raise { value, .. }
            | Command::Proclaim { value, .. }
            | Command::Release { value, .. } => Some(value),
            Command::CheckMarker { .. }
            | Command::AllowVoting { .. }
            | Command::JoinWaitList { .. }
            | Command::Enqueue { .. }
            | Command::LeaveWaitList { .. }
            | Command::Inspect { .. }
            | Command::Exists { .. }
            | Command::Follow { .. }
            | Command::Remove { .. } => None,
        }
    }
}
