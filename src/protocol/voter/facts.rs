//! What a server reports about itself. `node/redis/info.rs` says what each field of `INFO` means.

use std::sync::Arc;
use std::time::Duration;

/// What a server reports after a connect. The default is the worst case: it reports nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ServerFacts {
    /// Identifies the process.
    pub run_id: Option<Arc<str>>,
    pub replication: Replication,
    /// In whole seconds, so it can be up to one second too long.
    pub uptime: Option<Duration>,
    /// The server may have read data from its disk when it started, and reports neither a setting nor a loss
    /// that contradicts the operator's guarantee of durability.
    pub may_have_kept_data: bool,
    /// The server has been a master since its start, as far as it knows. Otherwise, its data may be a copy.
    pub always_master: bool,
    /// The server reports that this process has received nothing from a master.
    pub has_never_replicated: bool,
    pub missing: Option<Missing>,
}

/// The place of a server in a history of writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Replication {
    /// Identifies the history.
    pub id: Option<Arc<str>>,
    /// The history that this one continues, if the server was promoted, or has restarted from a snapshot.
    pub former_id: Option<Arc<str>>,
    /// The server has a replica, or has recently had one.
    pub has_backlog: bool,
    /// The server says that it is no master.
    pub is_replica: bool,
}

/// What restart protection needs, but a server does not report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Missing {
    /// The server has refused `INFO`.
    Info,
    /// The first missing field. Some managed services leave fields out.
    Field(&'static str),
}

/// Identifies the data of a server. If both fields are the same, the data is the same. The opposite is not
/// true: a healthy server can change its `replication_id`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Identity {
    pub run_id: Arc<str>,
    /// Empty if the server does not report it.
    pub replication_id: Arc<str>,
}

/// When a server was promoted. Sentinels know this. Otherwise, the first client that notices it stores the
/// time on the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Promotion {
    /// How long ago the last client left the former master. Less if the Sentinels were restarted since then.
    /// Without Sentinels, only as long as clients know the new master.
    pub age: Duration,
    /// A number that increases with each failover, or 0 if the Sentinels know of none. Without Sentinels, the
    /// stored time in milliseconds.
    pub epoch: u64,
}

impl ServerFacts {
    /// Returns `None` without a `run_id`.
    pub fn identity(&self) -> Option<Identity> {
        let replication_id = self.replication.id.clone().unwrap_or_default();
        Some(Identity { run_id: self.run_id.clone()?, replication_id })
    }

    /// Returns who the server is, if it may have been promoted.
    pub fn promoted(&self) -> Option<Identity> {
        self.identity().filter(|_| !self.always_master && !self.replication.is_replica)
    }
}
