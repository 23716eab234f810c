//! Simulated servers, to test code that uses locks.
//!
#![cfg_attr(all(doc, feature = "simulation"), doc = include_str!(concat!(env!("OUT_DIR"), "/docs/testing.md")))]
#![cfg_attr(
    not(feature = "simulation"),
    doc = "The feature `simulation` adds simulated processes, and the guide to this module."
)]

mod errors;
mod plan;
#[cfg(feature = "simulation")]
mod processes;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::errors::{held_by, invalid_setting, lost, no_answers};
pub use self::plan::{FaultKind, FaultPlan, Faults};
#[cfg(feature = "simulation")]
pub(crate) use self::processes::refuse_servers_in_a_process;
#[cfg(feature = "simulation")]
pub use self::processes::{
    Coverage, Exploration, Failure, FencedStore, Outages, Process, Simulation, Slowness, StaleToken,
    with_stalls,
};
#[cfg(feature = "blocking")]
use crate::api::blocking;
use crate::api::builder::RedlockBuilder;
use crate::api::redlock::Redlock;
use crate::node::memory::{ClientNumber, DataAfterRestart, Host, MemoryGroup, MemoryNode};
pub use crate::node::memory::{Partition, Skew};
use crate::protocol::settings::DEFAULT_NAMESPACE;
use crate::protocol::text::quoted;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Key, Signature, Value};
use crate::system::entropy::Entropy;
use crate::system::sync::lock;

/// Simulated Redis servers in memory, for tests. They can crash, hang, answer late or lose data.
///
/// Each call of [`redlock`](MemoryNodes::redlock) creates a separate client, as in another process. Keys
/// expire by the clock of the tokio runtime, so tests with paused time run instantly. Do not pause it if your
/// code uses real sockets: the clock jumps ahead while it waits for them. Nodes are numbered from 0, and
/// methods panic if a node does not exist.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), redlock_quorum::AcquireError> {
/// use redlock_quorum::testing::MemoryNodes;
///
/// let nodes = MemoryNodes::new(3);
/// let (one, other) = (nodes.redlock(), nodes.redlock());
///
/// let guard = one.mutex("invoices/42").acquire().await?;
/// assert!(other.mutex("invoices/42").try_acquire().await.is_err_and(|error| error.is_held()));
///
/// nodes.stop(1); // a majority is still running
/// assert!(guard.is_valid());
/// # Ok(())
/// # }
/// ```
///
/// With `new` and `seeded`, a node that has lost data can vote for plain locks immediately, without
/// [restart protection](crate::RestartProtection). So two clients can hold the same lock. To test failures,
/// use [`like_production`](MemoryNodes::like_production).
///
/// | to simulate | call |
/// |---|---|
/// | another client holds the lock | [`hold`](Self::hold) |
/// | an operator deletes the lock, so another client can get it, too | [`lose`](Self::lose), [`lose_on`](Self::lose_on) |
/// | a node is down, hangs, or its replies are lost | [`stop`](Self::stop), [`stall`](Self::stall) or [`drop_replies`](Self::drop_replies), then [`start`](Self::start) |
/// | a node loses data | [`restart_empty`](Self::restart_empty), [`flush`](Self::flush), [`evict_ledger`](Self::evict_ledger) |
/// | a full node evicts a key, which does no harm | [`evict`](Self::evict) |
/// | a slow network | [`delay`](Self::delay) |
/// | a partition between one client and some nodes | [`partition`](Self::partition), then [`reconnect`](Self::reconnect) |
/// | random faults of a minority of the nodes | [`disturb`](Self::disturb) |
#[derive(Clone)]
pub struct MemoryNodes {
    pub(crate) group: Arc<MemoryGroup>,
    namespace: Arc<str>,
}

impl MemoryNodes {
    /// Creates empty, running nodes with a random seed, which [`history`](MemoryNodes::history) shows.
    ///
    /// # Panics
    ///
    /// If `count` is zero.
    pub fn new(count: usize) -> Self {
        Self::seeded(count, rand::random())
    }

    /// Creates nodes with a fixed seed, to repeat a test. The random pauses of all clients depend on the
    /// seed.
    ///
    /// A deterministic test runs the same way each time, with paused time and a current-thread runtime.
    ///
    /// # Panics
    ///
    /// If `count` is zero.
    pub fn seeded(count: usize, seed: u64) -> Self {
        Self::create(count, seed, false, None)
    }

