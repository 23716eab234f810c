//! Servers report changed keys to the holder. So it learns about a loss at once, long before its next renewal.
//!
//! The ttl is an hour, so the next renewal is twenty minutes away. What the holder learns within seconds comes from the servers.

use std::time::Duration;
use std::time::Instant;

use futures::future::join_all;
use harness::{Cluster, FOREIGN, LONG_TTL, Server, promptly, until};
use redlock_quorum::{ExtendError, Guard, LossCause, Redlock, ReleaseError, Renewal};

use crate::common::{HOUR, all_executed, awaiting_all, connected, ms};

const KEY: &str = "redlock:job";

struct Scene {
    cluster: Cluster,
    redlock: Redlock,
}

impl Scene {
    async fn over(nodes: usize) -> Self {
        let cluster = Cluster::start(nodes).await;
        let redlock = connected(awaiting_all(cluster.builder()).ttl(HOUR).max_ttl(HOUR)).await;
        // Not `all_vote`, because `diagnose` sends `CLIENT CACHING`, which a test counts.
        all_executed(&redlock).await;
        Scene { cluster, redlock }
    }

    /// Acquires the lock, and waits until all nodes track its key.
    async fn held(&self, renewal: Renewal) -> Guard {
        let guard = promptly(self.redlock.mutex("job").renewal(renewal).acquire()).await.expect("free");
        self.until_watched().await;
        guard
    }

    async fn until_watched(&self) {
        for server in &self.cluster.servers {
            let watched = async || server.info("stats", "tracking_total_keys").await == "1";
            until("a key that the server tracks", watched).await;
        }
    }

    /// How often the last node was asked to extend the lock, or to check its key.
    async fn questions(&self) -> u64 {
        self.cluster.servers.last().expect("a server").calls("evalsha").await
    }
}

const DELETE_SHADOW: &str = "HDEL redlock#held =redlock:job";

/// Changes that another client makes on a majority of the nodes.
const CHANGES: [&[&str]; 5] = [
    &[DELETE_SHADOW, "DEL redlock:job"],
    &["FLUSHALL"],
    &[DELETE_SHADOW, "RENAME redlock:job redlock:elsewhere", "DEL redlock:elsewhere"],
    &["SET redlock:job foreign"],
    &[DELETE_SHADOW, "PEXPIRE redlock:job 1"],
];

/// Guarantee: Reported loss
#[tokio::test]
async fn changed_keys_are_a_loss_before_the_next_renewal() {
    for changes in CHANGES {
        for renewal in [Renewal::WhileHeld, Renewal::Never] {
            let scene = Scene::over(3).await;
            let guard = scene.held(renewal).await;
            // Change one node after the other, as an operator would do it.
            for server in &scene.cluster.servers[..2] {
                server.type_in_at_once(changes).await;
            }
            promptly(guard.lost()).await;
            assert!(guard.remaining().is_zero(), "{changes:?}");
            assert!(matches!(promptly(guard.extend(HOUR)).await, Err(ExtendError::Lost)), "{changes:?}");
            drop(guard);
            scene.cluster.assert_nothing_left().await;
        }
    }
}

#[tokio::test]
async fn force_release_is_reported_to_the_holder() {
    let scene = Scene::over(3).await;
    let guard = scene.held(Renewal::WhileHeld).await;
    let other = scene.cluster.redlock().await;
    promptly(other.mutex("job").force_release()).await.expect("all nodes answer");
    promptly(guard.lost()).await;
    let others = promptly(other.mutex("job").acquire()).await.expect("free");
    assert!(matches!(promptly(guard.release()).await, Err(ReleaseError::TakenOver(_))));
    promptly(others.release()).await.expect("the lock was held");
}

/// A server does not report a change to the connection that has made it.
#[tokio::test]
async fn force_release_by_the_own_client_is_reported_to_the_holder() {
    for (nodes, renewal) in [(1, Renewal::WhileHeld), (3, Renewal::WhileHeld), (3, Renewal::Never)] {
        let scene = Scene::over(nodes).await;
        let guard = scene.held(renewal).await;
        promptly(scene.redlock.mutex("job").force_release()).await.expect("all nodes answer");
        promptly(guard.lost()).await;
        assert_eq!(guard.loss_cause(), Some(LossCause::KeysGone));
    }
}

#[tokio::test]
async fn force_release_of_another_lock_triggers_no_check() {
    let scene = Scene::over(1).await;
    let guard = scene.held(Renewal::WhileHeld).await;
    let before = scene.questions().await;
    for _ in 0..2 {
        promptly(scene.redlock.mutex("other").force_release()).await.expect("the node answers");
    }
    // A check after the first deletion would have been sent before the second one.
    assert_eq!(scene.questions().await, before + 2);
    assert!(guard.is_valid());
}

