//! The libraries that are compared, and what is measured.

use std::path::Path;
use std::time::Duration;

/// One library with one runtime configuration.
pub struct Peer {
    /// The name in the results.
    pub name: &'static str,
    /// The program and its first arguments.
    pub command: &'static [&'static str],
    /// The name that the program expects.
    pub library: &'static str,
    pub threads: usize,
}

const RUST: &[&str] = &["target/tuned/redlock-bench-peers"];
const GO: &[&str] = &["target/go-peer"];
const NODE: &[&str] = &["node", "target/node/peer.js"];
const PYTHON: &[&str] = &["target/python/bin/python", "python/peer.py"];

pub const OURS: &str = "redlock-quorum, 1 thread";
pub const OURS_2: &str = "redlock-quorum, 2 threads";
pub const FENCED: &str = "redlock-quorum, fencing tokens";
pub const CLUSTER: &str = "redlock-quorum, Redis Cluster";
const RSLOCK: &str = "rslock, 1 thread";
const RSLOCK_2: &str = "rslock, 2 threads";
pub const RSLOCK_DEFAULT: &str = "rslock, default settings";
pub const RSLOCK_CLUSTER: &str = "rslock, Redis Cluster";
const REDSYNC: &str = "redsync (Go)";
const REDISLOCK: &str = "bsm/redislock (Go)";
const RUEIDISLOCK: &str = "rueidislock (Go)";
const REDLOCK: &str = "redlock (Rust)";
const NODE_REDLOCK: &str = "node-redlock";
const POTTERY: &str = "pottery (Python)";
const REDIS_PY: &str = "redis-py (Python)";

const PEERS: [Peer; 15] = [
    Peer { name: OURS, command: RUST, library: "redlock-quorum", threads: 1 },
    Peer { name: OURS_2, command: RUST, library: "redlock-quorum", threads: 2 },
    Peer { name: FENCED, command: RUST, library: "fenced", threads: 1 },
    Peer { name: CLUSTER, command: RUST, library: "cluster", threads: 1 },
    Peer { name: RSLOCK, command: RUST, library: "rslock", threads: 1 },
    Peer { name: RSLOCK_2, command: RUST, library: "rslock", threads: 2 },
    Peer { name: RSLOCK_DEFAULT, command: RUST, library: "rslock-default", threads: 1 },
    Peer { name: RSLOCK_CLUSTER, command: RUST, library: "rslock-cluster", threads: 1 },
    Peer { name: REDLOCK, command: RUST, library: "redlock", threads: 2 },
    Peer { name: REDSYNC, command: GO, library: "redsync", threads: 2 },
    Peer { name: REDISLOCK, command: GO, library: "redislock", threads: 2 },
    Peer { name: RUEIDISLOCK, command: GO, library: "rueidislock", threads: 2 },
    Peer { name: NODE_REDLOCK, command: NODE, library: "node-redlock", threads: 1 },
    Peer { name: POTTERY, command: PYTHON, library: "pottery", threads: 1 },
    Peer { name: REDIS_PY, command: PYTHON, library: "redis-py", threads: 1 },
];

impl Peer {
    pub fn uses_cluster(&self) -> bool {
        [CLUSTER, RSLOCK_CLUSTER].contains(&self.name)
    }

    /// Whether the script `run` could build or install the program.
    fn is_installed(&self) -> bool {
        self.command.iter().all(|part| !part.contains('/') || Path::new(part).exists())
    }
}

/// One situation in which libraries are compared.
pub struct Case {
    pub work: &'static str,
    pub nodes: usize,
    pub tasks: usize,
    /// Between the clients and the servers.
    pub round_trip: Duration,
    pub peers: Vec<&'static Peer>,
}

impl Case {
    fn new(work: &'static str, nodes: usize, tasks: usize, names: &[&str]) -> Self {
        let takes_part = |peer: &&Peer| names.contains(&peer.name) && peer.is_installed();
        let peers = PEERS.iter().filter(takes_part).collect();
        Case { work, nodes, tasks, round_trip: Duration::ZERO, peers }
    }

    pub fn name(&self) -> String {
        let name = format!("{} N={} tasks={}", self.work, self.nodes, self.tasks);
        if self.round_trip.is_zero() { name } else { format!("{name} far={:?}", self.round_trip) }
    }

    /// The number of processes, and the work and the number of tasks in each. `work.rs` describes the work.
    pub fn processes(&self) -> (usize, &'static str, usize) {
        match self.work {
            "processes" => (self.tasks, "contended", 1),
            "loop" => (1, "contended", self.tasks),
            work => (1, work, self.tasks),
        }
    }

    pub fn counts_commands(&self) -> bool {
        self.work == "contended" && self.round_trip.is_zero()
    }

    pub fn seconds(&self) -> f64 {
        match self.work {
            "pairs" => 0.3,
            // Several renewals.
            "held" => 21.0,
            _ => 1.0,
        }
    }
}

pub fn cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for nodes in [1, 3, 5] {
        let others: &[_] = match nodes {
            1 => &[CLUSTER, RSLOCK_CLUSTER, REDISLOCK, RUEIDISLOCK, NODE_REDLOCK, POTTERY, REDIS_PY],
            3 => &[FENCED, CLUSTER, NODE_REDLOCK, POTTERY],
            _ => &[],
        };
        let peers = [&[OURS, OURS_2, RSLOCK, RSLOCK_2, REDSYNC], others].concat();
        cases.push(Case::new("pairs", nodes, 64, &peers));
        // `redlock` blocks its thread, so it cannot run several tasks.
        let blocking: &[_] = if nodes < 5 { &[REDLOCK] } else { &[] };
        cases.push(Case::new("pairs", nodes, 1, &[&peers, blocking].concat()));
    }
    for (work, tasks) in
        [("contended", 64), ("clients", 64), ("processes", 2), ("processes", 64), ("handoff", 2)]
    {
        let with_defaults: &[_] = if work == "processes" { &[RSLOCK_DEFAULT] } else { &[] };
        cases.push(Case::new(work, 3, tasks, &[&[OURS, RSLOCK, REDSYNC], with_defaults].concat()));
    }
    cases.push(Case::new("held", 1, 1, &[OURS, RSLOCK, RUEIDISLOCK]));
    cases.push(Case::new("held", 3, 1, &[OURS, RSLOCK]));
    // The benchmark in the README of rueidislock: all cores acquire and release the same lock in a loop.
    cases.push(Case::new("loop", 1, 2, &[OURS_2, REDISLOCK, RUEIDISLOCK]));
    for micros in [500, 5_000] {
        for (work, tasks) in [("pairs", 1), ("pairs", 64), ("contended", 64), ("processes", 2)] {
            let round_trip = Duration::from_micros(micros);
            cases.push(Case { round_trip, ..Case::new(work, 3, tasks, &[OURS, RSLOCK, REDSYNC]) });
        }
    }
    cases
}
