//! Managed services and proxies, imitated by real servers with blocked commands or changed replies. A client works, or names the cause.

use futures::future::join_all;
use harness::process::free_port;
use harness::rewriter::{CLOSE, GARNET, Rewriter};
use harness::{Cluster, FOREIGN, LONG_TTL, Server, UnlessHeld, over, owned, promptly, unprotected, until};
use redlock_quorum::{
    AcquireError, ConnectError, Diagnosis, NodeConfig, Redlock, RestartProtection, Severity,
};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// Starts a cluster with one master. `cluster` is its name for the command `CLUSTER`.
pub(crate) async fn only_master(cluster: &str, arguments: &[&str]) -> Server {
    let server = Server::start_in(|_, _| {
        let own = ["--cluster-enabled", "yes", "--cluster-port", &free_port().to_string()];
        owned(&[&own, arguments].concat())
    })
    .await;
    server.take_all_slots(cluster).await;
    server
}

async fn connect(address: String) -> Redlock {
    promptly(over([address]).connect()).await.expect("the server can be used")
}

/// For a server that hides its age or its role. With restart protection, each new client would wait for `max_ttl`.
async fn connect_unprotected(address: String) -> Redlock {
    promptly(unprotected(over([address])).connect()).await.expect("the server can be used")
}

async fn refusal(address: String) -> String {
    promptly(over([address]).connect()).await.expect_err("refused").to_string()
}

/// Acquires, renews and releases a plain lock and a fenced one.
async fn use_locks(redlock: &Redlock) {
    let guard = promptly(redlock.mutex("plain").acquire()).await.expect("free");
    guard.extend(LONG_TTL).await.expect("held");
    guard.release().await.expect("held");
    let guard = promptly(redlock.fenced_mutex("fenced").acquire()).await.expect("free");
    guard.extend(LONG_TTL).await.expect("held");
    guard.release().await.expect("held");
}

/// Acquires, renews and releases a plain lock. Returns why a fenced lock is refused.
async fn use_only_plain_locks(redlock: &Redlock) -> String {
    let guard = promptly(redlock.mutex("plain").acquire()).await.expect("free");
    guard.extend(LONG_TTL).await.expect("held");
    guard.release().await.expect("held");
    let error = promptly(redlock.election("leader").campaign()).await.expect_err("no election");
    assert!(matches!(error, AcquireError::Refused(_)), "{error}");
    let error = promptly(redlock.fenced_mutex("fenced").acquire()).await.expect_err("no fenced lock");
    assert!(matches!(error, AcquireError::Refused(_)), "{error}");
    error.to_string()
}

fn has_finding(diagnosis: &Diagnosis, severity: Severity, what: &str) -> bool {
    diagnosis.findings().iter().any(|found| found.severity() == severity && found.what().contains(what))
}

#[tokio::test]
async fn server_with_one_command_for_scripts_grants_locks() {
    for blocked in ["EVAL", "EVALSHA"] {
        let server = Server::start_with(&["--rename-command", blocked, ""]).await;
        use_locks(&connect(server.address()).await).await;
    }
}

/// Otherwise, `SET` would grant locks that nobody can release.
#[tokio::test]
async fn server_without_scripts_is_refused_at_connect() {
    let server =
        Server::start_with(&["--rename-command", "EVAL", "", "--rename-command", "EVALSHA", ""]).await;
    let error = refusal(server.address()).await;
    assert!(error.contains("neither EVAL nor EVALSHA"), "{error}");
}

#[tokio::test]
async fn cluster_without_hello_grants_locks() {
    let server = only_master("CLUSTER", &["--rename-command", "HELLO", ""]).await;
    use_locks(&connect(format!("redis+cluster://locks:secret@{}", server.address())).await).await;
}

