//! Helpers that several files need. [`backend`] runs one scenario in memory and on Redis. The crate `harness` starts the servers.

pub(crate) mod backend;
pub(crate) mod busy_locks;

use std::ops::Range;
use std::process::Command;
use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::pausable::PausableClient;
use harness::process::command_without_settings;
use harness::proxy::Proxy;
use harness::{Cluster, PROMPT, Server, UnlessHeld, promptly, soon, until, until_all_have_answered};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Guard, Mutex, Redlock, RedlockBuilder, ReleaseError, Report};
use tokio::runtime::{Builder, Runtime};

pub(crate) const MINUTE: Duration = secs(60);
pub(crate) const HOUR: Duration = secs(3_600);

/// The text that a client loads for one of the scripts of a mutex, by the name of its main file.
pub(crate) fn script(name: &str) -> String {
    let file = |name: &str| {
        let path = format!("{}/src/node/redis/scripts/{name}.lua", env!("CARGO_MANIFEST_DIR"));
        std::fs::read_to_string(path).expect("a script")
    };
    let body = match name {
        "acquire" | "extend" => format!(
            "{}local function execute(KEYS, ARGV, marker)\n{}end\nreturn dated(execute(KEYS, ARGV))",
            file("dated"),
            file(name)
        ),
        "inspect" => file("dated") + &file("peek") + &file(name),
        "join_wait_list" => file("peek") + &file(name),
        "release" => file("pass_on") + &file(name),
        _ => file(name),
    };
    let source = file("ledger") + &body;
    let code = source.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with("--"));
    code.flat_map(|line| [line, "\n"]).collect()
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

// ── calls that must not hang ────────────────────────────────────────────────────────────────────────────────────────────

pub(crate) async fn connected(builder: RedlockBuilder) -> Redlock {
    promptly(builder.connect()).await.expect("a majority is reachable")
}

/// The longest time that a call waits for a quorum by default.
pub(crate) const QUORUM_TIMEOUT: Duration = ms(2_500);

/// For a test that needs the reply of each node. By default, a node has only 200 ms after a quorum has replied, which a busy machine can
/// exceed. If one of three nodes lacks the key, each extension and release needs the replies of both others.
pub(crate) fn awaiting_all(builder: RedlockBuilder) -> RedlockBuilder {
    builder.node_timeout(QUORUM_TIMEOUT)
}

/// A mutex with the key of a job, a permit or a gate in the default namespace, whose name `mutex` refuses.
/// Its release notifies no waiter of that lock, and it outlasts `redlock release`, because it has another ledger.
pub(crate) fn reserved_mutex(redlock: &Redlock, name: &str) -> Mutex {
    redlock.namespace("").mutex(format!("redlock:{name}"))
}

pub(crate) async fn acquired(mutex: Mutex) -> Guard {
    promptly(mutex.acquire()).await.expect("the lock is free, and a majority answers")
}

pub(crate) async fn tried(mutex: Mutex) -> Option<Guard> {
    promptly(mutex.try_acquire()).await.unless_held().expect("a majority answers")
}

/// Waits until the lock is free, and acquires it. The keys of a former holder may have to expire first, and clients may have to
/// reconnect.
pub(crate) async fn in_the_end(mutex: Mutex) -> Guard {
    soon(PROMPT * 2, mutex.wait_forever().acquire()).await.expect("the lock becomes free")
}

pub(crate) async fn released(guard: Guard) -> Result<(), ReleaseError> {
    promptly(guard.release()).await
}

/// For the release of a lock that may have only a bare majority of the keys, as after contention. One slow node leaves it unconfirmed.
#[track_caller]
pub(crate) fn assert_reports_no_loss(release: &Result<(), ReleaseError>) {
    assert!(matches!(release, Ok(()) | Err(ReleaseError::NotConfirmed(_))), "{release:?}");
}

/// Waits until all nodes can vote for a client.
pub(crate) async fn all_vote(redlock: &Redlock) {
    until("all nodes can vote", async || {
        let diagnosis = redlock.diagnose().await;
        diagnosis.voting() == diagnosis.nodes().len()
    })
    .await;
}

/// Returns until when too few nodes can vote for a plain lock, without waiting for that. Panics if enough can. The simulator
/// and the tests of the voter show that the wait ends at this time.
pub(crate) async fn end_of_wait(mutex: Mutex) -> Instant {
    let mut end = None;
    until("a node that cannot vote yet", async || {
        match mutex.clone().try_acquire().await {
            Err(AcquireError::NotReady { ready_in, .. }) => end = Some(Instant::now() + ready_in),
            // The client has not reconnected yet.
            Err(AcquireError::NoQuorum(_)) => {}
            result => panic!("{result:?}"),
        }
        end.is_some()
    })
    .await;
    end.expect("the condition")
}

/// Lets all nodes vote for fenced locks. One `bootstrap` leaves out a node that is slow, or still connecting.
pub(crate) async fn bootstrap_all(redlock: &Redlock) {
    let all_vote = |report: Report| report.nodes().iter().all(|node| node.in_words().starts_with("can "));
    let bootstrap = async || promptly(redlock.bootstrap()).await.is_ok_and(all_vote);
    until("a bootstrap of all nodes", bootstrap).await;
}

