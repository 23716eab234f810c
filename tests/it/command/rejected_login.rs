//! Servers that reject the login of the command. They serve other clients, so `--if-unreachable run` must not start the program.

use std::time::Duration;

use futures::future::join_all;
use harness::cluster::RedisCluster;
use harness::proxy::Proxy;
use harness::sentinels::{MASTER, Sentinel, Watched};
use harness::{Cluster, PROMPT, Server, soon, until};
use tokio::process::Command;

const NONBLOCK: &str = "run a --nonblock";

#[derive(Debug, PartialEq)]
enum Outcome {
    Locked,
    Unlocked,
    Rejected,
}

fn command(nodes: &str, verb: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", nodes).args(verb.split(' '));
    command.args(["--if-unreachable", "run", "--", "echo", "ran"]).kill_on_drop(true);
    command
}

async fn outcome(mut command: Command) -> Outcome {
    let output = soon(PROMPT * 4, command.output()).await.expect("started");
    let messages = String::from_utf8_lossy(&output.stderr);
    match (output.status.code(), &output.stdout[..]) {
        (Some(0), b"ran\n") if messages.contains("without a lock") => Outcome::Unlocked,
        (Some(0), b"ran\n") => Outcome::Locked,
        (Some(125), b"") if messages.contains("a rejected login is no outage") => Outcome::Rejected,
        _ => panic!("{command:?}: {output:?}"),
    }
}

#[tokio::test]
async fn each_kind_of_rejected_login_starts_no_program() {
    let server = Server::start_with(&["--databases", "1"]).await;
    // Messages hide the password, also where it is a word of the server's reply.
    server.type_in::<()>("CONFIG SET requirepass index").await;
    server.type_in::<()>("ACL SETUSER limited on >secret ~* &* +@all -select").await;
    let address = |login: &str, database: u8| format!("redis://{login}{}/{database}", server.address());
    let wrong = [(":old@", 0), ("", 0), ("nobody:index@", 0), (":index@", 1), ("limited:secret@", 1)];
    let calls = [NONBLOCK, "run a --wait 8s", "once a --slot 1 --remember forever"].map(|verb| {
        let mut without_file = command(&address("", 0), verb);
        without_file.env("REDLOCK_PASSWORD_FILE", server.directory().join("missing"));
        let commands = wrong.map(|(login, database)| command(&address(login, database), verb));
        commands.into_iter().chain([without_file]).map(async |command| {
            let shown = format!("{command:?}");
            assert_eq!(outcome(command).await, Outcome::Rejected, "{shown}");
        })
    });
    join_all(calls.into_iter().flatten()).await;
    assert_eq!(outcome(command(&address(":index@", 0), "run a")).await, Outcome::Locked);
}

#[tokio::test]
async fn rejections_count_only_if_they_leave_no_majority() {
    let mut cluster = Cluster::start(3).await;
    let nodes = cluster.addresses().join(",");
    cluster.servers[0].type_in::<()>("CONFIG SET requirepass new").await;
    assert_eq!(outcome(command(&nodes, "run a")).await, Outcome::Locked);
    cluster.servers[1].kill();
    assert_eq!(outcome(command(&nodes, NONBLOCK)).await, Outcome::Unlocked);
    cluster.servers[2].type_in::<()>("CONFIG SET requirepass new").await;
    assert_eq!(outcome(command(&nodes, NONBLOCK)).await, Outcome::Rejected);
}

#[tokio::test]
async fn lengthy_login_that_ends_during_the_wait_starts_no_program() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    server.type_in::<()>("ACL SETUSER old on >secret ~* &* +@all").await;
    // With a longer ttl, the command would still rely on having seen this holder.
    let _guard =
        cluster.redlock().await.mutex("a").ttl(Duration::from_secs(2)).acquire().await.expect("free");
    // It sees the holder when the new server can vote, after up to 12 s, and relies on that for 4 s.
    let waiter = command(&format!("redis://old:secret@{}", server.address()), "run a --wait 22s");
    let (outcome, ()) = tokio::join!(outcome(waiter), async {
        until("the command waits", async || server.type_in("EXISTS redlock#wait:a").await).await;
        server.type_in::<()>("ACL DELUSER old").await;
    });
    assert_eq!(outcome, Outcome::Rejected);
}

/// The end of the wait cuts off the last attempt to connect.
#[tokio::test]
async fn slow_rejection_is_not_taken_for_a_timeout() {
    let server = Server::start_with(&["--requirepass", "new"]).await;
    let proxy = Proxy::before(server.port()).await;
    proxy.move_away(Duration::from_secs(1));
    assert_eq!(outcome(command(&proxy.address(), "run a --wait 8s")).await, Outcome::Rejected);
}