    /// Creates nodes that keep all [guarantees](crate#guarantees), like servers in production. Use them to
    /// test what your code does when nodes fail. As with [`seeded`](MemoryNodes::seeded), the same seed
    /// repeats a test.
    ///
    /// The nodes have been running for long, so the first plain lock needs no wait. The first fenced lock or
    /// election in a namespace always waits for `max_ttl` on real servers. Here it waits only if a node is
    /// down or has lost data: acquire one before the fault, or call [`bootstrap`](Redlock::bootstrap). The
    /// differences from [`new`](MemoryNodes::new):
    ///
    /// * A node that was stopped, restarted or flushed, or has evicted a ledger, may have lost a lock. So it
    ///   cannot vote for new locks until [`max_ttl`](RedlockBuilder::max_ttl) has passed, unless
    ///   [restart protection](crate::RestartProtection) is off. If too few nodes can vote, clients wait or get
    ///   [`NotReady`](crate::AcquireError::NotReady).
    /// * A holder needs no renewal to learn that a node has restarted or, unless it is a reader, that its
    ///   keys were deleted.
    /// * The observers of an election are notified of changes.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), redlock_quorum::AcquireError> {
    /// use redlock_quorum::AcquireError;
    /// use redlock_quorum::testing::MemoryNodes;
    ///
    /// let nodes = MemoryNodes::like_production(3, 42);
    /// let (one, other) = (nodes.redlock(), nodes.redlock());
    /// let guard = one.mutex("invoices/42").acquire().await?;
    ///
    /// // Two nodes forget the lock. Another client still cannot get it.
    /// nodes.restart_empty(0);
    /// nodes.restart_empty(1);
    /// let refused = other.mutex("invoices/42").try_acquire().await;
    /// assert!(matches!(refused, Err(AcquireError::NotReady { .. })));
    /// # drop(guard);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// If `count` is zero.
    pub fn like_production(count: usize, seed: u64) -> Self {
        Self::create(count, seed, true, None)
    }

    fn create(count: usize, seed: u64, is_like_production: bool, host: Option<Arc<dyn Host>>) -> Self {
        assert!(count > 0, "nodes is 0, but must be at least 1");
        let group = Arc::new(MemoryGroup::new(count, seed, is_like_production, host));
        MemoryNodes { group, namespace: DEFAULT_NAMESPACE.into() }
    }

    /// Creates a client with default settings.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime, or if the [namespace](MemoryNodes::namespace) is invalid.
    pub fn redlock(&self) -> Redlock {
        self.builder()
            .connect_lazy()
            .expect("MemoryNodes::redlock needs a tokio runtime and a valid namespace")
    }

    /// Creates a client with other settings. Unless you set a [holder name](RedlockBuilder::holder), the
    /// clients are called `client-1`, `client-2` and so on. For code without `async`, finish with
    /// `connect_blocking`.
    pub fn builder(&self) -> RedlockBuilder {
        RedlockBuilder::with_backend(self.group.clone()).namespace(&*self.namespace)
    }

    /// Returns a handle to the same nodes, with another namespace for [`hold`](MemoryNodes::hold),
    /// [`lose`](MemoryNodes::lose), [`lose_on`](MemoryNodes::lose_on), [`evict`](MemoryNodes::evict),
    /// [`evict_ledger`](MemoryNodes::evict_ledger) and new clients.
    #[must_use = "this returns a new handle, and leaves this one as it is"]
    pub fn namespace(&self, namespace: impl AsRef<str>) -> MemoryNodes {
        MemoryNodes { group: self.group.clone(), namespace: namespace.as_ref().into() }
    }

    /// Stops a node. It refuses commands, and keeps its data. Pending commands and answers are lost.
    #[track_caller]
    pub fn stop(&self, node: usize) {
        self.node(node).stop();
        self.record(format_args!("node {node} stops"));
    }

    /// Lets a node hang, like a server that runs a long script. It executes all commands later, when it is
    /// [started](MemoryNodes::start) again. Its keys can expire before that.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), redlock_quorum::AcquireError> {
    /// # use redlock_quorum::testing::MemoryNodes;
    /// let nodes = MemoryNodes::new(3);
    /// let guard = nodes.redlock().mutex("invoices/42").acquire().await?;
    /// nodes.stall(0);
    /// nodes.stall(1);
    /// guard.lost().await; // no majority answers for longer than the ttl
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn stall(&self, node: usize) {
        self.node(node).stall();
        self.record(format_args!("node {node} stalls"));
    }