#[tokio::test]
async fn key_changed_on_a_minority_triggers_one_check() {
    let scene = Scene::over(3).await;
    let guard = scene.held(Renewal::WhileHeld).await;
    let before = scene.questions().await;
    scene.cluster.servers[0].delete(KEY).await;
    until("a check of the key", async || scene.questions().await > before).await;
    until("an answer of every node", async || guard.last_report().denied() == 1).await;
    assert!(guard.is_valid());
    assert_eq!(scene.cluster.servers[0].value(KEY).await, None, "the holder restored the key too early");
    promptly(guard.extend(HOUR)).await.expect("a majority has the key");
    until("the key on all nodes again", async || scene.cluster.ours().await.len() == 3).await;
    promptly(guard.release()).await.expect("the lock was held");
    scene.cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn extended_or_repaired_key_is_still_tracked() {
    let scene = Scene::over(3).await;
    let guard = scene.held(Renewal::WhileHeld).await;
    // Each of these operations writes or reads the keys, so that the servers report the next change.
    promptly(guard.extend(HOUR)).await.expect("held");
    scene.cluster.servers[0].delete(KEY).await;
    until("a check of the key", async || guard.last_report().denied() == 1).await;
    promptly(guard.extend(HOUR)).await.expect("a majority has the key");
    until("the key on all nodes again", async || scene.cluster.ours().await.len() == 3).await;
    scene.until_watched().await;
    scene.cluster.delete(KEY).await;
    promptly(guard.lost()).await;
}

#[tokio::test]
async fn key_deleted_before_tracking_is_still_noticed() {
    let scene = Scene::over(3).await;
    let guard = promptly(scene.redlock.mutex("job").acquire()).await.expect("free");
    until("an answer of every node", async || guard.acquire_report().granted() == 3).await;
    scene.cluster.delete(KEY).await;
    promptly(guard.lost()).await;
}

#[tokio::test]
async fn tracking_continues_after_a_reconnect() {
    let scene = Scene::over(3).await;
    let guard = scene.held(Renewal::WhileHeld).await;
    for changed_meanwhile in [false, true] {
        join_all(scene.cluster.servers.iter().map(Server::kill_clients)).await;
        if changed_meanwhile {
            join_all(scene.cluster.servers.iter().map(|server| server.set(KEY, FOREIGN))).await;
        } else {
            until("new connections", async || {
                let tracking = scene.cluster.servers.iter().map(|it| it.info("clients", "tracking_clients"));
                join_all(tracking).await.iter().all(|clients| clients == "1")
            })
            .await;
            scene.until_watched().await;
            assert!(guard.is_valid());
        }
    }
    promptly(guard.lost()).await;
}

#[tokio::test]
async fn node_that_connects_late_tracks_only_held_keys() {
    let mut cluster = Cluster::start(3).await;
    cluster.servers[2].kill();
    let redlock = cluster.builder().ttl(HOUR).max_ttl(HOUR).connect().await.expect("a quorum is reachable");
    let tracked = async |server: &Server| server.info("stats", "tracking_total_keys").await;
    let _held = promptly(redlock.mutex("held").acquire()).await.expect("free");
    let released = promptly(redlock.mutex_all(["released", "too"]).acquire()).await.expect("free");
    until("all are tracked", async || tracked(&cluster.servers[0]).await == "3").await;
    promptly(released.release()).await.expect("the lock was held");
    cluster.servers[2].restart_empty().await;
    // The client reads all tracked keys in one write.
    until("a tracked key", async || tracked(&cluster.servers[2]).await != "0").await;
    // A renewal also reads the ledger.
    assert!(["1", "2"].contains(&&*tracked(&cluster.servers[2]).await));
}

/// With two, a client with very many locks would lose them all.
#[tokio::test]
async fn reconnect_costs_one_call_for_each_lock() {
    const LOCKS: usize = 100;
    let scene = Scene::over(1).await;
    let server = &scene.cluster.servers[0];
    let guards =
        join_all((0..LOCKS).map(|number| scene.redlock.mutex(number.to_string()).into_future())).await;
    let guards: Vec<_> = guards.into_iter().map(|guard| guard.expect("free")).collect();
    until("all are tracked", async || server.info("stats", "tracking_total_keys").await == LOCKS.to_string())
        .await;
    server.type_in::<()>("CONFIG RESETSTAT").await;
    server.kill_clients().await;
    until("all are checked", async || {
        server.calls("pexpire").await + server.calls("pttl").await >= LOCKS as u64
    })
    .await;
    let calls = server.calls("evalsha").await;
    assert!(calls <= LOCKS as u64, "{calls} calls");
    server.delete("redlock:60").await;
    promptly(guards[60].lost()).await;
}

#[tokio::test]
async fn constant_changes_cause_few_checks_and_hide_no_loss() {
    const CHANGES: u64 = 300;
    let scene = Scene::over(3).await;
    let guard = scene.held(Renewal::WhileHeld).await;
    let before = scene.questions().await;
    let began = Instant::now();
    for _ in 0..CHANGES {
        scene.cluster.servers[0].set(KEY, FOREIGN).await;
    }
    let asked = scene.questions().await - before;
    // In each second, up to three checks start at once, one for each node. The next one waits for the end of the second. Before the
    // first full second, the changes can fall into two of them.
    let limit = 4 * (began.elapsed().as_secs() + 2);
    assert!((1..=limit).contains(&asked), "asked {asked} times");
    assert!(guard.is_valid());
    // Another client takes the lock after many changes. The holder must still learn about it soon.
    scene.cluster.servers[1].set(KEY, FOREIGN).await;
    promptly(guard.lost()).await;
}

#[tokio::test]
async fn lock_held_briefly_is_not_tracked() {
    let scene = Scene::over(1).await;
    let caching = async || scene.cluster.servers[0].calls("client|caching").await;
    let mut brief = 0;
    until("ten brief locks", async || {
        let mutex = scene.redlock.mutex("job").ttl(LONG_TTL);
        let (before, began) = (caching().await, Instant::now());
        let guard = promptly(mutex.acquire()).await.expect("free");
        // Wait for a round trip. A client that tracks the key at once has done so by then.
        promptly(mutex.inspect()).await.expect("the node answers");
        promptly(guard.release()).await.expect("the lock was held");
        // On a busy machine, some locks are held for longer than the 50 ms after which a client tracks them.
        if began.elapsed() < ms(50) {
            assert_eq!(caching().await, before);
            brief += 1;
        }
        brief == 10
    })
    .await;
}

#[tokio::test]
async fn own_renewals_and_releases_trigger_no_check() {
    let scene = Scene::over(3).await;
    for _ in 0..3 {
        let guard = scene.held(Renewal::WhileHeld).await;
        promptly(guard.extend(HOUR)).await.expect("held");
        until("an answer of every node", async || guard.last_report().granted() == 3).await;
        let before = scene.questions().await;
        promptly(guard.extend(HOUR)).await.expect("held");
        until("an answer of every node", async || guard.last_report().granted() == 3).await;
        promptly(guard.release()).await.expect("the lock was held");
        scene.cluster.assert_nothing_left().await;
        assert_eq!(scene.questions().await - before, 2, "an extension and a release");
    }
}

/// Servers do not report changed keys to waiters. Otherwise all waiters would ask the nodes after every release.
#[tokio::test]
async fn changed_key_notifies_the_holder_but_no_waiter() {
    const CROWD: u64 = 20;
    let scene = Scene::over(3).await;
    let guard = scene.held(Renewal::WhileHeld).await;
    let builder = scene.cluster.builder().ttl(HOUR).max_ttl(HOUR);
    let crowd: Vec<Redlock> =
        join_all((0..CROWD).map(|_| builder.clone().connect())).await.into_iter().flatten().collect();
    let waiting: Vec<_> = crowd
        .iter()
        .map(|client| {
            let mutex = client.mutex("job").wait_forever();
            tokio::spawn(async move { mutex.acquire().await })
        })
        .collect();
    let server = &scene.cluster.servers[0];
    until("all clients wait", async || server.type_in::<u64>("ZCARD redlock#wait:job").await == CROWD).await;
    let listening = CROWD + 1;
    assert_eq!(
        server.info("clients", "tracking_clients").await,
        listening.to_string(),
        "all clients can receive reports"
    );
    assert_eq!(server.info("stats", "tracking_total_items").await, "1", "only the holder tracks the key");
    scene.cluster.servers[2].delete(KEY).await;
    until("a check by the holder", async || guard.last_report().denied() == 1).await;
    assert!(guard.is_valid());
    waiting.iter().for_each(tokio::task::JoinHandle::abort);
    promptly(guard.release()).await.expect("the lock was held");
}

/// A server forgets a tracked name only when its key changes, also if the client has ended.
#[tokio::test]
async fn single_look_and_record_of_a_job_are_not_tracked() {
    let Scene { cluster, redlock } = Scene::over(1).await;
    assert_eq!(promptly(redlock.election("room").leader()).await.expect("a quorum"), None);
    for is_first in [true, false] {
        let job =
            promptly(redlock.once("report").slot("1", Duration::MAX).run(async |_| Ok::<_, ()>(()))).await;
        assert_eq!(matches!(job.expect("a quorum"), redlock_quorum::Once::Ran(_)), is_first);
    }
    let is_clean = async || cluster.servers[0].info("stats", "tracking_total_keys").await == "0";
    until("an empty tracking table", is_clean).await;
}
