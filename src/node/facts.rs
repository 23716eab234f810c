//! What is known about the server of a node.

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::restart_check::{Identity, InfoReply, Promotion};
use crate::protocol::wire::{Refusal, Unknown};
use crate::protocol::witness::Loss;

/// The state of a node, for diagnostics.
#[derive(Clone, Debug)]
pub(crate) enum Facts {
    /// Not connected.
    Down {
        /// The reason, as text for users.
        reason: String,
        /// The server was reached, but it can never vote. For example, it is a replica. Contains the advice.
        can_never_vote: Option<&'static str>,
        sentinels: SentinelFacts,
    },
    /// Connected.
    Up {
        peer: Peer,
        sentinels: SentinelFacts,
        /// The node is the only vote in a Redis Cluster, and another master there has a replica.
        is_in_replicated_cluster: bool,
        /// Why the server refuses a command that each lock needs. `None` if it accepts all of them.
        refusal: Option<Refusal>,
        witness: WitnessFacts,
        /// What the server reports about itself, or why it reports nothing.
        info: Result<Box<ServerInfo>, Unknown>,
    },
}

impl Facts {
    pub(crate) fn sentinels(&self) -> &SentinelFacts {
        let (Facts::Down { sentinels, .. } | Facts::Up { sentinels, .. }) = self;
        sentinels
    }
}

/// What the [witness](crate::protocol::witness) of a node means for plain locks.
#[derive(Clone, Debug)]
pub(crate) enum WitnessFacts {
    /// It delays no lock, or its state is unknown.
    Ready,
    Young {
        ready_in: Duration,
        loss: Loss,
    },
    /// It is missing or outdated, and this client only reads. The wait begins when another one connects.
    Unwritten(Loss),
    Refused(Refusal),
}

/// How long a diagnosis waits for a Sentinel that has not replied yet. After that, it counts as silent.
#[derive(Clone, Copy)]
pub(crate) enum SentinelWait {
    /// One node timeout. A distant Sentinel can miss it, so warnings about spares can be false.
    #[cfg_attr(not(feature = "cli"), allow(dead_code))]
    Short,
    /// Long enough for a distant Sentinel to connect.
    Long,
}

/// What the Sentinels in the address of a node last reported. Empty for a node without Sentinels.
#[derive(Clone, Debug, Default)]
pub(crate) struct SentinelFacts {
    /// Which master each of them names, if they belong to separate groups.
    pub separate_groups: Option<String>,
    /// A message for each id that several of them have.
    pub shared_ids: Vec<String>,
    /// Their number. Addresses with the same id count as one.
    pub listed: usize,
    pub opinions: Vec<SentinelOpinion>,
    /// The address of each one whose last poll has failed, or whose first has not ended, and the reason.
    pub silent: Vec<(String, String)>,
}

/// What one Sentinel says about its master and its group. `sentinel` and `master` are addresses.
#[derive(Clone, Debug)]
pub(crate) struct SentinelOpinion {
    pub sentinel: String,
    pub id: String,
    pub master: String,
    pub is_master_down: bool,
    pub group: SentinelGroup,
}

/// The Sentinels of a master, as one of them sees them. Only for diagnostics.
#[derive(Clone, Debug, Default)]
pub(crate) struct SentinelGroup {
    /// The number that it knows, including itself and those that are down.
    pub size: usize,
    pub quorum: usize,
    /// The id and the address of each one that it considers down. Empty if the user may not ask.
    pub down: Vec<(String, String)>,
}

/// What the client has concluded about the server when it connected.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    /// The address that Sentinels or the members of a cluster have named. `None` for a fixed address.
    pub address: Option<Arc<str>>,
    /// The server is the only master of a Redis Cluster.
    pub is_only_master: bool,
    /// The last reason why the node could not vote. It is kept when the node can vote again.
    pub waits_because: Option<Arc<str>>,
    pub durability: Durability,
    pub cannot_notify_because: Option<&'static str>,
    /// The handshake has shown no restriction of `EVAL` or `EVALSHA`.
    pub accepts_script_text: bool,
}

