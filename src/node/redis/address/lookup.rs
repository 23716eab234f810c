//! Which master a node uses, if its address can change, and what the client has learned about it so far.

use std::fmt;
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use super::sentinels::ListedSentinels;
use crate::protocol::text::printable;
use crate::protocol::wire::HashTag;

/// Which master a node uses.
#[derive(Clone)]
pub(crate) enum Lookup {
    /// The one with this name. Sentinels know its address.
    Name(SentinelMaster),
    /// The one with the hash slot of a tag. All members of a Redis Cluster know its address.
    Slot(ClusterPart),
}

/// A master that Sentinels monitor.
#[derive(Clone)]
pub(crate) struct SentinelMaster {
    pub(crate) name: Arc<str>,
    /// What the listed Sentinels last reported, for diagnostics.
    pub(crate) reported: watch::Sender<ListedSentinels>,
}

/// The part of a Redis Cluster that is one node.
#[derive(Clone)]
pub(crate) struct ClusterPart {
    /// Begins all keys of this node.
    pub(crate) tag: HashTag,
    /// The number of nodes in this cluster. All clients must use the same number.
    pub(crate) votes: usize,
    /// Begins the key in which the clients store this number.
    pub(crate) shared_tag: HashTag,
    /// Whether the stored number is known to be the same. All nodes of the cluster share this.
    pub(crate) agreement: Arc<Mutex<Agreement>>,
    /// The id and address of the masters, which can answer if the configured members are gone. All nodes of
    /// the cluster share this.
    pub(crate) known_masters: Arc<Mutex<Vec<(String, Address)>>>,
    /// Whether the last list of masters had a replica of another master, for diagnostics.
    pub(crate) others_have_replicas: Arc<Mutex<bool>>,
}

impl ClusterPart {
    /// Returns whether both are votes of one address. Their keys then differ, also on the same master.
    pub(crate) fn is_sibling_of(&self, other: &ClusterPart) -> bool {
        Arc::ptr_eq(&self.agreement, &other.agreement)
    }
}

/// How a client knows that all clients use its number of votes. The best evidence is the largest. See
/// `topology/votes.rs`.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Agreement {
    #[default]
    Unknown,
    /// From the copies of the key, or from a replica.
    ByCopy,
    ByKey,
}

/// The address of a server or a Sentinel, as other servers report it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Address {
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", printable(&self.host), self.port)
    }
}
