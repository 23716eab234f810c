//! What is known about the server of a node.

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::wire::{Refusal, Unknown};

/// The state of a node, for diagnostics.
#[derive(Clone, Debug)]
pub(crate) enum Facts {
    /// Not connected.
    Down {
        /// The reason, as text for users.
        reason: String,
        /// The server was reached, but it can never vote. For example, it is a replica. Contains the advice.
        can_never_vote: Option<&'static str>,
        /// Which master each listed Sentinel names, if they belong to separate groups.
        separate_groups: Option<String>,
    },
    /// Connected.
    Up {
        /// The address that Sentinels or the members of a Redis Cluster have named. `None` if the server has a fixed address.
        address: Option<Arc<str>>,
        /// The server is the only master of a Redis Cluster.
        is_only_master: bool,
        /// Why the node cannot vote yet. `None` if it can.
        waits_because: Option<Arc<str>>,
        /// Why the client ignores its setting `appendfsync_always`: the server's configuration contradicts it.
        contradicting_setting: Option<Arc<str>>,
        /// Why the server cannot notify this client. `None` if it can.
        cannot_notify_because: Option<&'static str>,
        /// Which master each listed Sentinel names, if they belong to separate groups.
        separate_groups: Option<String>,
        /// Why the server refuses a command that each lock needs. `None` if it accepts all of them.
        refusal: Option<Refusal>,
        /// What the server reports about itself, or why it reports nothing.
        info: Result<Box<ServerInfo>, Unknown>,
    },
}

impl Facts {
    pub(crate) fn separate_groups(&self) -> Option<&str> {
        let (Facts::Down { separate_groups, .. } | Facts::Up { separate_groups, .. }) = self;
        separate_groups.as_deref()
    }
}

/// What a server reports about itself. Fields that it does not report are `None`.
#[derive(Clone, Debug)]
pub(crate) struct ServerInfo {
    /// Kind and version, such as `redis 7.0.15`.
    pub version: Option<String>,
    /// Whether the server is Garnet, whose scripts may not be atomic.
    pub is_garnet: bool,
    /// `master`, or another role.
    pub role: Option<String>,
    /// Identifies the server process.
    pub run_id: Option<String>,
    /// Identifies the history of writes.
    pub replication_id: Option<String>,
    /// The time since the process started.
    pub uptime: Option<Duration>,
    /// What the server stores on disk, as text for users.
    pub persistence: Option<String>,
    /// What the server does when its memory is full.
    pub eviction_policy: Option<String>,
    /// Whether the server has a memory limit.
    pub has_memory_limit: Option<bool>,
    /// The number of connected replicas.
    pub replicas: u64,
}