/// What a server reports about itself, as `redis/info.rs` has parsed it. Missing fields are `None`.
///
/// All strings are printable, except for the two ids: they must be the same in all clients.
#[derive(Clone, Debug)]
pub(crate) struct ServerInfo {
    /// Kind and version, such as `redis 7.0.15`.
    pub version: Option<String>,
    /// Whether the server is Garnet, whose scripts may not be atomic. It does not report that setting.
    pub is_garnet: bool,
    /// `master`, or another role.
    pub role: Option<String>,
    /// `standalone`, `cluster` or `sentinel`.
    pub mode: Option<String>,
    /// Identifies the server process.
    pub run_id: Option<String>,
    /// Identifies the history of writes.
    pub replication_id: Option<String>,
    /// The history that this one continues, if the server was promoted, or has restarted with replicas.
    pub former_replication_id: Option<String>,
    /// `false` only if the server reports that this process has received nothing from a master.
    pub may_have_replicated: bool,
    /// The server has a replica, or has recently had one.
    pub has_backlog: bool,
    /// The time since the process started.
    pub uptime: Option<Duration>,
    /// What the server stores on disk, as text for users.
    pub persistence: Option<String>,
    /// What the server does when its memory is full.
    pub eviction_policy: Option<String>,
    /// Some services have a limit, but do not report it.
    pub has_memory_limit: Option<bool>,
    /// The number of connected replicas.
    pub replicas: Option<u64>,
    /// `min-replicas-to-write` is set, so the server refuses locks without a replica.
    pub needs_replica: bool,
    /// See [`InfoReply`] for this field and the next.
    pub started_with_data: bool,
    pub always_master: bool,
    pub durability: Durability,
    /// The server has probably not replayed all of its append-only file. `false` proves nothing.
    pub has_dropped_writes: bool,
    pub missing: Option<Missing>,
}

/// Whether the settings of a server agree with the node's `appendfsync_always`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Durability {
    /// The node does not have this option.
    NotClaimed,
    Confirmed,
    /// The server does not show its settings, so the client trusts the option.
    Unchecked,
    /// The client ignores the option, for this reason.
    Contradicted(String),
}

/// What restart protection needs, but a server does not report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// The server has refused `INFO`.
    Info,
    /// The first missing field. Some managed services leave fields out.
    Field(&'static str),
}

impl ServerInfo {
    /// Returns the role of a server that says that it is no master. It may still accept writes, like an
    /// active replica of KeyDB.
    pub(crate) fn other_role(&self) -> Option<&str> {
        self.role.as_deref().filter(|role| *role != "master")
    }

    /// Returns whether nothing that the server reports contradicts `appendfsync_always`.
    pub(crate) fn may_be_durable(&self) -> bool {
        !matches!(self.durability, Durability::Contradicted(_)) && !self.has_dropped_writes
    }

    /// Returns the policy by which the server may evict keys. `None` if it never does.
    pub(crate) fn evicts_by(&self) -> Option<&str> {
        let policy = self.eviction_policy.as_deref()?;
        (policy != "noeviction" && self.has_memory_limit != Some(false)).then_some(policy)
    }

    pub(crate) fn identity(&self) -> Option<Identity> {
        Some(Identity {
            run_id: self.run_id.as_deref()?.into(),
            replication_id: self.replication_id.as_deref().unwrap_or_default().into(),
        })
    }

    /// Returns who the server is, if it may have been promoted.
    pub(crate) fn promoted(&self) -> Option<Identity> {
        self.identity().filter(|_| !self.always_master && self.other_role().is_none())
    }

    /// Returns what restart protection decides from. `None` without a `run_id`.
    pub(crate) fn for_restart_check(&self, promotion: Option<Promotion>) -> Option<InfoReply> {
        Some(InfoReply {
            identity: self.identity()?,
            uptime: self.uptime,
            started_with_data: self.started_with_data,
            always_master: self.always_master,
            promotion,
        })
    }
}
