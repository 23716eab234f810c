//! Servers lose their scripts (`SCRIPT FLUSH`) at every point in the life of a lock, on one node or on all. Each operation must
//! have the same result as without the loss. The missing scripts are sent again, and no key is left. If the user may not send them,
//! jobs do not start.

use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::proxy::{Direction, Proxy};
use harness::{
    Cluster, LONG_TTL, PROMPT, SHORT_TTL, Server, UnlessHeld, promptly, renewed, unprotected, until,
};
use redlock_quorum::RestartProtection::Off;
use redlock_quorum::{
    AcquireError, Guard, Inspection, Mutex, Once, OnceJob, Redlock, Renewal, RunError, Skipped,
};
use tokio::time::sleep;

use crate::common::{
    acquired, awaiting_all, connected, counted_client, ms, reserved_mutex, reset_stats, script, type_into,
};

const NODES: usize = 3;

/// The number of nodes that lose their scripts.
const NOWHERE: usize = 0;
const ON_ONE: usize = 1;
const ON_ALL: usize = NODES;

/// The scripts are lost right before this operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    TheLookAtAHolder,
    TheNextLookOfOneWhoWaits,
    TheRollBackOfADroppedAttempt,
    ARenewal,
    AnExtension,
    AHeal,
    AHealWithAReleaseBehindIt,
    AHealWithAReleaseAFewTurnsBehindIt,
    TheReleaseBehindAHeal,
    ARelease,
    AReleaseThatLingers,
    TheDropOfAGuard,
    AnInspection,
    AReleaseByForce,
}

const POINTS: [Before; 14] = [
    Before::TheLookAtAHolder,
    Before::TheNextLookOfOneWhoWaits,
    Before::TheRollBackOfADroppedAttempt,
    Before::ARenewal,
    Before::AnExtension,
    Before::AHeal,
    Before::AHealWithAReleaseBehindIt,
    Before::AHealWithAReleaseAFewTurnsBehindIt,
    Before::TheReleaseBehindAHeal,
    Before::ARelease,
    Before::AReleaseThatLingers,
    Before::TheDropOfAGuard,
    Before::AnInspection,
    Before::AReleaseByForce,
];

#[tokio::test]
async fn lengthy_server_can_lose_its_scripts_at_any_point() {
    let cluster = Cluster::start(NODES).await;
    for point in POINTS {
        let expected = outcome_of(&cluster, point, NOWHERE).await;
        for forgetful in [ON_ONE, ON_ALL] {
            let outcome = outcome_of(&cluster, point, forgetful).await;
            assert_eq!(outcome, expected, "scripts forgotten by {forgetful} right before {point:?}");
        }
    }
}

/// Two clients, and the number of servers that lose their scripts.
struct Scene<'a> {
    cluster: &'a Cluster,
    forgetful: usize,
    mine: Redlock,
    other: Redlock,
}

/// Returns the result as text. Afterwards no key may be left, and the servers that lost their scripts must have received them
/// again.
async fn outcome_of(cluster: &Cluster, point: Before, forgetful: usize) -> String {
    // Some points lie between two polls of a call, and the client's own thread would pass them meanwhile.
    let mine = connected(awaiting_all(cluster.builder()).own_thread(false)).await;
    let scene = Scene { cluster, forgetful, mine, other: cluster.redlock().await };
    reset_stats(cluster).await;
    let outcome = scene.play(point).await;
    scene.until_scripts_came_in_full(point).await;
    cluster.assert_nothing_left().await;
    outcome
}

