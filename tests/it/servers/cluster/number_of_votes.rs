//! All clients of a Redis Cluster use the same number of votes.

use futures::future::join_all;
use harness::cluster::RedisCluster;
use harness::{Server, promptly, soon, until};
use redlock_quorum::{AcquireError, ConnectError};

use super::{FAILOVER, NEVER_DOWN, builder, busy, connect};

const KEY: &str = "{redlock}#votes";

/// The copy on each master of a cluster with three. The first master also has [`KEY`].
pub(super) const COPIES: [&str; 3] =
    ["{redlock1}redlock#votes", "{redlock3}redlock#votes", "{redlock2}redlock#votes"];

/// The address for the user with the documented ACL permissions.
fn as_locks(cluster: &RedisCluster) -> String {
    cluster.address().replace("://", "://locks:secret@")
}

async fn refusal(address: &str) -> String {
    promptly(builder(address).connect()).await.expect_err("refused").to_string()
}

/// Connects with the plain address of a member. Returns the addresses that the error names, for three votes and
/// for one.
async fn recommended_at(member: &Server) -> [String; 2] {
    let error = refusal(&member.address()).await;
    let addresses = error.split([' ', ',']).filter(|word| word.starts_with("redis+cluster://"));
    addresses.map(str::to_owned).collect::<Vec<_>>().try_into().expect(&error)
}

async fn gets_a_lock(address: &str) {
    drop(soon(FAILOVER, connect(address).await.mutex("job").acquire()).await.expect("free"));
}

/// Guarantee: Failed nodes
#[tokio::test]
async fn lengthy_new_client_without_the_key_starts_from_two_copies() {
    let mut cluster = RedisCluster::start(3, NEVER_DOWN).await;
    let address = as_locks(&cluster) + "?votes=3";
    let mut busy = busy(&address).await;
    for (master, copy) in cluster.masters.iter().zip(COPIES) {
        until("a copy", async || master.value(copy).await.as_deref() == Some("3")).await;
    }
    cluster.replicas[0].kill();
    // First the master is silent, then it refuses connections.
    for fail in [Server::pause, Server::kill] {
        fail(&mut cluster.masters[0]);
        busy.add(&connect(&address).await);
        busy.progress().await;
    }
    busy.finish().await;

    cluster.masters[1].delete(COPIES[1]).await;
    let Err(ConnectError::NoQuorum { nodes }) = promptly(builder(&*address).connect()).await else {
        panic!("one copy is not enough")
    };
    let expected = format!("cannot read {KEY} on {}, or two of its copies", cluster.masters[0].address());
    for (_, reason) in &nodes[1..] {
        assert!(reason.as_ref().is_some_and(|reason| reason.starts_with(&expected)), "{nodes:?}");
    }
    assert_eq!(cluster.masters[1].value(COPIES[1]).await, None, "only the key is copied");
}

#[tokio::test]
async fn extra_lengthy_votes_changed_as_documented_refuse_the_former_number() {
    let mut cluster = RedisCluster::start(3, NEVER_DOWN).await;
    let (one_vote, three_votes) = (as_locks(&cluster), as_locks(&cluster) + "?votes=3");
    let [recommended, like_other_clients] = recommended_at(&cluster.masters[1]).await;
    assert!(recommended.ends_with("?votes=3"), "{recommended}");
    gets_a_lock(&recommended).await;

    // The copies do not replace a key that is known to be missing.
    cluster.masters[0].type_in::<()>("ACL SETUSER locks -set").await;
    cluster.masters[0].delete(KEY).await;
    until("the replica is in step", async || {
        cluster.replicas[0].all_keys().await.iter().all(|key| key != KEY)
    })
    .await;
    let error = refusal(&three_votes).await;
    assert!(error.contains(&format!("cannot store {KEY}")) && error.contains("NOPERM"), "{error}");
    cluster.masters[0].type_in::<()>("ACL SETUSER locks +set").await;
    gets_a_lock(&three_votes).await;

    let guide = include_str!("../../../../deploy/runbook.md");
    for key in guide.lines().filter_map(|line| line.strip_prefix("redis-cli -c DEL ")) {
        let key = key.trim_matches('\'');
        cluster.masters[COPIES.iter().position(|copy| *copy == key).unwrap_or(0)].delete(key).await;
    }
    let busy = busy(&one_vote).await;
    assert!(
        refusal(&three_votes).await.contains("with votes=1, and this client with votes=3: remove ?votes=3")
    );
    gets_a_lock(&like_other_clients).await;
    busy.finish().await;
    cluster.masters[0].kill();
    cluster.replicas[0].kill();
    assert!(refusal(&three_votes).await.contains("or two of its copies"));
}