#[tokio::test]
async fn rejection_by_sentinels_or_their_master_starts_no_program() {
    let watched = Watched::start(3, Duration::from_secs(30)).await;
    // Sentinels must have named a master for 2 s before a client logs in there.
    assert_eq!(outcome(command(&watched.address(), "run a")).await, Outcome::Locked);
    for password in ["secret", "guard"] {
        let address = watched.address().replace(password, "old");
        assert_eq!(outcome(command(&address, NONBLOCK)).await, Outcome::Rejected, "{address}");
    }
}

#[tokio::test]
async fn rejection_by_a_redis_cluster_starts_no_program() {
    let cluster = RedisCluster::start(3, Duration::from_secs(15)).await;
    for votes in ["", "?votes=3"] {
        let address = cluster.address().replace("://", "://nobody:old@") + votes;
        assert_eq!(outcome(command(&address, NONBLOCK)).await, Outcome::Rejected, "{address}");
    }
}

#[tokio::test]
async fn denied_discovery_counts_on_a_majority_of_the_sentinels() {
    let mut watched = Watched::start(3, Duration::from_secs(30)).await;
    let address = watched.address() + "&sentinel_username=app";
    let set_user = async |sentinel: &Sentinel, rules: &str| {
        sentinel.type_in::<()>(&format!("ACL SETUSER app on >guard {rules}")).await.expect("valid");
    };
    // They still name the master, although they deny `SENTINEL SENTINELS`.
    for sentinel in &watched.sentinels {
        set_user(sentinel, "+sentinel|myid +sentinel|master").await;
    }
    set_user(&watched.sentinels[0], "-@all").await;
    assert_eq!(outcome(command(&address, "run a")).await, Outcome::Locked);
    drop(watched.sentinels.pop());
    assert_eq!(outcome(command(&address, NONBLOCK)).await, Outcome::Unlocked);
    set_user(&watched.sentinels[1], "-@all +sentinel|myid").await;
    assert_eq!(outcome(command(&address, NONBLOCK)).await, Outcome::Rejected);
}

#[tokio::test]
async fn wrong_master_name_counts_as_an_outage() {
    let watched = Watched::start(1, Duration::from_secs(30)).await;
    let address = watched.address().replace(MASTER, "other");
    assert_eq!(outcome(command(&address, NONBLOCK)).await, Outcome::Unlocked);
    let mut status = Command::new(env!("CARGO_BIN_EXE_redlock"));
    let output = soon(PROMPT, status.env("REDLOCK_NODES", address).arg("status").output()).await;
    assert!(!output.expect("started").status.success(), "status must show the mistake");
}

#[tokio::test]
async fn denied_slots_or_key_of_the_votes_starts_no_program() {
    let cluster = RedisCluster::start(3, Duration::from_secs(15)).await;
    let address = cluster.address().replace("://", "://app:secret@");
    let set_user = async |member: &Server, rules: &str| {
        member.type_in::<()>(&format!("ACL SETUSER app reset on >secret ~* &* +@all {rules}")).await;
    };
    for rules in ["-cluster", "resetkeys ~{redlock*}redlock*", "-set"] {
        join_all(cluster.members().map(|member| set_user(member, rules))).await;
        for votes in ["", "?votes=3"] {
            let outcome = outcome(command(&format!("{address}{votes}"), NONBLOCK)).await;
            assert_eq!(outcome, Outcome::Rejected, "{rules} {votes}");
        }
    }
    // The others name the master of the only vote, which is then asked for the slots, too.
    join_all(cluster.members().map(|member| set_user(member, "+cluster"))).await;
    set_user(&cluster.masters[0], "-cluster").await;
    assert_eq!(outcome(command(&address, NONBLOCK)).await, Outcome::Rejected);
}

#[tokio::test]
async fn extra_lengthy_denied_copies_of_the_votes_count_while_their_key_is_down() {
    let mut cluster = RedisCluster::start(3, Duration::from_secs(300)).await;
    let address = cluster.address().replace("://", "://locks:secret@") + "?votes=3";
    assert_eq!(outcome(command(&address, "run a")).await, Outcome::Locked);
    cluster.masters[0].kill();
    cluster.replicas[0].kill();
    for (master, expected) in cluster.masters[1..].iter().zip([Outcome::Unlocked, Outcome::Rejected]) {
        master.type_in::<()>("ACL SETUSER locks resetkeys").await;
        assert_eq!(outcome(command(&address, NONBLOCK)).await, expected);
    }
}