impl Scene<'_> {
    async fn play(&self, point: Before) -> String {
        let mutex = self.mine.mutex("job");
        match point {
            Before::TheLookAtAHolder => {
                let held = self.held(&self.other.mutex("job")).await;
                self.forget().await;
                let tried = promptly(mutex.try_acquire()).await.unless_held().expect("an answer");
                format!("tried: {} then {}", outcome_of_try(tried).await, released(held).await)
            }
            Before::TheNextLookOfOneWhoWaits => {
                let held = self.held(&self.other.mutex("job")).await;
                let waiting = tokio::spawn(async move { mutex.wait_forever().acquire().await });
                until("a look", async || self.commands("getrange").await > 0).await;
                self.forget().await;
                self.until_scripts_came_in_full(point).await;
                let first = released(held).await;
                let guard = promptly(waiting).await.expect("no panic").expect("the waiter gets the lock");
                format!("{first} then {}", released(guard).await)
            }
            Before::TheRollBackOfADroppedAttempt => {
                self.forget().await;
                let is_on_its_way = futures::poll!(pin!(mutex.acquire())).is_pending();
                until("the attempt", async || self.commands("evalsha").await > 0).await;
                format!("dropped on its way: {is_on_its_way}")
            }
            Before::ARenewal => {
                // The lock is renewed when two thirds of its ttl remain.
                let guard = self.held(&mutex.ttl(SHORT_TTL)).await;
                self.forget().await;
                renewed(&guard).await;
                format!("valid: {} then {}", guard.is_valid(), released(guard).await)
            }
            Before::AnExtension => {
                let guard = self.held(&mutex).await;
                self.forget().await;
                format!("{} then {}", extended(&guard).await, released(guard).await)
            }
            Before::AHeal => {
                let guard = self.held_but_lost_on_one(&mutex).await;
                self.forget().await;
                let extended = extended(&guard).await;
                self.until_healed().await;
                format!("{extended} then {}", released(guard).await)
            }
            Before::AHealWithAReleaseBehindIt => self.heal_and_release_after_turns(&mutex, 0).await,
            Before::AHealWithAReleaseAFewTurnsBehindIt => self.heal_and_release_after_turns(&mutex, 3).await,
            Before::TheReleaseBehindAHeal => {
                let guard = self.held_but_lost_on_one(&mutex).await;
                let extended = extended(&guard).await;
                self.until_healed().await;
                self.forget().await;
                format!("{extended} then {}", released(guard).await)
            }
            Before::ARelease => {
                let guard = self.held(&mutex).await;
                self.forget().await;
                released(guard).await
            }
            Before::AReleaseThatLingers => {
                let guard = self.held(&mutex.hold_at_least(SHORT_TTL)).await;
                self.forget().await;
                let outcome = released(guard).await;
                let tried =
                    promptly(self.other.mutex("job").try_acquire()).await.unless_held().expect("an answer");
                format!("{outcome}, and tried: {}", outcome_of_try(tried).await)
            }
            Before::TheDropOfAGuard => {
                let guard = self.held(&mutex).await;
                self.forget().await;
                drop(guard);
                "dropped".to_owned()
            }
            Before::AnInspection => {
                let guard = self.held(&mutex.metadata("nightly")).await;
                self.forget().await;
                let seen = promptly(self.other.mutex("job").inspect()).await.expect("an answer");
                format!("{} then {}", in_words(&seen), released(guard).await)
            }
            Before::AReleaseByForce => {
                let guard = self.held(&mutex.metadata("nightly")).await;
                self.forget().await;
                let was = promptly(self.other.mutex("job").force_release()).await.expect("an answer");
                format!("{} then {}", in_words(&was), released(guard).await)
            }
        }
    }

    /// Sends an extension and then a release, without waiting for the first answer. Between them, the runtime has this many
    /// turns, so that both commands are in one batch, or in two. The extension must not be sent again after the release.
    async fn heal_and_release_after_turns(&self, mutex: &Mutex, turns: u32) -> String {
        let guard = self.held_but_lost_on_one(mutex).await;
        self.forget().await;
        assert!(futures::poll!(pin!(guard.extend(LONG_TTL))).is_pending());
        for _ in 0..turns {
            tokio::task::yield_now().await;
        }
        released(guard).await
    }

    /// Acquires the lock, and waits until all nodes have the key.
    async fn held(&self, mutex: &Mutex) -> Guard {
        let guard = promptly(mutex.acquire()).await.expect("free");
        until("all keys", async || self.cluster.ours().await.len() == NODES).await;
        guard
    }

    /// Acquires the lock, and deletes its key on a node that will also lose its scripts.
    async fn held_but_lost_on_one(&self, mutex: &Mutex) -> Guard {
        let guard = self.held(&mutex.clone().renewal(Renewal::Never)).await;
        self.cluster.servers[0].delete("redlock:job").await;
        guard
    }

    async fn until_healed(&self) {
        until("the key on all nodes again", async || self.cluster.ours().await.len() == NODES).await;
    }

    async fn forget(&self) {
        reset_stats(self.cluster).await;
        let forgetful = &self.cluster.servers[..self.forgetful];
        join_all(forgetful.iter().map(|server| server.type_in::<()>("SCRIPT FLUSH"))).await;
    }

    /// Checks that only the servers that lost their scripts received them again. This shows that the loss happened at the right
    /// point.
    async fn until_scripts_came_in_full(&self, point: Before) {
        for (node, server) in self.cluster.servers.iter().enumerate() {
            let in_full = async || server.calls("eval").await;
            if node < self.forgetful {
                until(&format!("{point:?}: a script in full"), async || in_full().await > 0).await;
            } else {
                assert_eq!(in_full().await, 0, "{point:?}: node {node} has its scripts");
            }
        }
    }

    /// How often the first server received a command.
    async fn commands(&self, name: &str) -> u64 {
        self.cluster.servers[0].calls(name).await
    }
}

