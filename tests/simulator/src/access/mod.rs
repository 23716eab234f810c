//! Methods of protocol types that only the simulator needs. The other files of this folder are compiled as children of the protocol's
//! modules, so they can read private fields.
//!
//! The search treats two worlds as equal if they differ only in the names of clients or in the order of nodes. So `hash_by_node` writes
//! what concerns one node into the hasher of that node, and the rest into `all`.
//!
//! Patterns that feed a hash name every field. With `..`, a new field would silently drop out of the search.

/// The library defines this macro as empty.
macro_rules! open_to_simulator {
    ($file:literal) => {
        mod access {
            use super::*;
            include!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/access/", $file));
        }
    };
}
