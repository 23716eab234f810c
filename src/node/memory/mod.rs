//! Nodes in the memory of this process, for tests.
//!
//! | file | what it does |
//! |---|---|
//! | `clock.rs` | the clock of a node, which can be wrong |
//! | `host.rs` | the interface of simulated processes |
//! | `server.rs` | one node, its connections and their faults |
//! | `mod.rs` | a group of nodes, and its clients |

use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::watch;

use self::server::MemoryConnection;
use crate::clock::{Clock, RuntimeClock};
use crate::entropy::{Entropy, SeededEntropy};
use crate::node::{Node, NodeEvents};
use crate::protocol::restart_check::Voters;
use crate::protocol::time::Instant;
use crate::sync::lock;

mod clock;
mod host;
mod server;

pub use self::clock::Skew;
pub use self::host::Partition;
pub(crate) use self::host::{ClientNumber, Host};
pub(crate) use self::server::MemoryNode;

/// In-memory nodes, their clients and the history.
pub(crate) struct MemoryGroup {
    pub(crate) nodes: Box<[Arc<MemoryNode>]>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) host: Option<Arc<dyn Host>>,
    pub(crate) seed: u64,
    /// Whether clients notice restarts and changed keys, as with real servers. Otherwise, a restarted node can vote at once.
    pub(crate) is_like_production: bool,
    /// For locks that a test sets without a client.
    pub(crate) entropy: SeededEntropy,
    /// The names of the clients.
    pub(crate) clients: Mutex<Vec<String>>,
    pub(crate) history: Mutex<Vec<(Instant, String)>>,
}

/// Identifies a client of these nodes. `Weak`, because the nodes keep a reference to the client.
pub(crate) struct MemoryClient {
    pub(crate) group: Weak<MemoryGroup>,
    pub(crate) number: ClientNumber,
}

/// What a new client needs to use the nodes.
pub(crate) struct MemoryContext {
    pub(crate) nodes: Box<[Arc<dyn Node>]>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Arc<dyn Entropy>,
    pub(crate) client: MemoryClient,
}

impl MemoryGroup {
    pub(crate) fn new(
        count: usize,
        seed: u64,
        is_like_production: bool,
        host: Option<Arc<dyn Host>>,
    ) -> Self {
        let clock: Arc<dyn Clock> = match &host {
            Some(host) => host.clone(),
            None => Arc::new(RuntimeClock::new()),
        };
        MemoryGroup {
            nodes: (0..count)
                .map(|_| Arc::new(MemoryNode::new(clock.clone(), is_like_production, host.clone())))
                .collect(),
            host,
            clock,
            seed,
            is_like_production,
            entropy: SeededEntropy::new(seed, u64::MAX),
            clients: Mutex::default(),
            history: Mutex::default(),
        }
    }

    /// Connects a new client to all nodes. Returns its name, which is `name` if that is given. `voters` is only used if the
    /// nodes are like production.
    pub(crate) fn connect(
        self: &Arc<Self>,
        name: Option<&str>,
        node_events: &Arc<dyn NodeEvents>,
        voters: &Arc<watch::Sender<Voters>>,
    ) -> (String, MemoryContext) {
        let mut clients = lock(&self.clients);
        let number = clients.len();
        let name = name.map_or_else(|| format!("client-{}", number + 1), str::to_owned);
        clients.push(name.clone());
        let partitions = self.host.as_ref().map(|host| host.connects(number)).unwrap_or_default();
        // Keep `clients` locked, so that a client has the same number at all nodes.
        for (index, node) in self.nodes.iter().enumerate() {
            let voters = self.is_like_production.then(|| voters.clone());
            node.accept(index, Arc::downgrade(node_events), voters);
        }
        drop(clients);
        partitions.into_iter().for_each(|(node, partition)| self.nodes[node].cut(number, partition));
        let connect = |node: &Arc<MemoryNode>| {
            Arc::new(MemoryConnection { node: node.clone(), client: number }) as Arc<dyn Node>
        };
        let context = MemoryContext {
            nodes: self.nodes.iter().map(connect).collect(),
            clock: self.clock.clone(),
            entropy: Arc::new(SeededEntropy::new(self.seed, number as u64)),
            client: MemoryClient { group: Arc::downgrade(self), number },
        };
        (name, context)
    }
}

impl fmt::Debug for MemoryGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryNodes({}, seed {})", self.nodes.len(), self.seed)
    }
}

impl Drop for MemoryGroup {
    /// Clients can outlive the group. Then no fault can be ended any more, so commands must not wait for its end.
    fn drop(&mut self) {
        self.nodes.iter().for_each(MemoryNode::fail_instead_of_waiting);
    }
}