    /// Lets a node execute commands without answering, until it is [started](MemoryNodes::start) again.
    #[track_caller]
    pub fn drop_replies(&self, node: usize) {
        self.node(node).drop_replies();
        self.record(format_args!("node {node} drops its replies"));
    }

    /// Ends [`stop`](MemoryNodes::stop), [`stall`](MemoryNodes::stall) and
    /// [`drop_replies`](MemoryNodes::drop_replies). The node has kept its data. First it executes the waiting
    /// commands, and the releases that clients could not deliver.
    #[track_caller]
    pub fn start(&self, node: usize) {
        self.node(node).start();
        self.record(format_args!("node {node} runs"));
    }

    /// Restarts a node, which keeps its data. Pending commands and answers are lost.
    #[track_caller]
    pub fn restart(&self, node: usize) {
        self.node(node).restart(DataAfterRestart::All);
        self.record(format_args!("node {node} restarts"));
    }

    /// Restarts a node without its data. Two clients can then hold the same lock: on nodes [like
    /// production](MemoryNodes::like_production), only if restart protection is off.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), redlock_quorum::AcquireError> {
    /// # use redlock_quorum::testing::MemoryNodes;
    /// let nodes = MemoryNodes::new(3);
    /// nodes.stop(2);
    /// let one = nodes.redlock().mutex("invoices/42").acquire().await?; // on nodes 0 and 1
    /// nodes.start(2);
    /// nodes.restart_empty(1);
    /// let other = nodes.redlock().mutex("invoices/42").acquire().await?; // on nodes 1 and 2
    /// assert!(one.is_valid() && other.is_valid());
    /// # Ok(())
    /// # }
    /// ```
    #[track_caller]
    pub fn restart_empty(&self, node: usize) {
        self.node(node).restart(DataAfterRestart::Nothing);
        self.record(format_args!("node {node} restarts empty"));
    }

    /// Saves the data of a node, like `SAVE`, for
    /// [`restart_from_snapshot`](MemoryNodes::restart_from_snapshot).
    #[track_caller]
    pub fn snapshot(&self, node: usize) {
        self.node(node).snapshot();
        self.record(format_args!("node {node} takes a snapshot"));
    }

    /// Restarts a node with the data of its last [`snapshot`](MemoryNodes::snapshot), as after a crash of
    /// Redis with its default persistence. Without a snapshot, or after a flush or an empty restart since
    /// then, the node is empty.
    #[track_caller]
    pub fn restart_from_snapshot(&self, node: usize) {
        self.node(node).restart(DataAfterRestart::Snapshot);
        self.record(format_args!("node {node} restarts from its snapshot"));
    }

    /// Deletes all data of a running node, like `FLUSHALL`. Its connections stay open. Otherwise, this has the
    /// effects of [`restart_empty`](MemoryNodes::restart_empty).
    #[track_caller]
    pub fn flush(&self, node: usize) {
        self.node(node).flush();
        self.record(format_args!("node {node} is flushed"));
    }

    /// Delays all answers of a node. It still executes commands immediately.
    ///
    /// By default, an attempt to acquire a lock [waits](RedlockBuilder::node_timeout) up to 2.2 s for a
    /// quorum (1.7 s in an election), and then 200 ms for the other nodes. A held lock survives a delay of
    /// about 5 s.
    #[track_caller]
    pub fn delay(&self, node: usize, delay: Duration) {
        self.node(node).delay(delay);
        self.record(format_args!("node {node} answers after {delay:?}"));
    }

    /// Changes the clock of a node. Its keys expire by this clock.
    #[track_caller]
    pub fn skew(&self, node: usize, skew: Skew) {
        self.node(node).skew(skew);
        match skew {
            Skew::PartsPerMillion(rate) => {
                self.record(format_args!("node {node}: clock rate changes to {rate:+} ppm"));
            }
            Skew::Ahead(by) => self.record(format_args!("node {node}: clock jumps ahead by {by:?}")),
            Skew::Back(by) => self.record(format_args!("node {node}: clock jumps back by {by:?}")),
        }
    }

