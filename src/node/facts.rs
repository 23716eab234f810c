//! What is known about the server of a node.

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::ledger::Doubt;
use crate::protocol::voter::facts::ServerFacts;
use crate::protocol::voter::wait::WaitCause;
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
        ledger: Box<LedgerFacts>,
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

/// The state of the [ledger](crate::protocol::ledger) of a namespace on one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerFacts {
    pub witness: WitnessFacts,
    /// Set if it is not clean, or would not be.
    pub unclean: Option<Doubt>,
}

/// What that ledger and the [witness](crate::protocol::voter::witness) mean for plain locks.
#[derive(Clone, Debug, Default)]
pub(crate) enum WitnessFacts {
    /// It delays no lock, or its state is unknown.
    #[default]
    Ready,
    Young {
        ready_in: Duration,
        cause: WaitCause,
    },
    /// It is missing or outdated, and this client only reads. The wait begins when another one connects.
    Unwritten(WaitCause),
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
    /// The cause of the wait after this connect, which may be over.
    pub wait_cause: WaitCause,
    pub durability: Durability,
    pub cannot_notify_because: Option<&'static str>,
    /// The handshake has shown no restriction of `EVAL` or `EVALSHA`.
    pub accepts_script_text: bool,
    /// Why the server refuses the ledger of a client that takes locks.
    pub ledger_refusal: Option<Refusal>,
}

/// What a server reports about itself, as `redis/info.rs` has parsed it. Missing fields are `None`.
///
/// All strings are printable, except for the ids: they must be the same in all clients.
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
    pub facts: ServerFacts,
    /// What the server stores on disk, as text for users.
    pub persistence: Option<String>,
    /// What the server does when its memory is full.
    pub eviction_policy: Option<String>,
    /// Some services have a limit, but do not report it.
    pub has_memory_limit: Option<bool>,
    /// `false` also if the server does not report its policy.
    pub policy_spares_ledgers: bool,
    /// The number of connected replicas.
    pub replicas: Option<u64>,
    /// `min-replicas-to-write` is set, so the server refuses locks without a replica.
    pub needs_replica: bool,
    pub durability: Durability,
    /// The server has probably not replayed all of its append-only file. `false` proves nothing.
    pub has_dropped_writes: bool,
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

impl ServerInfo {
    /// Returns the role of a server that says that it is no master. It may still accept writes, like an
    /// active replica of KeyDB.
    pub(crate) fn other_role(&self) -> Option<&str> {
        self.role.as_deref().filter(|role| *role != "master")
    }

    /// Returns the policy by which the server may evict a ledger. `None` if it never does, or reports none.
    pub(crate) fn evicts_ledgers_by(&self) -> Option<&str> {
        let can_evict = !self.policy_spares_ledgers && self.has_memory_limit != Some(false);
        self.eviction_policy.as_deref().filter(|_| can_evict)
    }
}
