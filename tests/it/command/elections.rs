//! What the command says about servers that cannot vote for fenced locks and elections.

use std::collections::BTreeMap;
use std::process::Stdio;

use harness::{Cluster, promptly};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{redlock, run};

/// Starts a command, and returns its first message.
async fn first_message(cluster: &Cluster, options: &str) -> String {
    let mut command = tokio::process::Command::from(redlock(cluster));
    command.args(["run", "a"]).args(options.split_whitespace()).args(["--", "true"]);
    let mut command = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("started");
    let mut lines = BufReader::new(command.stderr.take().expect("a pipe")).lines();
    promptly(lines.next_line()).await.expect("UTF-8").expect("a message")
}

#[tokio::test]
async fn status_and_waiter_name_servers_that_cannot_elect() {
    let cluster = Cluster::start(3).await;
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
    assert!(healthy.matches("elections: can vote").count() == 3 && !healthy.contains("warning"), "{healthy}");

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
async fn command_that_cannot_connect_says_so_before_it_gives_up() {
    let mut cluster = Cluster::start(1).await;
    cluster.servers[0].pause();
    let said = first_message(&cluster, "").await;
    assert!(said.contains("still connecting: too few") || said.contains("tries again"), "{said}");
    cluster.servers[0].kill();
    let said = first_message(&cluster, "").await;
    assert!(said.contains("tries again") && said.contains("refused"), "{said}");
}
