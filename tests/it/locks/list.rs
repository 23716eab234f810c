//! `Redlock::locks`: finds the held locks without knowing their names.

use std::time::Duration;

use futures::future::{join, join_all};
use harness::cluster::RedisCluster;
use harness::rewriter::Rewriter;
use harness::{Cluster, LONG_TTL, Server, memory_nodes, over, promptly, until};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{InspectError, LockList, Redlock};

/// Each lock as `name nodes`, with `?` if it has no majority.
fn entries(list: &LockList) -> Vec<String> {
    let entries = list.locks().iter().map(|lock| {
        let mark = if lock.inspection().by_majority() { "" } else { "?" };
        format!("{} {}{mark}", lock.name().escape_ascii(), lock.nodes())
    });
    entries.collect()
}

async fn listed(redlock: &Redlock, prefix: impl AsRef<[u8]>) -> Vec<String> {
    let list = promptly(redlock.locks(prefix, 1_000)).await.expect("a quorum");
    assert!(list.is_complete());
    entries(&list)
}

async fn failure(redlock: &Redlock) -> String {
    match promptly(redlock.locks("", 1_000)).await {
        Err(error @ InspectError::NoQuorum(_)) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

/// A client whose user may call `SCAN`.
async fn operator(cluster: &Cluster) -> Redlock {
    over(cluster.addresses()).connect().await.expect("all nodes are reachable")
}

#[tokio::test(start_paused = true)]
async fn list_has_each_kind_of_lock_sorted_by_name() {
    let nodes = memory_nodes(3);
    let redlock = nodes.builder().holder("web-3").connect().await.expect("valid settings");
    assert_eq!(listed(&redlock, "").await, [""; 0]);
    let _guards = (
        redlock.semaphore("exports", 1).await.expect("free"),
        redlock.mutex("b").metadata("nightly").await.expect("free"),
        redlock.fenced_mutex("a").await.expect("free"),
        redlock.namespace("redlock2").mutex("c").await.expect("free"),
    );
    let _done = redlock.once("job").slot("1", Duration::MAX).run(async |_| ()).await.expect("it runs");

    let watcher = nodes.builder().read_only().connect().await.expect("valid settings");
    assert_eq!(listed(&watcher, "").await, ["a 3", "b 3", "semaphore:exports:1 3"]);
    assert_eq!(listed(&watcher.namespace("redlock2"), "").await, ["c 3"]);
    let list = watcher.locks("b", 1).await.expect("a quorum");
    let [lock] = list.locks() else { panic!("{list:?}") };
    assert_eq!((lock.inspection().holder(), lock.inspection().metadata()), (Some("web-3"), Some("nightly")));
    assert_eq!((lock.expires_in(), list.is_complete()), (Some(Duration::from_secs(10)), true));
}

/// Each node is up, down, silent or restarted without its data, and the holder has any majority.
#[tokio::test(start_paused = true)]
async fn held_lock_is_listed_or_the_call_fails() {
    for (faults, lacking) in (0..64).flat_map(|faults| (0..4).map(move |lacking| (faults, lacking))) {
        let nodes = MemoryNodes::like_production(3, 0);
        let redlock = nodes.redlock();
        tokio::time::sleep(Duration::from_secs(20)).await;
        nodes.hold("a", LONG_TTL);
        (0..3).filter(|node| *node == lacking).for_each(|node| nodes.lose_on(node, "a"));
        let faults = [faults % 4, faults / 4 % 4, faults / 16];
        for (node, fault) in faults.into_iter().enumerate() {
            match fault {
                1 => nodes.stop(node),
                2 => nodes.stall(node),
                3 => nodes.restart_empty(node),
                _ => {}
            }
        }
        let healthy = || (0..3).filter(|node| faults[*node] == 0);
        let expected = match healthy().filter(|node| *node != lacking).count() {
            _ if healthy().count() < 2 => None,
            1 => Some(vec!["a 1?".to_owned()]),
            keys => Some(vec![format!("a {keys}")]),
        };
        let list = redlock.locks("", 10).await.ok();
        assert_eq!(list.as_ref().map(entries), expected, "{faults:?}, no key on {lacking}");
        assert!(list.iter().flat_map(LockList::locks).all(|lock| lock.expires_in().is_some()));
    }
}

#[tokio::test(start_paused = true)]
async fn silent_node_delays_a_long_list_only_once() {
    let nodes = memory_nodes(3);
    (0..500).for_each(|number| nodes.hold(number.to_string(), LONG_TTL));
    nodes.stall(0);
    // Slower than the node timeout.
    nodes.delay(1, Duration::from_millis(250));
    let start = tokio::time::Instant::now();
    assert_eq!(listed(&nodes.redlock(), "").await.len(), 500);
    assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
}

#[tokio::test]
async fn invalid_argument_is_named() {
    let redlock = memory_nodes(1).redlock();
    for (namespace, prefix, limit, message) in [
        ("redlock", String::new(), 0, "limit is 0, but must be at least 1"),
        ("", String::new(), 1, "prefix is \"\", but must be at least 1 byte"),
        ("redlock", "a".repeat(65_537), 1, "prefix is \"65537 bytes\", but must be at most 65536 bytes"),
        ("a*", String::new(), 1, "namespace is \"a*\""),
    ] {
        let error = redlock.namespace(namespace).locks(prefix, limit).await.expect_err(message);
        assert!(
            matches!(error, InspectError::Settings(_)) && error.to_string().starts_with(message),
            "{error}"
        );
    }
}

/// The key `redlock:` is no lock, but a scan finds it. One of these limits is reached exactly at the end of the third page.
#[tokio::test]
async fn key_of_the_namespace_makes_no_list_look_complete() {
    let cluster = Cluster::start(1).await;
    let fill =
        "redis.call('SET', 'redlock:', '') for i = 1, 400 do redis.call('SET', 'redlock:' .. i, '') end";
    cluster.servers[0].ask::<()>(redis::cmd("EVAL").arg(fill).arg(0)).await;
    let redlock = operator(&cluster).await;
    for limit in 330..350 {
        let list = promptly(redlock.locks("", limit)).await.expect("a quorum");
        assert_eq!((list.locks().len(), list.is_complete()), (limit, false));
    }
}

#[tokio::test]
async fn list_of_a_large_database_is_complete_up_to_the_limit() {
    let mut cluster = Cluster::start(3).await;
    cluster.servers[0].kill();
    let fill = "for i = 1, 10000 do redis.call('SET', 'cache:' .. i, '') end";
    for server in cluster.running() {
        server.ask::<()>(redis::cmd("EVAL").arg(fill).arg(0)).await;
    }
    let redlock = operator(&cluster).await;
    let names = || (100..300).map(|number| number.to_string());
    let guards = join_all(names().map(|name| redlock.mutex(name).acquire())).await;
    assert!(guards.iter().all(Result::is_ok));

    assert_eq!(listed(&redlock, "").await, names().map(|name| name + " 2").collect::<Vec<_>>());
    for (limit, is_complete) in [(10, false), (199, false), (200, true), (usize::MAX, true)] {
        let list = redlock.locks("", limit).await.expect("a quorum");
        assert_eq!((list.locks().len(), list.is_complete()), (limit.min(200), is_complete));
    }
    cluster.servers[1].kill();
    assert!(failure(&redlock).await.contains(&cluster.servers[1].address()));
}

#[tokio::test]
async fn prefix_matches_only_itself_and_only_strings() {
    let cluster = Cluster::start(1).await;
    let (server, redlock) = (&cluster.servers[0], operator(&cluster).await);
    let names = [&b"*a"[..], b"?a", b"[a]", b"\\a", b"a\n\xff"];
    let _guards = join_all(names.map(|name| redlock.mutex(name).acquire())).await;
    for line in ["RPUSH redlock:list 1", "SET redlock: 1", "SET lock:a 1", "RPUSH lock:b 1", "SET cache 1"] {
        server.type_in::<()>(line).await;
    }
    assert_eq!(listed(&redlock, "").await.len(), names.len());
    for name in names {
        let expected = [format!("{} 1", name.escape_ascii())];
        assert_eq!(listed(&redlock, &name[..1]).await, expected);
        assert_eq!(listed(&redlock, name).await, expected);
    }
    let foreign = redlock.namespace("").locks("lock:", 1).await.expect("a quorum");
    assert_eq!((entries(&foreign), foreign.is_complete()), (vec!["lock:a 1".to_owned()], true));
    assert_eq!((foreign.locks()[0].inspection().holder(), foreign.locks()[0].expires_in()), (None, None));
}

#[tokio::test]
async fn name_of_another_type_on_a_majority_is_skipped() {
    let cluster = Cluster::start(3).await;
    for (server, line) in cluster.servers.iter().zip(["SET", "RPUSH", "RPUSH"]) {
        server.type_in::<()>(&format!("{line} redlock:a 1")).await;
    }
    cluster.take([1], "redlock:b").await;
    assert_eq!(listed(&operator(&cluster).await, "").await, ["b 1?"]);
}

#[tokio::test]
async fn list_needs_only_scan_besides_the_documented_permissions() {
    let cluster = Cluster::start(1).await;
    let redlock = cluster.redlock().await;
    let _guard = redlock.mutex("a").await.expect("free");
    let error = failure(&redlock).await;
    assert!(error.starts_with("the server refused") && error.contains("needs +scan"), "{error}");
    cluster.servers[0].type_in::<()>("ACL SETUSER locks +scan").await;
    assert_eq!(listed(&redlock, "").await, ["a 1"]);
}

#[tokio::test]
async fn names_in_a_redis_cluster_have_no_hash_tag() {
    let cluster = RedisCluster::start(3, Duration::from_secs(600)).await;
    let redlock = over([cluster.address() + "?votes=3"]).connect_lazy().expect("valid settings");
    for redlock in [redlock.clone(), redlock.namespace("")] {
        let _guard = promptly(redlock.mutex("job/1").acquire()).await.expect("free");
        until("all masters are connected", async || redlock.diagnose().await.voting() == 3).await;
        let list = redlock.locks("job", 10).await.expect("a quorum");
        assert_eq!(list.locks().iter().map(|lock| lock.name()).collect::<Vec<_>>(), [b"job/1"]);
    }
}

#[tokio::test]
async fn many_names_of_the_maximum_length_are_listed() {
    const LOCKS: usize = 100;
    let cluster = Cluster::start(1).await;
    for number in 0..LOCKS {
        let key = format!("redlock:{number:02}{}", "x".repeat(64 * 1024 - 2));
        cluster.servers[0].set(&key, "value").await;
    }
    assert_eq!(listed(&operator(&cluster).await, "").await.len(), LOCKS);
}

/// Replaces the last cursor, so that the scan never ends.
async fn endless(server: &Server) -> Rewriter {
    Rewriter::before(server, &[("*2\r\n$1\r\n0\r\n", "*2\r\n$1\r\n1\r\n")]).await
}

#[tokio::test]
async fn endless_scan_of_a_minority_is_not_awaited() {
    let cluster = Cluster::start(3).await;
    cluster.take(0..3, "redlock:a").await;
    let (broken, mut addresses) = (endless(&cluster.servers[0]).await, cluster.addresses());
    addresses[0] = broken.address();
    let redlock = over(addresses).connect().await.expect("all nodes are reachable");
    let list = promptly(redlock.locks("", 10)).await.expect("a quorum");
    assert_eq!(list.locks().len(), 1);
}

#[tokio::test]
async fn reconnect_between_two_pages_fails_the_scan() {
    let server = Server::start().await;
    let broken = endless(&server).await;
    let redlock = over([broken.address()]).connect().await.expect("the node is reachable");
    let mut list = Box::pin(redlock.locks("", 10));
    tokio::select! {
        result = &mut list => panic!("{result:?}"),
        () = until("some pages", async || server.calls("scan").await > 3) => {}
    }
    // The list is not polled meanwhile. After this reply, its last page has arrived, too.
    redlock.mutex("a").inspect().await.expect("connected");
    server.type_in::<()>("CLIENT KILL USER default").await;
    until("a new connection", async || redlock.mutex("a").inspect().await.is_ok()).await;
    let error = promptly(list).await.expect_err("the cursor is invalid").to_string();
    assert!(error.contains("connection lost"), "{error}");
}

#[tokio::test]
async fn stall_of_two_seconds_does_not_fail_the_list() {
    let mut server = Server::start().await;
    server.set("redlock:a", "value").await;
    let builder = Redlock::builder().nodes(server.address());
    let redlock = promptly(builder.connect()).await.expect("the server runs");
    server.pause();
    let stall = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        server.cont();
    };
    assert_eq!(join(listed(&redlock, ""), stall).await.0, ["a 1"]);
}

#[cfg(feature = "blocking")]
#[tokio::test]
async fn blocking_client_lists_locks() {
    let cluster = Cluster::start(1).await;
    cluster.take([0], "redlock:a").await;
    let builder = over(cluster.addresses());
    let list = tokio::task::spawn_blocking(|| builder.connect_blocking().expect("reachable").locks("", 10));
    assert_eq!(entries(&list.await.expect("no panic").expect("a quorum")), ["a 1"]);
}
