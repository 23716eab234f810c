//! Servers that answer with an error. Each error is a missing vote, and the report contains its reason. Errors of a minority
//! change nothing. If a majority has errors, there is no quorum. When the errors end, clients recover by themselves.

use std::io::Write;
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use harness::{
    Cluster, LONG_TTL, SHORT_WAIT, UnlessHeld, promptly, unprotected, until, until_all_have_answered,
};
use redlock_quorum::{AcquireError, Redlock, RedlockBuilder};

use crate::common::{all_vote, awaiting_all, connected, type_into, until_all_grant};

const KEY: &str = "redlock:job";

/// A reason for which a server refuses to set a key.
struct Trouble {
    /// The text in the report.
    reason: &'static str,
    begin: &'static [&'static str],
    end: &'static [&'static str],
}

const OUT_OF_MEMORY: Trouble = Trouble {
    reason: "OOM",
    begin: &["CONFIG SET maxmemory-policy noeviction", "CONFIG SET maxmemory 1"],
    end: &["CONFIG SET maxmemory 0"],
};

const WRONG_TYPE: Trouble =
    Trouble { reason: "held by another", begin: &["LPUSH redlock:job x"], end: &["DEL redlock:job"] };

const REPLICA: Trouble =
    Trouble { reason: "READONLY", begin: &["REPLICAOF 127.0.0.1 1"], end: &["REPLICAOF NO ONE"] };

const NO_REPLICAS: Trouble = Trouble {
    reason: "NOREPLICAS",
    begin: &["CONFIG SET min-replicas-max-lag 10", "CONFIG SET min-replicas-to-write 1"],
    end: &["CONFIG SET min-replicas-to-write 0"],
};

/// Guarantee: Failed nodes
#[tokio::test]
async fn server_that_refuses_writes_is_a_missing_vote_and_recovers() {
    let cluster = Cluster::start(3).await;
    let redlock = connected(awaiting_all(cluster.builder())).await;
    for trouble in [OUT_OF_MEMORY, NO_REPLICAS] {
        is_a_missing_vote(&cluster, &redlock, &trouble).await;
    }
}

/// Checks that an error on one node costs one vote, and that errors on two nodes cost the quorum. Afterwards all three nodes can
/// vote again, and no key is left.
async fn is_a_missing_vote(cluster: &Cluster, redlock: &Redlock, trouble: &Trouble) {
    type_into(&cluster.servers[..1], trouble.begin).await;
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("two of three nodes are sufficient");
    until_all_have_answered(&guard).await;
    let votes = guard.acquire_report();
    assert!(votes.nodes()[0].in_words().contains(trouble.reason), "{votes:#}");
    assert_eq!((votes.granted(), votes.unknown()), (2, 1), "{votes:#}");
    promptly(guard.release()).await.expect("the lock was held");

    type_into(&cluster.servers[1..2], trouble.begin).await;
    let report = match promptly(redlock.mutex("job").acquire_timeout(SHORT_WAIT).acquire()).await {
        Err(AcquireError::NoQuorum(report) | AcquireError::Refused(report)) => report,
        other => panic!("{}: {other:?}", trouble.reason),
    };
    let named = report.nodes().iter().filter(|node| node.in_words().contains(trouble.reason)).count();
    assert_eq!(named, 2, "{report:#}");

    type_into(&cluster.servers[..2], trouble.end).await;
    until_all_grant(redlock).await;
    cluster.assert_nothing_left().await;
}

/// Checks that a call is refused, even if it has no timeout. Returns the message.
async fn refused_at_once<T>(call: impl Future<Output = Result<T, AcquireError>>) -> String {
    let error = promptly(call).await.err().expect("refused");
    assert!(matches!(error, AcquireError::Refused(_)), "{error:#}");
    error.to_string()
}

#[tokio::test]
async fn permanent_refusal_fails_at_once_and_names_the_remedy() {
    for (cause, remedy) in [
        ("LPUSH redlock:job x", "delete the key"),
        ("ACL SETUSER default -set", "grant the ACL permissions listed in docs/servers.md"),
    ] {
        let cluster = Cluster::start(3).await;
        let redlock = promptly(as_default_user(&cluster).connect()).await.expect("all nodes");
        type_into(&cluster.servers[1..], &[cause]).await;
        let message = refused_at_once(redlock.mutex("job").wait_forever().acquire()).await;
        assert!(message.contains(remedy), "{cause}: {message}");
    }
}

