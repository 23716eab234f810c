//! Injects faults into two real processes of a service with a leader. Needs Unix, `redis-server` 6.2 or
//! later, and the crate `redis`.
//!
//! Copy this file to your `tests` folder, and adapt `LOCK_KEY` and the first three functions. The leader must
//! write about every 50 ms, or an overlap can fall between two writes. No supervisor restarts a replica that
//! exits. Each test needs both replicas to lead after a fault, or one could hide that the other has given up.
//!
//! Like the example in `src`, your service must accept its addresses and its lease as settings. The suite must be
//! able to read the term and the replica of each write, and to count the rejected ones. The example's store is a
//! Redis server. If yours differs, also adapt the test that stops it.
//!
//! After each fault, the work must resume. The comment of each test says what else it checks. The suite does not
//! imitate silent packet loss: `Partition::CommandsLost` of the module `testing` does.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The key of the election: its namespace and its name.
const LOCK_KEY: &str = "redlock:journal";
const NODES: &[&str] = &["node1", "node2", "node3"];
/// A partitioned leader has a third of this time to stop, so one step of its work must be shorter.
const LEASE: Duration = Duration::from_secs(3);
/// The limit of a wait. Only a failing test reaches it.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The command for replica 0 or 1. Files belong in `system.folder`.
fn service(system: &System, replica: usize) -> Command {
    let lease = format!("{}ms", system.lease.as_millis());
    let mut command = Command::new(env!("CARGO_BIN_EXE_service"));
    command.env("REDLOCK_NODES", system.addresses_for(replica));
    command.env("REDLOCK_TTL", &lease).env("REDLOCK_MAX_TTL", &lease);
    command.env("REPLICA", replica.to_string()).env("STORE", system.address("store"));
    command
}

/// All writes that the store has accepted, in the store's order.
fn accepted_writes(system: &System) -> Vec<Entry> {
    let lines: Vec<String> = system.query("store", "LRANGE journal 0 -1").expect("the journal");
    let parse = |line: &String| {
        let (term, replica) = line.split_once(' ').expect("two fields");
        Entry { term: term.parse().expect("a term"), replica: replica.parse().expect("a replica") }
    };
    lines.iter().map(parse).collect()
}

/// How many writes the store has rejected for their term. Without this, fencing would hide each overlap.
fn rejected_writes(system: &System) -> usize {
    system.log().matches("write rejected").count()
}

#[derive(Debug, PartialEq)]
struct Entry {
    term: u64,
    replica: usize,
}

/// The former leader must be able to lead again after its restart.
#[test]
fn crashed_leader_is_replaced() {
    let mut system = System::start("crash", LEASE);
    for _ in 0..2 {
        let (leader, follower) = system.wait_for_leader();
        system.signal(leader, "KILL");
        system.wait_for_write(follower, TIMEOUT);
        system.restart(leader);
    }
    system.assert_no_overlap();
}

/// The pause outlasts the lease. The leader must be able to lead again, and the store must accept no stale term.
#[test]
fn paused_leader_is_replaced() {
    let system = System::start("pause", LEASE);
    for _ in 0..2 {
        let (leader, follower) = system.wait_for_leader();
        system.signal(leader, "STOP");
        system.wait_for_write(follower, TIMEOUT);
        system.signal(leader, "CONT");
        sleep(LEASE / 3); // time for a late write
        system.assert_fenced();
    }
}

/// A pause rarely falls between the leader's check and its write. But a partitioned leader cannot learn that
/// its key was deleted, so it always writes late. The store must reject that write, and the former leader must
/// campaign again.
#[test]
fn late_write_is_rejected() {
    // With a longer lease, the leader still writes when the follower takes over, even on a busy machine.
    let system = System::start("fencing", LEASE * 3);
    let (leader, follower) = system.wait_for_leader();
    system.partition(leader);
    system.delete_lock();
    system.wait_for_write(follower, TIMEOUT);
    wait_until("the store rejects a late write, and `rejected_writes` counts it", TIMEOUT, || {
        system.assert_fenced();
        rejected_writes(&system) > 0
    });

    // The rejection must not end the campaign.
    system.reconnect(leader);
    system.signal(follower, "TERM");
    system.wait_for_write(leader, TIMEOUT);
    system.assert_fenced();
}

/// The partition disables the replica's Redis user on all lock servers, and closes its connections.
#[test]
fn partitioned_leader_stops_before_the_next_starts() {
    let system = System::start("partition", LEASE);
    for _ in 0..2 {
        let (leader, follower) = system.wait_for_leader();
        system.partition(leader);
        system.wait_for_write(follower, TIMEOUT);
        sleep(LEASE / 3); // time for a late write
        system.assert_no_overlap();
        system.reconnect(leader);
    }
}

