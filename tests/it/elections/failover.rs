//! Leaders on real servers hand over, are killed, paused or partitioned, and lose nodes. `leadership.rs` checks the exact times.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::{join_all, select_all};
use harness::judge::{Hold, Moment, assert_no_violation};
use harness::process::Process;
use harness::proxy::Proxy;
use harness::{Cluster, PROMPT, SHORT_TTL, over, promptly, soon, unprotected, until};
use redlock_quorum::{
    Election, FencingToken, LeaderChange, LeaderHandle, Leadership, ProclaimError, Redlock, RedlockBuilder,
};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::leadership::{candidate, elected, looking};
use crate::common::{all_vote, assert_reports_no_loss, ms, only_test, proxies_before};

const LEASE: Duration = SHORT_TTL;

async fn connected(builder: RedlockBuilder) -> Redlock {
    promptly(builder.ttl(LEASE).max_ttl(LEASE).connect()).await.expect("a majority is reachable")
}

async fn started(nodes: usize) -> (Cluster, Redlock) {
    let cluster = Cluster::start_for(nodes, LEASE).await;
    let redlock = connected(cluster.builder()).await;
    (cluster, redlock)
}

async fn in_the_end(election: &Election) -> Leadership {
    soon(PROMPT * 2, election.campaign()).await.expect("waits without a timeout")
}

/// The leaderships in this process, as the leaders saw them.
#[derive(Clone, Default)]
struct Chronicle(Arc<Mutex<Vec<Hold>>>);

impl Chronicle {
    /// Records a leadership, from the moment at which the leader knew about it until it resigned or lost it.
    async fn write(&self, leadership: &Leadership, who: &str, length: Duration) {
        let from = Moment::now();
        let (until, token) = (from.after(leadership.remaining()), Some(leadership.term().into()));
        let mut held = Hold { until, token, ..Hold::new("job".to_owned(), who.to_owned(), from) };
        let _ = timeout(length, leadership.lost()).await;
        // The clock is read first, so that the recorded end is never too late.
        let now = Moment::now();
        held.until = held.until.max(now.after(leadership.remaining())).min(now);
        self.0.lock().expect("not poisoned").push(held);
    }

    /// Checks that there were never two leaders at once, and that each term is larger than the previous ones.
    fn check(&self) -> Vec<u64> {
        let holds = self.0.lock().expect("not poisoned");
        assert_no_violation(&holds);
        holds.iter().filter_map(|hold| hold.token).collect()
    }
}

/// Guarantee: One leader
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_candidates_have_one_leader_at_a_time() {
    const CANDIDATES: usize = 50;
    const HAND_OVERS: u32 = 100;
    let cluster = Cluster::start(3).await;
    // No lease expires here, and a short one would shorten the wait for a quorum.
    let redlock = cluster.redlock().await;
    let clients = join_all((0..CANDIDATES).map(|_| cluster.redlock())).await;
    let chronicle = Chronicle::default();
    let elections = Arc::new(AtomicU32::new(0));
    let seen = Arc::new(Mutex::new(Vec::new()));
    let watching = observed(&looking(&redlock), seen.clone());
    let candidates = clients.into_iter().enumerate().map(|(number, redlock)| {
        let (chronicle, elections) = (chronicle.clone(), elections.clone());
        tokio::spawn(async move {
            let name = format!("host-{number}");
            let election = candidate(&redlock, &name);
            loop {
                let leadership = elected(&election).await;
                let is_over = elections.fetch_add(1, Ordering::SeqCst) >= HAND_OVERS;
                chronicle.write(&leadership, &name, ms(if is_over { 1 } else { 20 })).await;
                assert_reports_no_loss(&leadership.resign().await);
                if is_over {
                    return;
                }
            }
        })
    });
    let candidates: Vec<_> = candidates.collect();
    // If a resignation did not free the keys, each hand-over would take a lease.
    for ended in soon(PROMPT * 3, join_all(candidates)).await {
        ended.expect("no panic");
    }
    let terms = chronicle.check();
    assert!(terms.len() >= HAND_OVERS as usize + CANDIDATES);
    watching.abort();
    assert!(
        watching.await.expect_err("the observer runs until it is aborted").is_cancelled(),
        "the observer has failed"
    );
    let seen = seen.lock().expect("not poisoned").clone();
    assert!(
        seen.len() > 10 && seen.iter().all(|term| terms.contains(&u64::from(*term))),
        "{} were seen",
        seen.len()
    );
}