/// Returns the report of an acquire call that finds no majority.
pub(crate) async fn without_quorum(mutex: Mutex) -> Report {
    match promptly(mutex.acquire()).await {
        Err(AcquireError::NoQuorum(report)) => *report,
        other => panic!("no majority is reachable, but: {other:?}"),
    }
}

/// Waits until the client has reconnected, and can acquire a lock.
pub(crate) async fn works_again(redlock: &Redlock, cluster: &Cluster) {
    assert_reports_no_loss(&released(in_the_end(redlock.mutex("afterwards")).await).await);
    cluster.assert_nothing_left().await;
}

/// Waits until every node grants locks again.
pub(crate) async fn until_all_grant(redlock: &Redlock) {
    soon(PROMPT * 2, async {
        loop {
            let Ok(guard) = redlock.mutex("afterwards").wait_forever().acquire().await else { continue };
            until_all_have_answered(&guard).await;
            let all = guard.acquire_report().granted() == guard.acquire_report().nodes().len();
            let _ = guard.release().await;
            if all {
                return;
            }
        }
    })
    .await;
}

// ── servers ─────────────────────────────────────────────────────────────────────────────────────────────────────────────

pub(crate) async fn proxies_before(cluster: &Cluster) -> Vec<Proxy> {
    join_all(cluster.servers.iter().map(|server| Proxy::before(server.port()))).await
}

pub(crate) async fn until_key_on_nodes(cluster: &Cluster, nodes: usize) {
    until("the key on the expected number of nodes", async || cluster.ours().await.len() == nodes).await;
}

/// Runs each line on all servers.
pub(crate) async fn type_into(servers: &[Server], lines: &[&str]) {
    for line in lines {
        join_all(servers.iter().map(|server| server.type_in::<redis::Value>(line))).await;
    }
}

/// Waits until all nodes have executed the earlier commands of a client.
pub(crate) async fn all_executed(redlock: &Redlock) {
    let answered =
        async || redlock.mutex("-").inspect().await.is_ok_and(|state| state.report().unknown() == 0);
    until("an answer of every node", answered).await;
}

/// Connects to all nodes, for a test that counts commands exactly. With the default `node_timeout`, a server that stalls on a busy
/// machine gets a second connection, whose commands would be counted, too. Only `at_once` decides which commands share a batch.
pub(crate) async fn counted_client(builder: RedlockBuilder) -> PausableClient {
    let client = promptly(PausableClient::connect(builder.node_timeout(PROMPT))).await;
    all_executed(&client).await;
    client
}

/// Resets the command counters of the servers.
pub(crate) async fn reset_stats(cluster: &Cluster) {
    type_into(&cluster.servers, &["CONFIG RESETSTAT"]).await;
}

/// How often each server has read from a socket.
pub(crate) async fn reads(cluster: &Cluster) -> Vec<usize> {
    let reads = cluster.servers.iter().map(|server| server.info("stats", "total_reads_processed"));
    join_all(reads).await.iter().map(|count| count.parse().expect("a number")).collect()
}

/// The ids of the connections that clients have to this server.
pub(crate) async fn connections_to(server: &Server) -> Vec<String> {
    let clients: String = server.type_in("CLIENT LIST").await;
    let ours = clients.lines().filter(|line| line.contains("user=locks"));
    ours.map(|line| line.split(' ').next().expect("an id").to_owned()).collect()
}

/// Three nodes in memory, which answer after a millisecond.
pub(crate) fn slow_nodes() -> MemoryNodes {
    let nodes = MemoryNodes::seeded(3, 1);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    nodes
}

// ── runtimes, seeds and child processes ─────────────────────────────────────────────────────────────────────────────────

/// A runtime without threads of its own: its tasks run only during `block_on`.
pub(crate) fn new_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Runs a test on its own runtime, in paused time.
pub(crate) fn in_paused_time<T>(test: impl Future<Output = T>) -> T {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(test)
}

/// The environment variable that names the one seed to run.
pub(crate) const ONE_SEED: &str = "REDLOCK_TEST_SEED";

pub(crate) fn seeds(count: u64) -> Range<u64> {
    match std::env::var(ONE_SEED) {
        Ok(seed) => {
            let seed = seed.parse().expect("a whole number");
            seed..seed + 1
        }
        Err(_) => 0..count,
    }
}

/// Returns a command that runs one test of this program, even an ignored one. `module` is the `module_path!()` of the test.
pub(crate) fn only_test(module: &str, name: &str) -> Command {
    let (_program, module) = module.split_once("::").expect("a module of this program");
    let mut command = command_without_settings(std::env::current_exe().expect("the path of this program"));
    command.args(["--exact", &format!("{module}::{name}"), "--include-ignored", "--nocapture"]);
    command
}

/// Runs a test that sets a subscriber. `tracing` caches for the whole process whether an event or a span is enabled, so a
/// test on another thread could disable it.
pub(crate) fn run_in_own_process(module: &str, name: &str) {
    let output = only_test(module, name).output().expect("this program");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let has_passed = output.status.success() && stdout.contains(" 1 passed");
    assert!(has_passed, "{stdout}{}", String::from_utf8_lossy(&output.stderr));
}
