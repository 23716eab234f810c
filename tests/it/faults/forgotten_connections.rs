//! Tries on connections that a NAT or a sidecar has forgotten: they stay open, but carry nothing.

use std::time::Duration;

use futures::future::join_all;
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, UnlessHeld, over, promptly, until};
use redlock_quorum::{AcquireError, AnyLock, Once, Redlock, Tried};

use crate::common::{all_vote, bootstrap_all, connected, ms, proxies_before, released, tried};

async fn client_behind_proxies(cluster: &Cluster) -> (Redlock, Vec<Proxy>) {
    let proxies = proxies_before(cluster).await;
    let redlock = connected(over(proxies.iter().map(Proxy::address))).await;
    all_vote(&redlock).await;
    (redlock, proxies)
}

fn forget(proxies: &[Proxy]) {
    for proxy in proxies {
        proxy.lose_bytes_of_open_connections();
    }
}

#[tokio::test]
async fn try_on_forgotten_connections_gets_each_kind_of_lock() {
    let kinds: [fn(&Redlock) -> AnyLock; 6] = [
        |redlock| redlock.mutex("a").into(),
        |redlock| redlock.fenced_mutex("a").into(),
        |redlock| redlock.mutex_all(["a", "b"]).into(),
        |redlock| redlock.semaphore("a", 2).into(),
        |redlock| redlock.rwlock("a").read().into(),
        |redlock| redlock.rwlock("a").write().into(),
    ];
    for nodes in [1, 3] {
        join_all(kinds.map(async |kind| {
            let cluster = Cluster::start(nodes).await;
            let (redlock, proxies) = client_behind_proxies(&cluster).await;
            bootstrap_all(&redlock).await;
            forget(&proxies);
            let lock = kind(&redlock);
            let result = promptly(lock.try_run(async |_| ())).await;
            assert!(matches!(result, Ok(Tried::Ran(()))), "{nodes} nodes, {lock:?}: {result:?}");
        }))
        .await;
    }
}

#[tokio::test]
async fn job_on_forgotten_connections_runs() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes).await;
        let (redlock, proxies) = client_behind_proxies(&cluster).await;
        forget(&proxies);
        let result =
            promptly(redlock.once("a").slot("1", Duration::MAX).acquire_timeout(ms(0)).run(async |_| ()))
                .await;
        assert!(matches!(result, Ok(Once::Ran(()))), "{nodes} nodes: {result:?}");
    }
}

/// With this `connect_timeout`, a try that waited for the reconnect of the hung server would not end promptly.
#[tokio::test]
async fn extra_lengthy_try_beside_a_hung_server_waits_only_for_the_others() {
    for (forgotten, is_disconnected) in [(0, false), (1, false), (2, false), (1, true), (2, true)] {
        let cluster = Cluster::start(3).await;
        let proxies = proxies_before(&cluster).await;
        let builder = over(proxies.iter().map(Proxy::address)).connect_timeout(harness::PROMPT * 4);
        let redlock = connected(builder).await;
        all_vote(&redlock).await;
        proxies[2].hold(Direction::BOTH);
        if is_disconnected {
            until("the client closes the silent connection", async || {
                redlock.diagnose().await.nodes()[2].trouble().is_some_and(|why| why.contains("was closed"))
            })
            .await;
        }
        forget(&proxies[..forgotten]);
        let guard = tried(redlock.mutex("a")).await.expect("free");
        released(guard).await.expect("the lock was held");
    }
}

#[tokio::test]
async fn try_on_a_hung_server_makes_one_attempt() {
    let cluster = Cluster::start(1).await;
    let (redlock, proxies) = client_behind_proxies(&cluster).await;
    let sets = cluster.servers[0].calls("set").await;
    proxies[0].hold([Direction::ToClient]);
    let result = promptly(redlock.mutex("a").try_acquire()).await.unless_held();
    assert!(matches!(result, Err(AcquireError::NoQuorum(_))), "{result:?}");
    assert_eq!(cluster.servers[0].calls("set").await, sets + 1);
    cluster.assert_nothing_left().await;
}