/// Observes an election, and checks that the terms increase.
fn observed(election: &Election, seen: Arc<Mutex<Vec<FencingToken>>>) -> JoinHandle<()> {
    let mut observer = election.clone().poll_interval(ms(10)).observe().expect("valid settings");
    tokio::spawn(async move {
        loop {
            if let LeaderChange::Leader(leader) = observer.changed().await {
                let mut seen = seen.lock().expect("not poisoned");
                assert!(seen.last().is_none_or(|last| leader.term() > *last), "{leader:?} after {seen:?}");
                seen.push(leader.term());
            }
        }
    })
}

// ── leaders in child processes ──────────────────────────────────────────────────────────────────────────────────────

const NODES_OF_THE_LEADER: &str = "REDLOCK_TEST_LEADER_OVER";

const ELECTION_OF_THE_LEADER: &str = "REDLOCK_TEST_LEADER_OF";

/// Other tests run this test in a child process, which campaigns until it is killed. It prints `leads TERM` when it is
/// elected, `woke leads=..` after a pause of at least a lease, and `lost` when it learns that it has lost the leadership.
#[test]
#[ignore = "a child process of other tests"]
fn helper_process_leads_until_killed() {
    let nodes = std::env::var(NODES_OF_THE_LEADER).expect("set by the parent");
    let name = std::env::var(ELECTION_OF_THE_LEADER).expect("with the nodes");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let redlock = connected(over(nodes.split(','))).await;
        let election = redlock.election(name).candidate("a process");
        let run = election.run(async |leadership| {
            let watch = leadership.clone();
            let (looks, is_looking) = std::sync::mpsc::channel();
            std::thread::spawn(move || looks_when_time_has_passed(&watch, &looks));
            is_looking.recv().expect("the thread has started");
            println!("leads {}", leadership.term());
            let _said = SaysSo;
            std::future::pending::<()>().await;
        });
        run.await.expect("runs without a timeout");
    });
}

struct SaysSo;

impl Drop for SaysSo {
    fn drop(&mut self) {
        println!("lost");
    }
}

/// Runs on its own thread, so that it continues right after a pause.
fn looks_when_time_has_passed(watch: &LeaderHandle, looks: &std::sync::mpsc::Sender<()>) {
    let mut before = Moment::now();
    looks.send(()).expect("the test still waits");
    loop {
        std::thread::sleep(ms(1));
        let now = Moment::now();
        if now.since(before) > LEASE {
            println!("woke leads={}", watch.is_leader());
            return;
        }
        before = now;
    }
}

/// A child process that campaigns, and its output.
struct Leading {
    process: Process,
    said: mpsc::UnboundedReceiver<String>,
}

impl Leading {
    fn start(cluster: &Cluster, election: &str) -> Self {
        let mut command = only_test(module_path!(), "helper_process_leads_until_killed");
        command
            .env(NODES_OF_THE_LEADER, cluster.addresses().join(","))
            .env(ELECTION_OF_THE_LEADER, election)
            .stdout(Stdio::piped());
        let mut process = Process::run(&mut command);
        let lines = BufReader::new(process.take_stdout()).lines();
        let (says, said) = mpsc::unbounded_channel();
        std::thread::spawn(move || {
            lines.map_while(Result::ok).for_each(|line| {
                let _ = says.send(line);
            });
        });
        Leading { process, said }
    }

    /// Waits for the next line that begins with this text, and returns the rest of it.
    async fn says(&mut self, begin: &str) -> String {
        let [rest] = self.says_all([begin]).await;
        rest
    }

    /// Does the same for several lines, in any order.
    async fn says_all<const N: usize>(&mut self, begins: [&str; N]) -> [String; N] {
        let mut said = [const { None }; N];
        soon(PROMPT * 2, async {
            while said.iter().any(Option::is_none) {
                let line = self.said.recv().await.expect("the process still runs");
                for (begin, rest) in begins.iter().zip(&mut said) {
                    *rest = rest.take().or_else(|| line.strip_prefix(begin).map(str::to_owned));
                }
            }
        })
        .await;
        said.map(|rest| rest.expect("all lines were printed"))
    }

    async fn leads(&mut self) -> FencingToken {
        FencingToken::new(self.says("leads ").await.parse().expect("a number"))
    }
}