/// Envoy replies like this.
#[tokio::test]
async fn proxy_that_wants_auth_before_hello_grants_locks() {
    let server = Server::start_with(&["--rename-command", "HELLO", "", "--requirepass", "secret"]).await;
    let proxy =
        Rewriter::before(&server, &[("ERR unknown command", "NOAUTH Authentication required.")]).await;
    use_locks(&connect(format!("redis://:secret@{}", proxy.address())).await).await;
    let wrong = refusal(format!("redis://:other@{}", proxy.address())).await;
    assert!(wrong.contains("wrong user name or password"), "{wrong}");
    for address in [proxy.address(), server.address()] {
        let missing = refusal(address).await;
        assert!(missing.contains("a password is required"), "{missing}");
    }
}

/// twemproxy closes the connection at each command that it does not know.
#[tokio::test]
async fn proxy_that_closes_the_connection_is_named() {
    let mut server = Server::start().await;
    let at_hello = Rewriter::before(&server, &[("proto\r\n", CLOSE)]).await;
    let at_info = Rewriter::before(&server, &[("run_id", CLOSE)]).await;
    for address in [at_hello.address(), at_info.address(), format!("redis+cluster://{}", at_hello.address())]
    {
        let error = refusal(address).await;
        assert!(error.contains("proxy such as twemproxy, use the address of the Redis server"), "{error}");
    }
    use_locks(&connect(server.address()).await).await;

    // A load balancer without a server closes each connection, too.
    server.kill();
    let error = refusal(at_hello.address()).await;
    assert!(error.contains("check that the server runs"), "{error}");
}

#[tokio::test]
async fn sharded_endpoint_grants_locks_in_the_advised_namespace() {
    let server = only_master("SHARDS", &["--rename-command", "CLUSTER", "SHARDS"]).await;
    let endpoint =
        Rewriter::before(&server, &[("_mode:cluster\r\n", "_mode:standalone\r\n"), ("os:Linux", "os:Li")])
            .await;
    let error = refusal(endpoint.address()).await;
    let (_, advised) = error.split_once("a namespace with a hash tag, such as ").expect(&error);
    let redlock =
        unprotected(over([endpoint.address()])).namespace(advised).connect().await.expect("the server runs");
    use_locks(&redlock).await;
    drop(promptly(redlock.election("leader").campaign()).await.expect("no other candidate"));
}

#[tokio::test]
async fn info_without_uptime_is_named_as_the_cause_of_the_wait() {
    const CAUSE: &str = "INFO does not contain uptime_in_seconds";
    let server = Server::start().await;
    let service =
        Rewriter::before(&server, &[("uptime_in", "hidden_in"), ("second_repl", "hidden_repl")]).await;
    let builder = over([service.address()]).restart_protection(RestartProtection::Strict);
    let redlock = promptly(builder.connect()).await.expect("the server runs");
    let error = promptly(redlock.mutex("job").try_acquire()).await.expect_err("the wait is kept");
    assert!(matches!(error, AcquireError::NotReady { .. }) && error.to_string().contains(CAUSE), "{error}");
    let diagnosis = redlock.diagnose().await;
    assert!(diagnosis.nodes()[0].waits_because().is_some_and(|why| why.contains(CAUSE)), "{diagnosis:#}");

    // A client that can vote still warns, because the next one will wait again.
    let diagnosis = connect_unprotected(service.address()).await.diagnose().await;
    assert!(diagnosis.voting() == 1 && has_finding(&diagnosis, Severity::Warning, CAUSE), "{diagnosis:#}");
}

#[tokio::test]
async fn negative_uptime_names_the_clock_and_no_missing_field() {
    let server = Server::start().await;
    // The second rule keeps the length of the reply.
    let rules = &[("uptime_in_seconds:", "uptime_in_seconds:-1"), ("uptime_in_days", "uptime_in_da")];
    let service = Rewriter::before(&server, rules).await;
    let diagnosis = connect(service.address()).await.diagnose().await;
    assert!(has_finding(&diagnosis, Severity::Warning, "its clock was set back"), "{diagnosis:#}");
    assert!(!has_finding(&diagnosis, Severity::Warning, "does not contain"), "{diagnosis:#}");
}

