//! One client holds a thousand locks, while nodes are killed, restart without data, and pause. No lock is lost while a majority
//! can vote. Without a majority, every loss is reported.

use std::time::Duration;

use futures::future::join_all;
use harness::judge::Moment;
use harness::{Cluster, PROMPT, SHORT_TTL, Server, UnlessHeld, promptly, soon, until};
use redlock_quorum::{AcquireError, Guard, Redlock, RestartProtection};
use tokio::time::sleep;

use crate::common::{HOUR, acquired, all_vote, connected};

const LOCKS: usize = 1_000;

/// Short, because a restarted node cannot vote until one ttl has passed.
const TTL: Duration = SHORT_TTL;

/// The number of simultaneous calls. A busy node could not answer a thousand calls within one round.
const AT_ONCE: usize = 50;

async fn client(cluster: &Cluster) -> Redlock {
    let builder = cluster.builder().restart_protection(RestartProtection::Strict).ttl(TTL).max_ttl(TTL);
    promptly(builder.connect()).await.expect("all nodes are reachable")
}

async fn a_thousand(redlock: &Redlock) -> Vec<Guard> {
    let mut guards = Vec::new();
    while guards.len() < LOCKS {
        let numbers = guards.len()..guards.len() + AT_ONCE;
        let acquiring = numbers.map(async |number| redlock.mutex(number.to_string()).acquire().await);
        guards.extend(soon(PROMPT, join_all(acquiring)).await.into_iter().map(|guard| guard.expect("free")));
    }
    guards
}

async fn has_all_keys(server: &Server, guards: &[Guard]) {
    until("every key", async || {
        // The key of a lost lock never returns, and a timeout would hide that cause.
        assert_all_held(guards, "while the keys were restored");
        server.type_in::<Vec<String>>("KEYS redlock:*").await.len() == LOCKS
    })
    .await;
}

fn assert_all_held(guards: &[Guard], when: &str) {
    let lost: Vec<&Guard> = guards.iter().filter(|guard| guard.remaining().is_zero()).collect();
    if let Some(first) = lost.first() {
        panic!(
            "{} lost {when}, the first as {:?}: {:#}",
            lost.len(),
            first.loss_cause(),
            first.last_report()
        );
    }
}

/// As docs/operations.md recommends, the next node restarts only after the previous one can vote again.
/// Guarantee: Automatic renewal
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extra_lengthy_rolling_restart_loses_none_of_a_thousand_locks() {
    let mut cluster = Cluster::start(3).await;
    let (ours, theirs) = (client(&cluster).await, client(&cluster).await);
    all_vote(&ours).await;
    let guards = a_thousand(&ours).await;
    for server in &mut cluster.servers {
        server.kill();
        // Longer than the ttl, so that every valid lock has been extended by the other two nodes.
        sleep(TTL + TTL / 4).await;
        assert_all_held(&guards, "while a node is gone");
        server.restart_empty().await;
        has_all_keys(server, &guards).await;
        all_vote(&ours).await;
        all_vote(&theirs).await;
        assert_all_held(&guards, "while a node came back");
    }
    // The renewals have set the keys on each node again. These keys must protect the locks like the original ones.
    for number in (0..LOCKS).step_by(LOCKS / 20) {
        let tried = promptly(theirs.mutex(number.to_string()).try_acquire())
            .await
            .unless_held()
            .expect("all nodes answer");
        assert!(tried.is_none(), "{number} has two holders");
    }
    for hundred in guards.chunks(100) {
        assert_all_held(hundred, "at the end");
    }
    let mut released = Vec::new();
    for guard in guards {
        released.push(promptly(guard.release()).await);
    }
    assert!(released.iter().all(Result::is_ok), "{released:?}");
    cluster.assert_nothing_left().await;
}

/// With an hour as the ttl, only the reconnect causes commands.
#[tokio::test]
async fn extra_lengthy_reconnect_checks_all_locks_in_batches() {
    let mut cluster = Cluster::start(3).await;
    let (redlock, mut guards) = (connected(cluster.builder().ttl(HOUR).max_ttl(HOUR)).await, Vec::new());
    for number in 0..LOCKS {
        guards.push(acquired(redlock.mutex(number.to_string())).await);
        // Each lock gets another end of its validity.
        sleep(Duration::from_millis(1)).await;
    }
    let is_watched = async |server: &Server| {
        server.info("stats", "tracking_total_keys").await.parse::<usize>().expect("a number") >= LOCKS
    };
    until("all keys are watched", async || is_watched(&cluster.servers[0]).await).await;
    let before = cluster.servers[0].calls("evalsha").await;
    cluster.servers[2].kill();
    cluster.servers[2].restart_empty().await;
    has_all_keys(&cluster.servers[2], &guards).await;
    let scripts = cluster.servers[0].calls("evalsha").await - before;
    assert!(scripts < LOCKS as u64 / 2, "{scripts} scripts");
}

/// Guarantee: Reported loss
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extra_lengthy_stopped_majority_reports_a_thousand_lost_locks() {
    let mut cluster = Cluster::start(3).await;
    let (ours, theirs) = (client(&cluster).await, client(&cluster).await);
    all_vote(&ours).await;
    let guards = a_thousand(&ours).await;
    cluster.servers[..2].iter_mut().for_each(Server::pause);
    // The answers that were already sent arrive now.
    sleep(TTL / 10).await;
    assert_all_held(&guards, "before the end of the validity");
    let ends: Vec<Moment> = guards.iter().map(|guard| Moment::now().after(guard.remaining())).collect();

    // If a loss depended on the answers of the nodes, it would be reported only after they continue.
    let told = guards.iter().zip(ends).map(|(guard, end)| {
        let watch = guard.handle();
        tokio::spawn(async move {
            watch.lost().await;
            let late = Moment::now().since(end);
            assert!(late.is_zero() || watch.remaining().is_zero(), "the lock is still valid after its end");
            late
        })
    });
    let lateness: Vec<Duration> =
        soon(TTL + PROMPT, join_all(told)).await.into_iter().map(|told| told.expect("no panic")).collect();
    let late = lateness.iter().filter(|late| !late.is_zero()).count();
    let worst = lateness.iter().max().copied().unwrap_or_default();
    println!("{LOCKS} losses, {late} of them told after the end, at worst {worst:?} after it");

    let tried = promptly(theirs.mutex("0").try_acquire()).await.unless_held();
    assert!(matches!(tried, Err(AcquireError::NoQuorum(_))), "{tried:?}");
    cluster.servers[..2].iter_mut().for_each(Server::cont);
    assert!(guards.iter().all(|guard| guard.remaining().is_zero()), "late answers made a lock valid again");
    drop(guards);
    // The nodes still have to execute thousands of older commands, and then the releases.
    until("no key is left", async || cluster.ours().await.is_empty()).await;
    let again = soon(PROMPT * 2, theirs.mutex("0").wait_forever().acquire()).await.expect("free");
    promptly(again.release()).await.expect("the lock was held");
}