/// Guarantee: New leader
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extra_lengthy_killed_leader_is_replaced_only_after_its_lease() {
    const LANES: usize = 5;
    const KILLS: usize = 3;
    const RIVALS: usize = 8;
    let (cluster, _) = started(3).await;
    let clients = join_all((0..RIVALS).map(|_| connected(cluster.builder()))).await;
    let lanes = (0..LANES).map(async |lane| {
        let name = format!("lane-{lane}");
        let rivals: Vec<Election> = clients.iter().map(|redlock| redlock.election(&name)).collect();
        let mut last = FencingToken::NONE;
        for kill in 0..KILLS {
            let mut leader = Leading::start(&cluster, &name);
            let term = leader.leads().await;
            // All rivals notice the end of the lease at nearly the same time.
            let campaign = async {
                let (leadership, ..) =
                    select_all(rivals.iter().map(|rival| Box::pin(rival.campaign()))).await;
                (Moment::now(), leadership.expect("waits without a timeout"))
            };
            let killed = async {
                // Each leader is killed at another moment between two renewals.
                sleep(ms(300) + ms(53) * u32::try_from(kill * LANES + lane).expect("few")).await;
                leader.process.kill();
                free_from(&cluster, &format!("redlock:{name}")).await
            };
            let ((elected_at, leadership), free_from) =
                soon(PROMPT * 2, futures::future::join(campaign, killed)).await;
            assert!(elected_at > free_from, "elected before the lease was over");
            assert!(last < term && term < leadership.term());
            last = leadership.term();
            leadership.resign().await.expect("still the leader");
        }
    });
    join_all(lanes).await;
}

/// The time at which the key has expired on a majority of three nodes, according to the servers.
async fn free_from(cluster: &Cluster, key: &str) -> Moment {
    // Read the clock first, so that the time is never too late. The servers round to whole milliseconds.
    let now = Moment::now();
    let expiries = join_all(cluster.servers.iter().map(|server| server.expiry(key))).await;
    let mut expiries: Vec<Duration> = expiries.into_iter().map(Option::unwrap_or_default).collect();
    expiries.sort_unstable();
    now.after(expiries[1].saturating_sub(ms(1)))
}

/// Guarantee: Time to stop
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lengthy_paused_leader_knows_its_loss_at_once_and_campaigns_again() {
    let (cluster, redlock) = started(3).await;
    let mut process = Leading::start(&cluster, "job");
    let first = process.leads().await;
    process.process.stop();
    let leadership = in_the_end(&candidate(&redlock, "b")).await;
    assert!(leadership.term() > first);
    sleep(LEASE).await;
    process.process.cont();
    // Two threads print these lines, in any order.
    let [leads, _] = process.says_all(["woke leads=", "lost"]).await;
    assert_eq!(leads, "false");
    assert!(leadership.is_leader(), "delayed commands of the old leader ended the new leadership");
    sleep(LEASE).await;
    assert!(leadership.is_leader(), "new commands of the old leader ended the new leadership");
    let term = leadership.term();
    leadership.resign().await.expect("still the leader");
    assert!(process.leads().await > term, "the new term is not larger");
}

// ── networks and nodes ──────────────────────────────────────────────────────────────────────────────────────────────

#[tokio::test]
async fn lengthy_isolated_leader_steps_down_before_the_next_is_elected() {
    let cluster = Cluster::start(3).await;
    let proxies = proxies_before(&cluster).await;
    // All clients use the addresses of the proxies, because clients must agree on the addresses of the nodes.
    let builder = over(proxies.iter().map(Proxy::address));
    // With the default timeout, the leader would replace its silent connections in time, and not be isolated.
    let ours = connected(builder.clone().node_timeout(LEASE / 4)).await;
    let leadership = elected(&candidate(&ours, "a")).await;
    sleep(ms(300)).await;
    // Existing connections to a majority are held back. The connections of new clients work.
    proxies[..2].iter().for_each(Proxy::strand);
    let theirs = connected(builder).await;
    let next = in_the_end(&candidate(&theirs, "b")).await;
    assert!(!leadership.is_leader(), "there are two leaders");
    promptly(leadership.lost()).await;
    assert!(next.term() > leadership.term());
    // The delayed commands arrive now. They do not bring the leadership back.
    proxies[..2].iter().for_each(Proxy::deliver_stranded);
    sleep(LEASE).await;
    assert!(next.is_leader() && !leadership.is_leader());
    let again = candidate(&ours, "a");
    let campaign = async {
        drop(leadership);
        in_the_end(&again).await
    };
    let resigns = async {
        sleep(ms(300)).await;
        let term = next.term();
        next.resign().await.expect("still the leader");
        term
    };
    let (leadership, before) = futures::future::join(campaign, resigns).await;
    assert!(leadership.term() > before);
}

