//! Runs one scenario on nodes in memory and on Redis servers.
//!
//! In memory, time is paused, so a scenario can check exact times. On Redis, it must not depend on speed. The checks of
//! [`Backend`] are exact in memory, and generous on Redis.

use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, LONG_TTL, PROMPT, SHORT_TTL, Server, memory_nodes, over, soon, unprotected, until};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{Guard, Mutex, Redlock, RedlockBuilder};
use tokio::time::{Instant, sleep};

use super::{acquired, connected, ms, proxies_before, secs, tried};

/// Turns each `async fn name(backend: Backend)` into the tests `name::memory` and `name::redis`. A label such as
/// `extra_lengthy_redis:` before the names gives the second test another name.
macro_rules! on_both {
    ($($scenario:ident),+ $(,)?) => {
        on_both!(redis: $($scenario),+);
    };
    ($redis:ident: $($scenario:ident),+ $(,)?) => {$(
        mod $scenario {
            use crate::common::backend::Backend;

            #[tokio::test(start_paused = true)]
            async fn memory() {
                super::$scenario(Backend::Memory).await;
            }

            #[tokio::test]
            async fn $redis() {
                super::$scenario(Backend::Redis).await;
            }
        }
    )+};
}
pub(crate) use on_both;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backend {
    Memory,
    Redis,
}

impl Backend {
    pub(crate) async fn start(self, count: usize) -> Nodes {
        match self {
            Backend::Memory => Nodes::Memory { nodes: memory_nodes(count), count },
            Backend::Redis => Nodes::Redis(Cluster::start(count).await),
        }
    }

    pub(crate) fn pick<T>(self, in_memory: T, on_redis: T) -> T {
        if self == Backend::Memory { in_memory } else { on_redis }
    }

    /// The ttl of locks that expire during a scenario, or must be renewed.
    pub(crate) fn short_ttl(self) -> Duration {
        self.pick(secs(1), SHORT_TTL)
    }

    /// For values that depend on speed, such as times and the number of answers so far.
    #[track_caller]
    #[expect(clippy::needless_pass_by_value, reason = "callers pass values, as to `assert_eq!`")]
    pub(crate) fn assert_eq_in_memory<T: PartialEq<U> + Debug, U: Debug>(self, actual: T, expected: U) {
        if self == Backend::Memory {
            assert_eq!(actual, expected);
        }
    }

    /// Waits for a future: in memory for at most `limit`, and on Redis for [`PROMPT`].
    pub(crate) async fn within<T>(self, limit: Duration, future: impl Future<Output = T>) -> T {
        soon(self.pick(limit, PROMPT), future).await
    }

    /// Checks a condition that is true at once in memory, and soon on Redis.
    pub(crate) async fn assert_soon(self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        match self {
            Backend::Memory => assert!(holds().await, "not at once: {what}"),
            Backend::Redis => until(what, holds).await,
        }
    }

    /// Checks that a lock with the [short ttl](Self::short_ttl) is renewed, and keeps out a rival.
    pub(crate) async fn assert_stays_held(self, guard: &Guard, rival: &Mutex) {
        let (start, ttl) = (Instant::now(), self.short_ttl());
        // Two thirds of the ttl, minus what one tick of the clock takes.
        let min_remaining = self.pick(ms(600), Duration::ZERO);
        while start.elapsed() < self.pick(ttl * 25, ttl * 5 / 4) {
            assert!(
                guard.is_valid() && guard.remaining() > min_remaining,
                "after {:?}: {guard:?}",
                start.elapsed()
            );
            assert!(tried(rival.clone()).await.is_none(), "after {:?}", start.elapsed());
            sleep(ms(10)).await;
        }
    }
}

/// How a node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The process is killed, so connections are refused. A server loses its data, and a node in memory keeps it.
    Refused,
    /// The process is paused, so connections stay open without an answer.
    Silent,
}

impl Fault {
    pub(crate) const ALL: [Fault; 2] = [Fault::Refused, Fault::Silent];

    pub(crate) fn strikes(self, servers: &mut [Server]) {
        servers.iter_mut().for_each(|server| match self {
            Fault::Refused => server.kill(),
            Fault::Silent => server.pause(),
        });
    }

    pub(crate) async fn ends(self, servers: &mut [Server]) {
        for server in servers {
            match self {
                Fault::Refused => server.restart_empty().await,
                Fault::Silent => server.cont(),
            }
        }
    }
}

/// The nodes of a scenario. Clients have the default settings in memory, and those of [`Cluster::builder`] on Redis.
pub(crate) enum Nodes {
    Memory { nodes: MemoryNodes, count: usize },
    Redis(Cluster),
}

impl Nodes {
    pub(crate) fn builder(&self) -> RedlockBuilder {
        match self {
            Nodes::Memory { nodes, .. } => nodes.builder(),
            Nodes::Redis(cluster) => cluster.builder(),
        }
    }

    /// Default settings on both back ends.
    pub(crate) fn default_builder(&self) -> RedlockBuilder {
        match self {
            Nodes::Memory { nodes, .. } => nodes.builder(),
            Nodes::Redis(cluster) => Redlock::builder().nodes(cluster.addresses()),
        }
    }

