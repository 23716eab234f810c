//! An operator denies the keys of running clients by mistake, and then repairs the ACL.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, LONG_TTL, PROMPT, SHORT_TTL, SHORT_WAIT, Server, is_redis_6, over, promptly, until};
use redlock_quorum::{AnyLock, NodeConfig, Redlock};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use crate::common::{acquired, connected, in_the_end, ms, new_runtime, released, type_into};

const MISTAKE: &str = "ACL SETUSER locks resetkeys ~cache:*";
const REPAIR: &str = "ACL SETUSER locks resetkeys ~redlock:* ~redlock#* ~shop:* ~shop#*";

/// A user may call scripts in both ways, only with their text, or only by hash.
const SCRIPT_RULES: [&str; 3] = ["", "-evalsha -script", "-eval -script"];

/// Another client has loaded the scripts, as docs/servers.md asks for restricted users.
async fn server_with_scripts() -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.redlock().await;
    cluster
}

/// How often the server has denied keys whose names contain `part`.
async fn denials(server: &Server, part: &str) -> u64 {
    let entries: Vec<HashMap<String, redis::Value>> = server.type_in("ACL LOG 128").await;
    let mut sum = 0;
    for entry in entries {
        let object: String = redis::from_redis_value_ref(&entry["object"]).expect("a name");
        if object.contains(part) {
            sum += redis::from_redis_value_ref::<u64>(&entry["count"]).expect("a number");
        }
    }
    sum
}

fn each_kind(redlock: &Redlock) -> [AnyLock; 5] {
    [
        redlock.mutex("mutex").into(),
        redlock.fenced_mutex("fenced").into(),
        redlock.semaphore("semaphore", 1).into(),
        redlock.mutex_all(["one", "other"]).into(),
        redlock.rwlock("rwlock").write().into(),
    ]
}

/// Takes the lock again at once after each release, and counts its turns.
async fn keep_busy(lock: AnyLock, turns: Arc<AtomicUsize>) {
    loop {
        let work = |_| {
            turns.fetch_add(1, Ordering::Relaxed);
            sleep(ms(100))
        };
        if lock.run(work).await.is_err() {
            sleep(ms(1)).await;
        }
    }
}

async fn is_fair_after_a_repair(nodes: usize, namespace: &str) {
    let cluster = Cluster::start(nodes).await;
    type_into(&cluster.servers, &[REPAIR]).await;
    let client =
        async || connected(cluster.builder().ttl(SHORT_TTL).max_ttl(SHORT_TTL)).await.namespace(namespace);
    let (busy, other) = (client().await, client().await);
    promptly(busy.bootstrap()).await.expect("no lock is held");
    let turns: [Arc<AtomicUsize>; 5] = Default::default();
    let (mut busy_tasks, mut other_tasks) = (JoinSet::new(), JoinSet::new());
    for ((busy, other), turns) in each_kind(&busy).into_iter().zip(each_kind(&other)).zip(&turns) {
        busy_tasks.spawn(keep_busy(busy, turns.clone()));
        other_tasks.spawn(keep_busy(other, Arc::default()));
    }
    until("turns", async || turns.iter().all(|turns| turns.load(Ordering::Relaxed) > 1)).await;

    type_into(&cluster.servers, &[MISTAKE]).await;
    sleep(ms(1_000)).await;
    type_into(&cluster.servers, &[REPAIR]).await;
    other_tasks.shutdown().await;

    join_all(each_kind(&other).into_iter().zip(&turns).map(async |(lock, turns)| {
        let mut overtaken = 0;
        for _ in 0..10 {
            let before = turns.load(Ordering::Relaxed);
            until("a turn of the busy client", async || turns.load(Ordering::Relaxed) > before).await;
            let turn = promptly(lock.clone().wait_forever().run(async |_lock| turns.load(Ordering::Relaxed)));
            overtaken += turn.await.expect("its turn comes") - before;
        }
        assert!(overtaken < 50, "{lock:?}: 10 turns, and {overtaken} of the busy client");
    }))
    .await;
}

/// Guarantee: Fair share
#[tokio::test]
async fn repair_under_load_restores_the_fair_share() {
    is_fair_after_a_repair(1, "redlock").await;
}

#[tokio::test]
async fn repair_of_a_second_namespace_restores_the_fair_share() {
    is_fair_after_a_repair(3, "shop").await;
}

/// The proxy delays the replies, so that each mistake hits only what the client has just sent: first the release with its wait
/// list, and then the probe.
async fn survives_two_short_mistakes(script_rules: &str) {
    let cluster = server_with_scripts().await;
    let server = &cluster.servers[0];
    server.type_in::<()>(&format!("{REPAIR} {script_rules}")).await;
    let proxy = Proxy::before(server.port()).await;
    let node = NodeConfig::new(proxy.address()).username("locks").password("secret");
    // A reconnect would restore the lists, too.
    let redlock = connected(over([node]).node_timeout(PROMPT)).await.namespace("shop");
    let guard = acquired(redlock.mutex("a")).await;
    // Otherwise, the mistake can also hit the command that starts the tracking.
    until("a tracked key", async || server.info("stats", "tracking_total_keys").await == "1").await;

    server.type_in::<()>(MISTAKE).await;
    proxy.delay([Direction::ToClient], SHORT_WAIT);
    let release = tokio::spawn(released(guard));
    until("a denied release", async || denials(server, "shop:a").await == 1).await;
    server.type_in::<()>(REPAIR).await;
    until("the release without the list", async || server.value("shop:a").await.is_none()).await;

    server.type_in::<()>(MISTAKE).await;
    release.await.expect("no panic").expect("the lock was held");
    until("a denied probe", async || denials(server, "shop#wait").await == 1).await;
    server.type_in::<()>(REPAIR).await;
    proxy.heal();

    let _holder = acquired(cluster.redlock().await.namespace("shop").mutex("b")).await;
    let waiter = tokio::spawn(in_the_end(redlock.mutex("b")));
    until("a wait list", async || server.type_in("EXISTS shop#wait:b").await).await;
    // The proxy ends with the runtime, whose exit would then wait for `node_timeout`.
    waiter.abort();
    redlock.shutdown(PROMPT).await;
}

