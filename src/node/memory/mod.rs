//! Nodes in the memory of this process: for the address `memory://`, and with faults for tests.
//!
//! | file | what it does |
//! |---|---|
//! | `sweeper.rs` | removes expired keys |
//! | `process.rs` | the back end of `memory://`. It needs none of the files below |
//! | `clock.rs` | the clock of a node, which can be wrong |
//! | `host.rs` | the interface of simulated processes |
//! | `voter.rs` | how clients detect restarts, flushes and evictions |
//! | `server.rs` | one node, its connections and their faults |
//! | `mod.rs` | the back end of tests: a group of nodes, and its clients |

use std::fmt;
use std::sync::{Arc, Mutex, Weak};

use self::server::MemoryConnection;
use crate::config::client::ClientConfig;
use crate::error::ConnectError;
use crate::node::backend::{Backend, Environment, SharedVoters, Started, current_runtime, voter_settings};
use crate::node::{Node, NodeEvents};
use crate::protocol::time::Instant;
use crate::system::clock::{Clock, RuntimeClock};
use crate::system::entropy::SeededEntropy;
use crate::system::sync::lock;

mod clock;
mod host;
mod in_flight;
pub(crate) mod process;
mod server;
mod sweeper;
mod voter;

pub use self::clock::Skew;
pub use self::host::Partition;
pub(crate) use self::host::{ClientNumber, Host};
pub(crate) use self::server::{DataAfterRestart, MemoryNode};

/// In-memory nodes, their clients and the history.
pub(crate) struct MemoryGroup {
    pub(crate) nodes: Box<[Arc<MemoryNode>]>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) host: Option<Arc<dyn Host>>,
    pub(crate) seed: u64,
    /// Whether clients notice restarts, flushes, evicted ledgers and changed keys, as with real servers. Otherwise,
    /// a node that has lost data can vote at once.
    pub(crate) is_like_production: bool,
    /// For locks that a test sets without a client.
    pub(crate) entropy: SeededEntropy,
    pub(crate) clients: Mutex<Vec<MemoryClient>>,
    pub(crate) history: Mutex<Vec<(Instant, String)>>,
}

pub(crate) struct MemoryClient {
    pub(crate) name: String,
    /// Identifies the client.
    events: Weak<dyn NodeEvents>,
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

    pub(crate) fn number_of(&self, events: &dyn NodeEvents) -> Option<ClientNumber> {
        lock(&self.clients).iter().position(|client| std::ptr::addr_eq(client.events.as_ptr(), events))
    }
}

impl Backend for MemoryGroup {
    fn start(&self, settings: &ClientConfig, events: Arc<dyn NodeEvents>) -> Result<Started, ConnectError> {
        let names: Arc<[Arc<str>]> =
            (0..self.nodes.len()).map(|node| format!("memory-{node}").into()).collect();
        let config = settings.options.check(&names)?;
        let runtime = current_runtime()?;
        let voters = self
            .is_like_production
            .then(|| SharedVoters::new(vec![voter_settings(settings, &config); names.len()]));
        let mut clients = lock(&self.clients);
        let (number, events) = (clients.len(), Arc::downgrade(&events));
        let holder = settings.holder.clone().unwrap_or_else(|| format!("client-{}", number + 1));
        clients.push(MemoryClient { name: holder.clone(), events: events.clone() });
        let partitions = self.host.as_ref().map(|host| host.connects(number)).unwrap_or_default();
        // Keep `clients` locked, so that a client has the same number at all nodes.
        for (index, node) in self.nodes.iter().enumerate() {
            node.accept(index, events.clone(), &settings.namespace, voters.clone());
        }
        drop(clients);
        partitions.into_iter().for_each(|(node, partition)| self.nodes[node].cut(number, partition));
        let connect = |node: &Arc<MemoryNode>| {
            Arc::new(MemoryConnection { node: node.clone(), client: number }) as Arc<dyn Node>
        };
        let environment = Environment {
            nodes: self.nodes.iter().map(connect).collect(),
            clock: self.clock.clone(),
            entropy: Arc::new(SeededEntropy::new(self.seed, number as u64)),
            voters: voters.unwrap_or_default(),
            runtime,
            own_thread: None,
            lock_observer: self.host.clone().map(|host| host::observer(host, number)),
        };
        Ok(Started { environment, config, holder, ready: Box::pin(std::future::ready(Ok(()))) })
    }
}

impl fmt::Debug for MemoryGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryNodes({}, seed {})", self.nodes.len(), self.seed)
    }
}

impl Drop for MemoryGroup {
    /// Clients can outlive the group. Then no fault can be ended any more, so commands must not wait for its
    /// end.
    fn drop(&mut self) {
        self.nodes.iter().for_each(MemoryNode::fail_instead_of_waiting);
    }
}
