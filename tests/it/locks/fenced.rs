//! Fenced mutexes on real servers: fencing tokens always increase, and usually cost no extra round trip.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::clock::{Clock, TRUE_RATE};
use harness::pausable::PausableClient;
use harness::{Cluster, PROMPT, SHORT_TTL, SILENT, Server, over, promptly, soon, unprotected, until};
use redlock_quorum::{
    FencedGuard, FencedMutex, FencingToken, Redlock, RedlockBuilder, Renewal, RestartProtection, WaitBy,
};

use crate::common::{all_vote, bootstrap_all, connected, counted_client};

/// The ttl of all locks, and the `max_ttl`.
pub(super) const TTL: Duration = SHORT_TTL;

/// After a data loss, a node cannot vote for this time: the ttl, plus the allowance for a slow clock.
pub(super) const WAIT: Duration = Duration::from_millis(8_082);

const KEY: &str = "redlock:job";

/// Locks are not renewed. Otherwise the holder would notice or repair a data loss.
pub(super) fn unrenewed(builder: RedlockBuilder) -> RedlockBuilder {
    builder.ttl(TTL).max_ttl(TTL).renewal(Renewal::Never)
}

pub(super) async fn client(cluster: &Cluster) -> PausableClient {
    let redlock = promptly(PausableClient::connect(unrenewed(cluster.builder()))).await;
    all_vote(&redlock).await;
    bootstrap_all(&redlock).await;
    redlock
}

/// Whether a node can vote, according to its own record.
pub(super) async fn counts(server: &Server) -> bool {
    let process = server.info("server", "run_id").await;
    process_in(server).await.is_some_and(|recorded| recorded == process)
}

/// The process in the record of a server.
async fn process_in(server: &Server) -> Option<String> {
    server.type_in("HGET redlock#node process").await
}

pub(super) async fn all_count(servers: &[Server]) {
    for server in servers {
        until("a node that can vote", async || counts(server).await).await;
    }
}

/// Guarantee: Increasing tokens
#[tokio::test]
async fn extra_lengthy_fenced_lock_survives_a_rolling_restart_with_its_token() {
    let mut cluster = Cluster::start(3).await;
    let builder = cluster.builder().ttl(SHORT_TTL).max_ttl(SHORT_TTL);
    let redlock = connected(builder.clone()).await;
    all_vote(&redlock).await;
    bootstrap_all(&redlock).await;
    let rival = connected(builder).await;
    let guard = promptly(redlock.fenced_mutex("job").acquire()).await.expect("free");
    let fence = guard.fencing_token();
    for node in 0..3 {
        let restarted = Instant::now();
        cluster.servers[node].restart_empty().await;
        until("the key on the restarted node", async || cluster.servers[node].value(KEY).await.is_some())
            .await;
        all_count(&cluster.servers[node..=node]).await;
        assert!(restarted.elapsed() >= SHORT_TTL, "it counts after {:?}", restarted.elapsed());
        assert!(guard.is_valid(), "lost when node {node} restarted");
        assert!(promptly(rival.fenced_mutex("job").try_acquire()).await.is_err_and(|error| error.is_held()));
    }
    assert_eq!(guard.fencing_token(), fence);
    promptly(guard.release()).await.expect("the lock was held");
    let next = promptly(rival.fenced_mutex("job").acquire()).await.expect("free");
    assert!(next.fencing_token() > fence, "{} after {fence}", next.fencing_token());
}

pub(super) fn strict(cluster: &Cluster) -> RedlockBuilder {
    unrenewed(over(cluster.addresses())).restart_protection(RestartProtection::Strict)
}

/// Without protection, the namespace looks new to a new client, which gets the lock at once. Its token is larger.
///
/// Guarantee: Increasing tokens
#[tokio::test]
async fn tokens_increase_after_all_nodes_lost_their_data() {
    let cluster = Cluster::start(3).await;
    let mut last = FencingToken::default();
    for _ in 0..5 {
        let redlock = connected(unrenewed(unprotected(cluster.builder()))).await;
        let guard = promptly(redlock.fenced_mutex("job").acquire()).await.expect("free");
        assert!(guard.fencing_token() > last, "{} after {last}", guard.fencing_token());
        last = guard.fencing_token();
        join_all(cluster.servers.iter().map(|server| server.type_in::<()>("FLUSHALL"))).await;
    }
}

