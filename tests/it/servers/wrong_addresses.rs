//! Nodes that must never vote: a second address of a server, a replica, a Sentinel, and a member of a Redis Cluster.

use harness::sentinels::Sentinel;
use harness::{Cluster, LONG_TTL, PROMPT, SHORT_WAIT, Server, promptly, until, until_all_have_answered};
use redlock_quorum::{AcquireError, ConnectError, Redlock, RestartProtection};

use crate::common::{acquired, awaiting_all, released, without_quorum};

/// The nodes that can never vote, and the reasons.
async fn unfit(connecting: impl Future<Output = Result<Redlock, ConnectError>>) -> Vec<(String, String)> {
    match promptly(connecting).await {
        Err(ConnectError::Unfit { nodes }) => nodes,
        other => panic!("not refused: {other:?}"),
    }
}

#[tokio::test]
async fn server_with_two_addresses_has_one_vote() {
    let mut cluster = Cluster::start(2).await;
    let twice = &cluster.servers[0];
    let names = [twice.address(), format!("localhost:{}", twice.port()), cluster.servers[1].address()];
    let doubles = unfit(Redlock::builder().nodes(names[..2].to_vec()).connect()).await;
    assert_eq!(doubles.len(), 1, "{doubles:?}");
    assert!(doubles[0].1.contains("is the same server as"), "{doubles:?}");

    let redlock = harness::over(names).connect_lazy().expect("valid settings");
    for round in 0..20 {
        let guard = acquired(redlock.mutex(format!("round-{round}"))).await;
        promptly(guard.extend(LONG_TTL)).await.expect("both servers confirm");
        assert_eq!(guard.acquire_report().granted(), 2, "{:#}", guard.acquire_report());
        released(guard).await.expect("the lock was held");
    }

    cluster.servers[1].kill();
    without_quorum(redlock.mutex("alone").acquire_timeout(SHORT_WAIT)).await;
    cluster.assert_nothing_left().await;
}

/// If all servers have just started, they can vote after 2 s. But here, the third server is unknown: it may be old, and the others
/// may have lost locks.
#[tokio::test]
async fn server_with_two_addresses_is_not_two_new_servers() {
    let cluster = Cluster::start_new(2, &[]).await;
    let [first, second] = &cluster.servers[..] else { unreachable!("two servers") };
    let names = [first.address(), second.address(), format!("localhost:{}", second.port())];
    let builder = awaiting_all(harness::over(names)).restart_protection(RestartProtection::Strict);
    let redlock = builder.connect_lazy().expect("valid settings");
    let refused = promptly(redlock.mutex("job").acquire_timeout(SHORT_WAIT).acquire()).await;
    let Err(AcquireError::NotReady { ready_in, .. }) = refused else { panic!("{refused:?}") };
    assert!(ready_in > PROMPT, "ready in {ready_in:?}");
}

#[tokio::test]
async fn replica_cannot_vote() {
    let mut cluster = Cluster::start(3).await;
    let redlock = cluster.redlock().await;
    cluster.servers[1].follow(&cluster.servers[0]).await;

    // This node was a master when the client connected, and is a replica now.
    let guard = acquired(redlock.mutex("two-masters")).await;
    until_all_have_answered(&guard).await;
    assert_eq!(guard.acquire_report().granted(), 2, "{:#}", guard.acquire_report());
    released(guard).await.expect("the lock was held");
    // A new client has never seen this node as a master. The other two nodes are enough for it.
    promptly(cluster.builder().connect()).await.expect("two masters");
    cluster.servers[2].kill();
    let replicas = unfit(cluster.builder().connect()).await;
    let reason = "is a replica, and only a master can grant locks (list its Sentinels as \
                  redis+sentinel://host1,host2/MASTER_NAME, or else the master itself; behind a proxy, a \
                  failover can give two holders)";
    assert_eq!(replicas, [(cluster.servers[1].address(), reason.to_owned())]);
    without_quorum(redlock.mutex("one-master").acquire_timeout(SHORT_WAIT)).await;
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn redis_cluster_member_is_rejected_as_a_node() {
    let without_hello = ["--cluster-enabled", "yes", "--rename-command", "HELLO", ""];
    for arguments in [&without_hello[..2], &without_hello] {
        let cluster = Cluster::start_with(1, arguments).await;
        match promptly(cluster.builder().connect()).await {
            Err(ConnectError::Unfit { nodes }) => assert!(nodes[0].1.contains("cluster"), "{nodes:?}"),
            other => panic!("{arguments:?}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn sentinel_as_a_node_is_refused_with_an_address_that_works() {
    let master = Server::start().await;
    let sentinel = Sentinel::start(&master, 1, PROMPT, |_, _| Vec::new()).await;
    let nodes = unfit(Redlock::connect(format!("redis://:guard@{}", sentinel.address()))).await;
    let advised = nodes[0].1.split(' ').find(|word| word.starts_with("redis+sentinel://"));
    let address = advised.expect(&nodes[0].1).replace("host1,host2", &sentinel.address());
    let address = address.replace("MASTER_NAME", harness::sentinels::MASTER);
    let builder = harness::over([format!("{address}?sentinel_password=guard")]);
    until("the Sentinel has run for 2 s", async || builder.clone().connect().await.is_ok()).await;
}

#[tokio::test]
async fn misspelled_address_is_refused_with_its_remedy() {
    for (address, remedy) in [
        ("redis://:secret/secret@127.0.0.1:1", "write / as %2F"),
        ("redis://:1234/secret@127.0.0.1:1", "write / as %2F"),
        ("app:/secret@127.0.0.1:1", "write / as %2F"),
        ("redis+sentinel://:secret/secret@127.0.0.1:1,127.0.0.1:2/mymaster", "write / as %2F"),
        ("redis+sentinel://127.0.0.1:1/mymaster?sentinel_password=secret/secret", "write / as %2F"),
        ("redis+cluster://:secret/secret@127.0.0.1:1,127.0.0.1:2?votes=3", "write / as %2F"),
        ("redis://app:secret#secret@127.0.0.1:1", "%3F and %23"),
        ("redis://app:secret?secret@127.0.0.1:1", "%3F and %23"),
        (":secret#secret@127.0.0.1:1", "%3F and %23"),
        #[cfg(feature = "tls")]
        ("rediss://app:secret#secret@127.0.0.1:1", "%3F and %23"),
        ("redis-cluster://127.0.0.1:1,127.0.0.1:2", "with + instead of - in its scheme: redis+cluster://"),
        ("rediss-sentinel://:secret@127.0.0.1:1/mymaster", "in its scheme: rediss+sentinel://"),
        ("cluster://127.0.0.1:1", "redis+cluster://host1,host2"),
    ] {
        let error = Redlock::builder().nodes(address).connect_lazy().expect_err(address).to_string();
        assert!(error.contains(remedy) && !error.contains("secret"), "{address}: {error}");
    }
}