/// Both replicas must be able to lead while the first of the three lock servers is down.
#[test]
fn work_continues_without_the_first_node() {
    let mut system = System::start("minority", LEASE);
    system.wait_for_leader();
    system.note("the first node is killed: the service must use all three addresses");
    system.nodes.remove(0);
    sleep(LEASE); // any lease from before has ended
    system.assert_both_can_lead();
    system.assert_no_overlap();
}

/// The store is down for a second, and no replica may end its campaign at the error.
/// If your service does not write to the server `store`, stop and start your own store here.
#[test]
fn work_resumes_after_errors_of_the_store() {
    let mut system = System::start("store", LEASE);
    system.wait_for_leader();
    system.note("the store is killed");
    system.store = None;
    sleep(LEASE / 3); // time for a failed write
    system.store = Some(system.start_server("store"));
    system.assert_both_can_lead();
    system.assert_fenced();
}

/// While all lock servers are down, no replica may work after its lease has ended.
#[test]
fn work_stops_in_an_outage_and_resumes() {
    let mut system = System::start("outage", LEASE);
    system.wait_for_leader();
    system.note("all nodes are killed");
    system.nodes.clear();
    sleep(LEASE);
    let writes = accepted_writes(&system).len();
    sleep(LEASE); // to test a timeout of your service, wait longer than it
    assert_eq!(accepted_writes(&system).len(), writes, "the work continues without a lease");

    system.start_nodes();
    system.assert_both_can_lead();
    system.assert_no_overlap();
}

/// Each replica gets SIGTERM in turn. The next leader must not have to wait for a lease to expire.
#[test]
fn rolling_deployment_does_not_wait_for_a_lease() {
    // A longer lease tells a resignation from an expiry, even on a busy machine.
    let mut system = System::start("deployment", LEASE * 3);
    let max_handover = system.lease / 2;
    for _ in 0..2 {
        let (leader, follower) = system.wait_for_leader();
        system.signal(follower, "TERM");
        system.restart(follower);
        sleep(LEASE); // a follower that is still starting takes over too slowly to reveal a late write
        system.signal(leader, "TERM");
        system.wait_for_write(follower, max_handover);
        system.restart(leader);
    }
    system.assert_no_overlap();

    // A crash must take longer, or the check above proves nothing.
    let (leader, follower) = system.wait_for_leader();
    let crash = Instant::now();
    system.signal(leader, "KILL");
    system.wait_for_write(follower, TIMEOUT);
    assert!(crash.elapsed() > max_handover, "the service does not use the lease of {:?}", system.lease);
}

/// The processes of one test. Servers listen on Unix sockets, so parallel tests do not compete for ports.
struct System {
    folder: PathBuf,
    lease: Duration,
    replicas: Vec<Process>,
    nodes: Vec<Process>,
    store: Option<Process>,
}

impl System {
    fn start(test: &str, lease: Duration) -> System {
        let folder = std::env::temp_dir().join(format!("faults-{}-{test}", std::process::id()));
        fs::create_dir(&folder).expect("a new folder");
        let mut system = System { folder, lease, replicas: Vec::new(), nodes: Vec::new(), store: None };
        system.store = Some(system.start_server("store"));
        system.start_nodes();
        system.replicas = vec![system.start_replica(0), system.start_replica(1)];
        system
    }

    fn start_nodes(&mut self) {
        self.note("all nodes start");
        self.nodes = NODES.iter().map(|node| self.start_server(node)).collect();
    }

    fn start_server(&self, name: &str) -> Process {
        let mut command = Command::new("redis-server");
        command.current_dir(&self.folder);
        command.args(format!("--port 0 --unixsocket {name}.sock --logfile {name}.log").split(' '));
        command.args(format!("--appendonly yes --appendfilename {name}.aof --appendfsync no").split(' '));
        // Each replica has its own user, so that it can be partitioned alone.
        command.args("--user r0 on >secret ~* &* +@all --user r1 on >secret ~* &* +@all".split(' '));
        let server = Process(command.spawn().expect("redis-server in PATH"));
        wait_until(&format!("{name} replies"), TIMEOUT, || self.query::<()>(name, "PING").is_ok());
        server
    }

    fn start_replica(&self, replica: usize) -> Process {
        self.note(&format!("replica {replica} starts"));
        let child = service(self, replica).stdout(self.log_file()).stderr(self.log_file()).spawn();
        let process = Process(child.expect("the binary of the service"));
        wait_until(&format!("replica {replica} connects"), TIMEOUT, || {
            let clients: String = self.query(NODES[0], "CLIENT LIST").expect("a running node");
            clients.contains(&format!("user=r{replica}"))
        });
        process
    }