    /// Cuts a client off from some nodes, until you [reconnect](MemoryNodes::reconnect) it. Clones of the
    /// client are cut off, too. For a blocking client, use `partition_blocking`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), redlock_quorum::AcquireError> {
    /// # use redlock_quorum::testing::{MemoryNodes, Partition};
    /// let nodes = MemoryNodes::new(3);
    /// let (one, other) = (nodes.redlock(), nodes.redlock());
    /// let guard = one.mutex("invoices/42").acquire().await?;
    ///
    /// nodes.partition(&one, [0, 1], Partition::CommandsLost);
    /// guard.lost().await; // the lock cannot be renewed
    /// let _guard = other.mutex("invoices/42").acquire().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// If `client` is not a client of these nodes.
    #[track_caller]
    pub fn partition(&self, client: &Redlock, nodes: impl IntoIterator<Item = usize>, partition: Partition) {
        self.cut(self.number_of(client), nodes, partition);
    }

    /// Ends all partitions of a client. Commands that were held back arrive now, and so do releases that the
    /// client could not deliver.
    ///
    /// # Panics
    ///
    /// If `client` is not a client of these nodes.
    #[track_caller]
    pub fn reconnect(&self, client: &Redlock) {
        self.reconnect_client(self.number_of(client), 0..self.len());
    }

    /// Like [`partition`](MemoryNodes::partition), for a [blocking] client.
    ///
    /// # Panics
    ///
    /// If `client` is not a client of these nodes.
    #[cfg(feature = "blocking")]
    #[track_caller]
    pub fn partition_blocking(
        &self,
        client: &blocking::Redlock,
        nodes: impl IntoIterator<Item = usize>,
        partition: Partition,
    ) {
        self.partition(&client.client, nodes, partition);
    }

    /// Like [`reconnect`](MemoryNodes::reconnect), for a [blocking] client.
    ///
    /// # Panics
    ///
    /// If `client` is not a client of these nodes.
    #[cfg(feature = "blocking")]
    #[track_caller]
    pub fn reconnect_blocking(&self, client: &blocking::Redlock) {
        self.reconnect(&client.client);
    }

    /// Ends the current faults: starts every node, reconnects every client, and sets delays and clock rates
    /// to normal. Lost data stays lost.
    pub fn heal(&self) {
        let clients = 0..lock(&self.group.clients).len();
        for node in self.group.nodes.iter() {
            node.delay(Duration::ZERO);
            node.skew(Skew::PartsPerMillion(0));
            node.start();
            clients.clone().for_each(|client| node.reconnect(client));
        }
        self.record(format_args!("all faults end"));
    }

    /// Locks `resource` on all nodes for `ttl`, as another client. An existing lock is replaced.
    pub fn hold(&self, resource: impl AsRef<[u8]>, ttl: Duration) {
        let key = self.key(resource.as_ref());
        let value = Value::new(self.group.entropy.draw().lease_id, &Signature::new("another", None));
        for node in self.group.nodes.iter() {
            node.put(&key, &value, ttl);
        }
        self.record(format_args!("another client locks {key:?} for {ttl:?}"));
    }

    /// Deletes the lock of `resource` on all nodes, like [`force_release`](crate::Mutex::force_release).
    /// The resource of a permit is `semaphore:NAME:NUMBER`, and that of a job is `once:NAME:SLOT`.
    pub fn lose(&self, resource: impl AsRef<[u8]>) {
        let key = self.key(resource.as_ref());
        for node in self.group.nodes.iter() {
            node.remove(&key);
        }
        self.record(format_args!("{key:?} is deleted"));
    }

    /// Like [`lose`](MemoryNodes::lose), but on one node. The node can still vote, because it has lost
    /// nothing else.
    #[track_caller]
    pub fn lose_on(&self, node: usize, resource: impl AsRef<[u8]>) {
        let key = self.key(resource.as_ref());
        self.node(node).remove(&key);
        self.record(format_args!("{key:?} is deleted on node {node}"));
    }

    /// Evicts the key of `resource` on one node, like a full server with a policy `volatile-*`. Its holder keeps
    /// the lock, because the [ledger](crate::guide::servers#flushes-and-evictions) has its shadow.
    #[track_caller]
    pub fn evict(&self, node: usize, resource: impl AsRef<[u8]>) {
        self.evict_key(node, &self.key(resource.as_ref()));
    }