#[tokio::test]
async fn hidden_field_of_info_is_a_finding() {
    let server = Server::start_with(&["--maxmemory", "50mb", "--maxmemory-policy", "allkeys-lru"]).await;
    for (rules, severity, what) in [
        (
            &[("maxmemory:", "something:")],
            Severity::Warning,
            "allkeys-lru, and INFO does not contain maxmemory",
        ),
        (&[("maxmemory_policy", "something_hidden")], Severity::Notice, "does not contain maxmemory_policy"),
        (&[("run_id", "hidden")], Severity::Warning, "does not contain run_id"),
    ] {
        let service = Rewriter::before(&server, rules).await;
        let diagnosis = connect(service.address()).await.diagnose().await;
        assert!(has_finding(&diagnosis, severity, what), "{diagnosis:#}");
    }
}

#[tokio::test]
async fn evicting_policy_without_maxmemory_refuses_no_lock() {
    let server = Server::start_with(&["--maxmemory-policy", "volatile-lru"]).await;
    let service = Rewriter::before(&server, &[("maxmemory:", "something:")]).await;
    use_locks(&connect(service.address()).await).await;
}

/// ElastiCache Serverless replies like this. The second rule keeps the length of the reply.
const RUN_ID_0: &[(&str, &str)] = &[("run_id:", "run_id:0\r\nx:"), ("process_id:", "pr_id:")];

/// A cluster with one master, which announces an endpoint that reports `run_id:0`.
async fn serverless_cache() -> (Server, Rewriter) {
    let server = only_master("CLUSTER", &["--cluster-announce-ip", "127.0.0.1"]).await;
    let endpoint = Rewriter::before(&server, RUN_ID_0).await;
    server.type_in::<()>(&format!("CONFIG SET cluster-announce-port {}", endpoint.port())).await;
    (server, endpoint)
}

/// A failover would not change this `run_id`, so the marker of the former master would let the new one vote at once.
#[tokio::test]
async fn run_id_0_grants_only_plain_locks() {
    let server = Server::start().await;
    let (plain, (_master, cache)) = (Rewriter::before(&server, RUN_ID_0).await, serverless_cache().await);
    for address in [plain.address(), format!("redis+cluster://{}", cache.address())] {
        let redlock = connect_unprotected(address.clone()).await;
        let error = use_only_plain_locks(&redlock).await;
        assert!(error.contains("no run_id other than 0") && error.contains("use a server that"), "{error}");
        let diagnosis = redlock.diagnose().await;
        assert!(has_finding(&diagnosis, Severity::Warning, "run_id, or it is 0"), "{diagnosis:#}");
        assert_eq!((diagnosis.voting(), diagnosis.nodes()[0].run_id()), (1, None), "{diagnosis:#}");

        let builder = over([address]).restart_protection(RestartProtection::Strict);
        let redlock = promptly(builder.connect()).await.expect("the server runs");
        let error = promptly(redlock.mutex("job").try_acquire()).await.expect_err("it waits for max_ttl");
        assert!(error.to_string().contains("INFO does not contain a run_id other than 0"), "{error}");
    }
}

#[tokio::test]
async fn three_servers_with_run_id_0_have_three_votes() {
    let servers = join_all((0..3).map(|_| Server::start())).await;
    let plain = join_all(servers.iter().map(|server| Rewriter::before(server, RUN_ID_0))).await;
    let caches = join_all((0..3).map(|_| serverless_cache())).await;
    let tagged = caches.iter().zip(["a", "b", "c"]);
    let clusters = tagged.map(|((_, cache), tag)| format!("redis+cluster://{}/{tag}", cache.address()));
    for addresses in [plain.iter().map(Rewriter::address).collect::<Vec<_>>(), clusters.collect()] {
        let redlock = promptly(unprotected(over(addresses)).connect()).await.expect("three servers");
        until("three votes", async || redlock.diagnose().await.voting() == 3).await;
        use_only_plain_locks(&redlock).await;
    }
}