/// Guarantee: Increasing tokens
#[tokio::test]
async fn lengthy_lock_after_total_data_loss_waits_and_has_a_larger_token() {
    let mut cluster = Cluster::start(3).await;
    let redlock = connected(strict(&cluster)).await;
    bootstrap_all(&redlock).await;
    let mut last = FencingToken::default();
    for how in ["FLUSHALL", "restart"] {
        let guard = promptly(redlock.fenced_mutex("job").acquire()).await.expect("free");
        assert!(guard.fencing_token() > last);
        last = guard.fencing_token();
        let lost = Instant::now();
        match how {
            "FLUSHALL" => {
                join_all(cluster.servers.iter().map(|server| server.type_in::<()>("FLUSHALL"))).await;
            }
            _ => {
                join_all(cluster.servers.iter_mut().map(Server::restart_empty)).await;
            }
        }
        let other = connected(strict(&cluster)).await;
        let next = soon(PROMPT * 2, other.fenced_mutex("job").wait_forever().acquire())
            .await
            .expect("the lock becomes free");
        assert!(lost.elapsed() >= WAIT && guard.remaining().is_zero(), "{how}: after {:?}", lost.elapsed());
        assert!(next.fencing_token() > last, "{how}: {} after {last}", next.fencing_token());
        last = next.fencing_token();
    }
}

#[tokio::test]
async fn wrong_token_on_one_node_does_not_stop_fenced_locks() {
    const WRONG: u64 = (1 << 53) - 2;
    let cluster = Cluster::start(3).await;
    let redlock = client(&cluster).await;
    let server = &cluster.servers[0];
    server.type_in::<()>(&format!("HSET redlock#node high_water {WRONG} floor {WRONG}")).await;
    for job in 0..20 {
        let guard = promptly(redlock.fenced_mutex(format!("job/{job}")).acquire())
            .await
            .expect("two nodes have correct tokens");
        assert!(guard.fencing_token().as_u64() < WRONG / 2);
        let _ = promptly(guard.release()).await;
    }
    for other in &cluster.servers[1..] {
        let token: u64 = other.type_in("HGET redlock#node high_water").await;
        assert!(token < WRONG / 2, "{token} reached another node");
    }
    // The documented repair.
    server.delete("redlock#node").await;
    let repaired = async || {
        let _ = redlock.fenced_mutex("job").try_acquire().await;
        server.type_in::<Option<u64>>("HGET redlock#node floor").await.is_some_and(|token| token < WRONG / 2)
    };
    until("the node can vote again", repaired).await;
}

/// After `bootstrap`, no client waits. But tokens must still increase, even if the client that calls `bootstrap` has seen no
/// earlier token.
#[tokio::test]
async fn lengthy_tokens_increase_after_bootstrap_with_lost_data() {
    let cluster = Cluster::start(3).await;
    let mut last = FencingToken::default();
    for forgetful in [&cluster.servers[..0], &cluster.servers[1..2], &cluster.servers[..]] {
        join_all(forgetful.iter().map(|server| server.type_in::<()>("FLUSHALL"))).await;
        let stranger = client(&cluster).await;
        for server in forgetful {
            let floor: Option<u64> = server.type_in("HGET redlock#node floor").await;
            assert!(floor.map(FencingToken::new) >= Some(last), "{floor:?} after {last}");
        }
        let guard = promptly(stranger.fenced_mutex("job").try_acquire()).await.expect("free");
        assert!(guard.fencing_token() > last, "{} after {last}", guard.fencing_token());
        last = guard.fencing_token();
        promptly(guard.release()).await.expect("the lock was held");
    }
}

/// Two clients acquire fenced locks all the time, while one node after the other restarts without data or with old data.
/// Guarantee: Increasing tokens
#[tokio::test]
async fn extra_lengthy_tokens_increase_while_nodes_lose_their_data_in_turn() {
    let mut cluster = Cluster::start(3).await;
    let clients = [client(&cluster).await, client(&cluster).await];
    let is_over = Arc::new(AtomicBool::new(false));
    let (granted, mut grants) = tokio::sync::mpsc::unbounded_channel();
    let work = |redlock: PausableClient| {
        let (is_over, granted) = (is_over.clone(), granted.clone());
        async move {
            let mutex: FencedMutex = redlock.fenced_mutex("job").wait_forever();
            while !is_over.load(Ordering::SeqCst) {
                let guard = mutex.acquire().await.expect("waits without a timeout");
                granted.send(guard.fencing_token()).expect("the receiver exists");
                let _ = guard.release().await;
            }
        }
    };
    let workers: Vec<_> = clients.into_iter().map(|redlock| tokio::spawn(work(redlock))).collect();
    for (node, remembers) in [(0, false), (1, true), (2, false), (0, true)] {
        if remembers {
            cluster.servers[node].type_in::<()>("SAVE").await;
            cluster.servers[node].restart_with_its_data(&[]).await;
        } else {
            cluster.servers[node].restart_empty().await;
        }
        all_count(&cluster.servers).await;
        let before = grants.len();
        until("more grants", async || grants.len() > before + 25).await;
    }
    is_over.store(true, Ordering::SeqCst);
    for worker in workers {
        soon(PROMPT * 2, worker).await.expect("no panic");
    }
    drop(granted);
    let mut fences = Vec::new();
    while let Some(fence) = grants.recv().await {
        fences.push(fence);
    }
    assert!(fences.is_sorted_by(|earlier, later| earlier < later), "of {} fences", fences.len());
}