/// The address of a managed service always leads to the current master. But after a failover, the former master may keep its
/// connections open.
#[tokio::test]
async fn client_of_a_server_that_becomes_a_replica_connects_again() {
    let cluster = Cluster::start(1).await;
    let redlock = connected(unprotected(cluster.builder())).await;
    cluster.servers[0].type_in::<()>("REPLICAOF 127.0.0.1 1").await;
    let mutex = redlock.mutex("job").wait_forever();
    let waiting = tokio::spawn(async move { mutex.acquire().await });
    until_reconnected_to_a_replica(&redlock).await;
    cluster.servers[0].type_in::<()>("REPLICAOF NO ONE").await;
    drop(promptly(waiting).await.expect("no panic").expect("the server is a master again"));
}

/// The holder only extends its lock. These commands are scripts, and get other errors than `SET`.
#[tokio::test]
async fn holder_on_a_server_that_becomes_a_replica_connects_again() {
    for stale in ["yes", "no"] {
        let cluster = Cluster::start(1).await;
        let redlock = cluster.redlock().await;
        let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
        let server = &cluster.servers[0];
        server.type_in::<()>(&format!("CONFIG SET replica-serve-stale-data {stale}")).await;
        server.type_in::<()>("REPLICAOF 127.0.0.1 1").await;
        promptly(guard.extend(LONG_TTL)).await.expect_err("a replica");
        until_reconnected_to_a_replica(&redlock).await;
    }
}

async fn until_reconnected_to_a_replica(redlock: &Redlock) {
    let is_replica = |trouble: &str| trouble.contains("only a master can grant locks");
    until("a new connection", async || redlock.diagnose().await.nodes()[0].trouble().is_some_and(is_replica))
        .await;
}

/// Some tests change the ACL permissions of the default user, so their client must log in as this user.
pub(super) fn as_default_user(cluster: &Cluster) -> RedlockBuilder {
    harness::over(cluster.addresses())
}

/// Guarantee: Automatic renewal
#[tokio::test]
async fn held_lock_on_servers_out_of_memory_can_be_extended() {
    let cluster = Cluster::start(3).await;
    let redlock = connected(awaiting_all(cluster.builder())).await;
    all_vote(&redlock).await;
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    type_into(&cluster.servers, OUT_OF_MEMORY.begin).await;
    assert!(
        promptly(redlock.mutex("other").try_acquire()).await.unless_held().is_err(),
        "a server without memory has set a new key"
    );
    promptly(guard.extend(LONG_TTL)).await.expect("an existing key can be extended without more memory");
    until("three confirmations", async || guard.last_report().granted() == 3).await;
    promptly(guard.release()).await.expect("the lock was held");
    assert_eq!(cluster.ours().await, []);
    type_into(&cluster.servers, OUT_OF_MEMORY.end).await;
}

/// Guarantee: Foreign locks
#[tokio::test]
async fn key_of_another_type_is_a_foreign_lock_and_not_deleted() {
    let cluster = Cluster::start(3).await;
    let redlock = connected(awaiting_all(cluster.builder())).await;
    all_vote(&redlock).await;
    type_into(&cluster.servers[..1], WRONG_TYPE.begin).await;
    let guard =
        promptly(redlock.mutex("job").try_acquire()).await.expect("two of three nodes are sufficient");
    until_all_have_answered(&guard).await;
    assert!(
        guard.acquire_report().nodes()[0].in_words().contains(WRONG_TYPE.reason),
        "{:#}",
        guard.acquire_report()
    );
    promptly(guard.extend(LONG_TTL)).await.expect("two of three nodes are sufficient");
    until("the answer of the third node", async || guard.last_report().unknown() == 1).await;
    assert!(guard.last_report().nodes()[0].in_words().contains("WRONGTYPE"), "{:#}", guard.last_report());
    promptly(guard.release()).await.expect("the lock was held");

    type_into(&cluster.servers[1..], WRONG_TYPE.begin).await;
    assert!(
        promptly(redlock.mutex("job").try_acquire()).await.unless_held().is_err(),
        "all nodes have a key of another type"
    );
    for server in &cluster.servers {
        assert_eq!(server.type_in::<String>("TYPE redlock:job").await, "list");
    }
    type_into(&cluster.servers, WRONG_TYPE.end).await;
    until_all_grant(&redlock).await;
}