    #[track_caller]
    fn restart(&mut self, replica: usize) {
        let has_exited = || self.replicas[replica].0.try_wait().expect("a child process").is_some();
        wait_until(&format!("replica {replica} exits"), TIMEOUT, has_exited);
        self.replicas[replica] = self.start_replica(replica);
    }

    fn signal(&self, replica: usize, signal: &str) {
        self.note(&format!("replica {replica} gets SIG{signal}"));
        let kill = format!("kill -{signal} {}", self.replicas[replica].0.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().expect("a shell").success());
    }

    fn partition(&self, replica: usize) {
        self.on_all_nodes(&format!("ACL SETUSER r{replica} off"));
        self.on_all_nodes(&format!("CLIENT KILL USER r{replica}"));
    }

    fn reconnect(&self, replica: usize) {
        self.on_all_nodes(&format!("ACL SETUSER r{replica} on"));
    }

    /// Like `force_release`: without its shadow in the ledger, the key would only look evicted.
    fn delete_lock(&self) {
        let namespace = LOCK_KEY.split_once(':').map_or("", |(namespace, _)| namespace);
        self.on_all_nodes(&format!("HDEL {namespace}#held ={LOCK_KEY}"));
        let command = format!("DEL {LOCK_KEY}");
        self.note(&command);
        let deleted = NODES.iter().map(|node| self.query::<usize>(node, &command).expect("a running node"));
        assert!(
            deleted.sum::<usize>() > 0,
            "no node has {LOCK_KEY}: set LOCK_KEY to the key of your election"
        );
    }

    fn on_all_nodes(&self, command: &str) {
        self.note(command);
        for node in NODES {
            self.query::<()>(node, command).expect("a running node");
        }
    }

    fn query<T: redis::FromRedisValue>(&self, server: &str, command: &str) -> redis::RedisResult<T> {
        let words: Vec<&str> = command.split(' ').collect();
        redis::Cmd::new().arg(words).query(&mut redis::Client::open(self.address(server))?)
    }

    fn address(&self, server: &str) -> String {
        format!("redis+unix://{}/{server}.sock", self.folder.display())
    }

    fn addresses_for(&self, replica: usize) -> String {
        let with_login = |node: &&str| format!("{}?user=r{replica}&pass=secret", self.address(node));
        NODES.iter().map(with_login).collect::<Vec<_>>().join(",")
    }

    /// Waits for a new write. Returns the leader and the follower.
    #[track_caller]
    fn wait_for_leader(&self) -> (usize, usize) {
        let before = accepted_writes(self).len();
        wait_until("a leader writes", TIMEOUT, || accepted_writes(self).len() > before);
        let leader = accepted_writes(self)[before].replica;
        (leader, 1 - leader)
    }

    #[track_caller]
    fn wait_for_write(&self, replica: usize, limit: Duration) {
        let before = accepted_writes(self).len();
        let has_written = || accepted_writes(self)[before..].iter().any(|entry| entry.replica == replica);
        wait_until(&format!("replica {replica} takes over"), limit, has_written);
    }

    /// Waits for a leader, kills it, and waits for the other replica.
    #[track_caller]
    fn assert_both_can_lead(&self) {
        let (leader, follower) = self.wait_for_leader();
        self.signal(leader, "KILL");
        self.wait_for_write(follower, TIMEOUT);
    }

    /// Terms never decrease, and each has one writer.
    #[track_caller]
    fn assert_fenced(&self) {
        for pair in accepted_writes(self).windows(2) {
            assert!(pair[0] == pair[1] || pair[0].term < pair[1].term, "a stale term was accepted: {pair:?}");
        }
    }

    #[track_caller]
    fn assert_no_overlap(&self) {
        self.assert_fenced();
        assert_eq!(rejected_writes(self), 0, "a former leader wrote after the next had started");
    }

    /// The output of both replicas, and the faults.
    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.join("log")).unwrap_or_default()).into_owned()
    }

    fn log_file(&self) -> File {
        File::options().create(true).append(true).open(self.folder.join("log")).expect("a log")
    }

    fn note(&self, event: &str) {
        self.log_file().write_all(format!("! {event}\n").as_bytes()).expect("a writable log");
    }
}

impl Drop for System {
    fn drop(&mut self) {
        self.replicas.clear();
        self.nodes.clear();
        self.store = None;
        println!("{}", self.log()); // shown if the test fails
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Killed when it is dropped, also after a panic.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn wait_until(event: &str, limit: Duration, mut has_happened: impl FnMut() -> bool) {
    let start = Instant::now();
    while !has_happened() {
        assert!(start.elapsed() < limit, "expected within {limit:?}: {event}");
        sleep(Duration::from_millis(50));
    }
}
