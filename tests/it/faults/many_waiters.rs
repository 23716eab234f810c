//! 64 clients want one lock all the time, while random faults hit nodes and networks. Two clients never hold it at once, and each
//! waiter gets it within its timeout, even if notifications and wait lists are lost.
//!
//! `REDLOCK_TEST_SEED` repeats the same faults.

use std::iter::repeat;
use std::time::{Duration, Instant};

use harness::load::{Kind, Load, Record, Turn, Wait, Work};
use harness::size::sized;
use harness::storm::{Counts, Deployment, seed};
use harness::trouble::{LOGGED, MAY_HANG};
use harness::{Cluster, PROMPT, over, promptly, until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::{Redlock, RestartProtection};
use tokio::time::sleep;

const CLIENTS: usize = 64;
const NODES: usize = 3;
const TTL: Duration = Duration::from_secs(1);

/// The timeout of each waiter. A fault lasts up to 1.5 s, a restarted node cannot vote until one ttl has passed, and clients
/// reconnect within a second. After that, all other clients may get the lock first. This usually takes 3 s.
const BOUND: Duration = Duration::from_secs(60);

/// Describes the nodes and clients, to find out why no client gets the lock.
async fn situation(cluster: &Cluster, clients: &[Redlock]) -> String {
    let mut lines = Vec::new();
    for server in cluster.running() {
        let (value, expiry) = (server.value("redlock:job").await, server.expiry("redlock:job").await);
        let list: Vec<String> = server.type_in("ZRANGE redlock#wait:job 0 -1").await;
        lines.push(format!("{}: {value:?} for {expiry:?}, {} on the list", server.address(), list.len()));
    }
    for (number, client) in clients.iter().enumerate() {
        lines.push(format!("client {number}: {:#}", client.diagnose().await));
    }
    lines.join("\n")
}

/// Guarantee: Limited wait
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_under_random_faults_acquire_within_their_timeout() {
    let seed = seed();
    let mut random = StdRng::seed_from_u64(seed);
    let cluster = Cluster::start_with(NODES, &[LOGGED.as_slice(), &MAY_HANG].concat()).await;
    let mut deployment = Deployment::of(cluster, CLIENTS).await;
    let connect = async |client| {
        let builder = over(deployment.addresses(client))
            .restart_protection(RestartProtection::Strict)
            .ttl(TTL)
            .max_ttl(TTL);
        promptly(builder.connect()).await.expect("a majority is reachable")
    };
    let mut clients = Vec::new();
    for client in 0..CLIENTS {
        clients.push(connect(client).await);
    }
    until("all nodes can vote", async || clients[0].diagnose().await.voting() == NODES).await;

    let (started, mut load) = (Instant::now(), Load::default());
    let end = started + Duration::from_secs(sized(8, 120));
    let name = |number: usize| format!("client {number}");
    for (number, client) in clients.iter().enumerate() {
        let turn = Turn { wait: Wait::AtMost(BOUND), awaits_release: true, ..Turn::new("job", Kind::Mutex) };
        load.add(client, &name(number), repeat((turn, Work::UntilLost(Duration::ZERO))));
    }
    let mut counts = Counts::default();
    let mut longest_pause = Duration::ZERO;
    while Instant::now() < end {
        sleep(Duration::from_millis(random.random_range(100..1_500))).await;
        let faults = deployment.cause_random_faults(&mut random, &mut counts).await;
        let healed = Instant::now();
        assert!(
            load.goes_on(PROMPT).await,
            "no client got the lock after these faults ended: {faults:?}\n{}",
            situation(&deployment.cluster, &clients).await
        );
        longest_pause = longest_pause.max(healed.elapsed());
    }
    let Record { holds, waits: mut waited, errors, .. } = load.finish(BOUND + PROMPT).await;

    let shares = (0..CLIENTS).map(name).map(|name| holds.iter().filter(|hold| hold.holder == name).count());
    let (least, most) = (shares.clone().min(), shares.max());
    waited.sort_unstable();
    let (half, nearly_all) = (waited[waited.len() / 2], waited[waited.len() * 99 / 100]);
    let longest = waited.last().expect("one client had the lock");
    println!(
        "{} grants in {:?}, {least:?} to {most:?} for each client; waited for {half:.1?} at the median, {nearly_all:.1?} of 99 in \
         100, {longest:.1?} at most; {} faults, work went on within {longest_pause:.1?}:\n{counts}",
        waited.len(),
        started.elapsed(),
        counts.total(),
    );
    assert!(errors.is_empty(), "clients did not get the lock within {BOUND:?}: {errors:#?}");
    assert!(*longest <= BOUND + PROMPT, "an acquire has outlasted its timeout");
    until("no key is left", async || deployment.cluster.ours().await.is_empty()).await;
}