    pub(crate) async fn redlock(&self) -> Redlock {
        connected(self.builder()).await
    }

    /// For [`Fault::Refused`]. A server loses its data then, and must still vote at once, like a node in memory.
    pub(crate) async fn client_for_restarts(&self) -> Redlock {
        match self {
            Nodes::Memory { .. } => self.redlock().await,
            Nodes::Redis(_) => connected(unprotected(self.builder())).await,
        }
    }

    /// Acquires a lock, and waits until all nodes have its key.
    pub(crate) async fn acquired_on_all(&self, mutex: Mutex) -> Guard {
        let guard = acquired(mutex).await;
        let count = guard.acquire_report().nodes().len();
        let backend = if matches!(self, Nodes::Redis(_)) { Backend::Redis } else { Backend::Memory };
        backend
            .assert_soon("all nodes grant the lock", async || guard.acquire_report().granted() == count)
            .await;
        guard
    }

    pub(crate) fn fail(&mut self, failed: Range<usize>, fault: Fault) {
        match (self, fault) {
            (Nodes::Memory { nodes, .. }, Fault::Refused) => failed.for_each(|node| nodes.stop(node)),
            (Nodes::Memory { nodes, .. }, Fault::Silent) => failed.for_each(|node| nodes.stall(node)),
            (Nodes::Redis(cluster), _) => fault.strikes(&mut cluster.servers[failed]),
        }
    }

    pub(crate) async fn recover(&mut self, failed: Range<usize>, fault: Fault) {
        match self {
            Nodes::Memory { nodes, .. } => failed.for_each(|node| nodes.start(node)),
            Nodes::Redis(cluster) => fault.ends(&mut cluster.servers[failed]).await,
        }
    }

    /// Locks a resource on all nodes, as another program.
    pub(crate) async fn hold(&self, resource: &str) {
        match self {
            Nodes::Memory { nodes, .. } => nodes.hold(resource, LONG_TTL),
            Nodes::Redis(cluster) => {
                cluster.take(0..cluster.servers.len(), &format!("redlock:{resource}")).await;
            }
        }
    }

    /// Deletes a lock on all nodes, as an operator would.
    pub(crate) async fn delete(&self, resource: &str) {
        match self {
            Nodes::Memory { nodes, .. } => nodes.lose(resource),
            Nodes::Redis(cluster) => cluster.delete(&format!("redlock:{resource}")).await,
        }
    }

    pub(crate) async fn delete_on(&self, node: usize, resource: &str) {
        match self {
            Nodes::Memory { nodes, .. } => nodes.lose_on(node, resource),
            Nodes::Redis(cluster) => cluster.servers[node].delete(&format!("redlock:{resource}")).await,
        }
    }

    /// The keys of all nodes together, without the wait lists. Failed servers cannot be asked, and are left out.
    pub(crate) async fn keys(&self) -> Vec<String> {
        let mut keys = match self {
            Nodes::Memory { nodes, count } => (0..*count).flat_map(|node| nodes.keys(node)).collect(),
            Nodes::Redis(cluster) => join_all(cluster.running().map(Server::keys)).await.concat(),
        };
        keys.retain(|key| !key.contains("#wait:"));
        keys
    }

    pub(crate) async fn assert_nothing_left(&self) {
        match self {
            Nodes::Memory { nodes, .. } => nodes.assert_nothing_left(),
            Nodes::Redis(cluster) => cluster.assert_nothing_left().await,
        }
    }

    /// Connects a client whose network can fail.
    pub(crate) async fn remote_client(&self) -> (Redlock, Network) {
        match self {
            Nodes::Memory { nodes, .. } => {
                let redlock = nodes.redlock();
                (redlock.clone(), Network::Memory(nodes.clone(), redlock))
            }
            Nodes::Redis(cluster) => {
                let proxies = proxies_before(cluster).await;
                (connected(over(proxies.iter().map(Proxy::address))).await, Network::Redis(proxies))
            }
        }
    }
}

/// The network between one client and the nodes.
pub(crate) enum Network {
    Memory(MemoryNodes, Redlock),
    Redis(Vec<Proxy>),
}

impl Network {
    pub(crate) fn partition(&self, from: Range<usize>, partition: Partition) {
        match self {
            Network::Memory(nodes, client) => nodes.partition(client, from, partition),
            Network::Redis(proxies) => proxies[from].iter().for_each(|proxy| match partition {
                Partition::CommandsLost => proxy.swallow([Direction::ToServer]),
                Partition::AnswersLost => proxy.swallow([Direction::ToClient]),
                Partition::CommandsHeld => proxy.hold(Direction::BOTH),
                _ => unimplemented!("{partition:?} with a proxy"),
            }),
        }
    }

    pub(crate) fn heal(&self) {
        match self {
            Network::Memory(nodes, client) => nodes.reconnect(client),
            Network::Redis(proxies) => proxies.iter().for_each(Proxy::heal),
        }
    }
}
