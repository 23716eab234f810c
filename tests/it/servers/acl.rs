//! Tests users with few rights, wrong and changed passwords, and Unix sockets, on real servers.

mod repair;

use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::pausable::PausableClient;
use harness::{
    Cluster, PROMPT, SHORT_TTL, Server, UnlessHeld, is_redis_6, over, promptly, renewed, unprotected, until,
};
use redlock_quorum::{AcquireError, ConnectError, Guard, NodeConfig, Redlock, RedlockBuilder, ReleaseError};

use crate::common::awaiting_all;

/// Long enough that no lock expires during a test.
const TTL: Duration = Duration::from_secs(100);

/// The command that users copy from docs/servers.md.
fn documented_line() -> String {
    let text = include_str!("../../../docs/servers.md");
    let mut lines = text.lines().filter(|line| line.starts_with("ACL SETUSER "));
    lines.next().expect("the line in the docs").to_owned()
}

/// Three servers, each with the documented user, whose password is `first-secret`.
async fn three_servers() -> Cluster {
    with_the_user(3, &documented_line()).await
}

async fn with_the_user(nodes: usize, line: &str) -> Cluster {
    let cluster = Cluster::start(nodes).await;
    on_all(&cluster, &line.replace(">PASSWORD", ">first-secret")).await;
    cluster
}

/// Starts servers whose user has the documented permissions, except for these commands. Redis 6 cannot deny a subcommand later.
async fn without(nodes: usize, commands: &str) -> Cluster {
    let mut line = documented_line();
    for command in commands.split(' ') {
        let rule = format!(" +{command} ");
        assert!(line.contains(&rule), "{command}");
        line = line.replace(&rule, " ");
    }
    with_the_user(nodes, &line).await
}

async fn on_all(cluster: &Cluster, line: &str) {
    join_all(cluster.servers.iter().map(|server| server.type_in::<redis::Value>(line))).await;
}

fn as_locks(cluster: &Cluster) -> RedlockBuilder {
    let node = |address| NodeConfig::new(address).username("locks").password("first-secret");
    let nodes = cluster.addresses().into_iter().map(node);
    over(nodes).ttl(TTL).max_ttl(TTL)
}

/// The answer of each node as text.
fn words(error: &AcquireError) -> Vec<String> {
    let report = error.report().expect("the nodes were asked");
    report.nodes().iter().map(|node| node.in_words()).collect()
}

fn reasons(error: &ConnectError) -> Vec<String> {
    match error {
        ConnectError::NoQuorum { nodes } => {
            nodes.iter().map(|(_, reason)| reason.clone().unwrap_or_default()).collect()
        }
        other => panic!("{other}"),
    }
}

/// Uses a lock in every way: acquire, exclude, inspect, extend, repair, renew, release. The repair needs [`awaiting_all`].
async fn use_lock_in_every_way(redlock: &Redlock, cluster: &Cluster) {
    let mutex = redlock.mutex("a").metadata("here");
    let guard = mutex.acquire().await.expect("a free lock");
    until("the key is everywhere", async || cluster.ours().await.len() == 3).await;

    let seen = mutex.inspect().await.expect("the user may inspect locks");
    assert!(seen.by_majority());
    assert_eq!(seen.metadata(), Some("here"));

    guard.extend(TTL).await.expect("extended");
    cluster.servers[1].delete("redlock:a").await;
    healed(&guard, &cluster.servers[1]).await;
    guard.release().await.expect("the lock was held");

    let together = join_all(["c", "d"].map(|resource| {
        let mutex = redlock.mutex(resource);
        async move { mutex.acquire().await.expect("a free lock") }
    }));
    for release in join_all(together.await.into_iter().map(Guard::release)).await {
        release.expect("the lock was held");
    }

    let short = redlock.mutex("b").ttl(SHORT_TTL).acquire().await.expect("a free lock");
    renewed(&short).await;
    assert!(short.is_valid());
    drop(short);
    cluster.assert_nothing_left().await;
}

/// Extends until the node has the key again. The first extension only finds that it is missing.
async fn healed(guard: &Guard, server: &Server) {
    guard.extend(TTL).await.expect("extended by the other nodes");
    until("the key on the node again", async || server.value("redlock:a").await.is_some()).await;
}

