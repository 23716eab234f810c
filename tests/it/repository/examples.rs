//! The examples `leader` and `partitions`.

#[path = "../../../examples/leader.rs"]
mod leader;
#[allow(dead_code, reason = "its `main` is only a demonstration")]
#[path = "../../../examples/partitions.rs"]
mod partitions;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use harness::process::Process;
use harness::{Cluster, LONG_TTL, memory_nodes, promptly, until};
use redlock_quorum::testing::Partition;
use redlock_quorum::{FencingToken, Redlock};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::sleep;

use crate::common::{bootstrap_all, only_test};

#[test]
#[ignore = "a child process of other tests"]
fn helper_replica() {
    std::env::var("REDLOCK_NODES").expect("set by the parent");
    leader::main().expect("no error");
}

struct Replica {
    process: Process,
    lines: mpsc::UnboundedReceiver<String>,
    address: String,
}

impl Replica {
    async fn start(cluster: &Cluster) -> Self {
        let ttl = format!("{}s", LONG_TTL.as_secs());
        let mut command = only_test(module_path!(), "helper_replica");
        command.env("REDLOCK_NODES", cluster.addresses().join(",")).env("LISTEN", "127.0.0.1:0");
        command.env("REDLOCK_TTL", &ttl).env("REDLOCK_MAX_TTL", &ttl);
        let mut process = Process::run(command.stdout(Stdio::piped()));
        let output = BufReader::new(process.take_stdout()).lines();
        let (sender, lines) = mpsc::unbounded_channel();
        std::thread::spawn(move || output.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mut replica = Replica { process, lines, address: String::new() };
        replica.address = replica.prints("listening on ").await;
        replica
    }

    /// Waits for a line with this string, and returns the rest of the line.
    async fn prints(&mut self, string: &str) -> String {
        loop {
            let line = promptly(self.lines.recv()).await.expect("the process still runs");
            if let Some((_, rest)) = line.split_once(string) {
                return rest.to_owned();
            }
        }
    }

    async fn responds(&self, path: &str, expected: &str) {
        until(expected, async || {
            let mut stream = TcpStream::connect(&self.address).await.expect("it listens");
            let request = format!("GET {path} HTTP/1.1\r\nHost: replica\r\n\r\n");
            stream.write_all(request.as_bytes()).await.expect("it reads");
            let mut response = String::new();
            promptly(stream.read_to_string(&mut response)).await.expect("it responds");
            response.contains(expected)
        })
        .await;
    }

    async fn terminate(&mut self) {
        let pid = self.process.id().try_into().ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(pid, Signal::TERM).expect("our own child");
        until("the exit", async || self.process.has_ended()).await;
        assert!(self.process.exit().is_some_and(|status| status.success()));
    }
}

/// The lease is longer than any wait of this test, so the follower only takes over in time if the leader resigns.
#[tokio::test]
async fn leader_steps_down_on_sigterm_and_the_follower_takes_over() {
    let mut cluster = Cluster::start(3).await;
    bootstrap_all(&cluster.redlock().await).await;
    cluster.servers.iter_mut().for_each(|server| server.pause());
    let mut first = Replica::start(&cluster).await;
    first.responds("/ready", "200 OK").await;
    first.responds("/jobs", "503 Service").await;
    cluster.servers.iter_mut().for_each(|server| server.cont());
    first.responds("/jobs", "200 OK").await;

    let (mut second, mut third) = (Replica::start(&cluster).await, Replica::start(&cluster).await);
    second.responds("/ready", "200 OK").await;
    second.responds("/jobs", &format!("Location: http://{}/jobs\r\n", first.address)).await;
    third.terminate().await;

    let term: u64 = first.prints("working in term ").await.parse().expect("a number");
    first.terminate().await;
    first.prints("stepping down").await;
    second.responds("/jobs", "200 OK").await;
    assert!(second.prints("working in term ").await.parse::<u64>().expect("a number") > term);
}

/// Checks each write as a store with fencing would.
#[derive(Default)]
struct Store {
    tokens: BTreeMap<usize, FencingToken>,
    recent_writers: BTreeMap<usize, usize>,
}

#[tokio::test(start_paused = true)]
async fn partitions_are_shared_evenly_while_workers_come_and_go() {
    let (nodes, store) = (memory_nodes(3), Rc::new(RefCell::new(Store::default())));
    let start = |worker: usize| -> Redlock {
        let (redlock, store) = (nodes.redlock(), store.clone());
        let client = redlock.clone();
        spawn_local(async move {
            let write = async |partition, token| {
                let mut store = store.borrow_mut();
                let before = store.tokens.insert(partition, token);
                assert!(before <= Some(token), "a former owner of {partition} still writes");
                store.recent_writers.insert(partition, worker);
            };
            partitions::work(&client, &worker.to_string(), write).await.expect("valid settings");
        });
        redlock
    };
    let shares_after = async |seconds| {
        sleep(Duration::from_secs(seconds)).await;
        store.borrow_mut().recent_writers.clear();
        sleep(Duration::from_millis(1_100)).await;
        let mut shares = BTreeMap::<usize, usize>::new();
        store.borrow().recent_writers.values().for_each(|worker| *shares.entry(*worker).or_default() += 1);
        let mut shares: Vec<_> = shares.into_values().collect();
        shares.sort_unstable();
        shares
    };
    let scenario = async {
        let first = start(0);
        assert_eq!(shares_after(1).await, [24]);
        let others: Vec<_> = (1..7).map(start).collect();
        assert_eq!(shares_after(3).await, [3, 3, 3, 3, 4, 4, 4]);
        assert_eq!(first.shutdown(Duration::from_secs(5)).await, [""; 0]);
        assert_eq!(shares_after(3).await, [4; 6]);
        nodes.partition(&others[0], 0..3, Partition::CommandsLost);
        assert_eq!(shares_after(13).await, [4, 5, 5, 5, 5]);
        nodes.reconnect(&others[0]);
        assert_eq!(shares_after(5).await, [4; 6]);
    };
    LocalSet::new().run_until(scenario).await;
}