#[tokio::test]
async fn two_short_mistakes_cost_no_wait_list() {
    join_all(SCRIPT_RULES.map(survives_two_short_mistakes)).await;
}

/// The user lacks the wait lists of `shop` on purpose. Nobody reads the reply to the last release.
#[tokio::test]
async fn user_without_wait_lists_probes_once_and_leaves_no_key() {
    const RESTRICTED: &str = "ACL SETUSER locks resetkeys ~redlock#* ~shop:* ~shop#held";
    let cluster = Arc::new(Cluster::start(1).await);
    let servers = cluster.clone();
    let program = move || async move {
        let server = &servers.servers[0];
        server.type_in::<()>(RESTRICTED).await;
        let redlock = servers.redlock().await.namespace("shop");
        released(acquired(redlock.mutex("a")).await).await.expect("the lock was held");

        let (guard, last) = (acquired(redlock.mutex("a")).await, acquired(redlock.mutex("last")).await);
        server.type_in::<()>(MISTAKE).await;
        released(guard).await.expect_err("the key is denied");
        server.type_in::<()>(RESTRICTED).await;
        for _ in 0..10 {
            released(acquired(redlock.mutex("a")).await).await.expect("the lock was held");
        }
        drop(last);
    };
    spawn_blocking(move || new_runtime().block_on(program())).await.expect("no panic");
    cluster.assert_nothing_left().await;
    // The first release, and the probe.
    assert_eq!(denials(&cluster.servers[0], "shop#wait").await, 2);
}

#[tokio::test]
async fn waiter_without_the_key_for_polls_probes_once() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    server.type_in::<()>("ACL SETUSER locks resetkeys ~redlock#* ~shop:* ~shop#held ~shop#wait:*").await;
    let shop = async || cluster.redlock().await.namespace("shop").mutex("a");
    let guard = acquired(shop().await).await;
    let waiter = tokio::spawn(in_the_end(shop().await));
    until("many polls", async || server.calls("getrange").await > 10).await;
    released(guard).await.expect("the lock was held");
    let _guard = promptly(waiter).await.expect("no panic");
    // The first poll, and the probe.
    assert_eq!(denials(server, "shop#polls").await, 2);
}

/// No script of the user may use the wait lists of `shop`. An operator adds the `later` rules after the connect.
async fn assert_probes_once(rules: String, later: &'static str) {
    let cluster = Arc::new(server_with_scripts().await);
    cluster.servers[0].age("shop", LONG_TTL).await;
    cluster.servers[0].type_in::<()>(&format!("ACL SETUSER locks {rules}")).await;
    let servers = cluster.clone();
    let program = move || async move {
        let mutex = servers.redlock().await.namespace("shop").mutex("a");
        type_into(&servers.servers, &[&format!("ACL SETUSER locks {later}"), "ACL LOG RESET"]).await;
        for _ in 0..20 {
            released(acquired(mutex.clone()).await).await.expect("the lock was held");
        }
        drop(acquired(mutex).await);
    };
    spawn_blocking(move || new_runtime().block_on(program())).await.expect("no panic");
    // The first release, and the probe.
    assert_eq!(denials(&cluster.servers[0], "").await, 2, "{rules}, then {later:?}");
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn probe_ends_if_scripts_and_commands_have_other_permissions() {
    for scripts in SCRIPT_RULES {
        assert_probes_once(
            format!("{scripts} ~shop:* ~shop#*"),
            "resetkeys ~shop:* ~shop#held ~redlock#held -@sortedset",
        )
        .await;
        // It has neither selectors nor write-only keys.
        if is_redis_6() {
            continue;
        }
        for keys in [
            "~shop:* ~shop#held %W~shop#*".to_owned(),
            format!("(~shop:* ~shop#held +@all {scripts}) (~shop#* +@all {scripts})"),
            format!("(~shop:* ~shop#held +@all {scripts} -zrem)"),
        ] {
            assert_probes_once(format!("{scripts} {keys}"), "").await;
        }
    }
}

/// Returns a rule for each script that a client calls to connect, and to extend and release a mutex.
async fn rules_for_called_scripts() -> String {
    let cluster = server_with_scripts().await;
    let server = &cluster.servers[0];
    type_into(&cluster.servers, &["CONFIG SET slowlog-log-slower-than 0", "SLOWLOG RESET"]).await;
    let guard = acquired(cluster.redlock().await.mutex("a")).await;
    promptly(guard.extend(LONG_TTL)).await.expect("the lock is held");
    released(guard).await.expect("the lock was held");
    let entries: Vec<Vec<redis::Value>> = server.type_in("SLOWLOG GET 128").await;
    let mut rules = Vec::new();
    for entry in entries {
        let words: Vec<Vec<u8>> = redis::from_redis_value_ref(&entry[3]).expect("a command");
        if words[0].eq_ignore_ascii_case(b"EVALSHA") {
            rules.push(format!("+evalsha|{}", String::from_utf8_lossy(&words[1])));
        }
    }
    rules.join(" ")
}

#[tokio::test]
async fn probe_ends_if_only_listed_scripts_may_run() {
    let scripts = rules_for_called_scripts().await;
    let rules = format!("-eval -evalsha -script {scripts} ~shop:* ~shop#*");
    assert_probes_once(rules, "resetkeys ~shop:* ~shop#held ~redlock#held").await;
}