#[tokio::test]
async fn documented_rights_are_sufficient() {
    let cluster = three_servers().await;
    let redlock = awaiting_all(as_locks(&cluster)).connect().await.expect("a majority");
    use_lock_in_every_way(&redlock, &cluster).await;
    for server in &cluster.servers {
        let refused: Vec<redis::Value> = server.type_in("ACL LOG").await;
        // Only `CLIENT SETINFO` may be refused, because it is optional.
        let refused: Vec<_> = refused.iter().map(|entry| format!("{entry:?}")).collect();
        // Redis 6 does not log the subcommand.
        let optional = if is_redis_6() { r#""client""# } else { "client|setinfo" };
        assert!(refused.iter().all(|entry| entry.contains(optional)), "{refused:?}");
    }
    let diagnosis = redlock.diagnose().await;
    assert_eq!(diagnosis.voting(), 3, "{diagnosis:#}");
}

/// The addresses of the containers contain `appendfsync_always`, so this user may also read the settings of the server.
#[test]
fn container_user_has_the_documented_rights() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/redis-cluster/server/users.acl");
    let users = std::fs::read_to_string(path).expect("a list of users");
    let rules = documented_line().replace("ACL SETUSER ", "user ").replace(" >PASSWORD", "");
    assert_eq!(users, format!("user default off ~* &* +@all\n{rules} +config|get\n"));
}