#[tokio::test]
async fn server_that_cannot_save_refuses_with_the_reason() {
    let cluster = Cluster::start_with(3, &["--enable-protected-configs", "yes"]).await;
    let redlock = connected(awaiting_all(cluster.builder())).await;
    for server in &cluster.servers[..2] {
        let nowhere = server.directory().join("gone");
        std::fs::create_dir(&nowhere).expect("a directory of the server's");
        server.type_in::<()>(&format!("CONFIG SET dir {}", nowhere.display())).await;
        std::fs::remove_dir(&nowhere).expect("an empty directory");
        // In this order: with a save point, an aged server saves by itself at once, and `BGSAVE` fails meanwhile.
        server.type_in::<redis::Value>("BGSAVE").await;
        server.ask::<()>(redis::cmd("CONFIG").arg("SET").arg("save").arg("3600 1")).await;
        until("a failed save", async || server.info("persistence", "rdb_last_bgsave_status").await == "err")
            .await;
    }
    let report = match promptly(redlock.mutex("job").acquire_timeout(SHORT_WAIT).acquire()).await {
        Err(AcquireError::NoQuorum(report)) => report,
        other => panic!("{other:?}"),
    };
    for node in &report.nodes()[..2] {
        assert!(node.in_words().contains("MISCONF"), "{report:#}");
    }
    let diagnosis = promptly(redlock.diagnose()).await;
    assert_eq!(diagnosis.voting(), 1, "{diagnosis:#}");
    type_into(&cluster.servers[..2], &["CONFIG SET stop-writes-on-bgsave-error no"]).await;
    until_all_grant(&redlock).await;
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn server_blocked_by_a_script_is_a_missing_vote() {
    let cluster = Cluster::start(3).await;
    let redlock = connected(awaiting_all(cluster.builder())).await;
    all_vote(&redlock).await;
    type_into(&cluster.servers[..1], &["CONFIG SET busy-reply-threshold 10"]).await;
    let blocked = cluster.servers[0].port();
    let endless = tokio::spawn(async move {
        let client = redis::Client::open(format!("redis://127.0.0.1:{blocked}")).expect("an address");
        let mut connection = harness::patient_connection(&client).await.expect("a connection");
        let _: Result<(), _> =
            redis::cmd("EVAL").arg("while true do end").arg(0).query_async(&mut connection).await;
    });
    let is_blocked = async || {
        let guard =
            promptly(redlock.mutex("job").acquire()).await.expect("two of three nodes are sufficient");
        until_all_have_answered(&guard).await;
        let blocked = guard.acquire_report().nodes()[0].in_words().contains("BUSY");
        promptly(guard.release()).await.expect("the lock was held");
        blocked
    };
    until("a missing vote because of the script", is_blocked).await;
    type_into(&cluster.servers[..1], &["SCRIPT KILL"]).await;
    endless.await.expect("no panic");
    until_all_grant(&redlock).await;
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn server_without_free_connections_is_down_with_a_reason() {
    let cluster = Cluster::start(3).await;
    let client =
        redis::Client::open(format!("redis://{}", cluster.servers[0].address())).expect("an address");
    let mut only = harness::patient_connection(&client).await.expect("a place");
    let mut places = async |count: usize| {
        let mut command = redis::cmd("CONFIG");
        command
            .arg("SET")
            .arg("maxclients")
            .arg(count)
            .query_async::<()>(&mut only)
            .await
            .expect("the server answers");
    };
    places(1).await;
    let redlock = promptly(cluster.builder().connect()).await.expect("two of three nodes are sufficient");
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("two of three nodes are sufficient");
    until_all_have_answered(&guard).await;
    assert!(
        guard.acquire_report().nodes()[0].in_words().contains("not connected"),
        "{:#}",
        guard.acquire_report()
    );
    promptly(guard.release()).await.expect("the lock was held");
    let error = promptly(Redlock::builder().nodes(cluster.servers[0].address()).connect()).await;
    let error = error.expect_err("the server has no free connection").to_string();
    assert!(error.contains("max number of clients reached: raise maxclients"), "{error}");
    places(100).await;
    until_all_grant(&redlock).await;
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn server_loading_its_data_cannot_vote() {
    let mut cluster = Cluster::start(3).await;
    let redlock = connected(unprotected(cluster.builder())).await;
    make_it_read_slowly(&mut cluster).await;
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("two of three nodes are sufficient");
    until_all_have_answered(&guard).await;
    assert_eq!(
        (guard.acquire_report().granted(), guard.acquire_report().unknown()),
        (2, 1),
        "{:#}",
        guard.acquire_report()
    );
    promptly(guard.extend(LONG_TTL)).await.expect("two of three nodes are sufficient");

    let alone = Redlock::builder().nodes(cluster.servers[0].address()).connect();
    let error = promptly(alone).await.expect_err("it reads its data");
    assert!(error.to_string().contains("LOADING"), "{error}");
    read_the_rest(&cluster).await;
    until_all_grant(&redlock).await;
    promptly(guard.release()).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

/// Saves keys of another program, and restarts the server so that it loads them slowly. While it loads them, it refuses nearly
/// all commands. It would need a minute.
async fn make_it_read_slowly(cluster: &mut Cluster) {
    let server = &mut cluster.servers[0];
    let mut fill = redis::cmd("EVAL");
    fill.arg("for i = 1, 12000 do redis.call('SET', KEYS[1] .. i, ARGV[1]) end");
    server.ask::<()>(fill.arg(1).arg("other:").arg(harness::FOREIGN)).await;
    server.type_in::<()>("SAVE").await;
    server.restart_and_load_slowly(Duration::from_millis(5)).await;
}

/// Ends [`make_it_read_slowly`].
async fn read_the_rest(cluster: &Cluster) {
    let server = &cluster.servers[0];
    server.type_in::<()>("CONFIG SET key-load-delay 0").await;
    until("the end of loading", async || server.info("persistence", "loading").await == "0").await;
}

#[tokio::test]
async fn release_on_a_server_loading_its_data_is_done_later() {
    let mut cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    all_vote(&redlock).await;
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    until_all_have_answered(&guard).await;
    make_it_read_slowly(&mut cluster).await;
    promptly(guard.release()).await.expect("the lock was held");
    read_the_rest(&cluster).await;
    cluster.assert_nothing_left().await;
}

/// Guarantee: Complete roll-back
#[tokio::test]
async fn release_refused_by_a_server_is_repeated() {
    let cluster = Cluster::start(3).await;
    let redlock = connected(awaiting_all(cluster.builder())).await;
    all_vote(&redlock).await;
    for trouble in [REPLICA, NO_REPLICAS] {
        let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
        until_all_have_answered(&guard).await;
        type_into(&cluster.servers[..1], trouble.begin).await;
        promptly(guard.release()).await.expect("the lock was held");
        assert!(cluster.servers[0].value(KEY).await.is_some(), "{}: not refused", trouble.reason);
        type_into(&cluster.servers[..1], trouble.end).await;
        cluster.assert_nothing_left().await;
    }
}

#[tokio::test]
async fn server_reply_with_the_password_is_shown_without_it() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = format!("redis://:secret@{}", listener.local_addr().expect("bound"));
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let mut parser = redis::Parser::new();
            while parser.parse_value(&stream).is_ok()
                && stream.write_all(b"%1\r\n+mode\r\n+secret\x1b[2J\r\n").is_ok()
            {}
        }
    });
    let error = promptly(Redlock::connect(address)).await.expect_err("no server can be in this mode");
    assert!(error.to_string().contains("is in ***\\u{1b}[2J mode"), "{error}");
}

#[tokio::test]
async fn helper_key_of_another_type_is_named_as_a_cause() {
    let cluster = Cluster::start(1).await;
    type_into(&cluster.servers, &["LPUSH redlock#readers:job x"]).await;
    let message = refused_at_once(cluster.redlock().await.rwlock("job").read().acquire()).await;
    assert!(message.contains("WRONGTYPE") && message.contains("helper key"), "{message}");
}