    /// Evicts the ledger of the namespace on one node, like a full server with a policy `allkeys-*`. The node
    /// loses each lock and record whose key is [evicted](MemoryNodes::evict), too.
    ///
    /// A node [like production](MemoryNodes::like_production) then cannot vote for new locks for `max_ttl`, and
    /// cannot tell that a job has not run, until the next period or [`bootstrap`](Redlock::bootstrap).
    #[track_caller]
    pub fn evict_ledger(&self, node: usize) {
        self.evict_ledger_of(node, &self.key(b"-"));
    }

    /// The keys of locks and jobs on a node, sorted. An evicted key counts while it has its shadow.
    #[track_caller]
    pub fn keys(&self, node: usize) -> Vec<String> {
        let keys = self.node(node).keys();
        keys.iter().map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()).collect()
    }

    /// The faults so far, except those of simulated processes: one line each, with the seed. Print it when a
    /// test fails.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() {
    /// # use std::time::Duration;
    /// # use redlock_quorum::testing::MemoryNodes;
    /// let nodes = MemoryNodes::seeded(3, 42);
    /// tokio::time::sleep(Duration::from_millis(1500)).await;
    /// nodes.stop(1);
    /// assert_eq!(nodes.history(), "3 nodes, seed 42\n     1.500 s  node 1 stops\n");
    /// # }
    /// ```
    pub fn history(&self) -> String {
        let mut text = format!("{} nodes, seed {}\n", self.len(), self.group.seed);
        for (at, what) in lock(&self.group.history).iter() {
            let at = at.since(Instant::from_nanos(0));
            text += &format!("{:>6}.{:03} s  {what}\n", at.as_secs(), at.subsec_millis());
        }
        text
    }

    /// Fails the test if [`keys`](MemoryNodes::keys) are left. Drop a lost guard first, because it keeps its
    /// surviving keys until its validity ends.
    ///
    /// # Panics
    ///
    /// If a node has such a key.
    #[track_caller]
    pub fn assert_nothing_left(&self) {
        let left: Vec<_> = (0..self.len())
            .map(|node| (node, self.keys(node)))
            .filter(|(_, keys)| !keys.is_empty())
            .collect();
        assert!(left.is_empty(), "keys are left (node, keys): {left:?}");
    }

    pub(crate) fn len(&self) -> usize {
        self.group.nodes.len()
    }

    fn cut(&self, client: ClientNumber, nodes: impl IntoIterator<Item = usize>, partition: Partition) {
        let nodes: Vec<usize> = nodes.into_iter().collect();
        nodes.iter().for_each(|node| self.node(*node).cut(client, partition));
        let how = partition.effect();
        let client = self.name_of(client);
        self.record(format_args!("{client} is cut off from the nodes {nodes:?}: {how}"));
    }

    fn reconnect_client(&self, client: ClientNumber, nodes: impl IntoIterator<Item = usize>) {
        let nodes: Vec<usize> = nodes.into_iter().collect();
        nodes.iter().for_each(|node| self.node(*node).reconnect(client));
        let client = self.name_of(client);
        self.record(format_args!("{client} is connected to the nodes {nodes:?}"));
    }

    #[track_caller]
    fn evict_key(&self, node: usize, key: &Key) {
        self.node(node).evict(key);
        self.record(format_args!("node {node} evicts {key:?}"));
    }

    #[track_caller]
    fn evict_ledger_of(&self, node: usize, key: &Key) {
        self.node(node).evict_ledger(key.namespace());
        self.record(format_args!("node {node} evicts the ledger {}", quoted(&key.ledger().concat())));
    }

    fn record(&self, what: fmt::Arguments<'_>) {
        if let Some(host) = &self.group.host {
            host.record_fault(what);
        }
        lock(&self.group.history).push((self.group.clock.now(), what.to_string()));
    }

    fn key(&self, resource: &[u8]) -> Key {
        Key::of_lock(&self.namespace, resource)
    }

    #[track_caller]
    fn node(&self, node: usize) -> &Arc<MemoryNode> {
        assert!(node < self.len(), "node is {node}, but must be below {}", self.len());
        &self.group.nodes[node]
    }

    #[track_caller]
    fn number_of(&self, client: &Redlock) -> ClientNumber {
        self.group.number_of(&*client.client.claims).expect("a client of these nodes")
    }

    fn name_of(&self, client: ClientNumber) -> String {
        lock(&self.group.clients)[client].name.clone()
    }
}

impl fmt::Debug for MemoryNodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.group, f)
    }
}