/// Guarantee: One holder
#[tokio::test]
async fn lengthy_number_of_votes_outlasts_an_empty_restart() {
    let mut cluster = RedisCluster::start(3, NEVER_DOWN).await;
    let (one_vote, three_votes) = (as_locks(&cluster), as_locks(&cluster) + "?votes=3");
    for (right, number, wrong) in [(&one_vote, "1", &three_votes), (&three_votes, "3", &one_vote)] {
        cluster.masters[0].delete(KEY).await;
        let running = connect(right).await;
        until("all nodes can vote", async || {
            running.diagnose().await.nodes().iter().all(|node| node.can_vote())
        })
        .await;
        cluster.masters[0].restart_empty().await;
        until("a running client stores the number again", async || {
            let stored = cluster.masters[0].try_ask::<Option<String>>(redis::cmd("GET").arg(KEY)).await;
            stored.is_ok_and(|stored| stored.as_deref() == Some(number))
        })
        .await;
        let error = refusal(wrong).await;
        assert!(error.contains(&format!("with votes={number}, and this client")), "{error}");
    }

    // No client runs, so only the copies on the other masters are left.
    cluster.masters[0].type_in::<()>("FLUSHALL").await;
    let error = refusal(&one_vote).await;
    assert!(error.contains("with votes=3, and this client with votes=1"), "{error}");
    assert_eq!(cluster.masters[0].value(KEY).await, None);
    gets_a_lock(&three_votes).await;
}

#[tokio::test]
async fn advice_for_a_cluster_with_one_master_gives_a_lock() {
    let cluster = RedisCluster::start(1, NEVER_DOWN).await;
    let three_votes = cluster.address() + "?votes=3";
    let error = promptly(builder(&*three_votes).connect()).await.expect_err("one vote at most");
    assert!(matches!(error, ConnectError::Unfit { .. }), "{error}");
    assert!(error.to_string().contains("only one master: remove ?votes=3"), "{error}");
    let [_, recommended] = recommended_at(&cluster.masters[0]).await;
    gets_a_lock(&three_votes.replace("?votes=3", "")).await;
    gets_a_lock(&recommended).await;
}

#[tokio::test]
async fn extra_lengthy_read_only_client_stores_nothing() {
    let cluster = RedisCluster::start_unused(3, NEVER_DOWN).await;
    let keys = async || join_all(cluster.masters.iter().map(Server::all_keys)).await.concat();
    let address = cluster.address() + "?votes=3";
    let reader = builder(&*address).read_only().connect_lazy().expect("valid settings");
    until("all nodes can vote", async || reader.diagnose().await.voting() == 3).await;
    let plain = promptly(reader.mutex("job").acquire()).await.map(drop);
    let fenced = promptly(reader.fenced_mutex("job").acquire()).await.map(drop);
    for error in [plain, fenced].map(|result| result.expect_err("the number is not agreed")) {
        assert!(
            matches!(error, AcquireError::Refused(_)) && error.to_string().contains("read-only"),
            "{error}"
        );
    }
    #[cfg(feature = "cli")]
    for arguments in [&["status"][..], &["status", "job"], &["status", "job", "--at-most", "2"]] {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
        command
            .args(arguments)
            .env("REDLOCK_NODES", &address)
            .envs(["REDLOCK_TTL", "REDLOCK_MAX_TTL"].map(|name| (name, format!("{:?}", super::TTL))));
        let output = promptly(command.output()).await.expect("started");
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(keys().await, [""; 0]);

    gets_a_lock(&cluster.address()).await;
    let error = promptly(builder(&*address).read_only().connect()).await.expect_err("another number");
    assert!(error.to_string().contains("with votes=1"), "{error}");
}