#[tokio::test]
async fn server_without_scripts_receives_them_again() {
    let cluster = three_servers().await;
    let redlock = as_locks(&cluster).connect().await.expect("a majority");
    on_all(&cluster, "SCRIPT FLUSH").await;
    let guard = redlock.mutex("a").acquire().await.expect("a free lock");
    guard.extend(TTL).await.expect("extended");
    on_all(&cluster, "SCRIPT FLUSH").await;
    guard.release().await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn lengthy_client_without_optional_rights_works() {
    for fewer in [
        "script|load",
        "info",
        "client|tracking",
        "client|caching",
        "script|load info client|tracking client|caching",
        "script|load evalsha info",
        "mget",
    ] {
        let cluster = without(3, fewer).await;
        // Without `INFO`, restart protection takes each server for a new one.
        let builder =
            if fewer.contains("info") { unprotected(as_locks(&cluster)) } else { as_locks(&cluster) };
        let redlock = awaiting_all(builder).connect().await.expect(fewer);
        use_lock_in_every_way(&redlock, &cluster).await;
    }
}

/// A client with more rights loads the scripts. Before that, the error contains `NOSCRIPT`.
#[tokio::test]
async fn client_without_eval_works_with_preloaded_scripts() {
    let cluster = without(3, "eval script|load").await;
    let redlock = awaiting_all(as_locks(&cluster)).connect().await.expect("a majority");
    let error = redlock.mutex("a").inspect().await.expect_err("no scripts");
    assert!(format!("{error:#}").contains("NOSCRIPT"), "{error:#}");
    over(cluster.addresses()).connect().await.expect("a majority");
    use_lock_in_every_way(&redlock, &cluster).await;
}

/// Without `AUTH`, the server would treat these clients as the user `default`.
#[tokio::test]
async fn user_without_a_password_logs_in_as_this_user() {
    let cluster = with_the_user(1, "ACL SETUSER app on nopass ~* &* +@all").await;
    let server = &cluster.servers[0];
    let connect = async |login: &str| over([format!("redis://{login}@{}", server.address())]).connect().await;
    let _redlock = connect("app").await.expect("the user needs no password");
    let clients: String = server.type_in("CLIENT LIST").await;
    assert_eq!(clients.matches("user=app").count(), 1, "{clients}");
    server.type_in::<()>("ACL SETUSER app resetpass >secret").await;
    for login in ["app", "nobody"] {
        let error = connect(login).await.expect_err("a password is missing").to_string();
        assert!(error.contains("this user does not exist or has a password"), "{error}");
    }
    let error = connect("app:secret%0A").await.expect_err("another password").to_string();
    assert!(error.contains("one of them begins or ends with whitespace"), "{error}");
}

/// docs/servers.md describes this limit.
#[tokio::test]
async fn documented_user_sees_lock_names_of_other_users() {
    let cluster = with_the_user(1, &documented_line()).await;
    let server = &cluster.servers[0];
    let url = format!("redis://locks:first-secret@{}?protocol=resp3", server.address());
    let (pushes, mut pushed) = tokio::sync::mpsc::unbounded_channel();
    let config = redis::AsyncConnectionConfig::new().set_push_sender(pushes);
    let client = redis::Client::open(url).expect("an address");
    let connection = client.get_multiplexed_async_connection_with_config(&config).await;
    let mut connection = connection.expect("a server that answers");
    let tracking = redis::cmd("CLIENT").arg(&["TRACKING", "ON", "BCAST"]).clone();
    tracking.query_async::<()>(&mut connection).await.expect("the user has this right");
    server.set("billing:invoice", "x").await;
    let push = promptly(pushed.recv()).await.expect("a connection");
    assert!(format!("{push:?}").contains("billing:invoice"), "{push:?}");
}

#[tokio::test]
async fn rights_to_a_namespace_exclude_similar_namespaces() {
    let cluster = with_the_user(1, &documented_line()).await;
    let redlock = as_locks(&cluster).connect().await.expect("a majority");
    for similar in ["redlock2", "redlock-a", "redlock.a", "redlock:a", "redlock#a", ""] {
        let error = redlock.namespace(similar).mutex("job").try_acquire().await.expect_err(similar);
        assert!(matches!(error, AcquireError::Refused(_) | AcquireError::Settings(_)), "{similar}: {error}");
    }
}

#[tokio::test]
async fn each_documented_right_is_needed() {
    for (right, missed_by) in [
        ("+set", "acquire"),
        ("+get", "extend"),
        // Redis 6 has no `PEXPIRE GT`.
        ("+pttl", if is_redis_6() { "extend" } else { "inspect" }),
        ("+pexpire", "extend"),
        ("+del", "release"),
        ("+getrange", "inspect"),
    ] {
        assert!(documented_line().contains(&format!(" {right} ")), "{right}");
        let cluster = with_the_user(1, &documented_line().replace(&format!(" {right} "), " ")).await;
        let redlock = as_locks(&cluster).connect().await.expect("a majority");
        let missed = match redlock.mutex("a").ttl(TTL / 2).try_acquire().await.unless_held() {
            Err(error) => {
                assert!(words(&error)[0].starts_with("refused (NOPERM"), "{error:#}");
                "acquire"
            }
            Ok(guard) => match guard.as_ref().expect("free").extend(TTL).await {
                Err(_) => "extend",
                Ok(()) if redlock.mutex("a").inspect().await.is_err() => "inspect",
                Ok(()) => match guard.expect("free").release().await {
                    Ok(()) => "nothing",
                    Err(error) => {
                        assert!(format!("{error:#}").contains("NOPERM"), "without {right}: {error:#}");
                        "release"
                    }
                },
            },
        };
        assert_eq!(missed, missed_by, "without {right}");
    }
}

/// Releases that were refused as a batch are sent again one by one, so that each one has its own result.
#[tokio::test]
async fn releases_refused_as_a_batch_are_sent_one_by_one() {
    for (fewer, calls, told) in [
        ("-mget", 1, ["released", "released"]),
        ("resetkeys ~redlock:a ~redlock#*", 1, ["released", "NOPERM"]),
        ("-del", 5, ["NOPERM", "NOPERM"]),
    ] {
        // The servers do not report changed keys, because that can need extra script calls.
        let cluster = without(1, "client|tracking").await;
        // A refused release is repeated after the `node_timeout`, and would then be counted again.
        let redlock = PausableClient::connect(as_locks(&cluster).node_timeout(Duration::from_secs(3))).await;
        let server = &cluster.servers[0];
        let guards = join_all(["a", "b"].map(|resource| {
            let mutex = redlock.mutex(resource);
            async move { mutex.acquire().await.expect("a free lock") }
        }))
        .await;
        server.type_in::<()>(&format!("ACL SETUSER locks {fewer}")).await;
        server.type_in::<()>("CONFIG RESETSTAT").await;
        let releases = redlock.at_once(join_all(guards.into_iter().map(Guard::release))).await;
        assert_eq!(server.calls("evalsha").await, calls, "{fewer}");
        for (release, told) in releases.iter().zip(told) {
            let words = format!("{:?}", release.as_ref().map(|()| "released"));
            assert!(words.contains(told), "{fewer}: {words} instead of {told}");
        }
        server.type_in::<()>(&documented_line().replace(">PASSWORD", ">first-secret")).await;
        // Refused releases are sent again.
        cluster.assert_nothing_left().await;
    }
}

/// Whichever right is missing, a failed attempt leaves no key. `faults::evictions` has the rights that a connect checks.
#[tokio::test]
async fn each_documented_right_is_needed_for_fencing_tokens() {
    for right in ["+info", "+exists", "+hset", "+time", "+set", "+get"] {
        let line = format!("{} ", documented_line());
        assert!(line.contains(&format!(" {right} ")), "{right}");
        let cluster = with_the_user(1, &line.replace(&format!(" {right} "), " ")).await;
        // The operator has all rights, and lets the node vote.
        let operator = over(cluster.addresses()).ttl(TTL).max_ttl(TTL).connect().await.expect("a majority");
        operator.bootstrap().await.expect("no lock is held");
        // A node reads its clock only if a token is much larger than the last one. So reset the last one.
        cluster.servers[0].type_in::<()>("HSET redlock#node high_water 0 floor 0").await;
        let redlock = as_locks(&cluster).connect().await.expect("a majority");
        let error = redlock.fenced_mutex("a").try_acquire().await.expect_err(right);
        let is_told = words(&error)[0].starts_with("refused (NOPERM") || right == "+info";
        assert!(is_told, "without {right}: {error:#}");
        let left = cluster.servers[0].value("redlock:a").await;
        assert!(left.is_none() || right == "+info", "without {right}, {left:?} is left");
    }
}

#[tokio::test]
async fn key_outside_the_acl_pattern_is_refused_with_the_reason() {
    let cluster = three_servers().await;
    let redlock = as_locks(&cluster).connect().await.expect("a majority");
    let elsewhere = redlock.namespace("elsewhere");
    let error = elsewhere.mutex("a").try_acquire().await.expect_err("the user may not use this key");
    assert!(matches!(error, AcquireError::Refused(_)), "{error:#}");
    let words = words(&error);
    let refused = words.iter().filter(|said| said.starts_with("refused (NOPERM: ")).count();
    assert!(refused >= 2, "{words:?}");
    assert!(redlock.mutex("a").try_acquire().await.is_ok());
}

#[tokio::test]
async fn wrong_login_is_reported_per_node_without_the_password() {
    let cluster = three_servers().await;
    let with = |login: &str| {
        let nodes = cluster.addresses();
        over(nodes.into_iter().map(|address| format!("redis://{login}{address}")))
    };
    on_all(&cluster, "ACL SETUSER default resetpass >default-secret").await;
    for (login, reason) in [
        ("locks:wrong-secret@", "wrong user name or password"),
        ("nobody:first-secret@", "wrong user name or password"),
        (":wrong-secret@", "wrong user name or password"),
        ("", "a password is required"),
    ] {
        let error = with(login).connect().await.expect_err("refused");
        // Two refusals are enough for the error. The third answer may be missing.
        let reasons = reasons(&error);
        assert!(reasons.iter().filter(|said| said.contains(reason)).count() >= 2, "{login}: {reasons:?}");
        let shown = format!("{error} {error:#} {error:?} {:?}", with(login));
        assert!(!shown.contains("secret"), "{shown}");
        assert!(cluster.addresses().iter().all(|address| shown.contains(address)), "{shown}");
    }
    with("locks:first-secret@").connect().await.expect("the right password");
    with(":default-secret@").connect().await.expect("the right password of the default user");
}

/// Waits until the client has reconnected, and can acquire a lock.
async fn acquired_in_the_end(redlock: &Redlock) -> Guard {
    let mutex = redlock.mutex("again").acquire_timeout(PROMPT * 2);
    mutex.acquire().await.unwrap_or_else(|error| panic!("the nodes did not come back: {error:#}"))
}

#[tokio::test]
async fn nodes_with_a_changed_password_are_down_until_it_is_restored() {
    let cluster = three_servers().await;
    let redlock = as_locks(&cluster).connect().await.expect("a majority");
    let guard =
        redlock.mutex("a").hold_at_most(Duration::from_secs(600)).ttl(TTL).acquire().await.expect("free");

    on_all(&cluster, "ACL SETUSER locks resetpass >second-secret").await;
    guard.extend(TTL).await.expect("existing connections stay open");
    on_all(&cluster, "CLIENT KILL USER locks").await;
    let mut last = None;
    let begun = Instant::now();
    while begun.elapsed() < PROMPT {
        match redlock.mutex("b").acquire_timeout(Duration::from_millis(1)).acquire().await {
            Ok(guard) => drop(guard),
            Err(error) => {
                let words = words(&error);
                let down = words.iter().all(|said| said.starts_with("not connected"));
                last = Some(error);
                if down {
                    break;
                }
            }
        }
    }
    let error = last.expect("the nodes are down");
    assert!(words(&error).iter().all(|said| said.starts_with("not connected")), "{error:#}");
    let error = as_locks(&cluster).connect().await.expect_err("refused");
    assert!(
        reasons(&error).iter().filter(|said| said.contains("wrong user name or password")).count() >= 2,
        "{error:#}"
    );

    // No node can be reached, so the releases stay pending.
    assert!(matches!(guard.release().await, Err(ReleaseError::NotConfirmed(_))));
    on_all(&cluster, "ACL SETUSER locks resetpass >first-secret").await;
    let guard = acquired_in_the_end(&redlock).await;
    guard.release().await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn pending_release_without_the_script_load_right_is_sent() {
    let cluster = without(1, "script|load evalsha").await;
    let redlock = as_locks(&cluster).connect().await.expect("a majority");
    let guard = redlock.mutex("a").acquire().await.expect("free");
    on_all(&cluster, "ACL SETUSER locks resetpass >second-secret").await;
    on_all(&cluster, "CLIENT KILL USER locks").await;
    assert!(matches!(guard.release().await, Err(ReleaseError::NotConfirmed(_))));
    assert!(cluster.servers[0].value("redlock:a").await.is_some());
    on_all(&cluster, "ACL SETUSER locks resetpass >first-secret").await;
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn unix_socket_can_be_a_node() {
    let cluster = three_servers().await;
    for login in ["", "?user=locks&pass=first-secret"] {
        let addresses = cluster.servers.iter().map(Server::socket);
        let addresses = addresses.map(|socket| format!("redis+unix://{}{login}", socket.display()));
        let redlock =
            awaiting_all(over(addresses)).ttl(TTL).max_ttl(TTL).connect().await.expect("a majority");
        use_lock_in_every_way(&redlock, &cluster).await;
    }
}

/// The password changes while a lock is held, and the server closes the old connections.
#[tokio::test]
async fn held_lock_survives_a_new_password() {
    let cluster = with_the_user(1, &documented_line()).await;
    let file = cluster.servers[0].directory().join("password");
    let save = |password: &str| std::fs::write(&file, password).expect("a writable directory");
    save("first-secret\n");
    let node = || NodeConfig::new(cluster.addresses().remove(0));
    let for_callback = file.clone();
    let nodes = [
        node().username("locks").password_file(&file),
        node().credentials(move || {
            let read = std::fs::read_to_string(&for_callback);
            async move { read.map(|password| ("locks".to_owned(), password.trim().to_owned())) }
        }),
    ];
    let connect = async |node| {
        let builder = over([node]).ttl(SHORT_TTL).max_ttl(SHORT_TTL);
        builder.connect().await.expect("the password is right")
    };
    let clients = join_all(nodes.map(connect)).await;
    let acquire = async |client: &Redlock, name| client.mutex(name).acquire().await.expect("a free lock");
    let guards = [acquire(&clients[0], "a").await, acquire(&clients[1], "b").await];

    save("second-secret");
    on_all(&cluster, "ACL SETUSER locks resetpass >second-secret").await;
    on_all(&cluster, "CLIENT KILL USER locks").await;
    for guard in guards {
        renewed(&guard).await;
        guard.release().await.expect("held until now");
    }
    let error = as_locks(&cluster).connect().await.expect_err("the old password");
    assert!(reasons(&error)[0].contains("wrong user name or password"), "{error}");
}
