//! The network between a client and the nodes loses, delays or reorders commands and replies.

use std::time::Duration;

use futures::future::join_all;
use harness::hosts::Host;
use harness::proxy::{Direction, Proxy};
use harness::storm::seed;
use harness::{
    Cluster, LONG_TTL, PROMPT, SHORT_TTL, SHORT_WAIT, Server, UnlessHeld, over, promptly, renewed, soon,
    until,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::Partition;
use redlock_quorum::{AcquireError, Redlock, RedlockBuilder, ReleaseError, Renewal};
use tokio::time::{Instant, sleep};

use crate::common::backend::{Backend, Nodes, on_both};
use crate::common::{
    acquired, all_vote, awaiting_all, connected, in_the_end, ms, proxies_before, released, secs, type_into,
    until_all_grant, until_key_on_nodes,
};

on_both!(extra_lengthy_redis: isolated_client_loses_the_lock_and_another_acquires_it);
on_both!(grant_with_a_lost_reply_is_rolled_back);

const KEY: &str = "redlock:job";

/// One client that connects through proxies, and one that connects directly.
async fn two_over(cluster: &Cluster) -> (Vec<Proxy>, Redlock, Redlock) {
    let proxies = proxies_before(cluster).await;
    let ours = connected(over(proxies.iter().map(Proxy::address))).await;
    (proxies, ours, cluster.redlock().await)
}

#[tokio::test(start_paused = true)]
async fn lock_survives_a_partition_for_a_quarter_of_its_ttl() {
    let (nodes, ttl) = (Backend::Memory.start(3).await, SHORT_TTL * 2);
    let (redlock, network) = nodes.remote_client().await;
    let guard = acquired(redlock.mutex("a").ttl(ttl)).await;
    network.partition(0..2, Partition::CommandsHeld);
    sleep(ttl / 4).await;
    network.heal();
    assert!(guard.is_valid());
    renewed(&guard).await;
}

/// Guarantee: Reported loss
async fn isolated_client_loses_the_lock_and_another_acquires_it(backend: Backend) {
    for partition in [Partition::CommandsLost, Partition::AnswersLost, Partition::CommandsHeld] {
        println!("{partition:?}");
        let nodes = backend.start(3).await;
        let ((ours, network), theirs) = (nodes.remote_client().await, nodes.redlock().await);
        let start = Instant::now();
        let guard = acquired(ours.mutex("a").ttl(backend.short_ttl())).await;
        network.partition(0..2, partition);
        let next = in_the_end(theirs.mutex("a")).await;
        // If only the answers are lost, the nodes still execute the extensions, and the releases at the end of the validity.
        assert!(
            backend == Backend::Redis || (ms(988)..secs(2)).contains(&start.elapsed()),
            "{:?}",
            start.elapsed()
        );
        assert!(next.is_valid() && guard.remaining().is_zero());
        promptly(guard.lost()).await;

        // The delayed commands and the pending releases arrive now. They neither bring the lost lock back, nor change the new one.
        if let (Nodes::Redis(cluster), Partition::CommandsHeld) = (&nodes, partition) {
            let before = scripts_called(cluster).await;
            network.heal();
            let arrived = |now: Vec<u64>| now[..2].iter().zip(&before).all(|(now, before)| now > before);
            until("the delayed commands", async || arrived(scripts_called(cluster).await)).await;
        } else {
            network.heal();
        }
        assert!(promptly(theirs.mutex("a").inspect()).await.expect("answered").by_majority());
        released(guard).await.expect_err("the lock was lost");
        backend.assert_eq_in_memory(nodes.keys().await.len(), next.acquire_report().granted());
        promptly(next.extend(LONG_TTL)).await.expect("a majority has the key");
        released(next).await.expect("the lock was held");
        nodes.assert_nothing_left().await;
    }
}

#[tokio::test]
async fn extra_lengthy_release_that_reaches_no_node_is_not_confirmed() {
    let cluster = Cluster::start(3).await;
    let (proxies, ours, theirs) = two_over(&cluster).await;
    let guard = acquired(ours.mutex("job").ttl(SHORT_TTL * 2)).await;
    until_key_on_nodes(&cluster, 3).await;
    proxies.iter().for_each(|proxy| proxy.swallow([Direction::ToServer]));
    assert!(matches!(released(guard).await, Err(ReleaseError::NotConfirmed(_))));
    until_key_on_nodes(&cluster, 3).await;
    let others = in_the_end(theirs.mutex("job")).await;
    released(others).await.expect("the lock was held");
}

/// The answers are lost, so the client does not know that the nodes have set the key.
/// Guarantee: Complete roll-back
async fn grant_with_a_lost_reply_is_rolled_back(backend: Backend) {
    let nodes = backend.start(3).await;
    let ((ours, network), theirs) = (nodes.remote_client().await, nodes.redlock().await);
    network.partition(0..2, Partition::AnswersLost);
    let result = promptly(ours.mutex("a").try_acquire()).await.unless_held();
    assert!(matches!(result, Err(AcquireError::NoQuorum(_))), "{result:?}");
    nodes.assert_nothing_left().await;
    let next = acquired(theirs.mutex("a")).await;
    network.heal();
    assert!(next.is_valid());
    released(next).await.expect("the lock was held");
    released(in_the_end(ours.mutex("a")).await).await.expect("the lock was held");
    nodes.assert_nothing_left().await;
}

/// With a `node_timeout`, the attempt fails before any connection is replaced. So each old one has the roll-back.
#[tokio::test]
async fn late_set_after_a_roll_back_is_removed() {
    assert_late_sets_leave(0, |builder| builder.node_timeout(secs(1))).await;
}

/// By default, the first connection is replaced while the attempt can still win. It must not get a release, which
/// could later delete a key that the holder has restored.
#[tokio::test]
async fn late_set_of_an_undecided_attempt_blocks_no_quorum() {
    assert_late_sets_leave(1, |builder| builder).await;
}

/// The client rolls back on new connections, long before its first commands arrive on the old ones.
async fn assert_late_sets_leave(max_keys: usize, settings: fn(RedlockBuilder) -> RedlockBuilder) {
    let cluster = Cluster::start(3).await;
    let proxies = proxies_before(&cluster).await;
    let ours = connected(settings(over(proxies.iter().map(Proxy::address)))).await;
    let theirs = connected(awaiting_all(cluster.builder())).await;
    // A node that is still connecting would get no `SET`.
    all_vote(&ours).await;
    proxies.iter().for_each(Proxy::strand);
    // Polled only once, so that it makes no second attempt. That could leave a late `SET` of its own.
    let mut call = Box::pin(ours.mutex("job").ttl(LONG_TTL).try_acquire());
    assert!(futures::poll!(&mut call).is_pending());
    all_vote(&ours).await;
    drop(call);
    assert_eq!(cluster.ours().await, [], "it has not arrived");

    let sets = async || join_all(cluster.servers.iter().map(|server| server.calls("set"))).await;
    let before = sets().await;
    proxies.iter().for_each(Proxy::deliver_stranded);
    until("the late SETs", async || sets().await.iter().zip(&before).all(|(now, before)| now > before)).await;
    until("the roll-backs", async || cluster.ours().await.len() <= max_keys).await;
    let others = acquired(theirs.mutex("job")).await;
    released(others).await.expect("the lock was held");
}

/// Guarantee: Foreign locks
#[tokio::test]
async fn late_release_does_not_delete_the_next_lock() {
    let cluster = Cluster::start(3).await;
    let (proxies, ours, _) = two_over(&cluster).await;
    all_vote(&ours).await;
    drop(acquired(ours.mutex("warm up, so that the scripts are known")).await);
    cluster.assert_nothing_left().await;
    let first = acquired(ours.mutex("job").ttl(LONG_TTL)).await;
    until_key_on_nodes(&cluster, 3).await;
    proxies.iter().for_each(Proxy::strand);
    drop(first);
    // The client also releases the lock on new connections, and then acquires it again.
    until("a release on each new connection", async || cluster.ours().await.is_empty()).await;
    let second = in_the_end(ours.mutex("job").ttl(LONG_TTL).renewal(Renewal::Never)).await;
    until("three votes", async || second.acquire_report().granted() == 3).await;
    let values = async || join_all(cluster.servers.iter().map(|server| server.value(KEY))).await;
    let (before, scripts) = (values().await, scripts_called(&cluster).await);
    proxies.iter().for_each(Proxy::deliver_stranded);
    until("the late releases", async || {
        scripts_called(&cluster).await.iter().zip(&scripts).all(|(now, before)| now > before)
    })
    .await;
    assert_eq!(values().await, before);
    promptly(second.extend(LONG_TTL)).await.expect("the client has the key on all nodes");
    until("three confirmations", async || second.last_report().granted() == 3).await;
    released(second).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

async fn scripts_called(cluster: &Cluster) -> Vec<u64> {
    join_all(cluster.servers.iter().map(|server| server.calls("evalsha"))).await
}

/// Connections are delayed, slow, closed in the middle of a command, and reset. These faults hit one node or all nodes, in turn.
/// Guarantee: Complete roll-back
#[tokio::test]
async fn slow_and_broken_connections_leave_no_keys() {
    let mut random = StdRng::seed_from_u64(seed());
    let cluster = Cluster::start(3).await;
    let (proxies, ours, theirs) = two_over(&cluster).await;
    for round in 0..12 {
        let struck = if round % 2 == 0 { &proxies[..1] } else { &proxies[..] };
        for proxy in struck {
            proxy.delay(Direction::BOTH, Duration::from_millis(random.random_range(0..30)));
            proxy.throttle(Direction::BOTH, 20_000);
            proxy.close_after(Direction::BOTH[round / 2 % 2], random.random_range(0..300));
        }
        let patience = if struck.len() == 3 { SHORT_WAIT } else { PROMPT };
        let tried = soon(PROMPT * 2, ours.mutex("job").acquire_timeout(patience).acquire()).await;
        assert!(tried.is_ok() || struck.len() == 3, "a minority: {tried:?}");
        struck.iter().for_each(Proxy::reset);
        drop(tried);
        proxies.iter().for_each(Proxy::heal);
        cluster.assert_nothing_left().await;
    }
    let others = acquired(theirs.mutex("job")).await;
    released(others).await.expect("the lock was held");
    let ours = in_the_end(ours.mutex("job")).await;
    released(ours).await.expect("the lock was held");
}

/// Each node has its own host, so packets are really lost.
#[tokio::test]
#[ignore = "needs network namespaces"]
async fn extra_lengthy_unplugged_hosts_are_missing_votes_and_end_the_lock() {
    let hosts: Vec<_> = (0..3).map(|_| Host::new().expect("a network namespace")).collect();
    let cluster = Cluster { servers: join_all(hosts.iter().map(Server::start_on)).await };
    let redlock = cluster.redlock().await;

    let guard = acquired(redlock.mutex("job").ttl(SHORT_TTL)).await;
    hosts[0].pull();
    sleep(SHORT_TTL * 5 / 4).await;
    assert!(guard.is_valid(), "lost although only one of three hosts is unplugged");
    hosts[1].pull();
    promptly(guard.lost()).await;
    let tried = promptly(redlock.mutex("job").try_acquire()).await.unless_held();
    assert!(!matches!(tried, Ok(Some(_))), "one of three is no majority: {tried:?}");
    hosts.iter().for_each(Host::plug_in);
    drop(guard);
    released(in_the_end(redlock.mutex("job")).await).await.expect("the lock was held");

    // Packets are lost in one direction only. First the answers are lost, then the commands.
    for silence in [Host::mute, Host::deafen] {
        in_the_end(redlock.mutex("job")).await.release().await.expect("held");
        hosts[..2].iter().for_each(silence);
        let tried = promptly(redlock.mutex("job").ttl(LONG_TTL).try_acquire()).await.unless_held();
        assert!(matches!(tried, Err(AcquireError::NoQuorum(_))), "{tried:?}");
        hosts.iter().for_each(Host::stop_packet_loss);
        released(in_the_end(redlock.mutex("job")).await).await.expect("the lock was held");
    }
    until("no key is left", async || cluster.ours().await.is_empty()).await;
}

#[tokio::test]
async fn connection_killed_between_two_calls_is_replaced() {
    let cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    let guard = promptly(redlock.mutex("job").ttl(SHORT_TTL).acquire()).await.expect("free");
    for _ in 0..5 {
        join_all(cluster.servers.iter().map(Server::kill_clients)).await;
        until_all_grant(&redlock).await;
        assert!(guard.is_valid());
    }
    promptly(guard.release()).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn connection_killed_during_a_call_leaves_no_keys() {
    let cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    for _ in 0..10 {
        // The servers receive the `SET` commands, but do not answer before the connections are closed.
        type_into(&cluster.servers, &["CLIENT PAUSE 60000 WRITE"]).await;
        let mutex = redlock.mutex("job");
        let attempt = tokio::spawn(async move { mutex.acquire().await.map(drop) });
        let waiting = async || cluster.servers[0].info("clients", "blocked_clients").await != "0";
        until("a command that waits", waiting).await;
        join_all(cluster.servers.iter().map(Server::kill_clients)).await;
        type_into(&cluster.servers, &["CLIENT UNPAUSE"]).await;
        let _ = promptly(attempt).await.expect("no panic");
        cluster.assert_nothing_left().await;
    }
    until_all_grant(&redlock).await;
    assert_eq!(cluster.ours().await, []);
}