/// Guarantee: New leader
#[tokio::test]
async fn extra_lengthy_leader_survives_a_failed_minority_but_not_a_majority() {
    let mut cluster = Cluster::start_for(5, LEASE).await;
    let redlock = connected(unprotected(cluster.builder())).await;
    let other = connected(cluster.builder()).await;
    let leadership = elected(&candidate(&redlock, "a")).await;
    cluster.servers[0].kill();
    cluster.servers[1].pause();
    let begin = Moment::now();
    while Moment::now().since(begin) < LEASE * 5 / 4 {
        assert!(leadership.is_leader(), "after {:?}", Moment::now().since(begin));
        sleep(ms(10)).await;
    }
    let looks_on = looking(&other);
    let seen = promptly(looks_on.leader()).await.expect("three of five answer").expect("it leads");
    assert_eq!((seen.candidate(), seen.term()), ("a", leadership.term()));
    cluster.servers[2].kill();
    promptly(leadership.lost()).await;
    let (status, term) = (candidate(&redlock, "a"), leadership.term());
    assert!(!leadership.is_leader());
    drop(leadership);

    // The paused node still has its data, so there is a majority again. The other two nodes have lost theirs.
    cluster.servers[1].cont();
    for node in [0, 2] {
        cluster.servers[node].restart_empty().await;
    }
    let leadership = in_the_end(&status).await;
    assert!(leadership.term() > term);
    // After the longest lease, the restarted nodes can vote again, and the leadership also relies on them.
    for node in [0, 2] {
        let server = &cluster.servers[node];
        until("a node that can vote", async || server.type_in("HEXISTS redlock#node process").await).await;
    }
    cluster.servers[3].kill();
    cluster.servers[4].kill();
    sleep(LEASE * 5 / 4).await;
    assert!(leadership.is_leader());
    leadership.resign().await.expect("still the leader");
}

/// In the empty namespace, a lock can have any name, even that of a leader's record.
#[tokio::test]
async fn proclamation_does_not_overwrite_another_clients_lock() {
    let (cluster, redlock) = started(3).await;
    let other = connected(cluster.builder()).await;
    all_vote(&other).await;
    let guard = promptly(other.namespace("").mutex("redlock#leader:job").acquire()).await.expect("free");
    let leadership = in_the_end(&candidate(&redlock, "a")).await;
    match promptly(leadership.proclaim("here")).await {
        Err(ProclaimError::NoQuorum(report)) => assert_eq!(report.granted(), 0, "{report:#}"),
        other => panic!("another client has the key, but: {other:?}"),
    }
    let release = promptly(guard.release()).await;
    release.expect("the lock was held");
    until("the key is free", async || leadership.proclaim("here").await.is_ok()).await;
    leadership.resign().await.expect("still the leader");
}

/// The lease is longer than the time limit, so the next leader is only elected in time if the task resigns.
#[tokio::test]
async fn aborted_task_resigns() {
    let cluster = Cluster::start(3).await;
    let (ours, theirs) = (cluster.redlock().await, cluster.redlock().await);
    let leading = {
        let election = candidate(&ours, "a");
        tokio::spawn(async move { election.run(async |_| std::future::pending::<()>().await).await })
    };
    let looks_on = looking(&theirs);
    let leads = async || promptly(looks_on.leader()).await.expect("answered").is_some();
    until("a leader", async || leads().await).await;
    let abort = async {
        sleep(ms(300)).await;
        leading.abort();
    };
    let rival = candidate(&theirs, "b");
    let (leadership, ()) = promptly(futures::future::join(rival.campaign(), abort)).await;
    leadership.expect("waits without a timeout").resign().await.expect("still the leader");
}

#[tokio::test]
async fn dropped_runtime_leaves_at_most_one_lease() {
    let (cluster, redlock) = started(3).await;
    let rival = candidate(&redlock, "b");
    let (leads, is_elected) = std::sync::mpsc::channel();
    let builder = cluster.builder();
    let (end, ends) = std::sync::mpsc::channel::<()>();
    let thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let redlock = runtime.block_on(connected(builder));
        let leadership = runtime.block_on(elected(&candidate(&redlock, "a")));
        leads.send(leadership.term()).expect("the test still waits");
        ends.recv().expect("the test ends this thread");
        // Shut down the runtime before the drop of `leadership`, so that no release can be sent.
        runtime.shutdown_background();
    });
    let term =
        tokio::task::spawn_blocking(move || is_elected.recv()).await.expect("no panic").expect("elected");
    end.send(()).expect("waits");
    thread.join().expect("no panic");
    for server in &cluster.servers {
        let left = server.expiry("redlock:job").await;
        assert!(left.is_none_or(|left| left <= LEASE), "{left:?}");
    }
    let leadership = in_the_end(&rival).await;
    assert!(leadership.term() > term);
}
