//! A release that a node has missed or refused is repeated, so that no key is left.

use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::{Cluster, LONG_TTL, promptly, until, until_all_have_answered};
use redlock_quorum::{Guard, Redlock, ReleaseError};

use super::error_replies::as_default_user;
use crate::common::backend::Fault;
use crate::common::{acquired, all_vote, connections_to, released, type_into, works_again};

const KEY: &str = "redlock:job";

/// Guarantee: Complete roll-back
#[tokio::test]
async fn paused_node_keeps_none_of_a_hundred_released_locks() {
    let mut cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    cluster.servers[2].pause();
    acquire_and_release(&redlock, 100).await;
    cluster.servers[2].cont();
    cluster.assert_nothing_left().await;
    works_again(&redlock, &cluster).await;
}

/// The pause is so long that the client closes the connection, and opens another one.
#[tokio::test]
async fn node_paused_past_the_timeout_keeps_no_released_locks() {
    let mut cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    cluster.servers[2].pause();
    acquire_and_release(&redlock, 50).await;
    let guard = acquired(redlock.mutex("job")).await;
    until("the end of the silent connection", async || is_cut_off(&guard, 2).await).await;
    released(guard).await.expect("the lock was held");
    acquire_and_release(&redlock, 50).await;
    cluster.servers[2].cont();
    cluster.assert_nothing_left().await;
    works_again(&redlock, &cluster).await;
}

async fn acquire_and_release(redlock: &Redlock, pairs: u32) {
    for pair in 0..pairs {
        let guard = acquired(redlock.mutex(format!("pair-{pair}"))).await;
        released(guard).await.expect("the lock was held");
    }
}

/// The paused nodes do not confirm the release, so it stays pending until they continue.
/// Guarantee: Complete roll-back
#[tokio::test]
async fn release_to_a_paused_majority_is_done_later() {
    let mut cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    all_vote(&redlock).await;
    let guard = acquired(redlock.mutex("job").ttl(LONG_TTL)).await;
    until("all keys are set", async || cluster.ours().await.len() == 3).await;
    Fault::Silent.strikes(&mut cluster.servers[..2]);
    assert!(matches!(released(guard).await, Err(ReleaseError::NotConfirmed(_))));
    Fault::Silent.ends(&mut cluster.servers[..2]).await;
    cluster.assert_nothing_left().await;
}

/// The client closes the connection before the release, so that the release must use the next connection.
#[tokio::test]
async fn release_without_a_connection_is_sent_after_reconnecting() {
    let mut cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    all_vote(&redlock).await;
    let guard = acquired(redlock.mutex("job").ttl(LONG_TTL)).await;
    until("all keys are set", async || cluster.ours().await.len() == 3).await;
    cluster.servers[2].pause();
    until("the end of the silent connection", async || is_cut_off(&guard, 2).await).await;
    released(guard).await.expect("the lock was held");
    cluster.servers[2].cont();
    cluster.assert_nothing_left().await;
}

/// Whether the client has closed its connection to the node. Also `false` if a slow server has missed the extension.
async fn is_cut_off(guard: &Guard, node: usize) -> bool {
    promptly(guard.extend(LONG_TTL)).await.is_ok()
        && guard.last_report().nodes()[node].in_words().starts_with("not connected")
}