/// KeyDB with `active-replica yes` accepts writes, and so does its peer.
#[tokio::test]
async fn role_other_than_master_never_votes() {
    const IN_INFO: &[(&str, &str)] = &[("role:master", "role:active-replica"), ("process_id", "pr")];
    const IN_HELLO: &[(&str, &str)] = &[("master\r", "backup\r"), ("role:", "hide:")];
    let server = Server::start().await;
    for (rules, role) in [(IN_INFO, "active-replica"), (IN_HELLO, "backup")] {
        let cause = format!("has the role {role}: only a master can grant locks");
        let service = Rewriter::before(&server, rules).await;
        match promptly(over([service.address()]).connect()).await {
            Err(ConnectError::Unfit { nodes }) => assert_eq!(nodes[0].1, cause),
            other => panic!("{other:?}"),
        }
        let redlock = over([service.address()]).connect_lazy().expect("valid settings");
        promptly(redlock.mutex("job").try_acquire()).await.unless_held().expect_err("no vote");
        until("a finding", async || has_finding(&redlock.diagnose().await, Severity::Error, &cause)).await;
    }
}

#[tokio::test]
async fn hidden_role_grants_locks() {
    let server = Server::start().await;
    let service = Rewriter::before(&server, &[("role", "hide")]).await;
    use_locks(&connect_unprotected(service.address()).await).await;
}

/// Garnet replies like this by default. The rest of each real error becomes part of the reply.
#[tokio::test]
async fn server_with_disabled_scripts_is_refused_at_connect() {
    const DISABLED: &[(&str, &str)] =
        &[("ERR unknown command", "ERR This instance has Lua scripting support disabled")];
    let blocked = ["EVAL", "EVALSHA", "SCRIPT"].map(|command| ["--rename-command", command, ""]);
    let server = Server::start_with(blocked.as_flattened()).await;
    let service = Rewriter::before(&server, DISABLED).await;
    let error = refusal(service.address()).await;
    assert!(error.contains("has Lua scripts disabled") && error.contains("enable scripts"), "{error}");
}

#[tokio::test]
async fn garnet_grants_only_plain_locks() {
    let server = Server::start().await;
    let service = Rewriter::before(&server, GARNET).await;
    let redlock = connect(service.address()).await;
    let error = use_only_plain_locks(&redlock).await;
    assert!(error.contains("is Garnet") && error.contains("use Redis or Valkey"), "{error}");
    let diagnosis = redlock.diagnose().await;
    assert!(has_finding(&diagnosis, Severity::Warning, "is Garnet"), "{diagnosis:#}");
    assert!(diagnosis.nodes()[0].server().is_some_and(|name| name.starts_with("garnet ")), "{diagnosis:#}");
}

/// ElastiCache and Azure have this policy by default.
#[tokio::test]
async fn extra_lengthy_evicting_service_with_free_memory_elects_without_a_warning() {
    let server = Server::start_with(&["--maxmemory", "50mb", "--maxmemory-policy", "volatile-lru"]).await;
    let redlock = promptly(Redlock::connect(server.address())).await.expect("the server runs");
    drop(promptly(redlock.election("leader").campaign()).await.expect("no other candidate"));
    drop(promptly(redlock.fenced_mutex("fenced").acquire()).await.expect("free"));
    let diagnosis = redlock.diagnose().await;
    assert_eq!(diagnosis.findings(), [], "{diagnosis:#}");
}

/// A client reads `INFO` only when it connects.
#[tokio::test]
async fn remedy_that_needs_a_new_connection_says_to_restart() {
    let server = Server::start().await;
    let address = format!("redis://locks:secret@{}", server.address());
    server.type_in::<()>("ACL SETUSER locks -info").await;
    let running = connect(address.clone()).await;
    server.type_in::<()>("ACL SETUSER locks +info").await;
    let error = promptly(running.fenced_mutex("a").acquire()).await.expect_err("no INFO").to_string();
    assert!(error.contains("and restart the clients"), "{error}");
    drop(promptly(connect(address).await.fenced_mutex("a").acquire()).await.expect("free"));
}

