//! Random faults that the guarantees cover: processes that end, pause and restart, connections that end, and networks that are
//! slow, silent, or work in only one direction. Each fault ends by itself or is ended by the test.
//!
//! Jumping clocks and manually deleted keys are not included, because the guarantees do not cover them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures::future::join_all;
use rand::RngExt;
use rand::rngs::StdRng;

use super::Cluster;
use super::proxy::{Direction, Proxy};

/// Several nodes, with one proxy per client in front of each.
pub struct Deployment {
    pub cluster: Cluster,
    /// One list of proxies for each client.
    proxies: Vec<Vec<Proxy>>,
}

/// A fault of one node, or of the connections between a node and one client.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    pub node: usize,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The process is killed, and restarts without its data.
    Killed,
    /// The node restarts with the data that was on disk before the fault, as after a power failure.
    PowerLost { log: u64 },
    /// The process is paused.
    Stopped,
    /// The node accepts write commands, but executes them later.
    Paused,
    /// The only thread of the server is busy.
    Hung,
    /// All client connections are closed.
    Disconnected,
    /// A fault between the node and one client.
    Between { client: usize, kind: Between },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Between {
    Late(Duration),
    Slow { bytes_per_second: usize },
    Held(&'static [Direction]),
    Swallowed(&'static [Direction]),
    Stranded,
    CutInTheMiddle,
    Reset,
    ClosedAfter(Direction, usize),
}

const TO_SERVER: &[Direction] = &[Direction::ToServer];
const TO_CLIENT: &[Direction] = &[Direction::ToClient];
const BOTH: &[Direction] = &Direction::BOTH;

impl Fault {
    /// Draws a random fault of one node.
    pub fn drawn(random: &mut StdRng, node: usize, clients: usize) -> Self {
        let kind = match random.random_range(0..14) {
            0 => Kind::Killed,
            1 => Kind::PowerLost { log: 0 },
            2 | 3 => Kind::Stopped,
            4 => Kind::Paused,
            5 => Kind::Hung,
            6 => Kind::Disconnected,
            _ => Kind::Between { client: random.random_range(0..clients), kind: Between::drawn(random) },
        };
        Fault { node, kind }
    }

    /// The name in the report.
    pub fn name(&self) -> &'static str {
        match self.kind {
            Kind::Killed => "node killed, restarted empty",
            Kind::PowerLost { .. } => "node killed, restarted with a cut log",
            Kind::Stopped => "node stopped",
            Kind::Paused => "node paused (CLIENT PAUSE WRITE)",
            Kind::Hung => "node hung (DEBUG SLEEP)",
            Kind::Disconnected => "connections of a node killed (CLIENT KILL)",
            Kind::Between { kind, .. } => kind.name(),
        }
    }
}

impl Between {
    fn drawn(random: &mut StdRng) -> Self {
        let ways = [TO_SERVER, TO_CLIENT, BOTH][random.random_range(0..3)];
        match random.random_range(0..8) {
            0 => Between::Late(Duration::from_millis(random.random_range(1..400))),
            1 => Between::Slow { bytes_per_second: random.random_range(100..5_000) },
            2 => Between::Held(ways),
            3 => Between::Swallowed(ways),
            4 => Between::Stranded,
            5 => Between::CutInTheMiddle,
            6 => Between::Reset,
            _ => {
                Between::ClosedAfter(Direction::BOTH[random.random_range(0..2)], random.random_range(0..400))
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            Between::Late(_) => "network late",
            Between::Slow { .. } => "network slow",
            Between::Held(ways) if ways.len() == 1 => "network held, one way",
            Between::Held(_) => "network held, both ways",
            Between::Swallowed(ways) if ways.len() == 1 => "network lost, one way",
            Between::Swallowed(_) => "network lost, both ways",
            Between::Stranded => "connection held, new ones not",
            Between::CutInTheMiddle => "connection half open",
            Between::Reset => "connection reset",
            Between::ClosedAfter(..) => "connection closed in the middle of a command",
        }
    }
}

impl Deployment {
    /// The servers must be started with [`LOGGED`](super::trouble::LOGGED) and [`MAY_HANG`](super::trouble::MAY_HANG).
    pub async fn of(cluster: Cluster, clients: usize) -> Self {
        let before_all = |_| join_all(cluster.servers.iter().map(|server| Proxy::before(server.port())));
        let proxies = join_all((0..clients).map(before_all)).await;
        Deployment { cluster, proxies }
    }

    /// The addresses of the nodes for one client.
    pub fn addresses(&self, client: usize) -> Vec<String> {
        self.proxies[client].iter().map(Proxy::address).collect()
    }

    /// Causes random faults of a minority, a majority or all nodes, for up to 1.5 s. Returns them when they have ended.
    pub async fn cause_random_faults(&mut self, random: &mut StdRng, counts: &mut Counts) -> Vec<Fault> {
        let (count, clients) = (self.cluster.servers.len(), self.proxies.len());
        let length = Duration::from_millis(random.random_range(50..1_500));
        let first = random.random_range(0..count);
        let nodes = (0..random.random_range(1..=count)).map(|more| (first + more) % count);
        let mut faults: Vec<Fault> = nodes.map(|node| Fault::drawn(random, node, clients)).collect();
        println!("for {length:?}: {faults:?}");
        for fault in &mut faults {
            counts.add(fault.name());
            self.start_fault(fault, length).await;
        }
        tokio::time::sleep(length).await;
        for fault in &faults {
            self.heal(fault).await;
        }
        faults
    }

    /// Starts a fault. A fault that ends by itself lasts for `length`.
    pub async fn start_fault(&mut self, fault: &mut Fault, length: Duration) {
        let server = &mut self.cluster.servers[fault.node];
        match &mut fault.kind {
            Kind::Killed => server.kill(),
            Kind::PowerLost { log } => *log = server.log_length(),
            Kind::Stopped => server.pause(),
            Kind::Paused => server.pause_writes(length).await,
            Kind::Hung => drop(server.hang(length)),
            Kind::Disconnected => server.kill_clients().await,
            Kind::Between { client, kind } => begin(&self.proxies[*client][fault.node], *kind),
        }
    }

    /// Ends a fault.
    pub async fn heal(&mut self, fault: &Fault) {
        let server = &mut self.cluster.servers[fault.node];
        match fault.kind {
            Kind::Killed => server.restart_empty().await,
            Kind::PowerLost { log } => server.restart_with_a_log_of(log).await,
            Kind::Stopped => server.cont(),
            Kind::Paused | Kind::Hung | Kind::Disconnected => {}
            Kind::Between { client, .. } => {
                let proxy = &self.proxies[client][fault.node];
                proxy.heal();
                proxy.deliver_stranded();
            }
        }
    }
}

fn begin(proxy: &Proxy, kind: Between) {
    match kind {
        Between::Late(delay) => proxy.delay(Direction::BOTH, delay),
        Between::Slow { bytes_per_second } => proxy.throttle(Direction::BOTH, bytes_per_second),
        Between::Held(ways) => proxy.hold(ways.iter().copied()),
        Between::Swallowed(ways) => proxy.swallow(ways.iter().copied()),
        Between::Stranded => proxy.strand(),
        Between::CutInTheMiddle => proxy.lose_bytes_of_open_connections(),
        Between::Reset => proxy.reset(),
        Between::ClosedAfter(way, bytes) => proxy.close_after(way, bytes),
    }
}

/// How often each fault happened.
#[derive(Default)]
pub struct Counts(BTreeMap<&'static str, usize>);

impl Counts {
    pub fn add(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    pub fn total(&self) -> usize {
        self.0.values().sum()
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, count) in &self.0 {
            writeln!(f, "{count:>7}  {name}")?;
        }
        Ok(())
    }
}

/// Returns `REDLOCK_TEST_SEED`, or else a fixed seed, and prints it.
pub fn seed() -> u64 {
    let seed = match std::env::var("REDLOCK_TEST_SEED") {
        Ok(seed) => seed.parse().expect("REDLOCK_TEST_SEED is a whole number"),
        Err(_) => 1,
    };
    println!("REDLOCK_TEST_SEED={seed}");
    seed
}