/// A client whose locks do not expire during a test.
async fn patient_client(cluster: &Cluster) -> PausableClient {
    let redlock = counted_client(cluster.builder().renewal(Renewal::Never)).await;
    bootstrap_all(&redlock).await;
    redlock
}

/// The number of scripts that all running nodes were asked to run.
async fn scripts(cluster: &Cluster) -> u64 {
    join_all(cluster.running().map(|server| server.calls("evalsha"))).await.into_iter().sum()
}

/// In the usual case, a fencing token costs no extra round trip: one script on each node, and the answers of a majority.
#[tokio::test]
async fn fenced_lock_takes_one_round_trip_or_two_if_a_clock_is_ahead() {
    let mut cluster = Cluster::start_with(3, &SILENT).await;
    let redlock = patient_client(&cluster).await;
    // The first token of a new deployment is based on the clock.
    let first = promptly(redlock.fenced_mutex("job").acquire()).await.expect("free").fencing_token().as_u64();
    // Wait until each node has executed all earlier commands.
    promptly(redlock.diagnose()).await;
    let (before, rounds) = (scripts(&cluster).await, 20);
    for _ in 0..rounds {
        let guard = promptly(redlock.fenced_mutex("job").acquire()).await.expect("free");
        promptly(guard.release()).await.expect("the lock was held");
    }
    until("the end of all releases", async || scripts(&cluster).await >= before + rounds * 6).await;
    assert_eq!(
        scripts(&cluster).await,
        before + rounds * 6,
        "a proposal and a release at each of three nodes"
    );

    // Two nodes have larger tokens for this resource, so the next token must be larger than both. The third node is killed,
    // so that the client always needs the answers of these two.
    let minute = 60_000_000;
    let ahead = first + 5 * minute;
    for (server, fence) in cluster.servers.iter().zip([ahead, ahead - minute]) {
        server.type_in::<()>(&format!("SET redlock#fence:ahead {fence} PX 60000")).await;
    }
    cluster.servers[2].kill();
    let mutex = redlock.fenced_mutex("ahead");
    for (round_trips, fence) in [(3, ahead + 1), (2, ahead + 2)] {
        let before = scripts(&cluster).await;
        let guard = promptly(mutex.acquire()).await.expect("free");
        assert_eq!(guard.fencing_token().as_u64(), fence);
        promptly(guard.release()).await.expect("the lock was held");
        let calls = scripts(&cluster).await - before;
        assert_eq!(calls, 2 * round_trips, "commands: a proposal, sometimes a larger token, and a release");
    }
}

/// In a new deployment, all clients first propose the same token. For an unused resource, a node compares it with the largest
/// token of all resources, which increases all the time.
#[tokio::test]
async fn unused_resources_take_at_most_two_round_trips_each() {
    let cluster = Cluster::start_with(3, &SILENT).await;
    // The client uses the runtime of the test, so that all releases exist before the first one is sent.
    let redlock = patient_client(&cluster).await;
    let mutexes: Vec<_> = (0..32).map(|number| redlock.fenced_mutex(format!("job/{number}"))).collect();
    let before = scripts(&cluster).await;
    let guards = promptly(join_all(mutexes.iter().map(FencedMutex::acquire))).await;
    let calls = scripts(&cluster).await - before;
    assert!(guards.iter().all(Result::is_ok), "{guards:?}");
    assert!(calls <= mutexes.len() as u64 * 6, "{calls} proposals and fences that were raised");

    // Simultaneous releases are sent as one batch, which reads the record of the node only once. First, wait until all nodes have
    // executed the earlier commands.
    promptly(redlock.diagnose()).await;
    let before = scripts(&cluster).await;
    let releases = redlock.at_once(join_all(guards.into_iter().flatten().map(FencedGuard::release))).await;
    assert!(releases.iter().all(|release| release.is_ok()), "{releases:?}");
    let is_lock = |standing: &harness::KeyOnNode| standing.key.starts_with("redlock:");
    until("all locks are gone", async || !cluster.keys().await.iter().any(is_lock)).await;
    assert_eq!(scripts(&cluster).await - before, 3);
}

