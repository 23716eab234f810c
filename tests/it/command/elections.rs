//! What the command says about servers that cannot vote for fenced locks and elections.

use std::collections::BTreeMap;
use std::process::Stdio;

use harness::{Cluster, promptly};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{awaited_servers, redlock, run};

/// Starts a command, and returns its first message.
async fn first_message(cluster: &Cluster, options: &str) -> String {
    let mut command = tokio::process::Command::from(redlock(cluster));
    command.args(["run", "a"]).args(options.split_whitespace()).args(["--", "true"]);
    let mut command = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("started");
    let mut lines = BufReader::new(command.stderr.take().expect("a pipe")).lines();
    super::next_message(&mut lines).await
}

#[tokio::test]
async fn status_and_waiter_name_servers_that_cannot_elect() {
    let cluster = awaited_servers(3).await;
    let status = async || {
        let marker =
            async || cluster.servers[0].type_in::<BTreeMap<String, String>>("HGETALL redlock#node").await;
        let before = marker().await;
        let (code, text, _) = run(&cluster, &["status"]).await;
        assert_eq!((code, marker().await), (0, before), "{text}");
        text
    };
    let unused = status().await;
    assert!(!unused.contains("elections"), "{unused}");

    assert_eq!(run(&cluster, &["bootstrap", "--yes"]).await.0, 0);
    let healthy = status().await;
    assert_eq!(healthy.matches("elections: can vote").count(), 3, "{healthy}");
    assert!(!healthy.contains("warning"), "{healthy}");

    cluster.servers[0].delete("redlock#node").await;
    let bare = status().await;
    assert!(bare.contains("elections: cannot vote yet") && bare.contains("one more failure"), "{bare}");
    let shown: Value = serde_json::from_str(&run(&cluster, &["status", "--json"]).await.1).expect("JSON");
    assert_eq!(shown["voting_for_elections"], json!(2));
    assert_eq!(shown["nodes"][0]["can_vote_for_elections"], json!(false));

    cluster.servers[1].delete("redlock#node").await;
    let said = first_message(&cluster, "--fenced").await;
    assert!(said.contains("vote for fenced locks") && said.contains(&cluster.addresses()[1]), "{said}");
    let stopped = status().await;
    assert!(stopped.contains("no new ones are possible"), "{stopped}");
}

#[tokio::test]
async fn extra_lengthy_command_that_cannot_connect_says_so_before_it_gives_up() {
    let mut cluster = Cluster::start(1).await;
    cluster.servers[0].pause();
    let said = first_message(&cluster, "").await;
    assert!(
        said.contains("still connecting: Redis has not replied") || said.contains("tries again"),
        "{said}"
    );
    cluster.servers[0].kill();
    let said = first_message(&cluster, "").await;
    assert!(said.contains("tries again") && said.contains("refused"), "{said}");
}

/// The command with settings from variables.
fn with_max_ttl(cluster: &Cluster, max_ttl: &str, arguments: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", cluster.addresses().join(","));
    command.env("REDLOCK_TTL", "8s").env("REDLOCK_MAX_TTL", max_ttl);
    command.args(arguments.split(' ')).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn succeeds(mut command: tokio::process::Command) -> String {
    let output = promptly(command.output()).await.expect("started");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[tokio::test]
async fn extra_lengthy_standby_with_new_settings_says_why_and_runs_after_reconfigure() {
    let cluster = Cluster::start(1).await;
    succeeds(with_max_ttl(&cluster, "8s", "bootstrap --yes")).await;
    let mut standby = with_max_ttl(&cluster, "9s", "run a --fenced -- true");
    let refused = promptly(standby.output()).await.expect("started");
    assert_eq!(refused.status.code(), Some(125));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("wait_for_reconfigure"), "{refused:?}");

    let mut standby = standby.env("REDLOCK_WAIT_FOR_RECONFIGURE", "true").spawn().expect("started");
    let mut lines = BufReader::new(standby.stderr.take().expect("a pipe")).lines();
    let said = promptly(lines.next_line()).await.expect("UTF-8").expect("a message");
    assert!(said.contains("still waits") && said.contains("max_ttl of 8s"), "{said}");
    succeeds(with_max_ttl(&cluster, "9s", "reconfigure --yes")).await;
    assert!(promptly(standby.wait()).await.expect("our own child").success());
}

/// The advice of docs/servers.md#restarting-a-server, with a shorter `max_ttl`.
#[tokio::test]
async fn extra_lengthy_probe_between_restarts_readmits_the_server() {
    let mut cluster = Cluster::start(3).await;
    succeeds(with_max_ttl(&cluster, "8s", "bootstrap --yes")).await;
    cluster.servers[0].restart_empty().await;
    succeeds(with_max_ttl(&cluster, "8s", "run probe --fenced -- sleep 13")).await;
    let status = succeeds(with_max_ttl(&cluster, "8s", "status")).await;
    assert_eq!(status.matches("elections: can vote").count(), 3, "{status}");
}