async fn released(guard: Guard) -> String {
    format!("{:?}", harness::outcome(&promptly(guard.release()).await))
}

async fn extended(guard: &Guard) -> String {
    let ended_after = Instant::now() + guard.remaining();
    let result = promptly(guard.extend(LONG_TTL)).await;
    let remaining = guard.remaining();
    let ends_before = Instant::now() + remaining;
    format!("extended: {:?}, shorter: {}", result.is_ok(), ends_before < ended_after)
}

async fn outcome_of_try(tried: Option<Guard>) -> String {
    match tried {
        Some(guard) => released(guard).await,
        None => "held by another".to_owned(),
    }
}

fn in_words(seen: &Inspection) -> String {
    format!("{:?} {:?} by majority: {}", seen.holder(), seen.metadata(), seen.by_majority())
}

const SCRIPTS_OF_A_JOB: [&str; 3] = ["extend", "release", "inspect"];

/// Starts servers whose user `locks` can only call scripts that are loaded.
async fn without_eval(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    for server in &cluster.servers {
        server.type_in::<()>("ACL SETUSER locks -eval -script").await;
    }
    cluster
}

async fn load(server: &Server, name: &str) {
    server.ask::<()>(redis::cmd("SCRIPT").arg("LOAD").arg(script(name))).await;
}

async fn load_all_except(server: &Server, missing: &str) {
    server.type_in::<()>("SCRIPT FLUSH").await;
    for name in SCRIPTS_OF_A_JOB.into_iter().chain(["acquire", "header"]).filter(|name| *name != missing) {
        load(server, name).await;
    }
}

async fn assert_refused(job: OnceJob) {
    let result = promptly(job.run::<(), _>(async |_lock| panic!("the job has started"))).await;
    let Err(RunError::Acquire(error @ AcquireError::Refused(_))) = result else { panic!("{result:?}") };
    assert!(error.to_string().contains("NOSCRIPT"), "{error}");
}

/// Guarantee: One run of a job
#[tokio::test]
async fn job_with_a_missing_script_starts_only_after_it_is_loaded() {
    let cluster = without_eval(NODES).await;
    let redlock = cluster.redlock().await;
    for (slot, missing) in SCRIPTS_OF_A_JOB.into_iter().enumerate() {
        let job = || redlock.once("bill").slot(slot.to_string(), Duration::MAX);
        join_all(cluster.servers.iter().map(|server| load_all_except(server, missing))).await;
        for server in &cluster.servers[..2] {
            for job in [job(), job().wait(), job().at_most_once(), job().no_overlap()] {
                assert_refused(job).await;
            }
            load(server, missing).await;
        }
        for expected in [Once::Ran(()), Once::Skipped(Skipped::Done)] {
            assert_eq!(promptly(job().run(async |_lock| ())).await.expect("a majority has it"), expected);
        }
    }
}

/// Guarantee: One run of a job
#[tokio::test]
async fn job_whose_script_is_lost_while_it_waits_does_not_start() {
    let cluster = without_eval(1).await;
    let server = &cluster.servers[0];
    let loader = harness::over(cluster.addresses()).connect().await.expect("a running server");
    let earlier_run = promptly(reserved_mutex(&loader, "once:bill").acquire()).await.expect("free");
    let job = cluster.redlock().await.once("bill").slot("v1", Duration::MAX).no_overlap().wait();
    tokio::join!(assert_refused(job), async {
        until("a waiting job", async || server.keys().await.iter().any(|key| key.contains("#wait:"))).await;
        load_all_except(server, SCRIPTS_OF_A_JOB[0]).await;
        promptly(earlier_run.release()).await.expect("the lock was held");
    });
}

/// The client has connected with the permission, so it checks no script before it acquires the lock.
/// Guarantee: One run of a job
#[tokio::test]
async fn job_whose_user_has_lost_eval_does_not_start() {
    let cluster = Cluster::start(1).await;
    let job = cluster.redlock().await.once("bill").slot("v1", Duration::MAX);
    cluster.servers[0].type_in::<()>("ACL SETUSER locks -eval -script").await;
    // Without the release, the last call finds the key of the one before it.
    for missing in SCRIPTS_OF_A_JOB[..2].iter().flat_map(|script| [script; 2]) {
        load_all_except(&cluster.servers[0], missing).await;
        let result = promptly(job.clone().run(async |_lock| ())).await;
        assert!(matches!(result, Err(RunError::Acquire(AcquireError::Refused(_)))), "{result:?}");
    }
}