/// Guarantee: One holder
#[tokio::test]
async fn plain_and_fenced_locks_exclude_each_other() {
    let cluster = Cluster::start(3).await;
    let (ours, theirs) = (patient_client(&cluster).await, patient_client(&cluster).await);
    let fenced = promptly(ours.fenced_mutex("job").acquire()).await.expect("free");
    assert!(promptly(theirs.mutex("job").try_acquire()).await.is_err_and(|error| error.is_held()));
    let waiting =
        tokio::spawn(async move { theirs.mutex("job").acquire().await.map(|guard| (guard, theirs)) });
    drop(fenced);
    let (plain, theirs) = promptly(waiting).await.expect("no panic").expect("the waiter gets the lock");
    assert!(promptly(ours.fenced_mutex("job").try_acquire()).await.is_err_and(|error| error.is_held()));
    promptly(plain.release()).await.expect("the lock was held");
    assert!(promptly(theirs.fenced_mutex("job").try_acquire()).await.is_ok());
}

// ── jumping clocks ──────────────────────────────────────────────────────────────────────────────────────────────────────

/// When a client had a lock, and its fencing token.
#[derive(Debug)]
struct Hold {
    granted: Instant,
    released: Instant,
    fence: FencingToken,
}

impl Hold {
    fn overlaps(&self, other: &Hold) -> bool {
        self.granted < other.released && other.granted < self.released
    }
}

/// If the clocks of the servers jump, keys end too early and two clients hold the lock at once. Their fencing tokens still differ,
/// so a store can refuse one of them.
/// Guarantee: Increasing tokens
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
async fn jumping_server_clocks_never_repeat_a_fencing_token() {
    // Short, so that the clocks of the servers stay within ten minutes of the true time.
    const TTL: Duration = Duration::from_secs(2);
    let clocks: Vec<Clock> = (0..3).map(|_| Clock::stopped().expect("a clock")).collect();
    clocks.iter().for_each(|clock| clock.run_at(TRUE_RATE));
    let servers = join_all(clocks.iter().map(Server::start_with_clock)).await;
    // Without reports of changed keys, the holder does not notice the loss, and continues.
    join_all(servers.iter().map(|server| server.type_in::<()>("ACL SETUSER default -client|tracking"))).await;
    let addresses: Vec<_> = servers.iter().map(Server::address).collect();
    let connect = async || {
        let builder = over(addresses.clone()).ttl(TTL).max_ttl(TTL).renewal(Renewal::Never);
        let redlock = connected(builder).await;
        bootstrap_all(&redlock).await;
        redlock
    };
    let (begin, length) = (Instant::now(), Duration::from_secs(8));
    let grants = std::cell::Cell::new(0);
    let work = async |redlock: Redlock| {
        let mutex =
            redlock.fenced_mutex("job").wait_forever().wait_by(WaitBy::Polling(Duration::from_millis(10)));
        let mut holds = Vec::new();
        while begin.elapsed() < length {
            let guard = mutex.acquire().await.expect("waits without a timeout");
            let (granted, fence) = (Instant::now(), guard.fencing_token());
            grants.set(grants.get() + 1);
            // The first hold waits for an overlap. On a busy machine, the short ones can all miss each other.
            until("a second holder", async || grants.get() > 1).await;
            tokio::time::sleep(Duration::from_millis(60)).await;
            let released = Instant::now();
            let _ = guard.release().await;
            holds.push(Hold { granted, released, fence });
        }
        holds
    };
    // Moves the clocks past the expiry of every key, on one node or on two.
    let trouble = async {
        let mut turn = 0;
        while begin.elapsed() < length {
            tokio::time::sleep(Duration::from_millis(110)).await;
            let first = turn % 3;
            clocks[first].advance(TTL * 2);
            if turn % 2 == 0 {
                clocks[(first + 1) % 3].advance(TTL * 2);
            }
            turn += 1;
        }
    };
    let (ours, theirs, more) = (connect().await, connect().await, connect().await);
    let (ours, theirs, more, ()) =
        soon(length * 3, async { tokio::join!(work(ours), work(theirs), work(more), trouble) }).await;
    let mut holds: Vec<Hold> = ours.into_iter().chain(theirs).chain(more).collect();
    holds.sort_by_key(|hold| hold.granted);
    let pairs =
        || holds.iter().enumerate().flat_map(|(place, a)| holds[place + 1..].iter().map(move |b| (a, b)));
    for (earlier, later) in pairs() {
        assert_ne!(earlier.fence, later.fence);
        assert!(earlier.fence < later.fence || earlier.overlaps(later), "{earlier:?} {later:?}");
    }
    let overlaps = pairs().filter(|(a, b)| a.overlaps(b)).count();
    println!("{} holds, {overlaps} overlaps", holds.len());
    assert!(overlaps > 0, "no two clients held the lock at once");
}