/// Guarantee: Complete roll-back
#[tokio::test]
async fn pending_releases_are_sent_after_the_client_is_dropped() {
    let mut cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    all_vote(&redlock).await;
    let guard = acquired(redlock.mutex("job").ttl(LONG_TTL)).await;
    until_all_have_answered(&guard).await;
    cluster.servers[0].type_in::<()>("SAVE").await;
    cluster.servers[0].pause();
    released(guard).await.expect("the lock was held");
    drop(redlock);
    // The node was paused and has not read the release, so it restarts with the key.
    cluster.servers[0].restart_with_its_data(&[]).await;
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn many_pending_releases_do_not_break_healthy_connections() {
    let mut cluster = Cluster::start(3).await;
    let redlock = cluster.builder().connect().await.expect("all nodes are reachable");
    all_vote(&redlock).await;
    // Acquire the locks in groups, because a busy node could not answer 5000 calls within the node timeout.
    let mut guards = Vec::new();
    for hundred in 0..50 {
        let numbers = hundred * 100..(hundred + 1) * 100;
        guards.extend(join_all(numbers.map(|number| acquired(redlock.mutex(format!("{number}"))))).await);
    }
    let before = connections_to(&cluster.servers[1]).await;
    cluster.servers[0].kill();
    drop(guards);
    cluster.servers[0].restart_empty().await;
    works_again(&redlock, &cluster).await;
    assert_eq!(connections_to(&cluster.servers[1]).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_release_is_repeated_under_load() {
    let cluster = Cluster::start(1).await;
    let redlock = as_default_user(&cluster).connect().await.expect("all nodes are reachable");
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    type_into(&cluster.servers, &["ACL SETUSER default resetkeys ~redlock:load*"]).await;
    let _ = guard.release().await;
    let load: Vec<_> = (0..64)
        .map(|number| {
            let mutex = redlock.mutex(format!("load-{number}"));
            tokio::spawn(async move {
                loop {
                    if let Ok(guard) = mutex.acquire().await {
                        let _ = guard.release().await;
                    }
                }
            })
        })
        .collect();
    type_into(&cluster.servers, &["ACL SETUSER default ~*"]).await;
    let gone = async || cluster.servers[0].value(KEY).await.is_none();
    until("the repeated release", gone).await;
    load.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test]
async fn refused_release_is_repeated_after_the_client_is_dropped() {
    let cluster = Cluster::start(1).await;
    let redlock = as_default_user(&cluster).connect().await.expect("all nodes are reachable");
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    type_into(&cluster.servers, &["ACL SETUSER default -eval -evalsha", "ACL LOG RESET"]).await;
    let _ = guard.release().await;
    drop(redlock);
    // If there are more than two refusals, the release was repeated after the drop of the client.
    let refusals = async || {
        let log: Vec<redis::Value> = cluster.servers[0].type_in("ACL LOG").await;
        let count = |entry: &redis::Value| {
            let fields: std::collections::HashMap<String, redis::Value> =
                redis::from_redis_value_ref(entry).ok()?;
            redis::from_redis_value_ref::<u64>(fields.get("count")?).ok()
        };
        log.iter().filter_map(count).sum::<u64>()
    };
    until("a repeated release", async || refusals().await > 2).await;
    type_into(&cluster.servers, &["ACL SETUSER default +eval +evalsha"]).await;
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn refused_release_is_repeated_after_a_drop_and_a_stall() {
    let cluster = Cluster::start(1).await;
    let redlock = as_default_user(&cluster)
        .node_timeout(Duration::from_millis(100))
        .connect()
        .await
        .expect("all nodes are reachable");
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    type_into(&cluster.servers, &["ACL SETUSER default -eval -evalsha"]).await;
    let _ = guard.release().await;
    type_into(&cluster.servers, &["ACL SETUSER default +eval +evalsha"]).await;
    let last = tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(20)).await;
        drop(redlock);
    });
    tokio::task::yield_now().await;
    // Block the runtime until the pause before the drop and the node timeout are over. So both end in the same turn of the
    // runtime.
    std::thread::sleep(Duration::from_millis(200));
    last.await.expect("no panic");
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn many_refused_releases_are_repeated_at_a_limited_rate() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let node_timeout = Duration::from_millis(200);
    let redlock = as_default_user(&cluster)
        .node_timeout(node_timeout)
        .own_thread(false)
        .connect()
        .await
        .expect("a node");
    let mut guards = Vec::new();
    // Acquire the locks in groups, because the server could not answer 2000 calls within the node timeout.
    while guards.len() < 2_000 {
        let numbers = guards.len()..guards.len() + 50;
        guards.extend(join_all(numbers.map(|number| acquired(redlock.mutex(number.to_string())))).await);
    }
    type_into(&cluster.servers, &["ACL SETUSER default -eval -evalsha"]).await;
    drop(guards);
    let refusals = async || -> u64 {
        let line = server.info("commandstats", "cmdstat_evalsha").await;
        let count = line.split(',').find_map(|part| part.strip_prefix("rejected_calls="));
        count.and_then(|count| count.parse().ok()).unwrap_or(0)
    };
    // A release that is sent before the first refusal has the wait list, and follows once more without it.
    until("the end of the first refusals", async || {
        let count = refusals().await;
        count >= 2_000 && refusals().await == count
    })
    .await;
    let (start, before) = (Instant::now(), refusals().await);
    // If all releases were repeated after each node timeout, there would be 20 000 calls.
    tokio::time::sleep(node_timeout * 10).await;
    let asked = refusals().await - before;
    assert!(
        u128::from(asked) < start.elapsed().as_millis() / 20,
        "asked {asked} times in {:?}",
        start.elapsed()
    );

    type_into(&cluster.servers, &["ACL SETUSER default +eval +evalsha"]).await;
    cluster.assert_nothing_left().await;
}