#[tokio::test]
async fn job_sends_missing_scripts_if_the_user_may() {
    let cluster = Cluster::start(1).await;
    let job = cluster.redlock().await.once("bill").slot("v1", Duration::MAX);
    cluster.servers[0].type_in::<()>("SCRIPT FLUSH").await;
    assert_eq!(promptly(job.run(async |_lock| ())).await.expect("EVAL is allowed"), Once::Ran(()));
}

#[tokio::test]
async fn diagnose_reports_a_missing_script_until_it_is_loaded() {
    let cluster = without_eval(1).await;
    let (server, redlock) = (&cluster.servers[0], cluster.redlock().await);
    for missing in SCRIPTS_OF_A_JOB {
        load_all_except(server, missing).await;
        let diagnosis = redlock.diagnose().await;
        assert!(diagnosis.voting() == 0 && diagnosis.to_string().contains("NOSCRIPT"), "{diagnosis}");
        load(server, missing).await;
        assert_eq!(redlock.diagnose().await.voting(), 1);
    }
}

/// Hundreds of clients can reconnect at once, and compiling the scripts would be most of the work of the server.
#[tokio::test]
async fn scripts_are_loaded_once_for_each_server_process() {
    // With restart protection, a client loads one more script after a restart.
    let mut cluster = Cluster::start(1).await;
    let received = async |server: &Server| -> u64 {
        server.info("stats", "total_net_input_bytes").await.parse().expect("a number")
    };
    let scripts = async |server: &Server| server.info("memory", "number_of_cached_scripts").await;
    let first = counted_client(unprotected(cluster.builder())).await;
    let (before, all) = (received(&cluster.servers[0]).await, scripts(&cluster.servers[0]).await);
    let _second = counted_client(unprotected(cluster.builder())).await;
    let handshake = received(&cluster.servers[0]).await - before;
    assert!(handshake < 2_000, "the second client has sent {handshake} bytes");

    cluster.servers[0].restart_empty().await;
    until("all scripts after a restart", async || scripts(&cluster.servers[0]).await == all).await;
    cluster.servers[0].type_in::<()>("SCRIPT FLUSH").await;
    let _third = counted_client(unprotected(cluster.builder())).await;
    assert_eq!(scripts(&cluster.servers[0]).await, all, "after a flush");
    drop(first);
}

#[tokio::test]
async fn server_without_scripts_receives_them_again() {
    let cluster = Cluster::start(3).await;
    let (ours, theirs) = (cluster.redlock().await, cluster.redlock().await);
    let guard = acquired(ours.mutex("job").ttl(SHORT_TTL).metadata("nightly")).await;
    let begun = Instant::now();
    while begun.elapsed() < SHORT_TTL * 5 / 4 {
        type_into(&cluster.servers, &["SCRIPT FLUSH"]).await;
        let inspection = promptly(theirs.mutex("job").inspect()).await.expect("all nodes answer");
        assert!(inspection.by_majority(), "{inspection:#}");
        assert_eq!(inspection.metadata(), Some("nightly"));
        assert!(guard.is_valid(), "after {:?}", begun.elapsed());
        sleep(ms(10)).await;
    }
    type_into(&cluster.servers, &["SCRIPT FLUSH"]).await;
    promptly(guard.release()).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

/// Many holds share a lease, so the release of one can overtake the repeated confirmation of another.
#[tokio::test]
async fn busy_lock_confirms_each_hold_while_scripts_are_flushed() {
    for nodes in [1, NODES] {
        let cluster = Cluster::start(nodes).await;
        let mutex = cluster.redlock().await.mutex("busy");
        let caller = async |_| {
            for _ in 0..5 {
                let guard = promptly(mutex.acquire()).await.expect("its turn");
                tokio::task::yield_now().await;
                promptly(guard.release()).await.expect("the lock was held");
            }
        };
        for callers in (2..8).cycle().take(30) {
            let first = acquired(mutex.clone()).await;
            let flush = async {
                type_into(&cluster.servers, &["SCRIPT FLUSH"]).await;
                promptly(first.release()).await.expect("the lock was held");
            };
            tokio::join!(join_all((0..callers).map(caller)), flush);
        }
        cluster.assert_nothing_left().await;
    }
}

#[tokio::test]
async fn extension_with_a_missing_script_is_not_resent_after_release() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let proxy = Proxy::before(server.port()).await;
    let hour = Duration::from_secs(3_600);
    let builder = harness::over([proxy.address()]).ttl(hour).max_ttl(hour);
    let redlock = promptly(builder.connect()).await.expect("all nodes are reachable");
    let mutex = redlock.mutex("job").hold_at_least(LONG_TTL);
    let guard = promptly(mutex.acquire()).await.expect("free");
    server.type_in::<()>("SCRIPT FLUSH").await;
    proxy.hold([Direction::ToClient]);
    assert!(futures::poll!(std::pin::pin!(guard.extend(hour))).is_pending());
    let refused = async || {
        server.calls("evalsha").await > 0
            && !server.info("commandstats", "cmdstat_evalsha").await.contains("failed_calls=0")
    };
    until("the extension that finds no script", refused).await;
    // Another client loads the scripts, so that the release is executed at once.
    let _other = cluster.redlock().await;
    let release = tokio::spawn(guard.release());
    let lingers = async || server.expiry("redlock:job").await.is_some_and(|left| left <= LONG_TTL);
    until("a key with a short ttl", lingers).await;
    proxy.release([Direction::ToClient]);
    promptly(release).await.expect("no panic").expect("the lock was held");
    until("the answers to all commands", async || redlock.mutex("job").inspect().await.is_ok()).await;
    assert!(
        server.expiry("redlock:job").await.is_none_or(|left| left <= LONG_TTL),
        "the late extension restored the ttl of an hour"
    );
}

