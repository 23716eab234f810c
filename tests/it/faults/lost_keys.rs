//! The key of a held lock is deleted or evicted, or a released key returns from a log.

use std::time::Duration;

use harness::judge::Moment;
use harness::storm::seed;
use harness::trouble::LOGGED;
use harness::{Cluster, LONG_TTL, SHORT_TTL, Server, memory_nodes, promptly, unprotected};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::Renewal;

use crate::common::{acquired, awaiting_all, connected, in_the_end, released, until_key_on_nodes};

const KEY: &str = "redlock:job";

/// Guarantee: Automatic renewal
#[tokio::test]
async fn lock_that_loses_random_keys_is_repaired_by_extend() {
    let mut random = StdRng::seed_from_u64(seed());
    let cluster = Cluster::start(3).await;
    let redlock = connected(awaiting_all(cluster.builder())).await;
    let guard = acquired(redlock.mutex("job").ttl(LONG_TTL).renewal(Renewal::Never)).await;
    until_key_on_nodes(&cluster, 3).await;
    let mut end = Moment::now();
    for _ in 0..50 {
        cluster.servers[random.random_range(0..3)].delete(KEY).await;
        promptly(guard.extend(LONG_TTL)).await.expect("a majority has the key");
        let (asked, remaining) = (Moment::now(), guard.remaining());
        assert!(Moment::now().after(remaining) >= end, "shortened");
        // The validity ends at this time or later.
        end = asked.after(remaining);
        until_key_on_nodes(&cluster, 3).await;
        // Until a majority has confirmed the lock again, the holder counts that key as missing.
        promptly(guard.extend(LONG_TTL)).await.expect("all nodes have the key");
    }
    released(guard).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn lock_evicted_by_a_majority_stays_with_its_holder() {
    let cluster = Cluster::start(3).await;
    let (ours, theirs) =
        (connected(unprotected(cluster.builder())).await, connected(unprotected(cluster.builder())).await);
    let guard = acquired(ours.mutex("job").ttl(LONG_TTL)).await;
    until_key_on_nodes(&cluster, 3).await;
    for server in &cluster.servers[..2] {
        server.evict_all().await;
        server.evict_no_more().await;
    }
    assert!(promptly(theirs.mutex("job").try_acquire()).await.expect_err("it has shadows").is_held());
    promptly(guard.extend(LONG_TTL)).await.expect("the lock is held");
    released(guard).await.expect("the lock was held");
    let others = in_the_end(theirs.mutex("job")).await;
    released(others).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

/// Servers without `HELLO` support only RESP2, and cannot report changed keys.
/// Guarantee: Reported loss
#[tokio::test]
async fn renewal_without_tracking_finds_a_deleted_lock() {
    let cluster = Cluster::start_with(3, &["--rename-command", "HELLO", ""]).await;
    let redlock = cluster.redlock().await;
    let guard = acquired(redlock.mutex("job").ttl(SHORT_TTL)).await;
    until_key_on_nodes(&cluster, 3).await;
    cluster.delete(KEY).await;
    promptly(guard.lost()).await;
    assert!(guard.remaining().is_zero());
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn extra_lengthy_released_key_restored_from_a_log_expires_with_its_ttl() {
    const LONGER: Duration = Duration::from_secs(10);
    let mut cluster = Cluster::start_with(3, &LOGGED).await;
    let (ours, theirs) =
        (connected(unprotected(cluster.builder())).await, connected(unprotected(cluster.builder())).await);
    let guard = acquired(ours.mutex("job").ttl(LONGER)).await;
    until_key_on_nodes(&cluster, 3).await;
    let with_the_key: Vec<u64> = cluster.servers.iter().map(Server::log_length).collect();
    released(guard).await.expect("the lock was held");
    cluster.assert_nothing_left().await;

    // All three nodes lose power, and with it their last changes.
    for (server, length) in cluster.servers.iter_mut().zip(with_the_key) {
        server.restart_with_a_log_of(length).await;
        let expiry = server.expiry(KEY).await.expect("the key exists again, with its remaining ttl");
        assert!(expiry <= LONGER, "{expiry:?}");
    }
    let others = in_the_end(theirs.mutex("job")).await;
    released(others).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

/// Guarantee: Failed nodes
#[tokio::test(start_paused = true)]
async fn winner_with_a_bare_majority_survives_a_restart_before_its_first_renewal() {
    let nodes = memory_nodes(3);
    // The key of a competitor, which rolls it back.
    nodes.hold("a", Duration::from_secs(60));
    (0..2).for_each(|node| nodes.lose_on(node, "a"));
    let guard = nodes.redlock().mutex("a").acquire().await.expect("two of three");
    nodes.lose_on(2, "a");
    tokio::time::sleep(Duration::from_millis(100)).await;
    nodes.restart_empty(0);
    let lost = tokio::time::timeout(Duration::from_secs(60), guard.lost()).await;
    assert!(lost.is_err(), "{}", nodes.history());
}