/// No ACL permission would help here. The second rule keeps the length of the reply.
#[tokio::test]
async fn dragonfly_without_run_id_is_not_told_to_grant_info() {
    const DRAGONFLY: &[(&str, &str)] =
        &[("run_id", "hidden"), ("uptime_in_days", "hidden"), ("arch_bits", "dragonfly_version")];
    let server = Server::start().await;
    let service = Rewriter::before(&server, DRAGONFLY).await;
    let redlock = connect_unprotected(service.address()).await;
    let error = use_only_plain_locks(&redlock).await;
    assert!(error.contains("INFO has no run_id") && error.contains("use a server that reports"), "{error}");
    let diagnosis = redlock.diagnose().await;
    assert!(
        diagnosis.nodes()[0].server().is_some_and(|name| name.starts_with("dragonfly ")),
        "{diagnosis:#}"
    );
    for said in [error, format!("{diagnosis:#}")] {
        assert!(!said.contains("+info") && !said.contains("forbidden"), "{said}");
    }
}

/// Kvrocks accepts `HELLO 3`, but sends Pub/Sub messages in the form of RESP2.
const MESSAGES_AS_ARRAYS: (&str, &str) = (">3\r\n", "*3\r\n");

#[tokio::test]
async fn messages_as_arrays_make_waiters_poll() {
    let server = Server::start().await;
    let service = Rewriter::before(&server, &[MESSAGES_AS_ARRAYS]).await;
    let (holder, waiter) = (connect(server.address()).await, connect(service.address()).await);
    use_locks(&waiter).await;
    let guard = promptly(holder.mutex("job").acquire()).await.expect("free");
    let before = server.calls("getrange").await;
    let release = async {
        until("a poll of the waiter", async || server.calls("getrange").await > before).await;
        guard.release().await.expect("held");
    };
    let (acquired, ()) = tokio::join!(promptly(waiter.mutex("job").acquire()), release);
    drop(acquired.expect("released"));
    let diagnosis = waiter.diagnose().await;
    assert!(has_finding(&diagnosis, Severity::Notice, "Pub/Sub messages as arrays"), "{diagnosis:#}");
}

/// Without `PUBLISH`, the handshake sees no message. If a later one counted as a reply, the `OK` for one lock would grant the next.
#[tokio::test]
async fn message_as_array_after_the_handshake_grants_no_held_lock() {
    let server = Server::start().await;
    server.type_in::<()>("ACL SETUSER locks on nopass ~* &* +@all -publish").await;
    server.set("redlock:held", FOREIGN).await;
    let service = Rewriter::before(&server, &[MESSAGES_AS_ARRAYS]).await;
    let node = NodeConfig::new(service.address()).username("locks").password("-");
    let redlock = promptly(over([node]).connect()).await.expect("the server runs");
    let channels: Vec<String> = server.type_in("PUBSUB CHANNELS").await;

    server.type_in::<()>("CLIENT PAUSE 100000 WRITE").await;
    let publish = async {
        let mut operator = TcpStream::connect(server.address()).await.expect("the server runs");
        // The server runs both before it continues with the paused client.
        let commands = format!("CLIENT UNPAUSE\r\nPUBLISH {} x\r\n", channels[0]);
        operator.write_all(commands.as_bytes()).await.expect("the server runs");
        operator
    };
    let second = async {
        until("a paused client", async || server.info("clients", "blocked_clients").await != "0").await;
        tokio::join!(redlock.mutex("held").try_acquire(), publish).0
    };
    let (_free, held) = promptly(async { tokio::join!(redlock.mutex("free").try_acquire(), second) }).await;
    assert!(held.is_err(), "{held:?}");
}

#[tokio::test]
async fn server_with_only_resp2_can_be_a_node() {
    let cluster = Cluster::start_with(3, &["--rename-command", "HELLO", ""]).await;
    let redlock = promptly(cluster.builder().connect()).await.expect("RESP2 is enough");
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    promptly(guard.extend(LONG_TTL)).await.expect("held");
    let seen = promptly(redlock.mutex("job").inspect()).await.expect("answered");
    assert!(seen.by_majority());
    promptly(guard.release()).await.expect("the lock was held");
    cluster.assert_nothing_left().await;
}