/// A proxy may always answer that a script is missing, even right after the client has sent it. The client must not send the
/// script forever. It sends a single release twice. It sends a batch twice, and then each release by itself.
#[tokio::test]
async fn script_reported_missing_each_time_is_not_sent_forever() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let scripts = Arc::new(AtomicUsize::new(0));
    let counted = scripts.clone();
    thread::spawn(move || lack_every_script(&listener, &counted));
    // Pending releases are repeated after a node timeout, which is longer than this test.
    let builder = Redlock::builder()
        .nodes([address])
        .restart_protection(Off)
        .ttl(PROMPT * 4)
        .max_ttl(PROMPT * 4)
        .node_timeout(PROMPT)
        .own_thread(false);
    let redlock = promptly(builder.connect()).await.expect("the server answers");
    for (locks, most) in [(1, 2), (8, 2 + 8)] {
        let guards = join_all((0..locks).map(|job| acquired(redlock.mutex(format!("job-{job}"))))).await;
        let before = scripts.load(Ordering::Relaxed);
        for release in join_all(guards.into_iter().map(|guard| promptly(guard.release()))).await {
            let error = release.expect_err("refused");
            assert!(error.report().nodes()[0].in_words().contains("NOSCRIPT"), "{error:#}");
        }
        assert_eq!(scripts.load(Ordering::Relaxed) - before, most, "for {locks} locks");
    }
}

/// Grants each lock, lacks all other scripts, and answers `OK` to the rest. Runs until the process ends.
fn lack_every_script(listener: &TcpListener, scripts: &AtomicUsize) {
    thread::scope(|connections| {
        for stream in listener.incoming() {
            connections.spawn(|| answer(&stream.expect("a connection"), scripts));
        }
    });
}

fn answer(mut stream: &TcpStream, scripts: &AtomicUsize) {
    stream.set_nodelay(true).expect("a connection");
    let mut parser = redis::Parser::new();
    let acquire = redis::Value::BulkString(redis::Script::new(&script("acquire")).get_hash().into());
    while let Ok(redis::Value::Array(command)) = parser.parse_value(stream) {
        let redis::Value::BulkString(name) = &command[0] else { panic!("no command: {command:?}") };
        let granted;
        let reply: &[u8] = match &name[..] {
            b"EVALSHA" if command[1] == acquire => {
                // The three first parts, the ledger and the ttl, and two parts for each lock.
                granted = format!(":{}\r\n", (command.len() - 5) / 2);
                granted.as_bytes()
            }
            b"EVAL" | b"EVALSHA" => {
                // Scripts that only read a key have fewer arguments.
                let is_release = command.len() > 5;
                scripts.fetch_add(usize::from(is_release), Ordering::Relaxed);
                b"-NOSCRIPT No matching script\r\n"
            }
            _ => b"+OK\r\n",
        };
        if stream.write_all(reply).is_err() {
            return;
        }
    }
}
