//! Finds the master of a node, with Sentinels or in a Redis Cluster, and notices when it is replaced.
//!
//! | file | what it does |
//! |---|---|
//! | `cluster.rs` | reads how a Redis Cluster divides the keys between its servers |
//! | `directory/` | asks Sentinels or the members of a cluster which server is the master |
//! | `votes.rs` | makes all clients of a cluster use the same number of votes |
//! | `discovery.rs` | connects to the master, and notices when it is replaced |
//! | `probes.rs` | asks which server a fixed address leads to |

pub(super) mod cluster;
mod directory;
pub(super) mod discovery;
pub(super) mod probes;
mod votes;
