//! A lock needs a majority of all configured nodes. These tests let another client take every subset of one to five nodes, and
//! read the results from the servers.

use harness::{Cluster, FOREIGN, SHORT_WAIT, UnlessHeld, promptly};
use redlock_quorum::{AcquireError, Redlock};

use crate::common::{awaiting_all, connected};

/// Guarantee: Failed nodes
#[tokio::test]
async fn lock_needs_a_free_majority_of_the_nodes() {
    let cluster = Cluster::start(5).await;
    for nodes in 1..=5 {
        let redlock = over_the_first(nodes, &cluster).await;
        for mask in 0..1 << nodes {
            try_with_nodes_taken(&cluster, &redlock, nodes, mask).await;
        }
    }
}

async fn over_the_first(nodes: usize, cluster: &Cluster) -> Redlock {
    let addresses = cluster.addresses().into_iter().take(nodes);
    connected(awaiting_all(harness::over(addresses))).await
}

/// Each bit of the mask says whether a node is taken.
async fn try_with_nodes_taken(cluster: &Cluster, redlock: &Redlock, nodes: usize, mask: usize) {
    let story = format!("{nodes} nodes, taken: {mask:0nodes$b}");
    let resource = format!("taken-{nodes}-{mask}");
    let key = format!("redlock:{resource}");
    let taken: Vec<usize> = (0..nodes).filter(|node| mask & (1 << node) != 0).collect();
    let free = nodes - taken.len();
    cluster.take(taken.iter().copied(), &key).await;

    let tried = promptly(redlock.mutex(&resource).try_acquire()).await.unless_held().expect(&story);
    assert_eq!(tried.is_some(), free > nodes / 2, "{story}");
    if let Some(guard) = tried {
        let release = promptly(guard.release()).await;
        release.expect(&story);
    }
    cluster.assert_nothing_left().await;
    assert_eq!(foreign_nodes(cluster, &key).await, taken, "{story}");
}

/// The nodes on which the key of the other client is unchanged.
async fn foreign_nodes(cluster: &Cluster, key: &str) -> Vec<usize> {
    let mut nodes = Vec::new();
    for (node, server) in cluster.servers.iter().enumerate() {
        if server.value(key).await.as_deref() == Some(FOREIGN) {
            assert_eq!(server.expiry(key).await, None, "node {node}: no ttl was given to it");
            nodes.push(node);
        }
    }
    nodes
}

#[tokio::test]
async fn split_vote_has_no_holder_and_try_acquire_returns() {
    let cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    for (node, server) in cluster.servers.iter().enumerate() {
        server.set("redlock:split", &format!("stranger-{node}")).await;
    }
    let tried = promptly(redlock.mutex("split").try_acquire()).await.unless_held().expect("all nodes answer");
    assert!(tried.is_none());
    let inspection = redlock.mutex("split").inspect().await.expect("all nodes answer");
    assert!(!inspection.by_majority(), "{inspection}");
}

#[tokio::test]
async fn waiter_acquires_when_a_majority_becomes_free() {
    let cluster = Cluster::start(3).await;
    let redlock = connected(awaiting_all(cluster.builder())).await;
    cluster.take([0, 1], "redlock:waited-for").await;

    let short_wait = redlock.mutex("waited-for").acquire_timeout(SHORT_WAIT);
    let refused = promptly(short_wait.acquire()).await.expect_err("another holds it");
    assert!(matches!(refused, AcquireError::Held(_)), "{refused:#}");

    let mutex = redlock.mutex("waited-for");
    let waiting = tokio::spawn(async move { mutex.acquire().await });
    until_the_nodes_are_asked(&cluster).await;
    assert!(!waiting.is_finished(), "the waiter ended although a majority is taken");
    cluster.servers[1].delete("redlock:waited-for").await;
    let guard = promptly(waiting).await.expect("no panic").expect("a majority is free");
    guard.release().await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

/// Waits until the waiter has asked the nodes who holds the lock.
async fn until_the_nodes_are_asked(cluster: &Cluster) {
    let before = cluster.servers[2].calls("evalsha").await;
    harness::until("a request for the holder", async || cluster.servers[2].calls("evalsha").await > before)
        .await;
}

/// If half of an even number of nodes is taken, no client can get a majority. The call must find this out after some attempts.
#[tokio::test]
async fn try_acquire_with_half_of_the_nodes_taken_gives_up() {
    let cluster = Cluster::start(2).await;
    let redlock = cluster.redlock().await;
    cluster.take([1], "redlock:half").await;
    let tried = promptly(redlock.mutex("half").try_acquire()).await.unless_held().expect("all nodes answer");
    assert!(tried.is_none());
    let attempts = cluster.servers[0].calls("set").await;
    assert!(attempts <= 10, "{attempts} attempts");
    cluster.assert_nothing_left().await;
}
