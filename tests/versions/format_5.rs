//! Data format 5: `had_other_settings` holds the time of the replacement. Version 0.1.3 takes any value for
//! "during this wait", and stores a 1. Earlier versions ignore the field.

use std::path::Path;
use std::time::Instant;

use futures::future::join_all;
use harness::{Cluster, Server, promptly};
use tokio::time::sleep;

use crate::format_4::{MAX_TTL, command, token};
use crate::{build, released_versions};

/// The version that stores a 1.
const UNDATED: &str = "redlock-0a64d9d";

const PRESENT: &str = env!("CARGO_BIN_EXE_redlock");

async fn field(server: &Server) -> Option<u64> {
    server.type_in("HGET redlock#node had_other_settings").await
}

/// Lets a version replace another `max_ttl`.
async fn reconfigure(program: &Path, cluster: &Cluster) {
    for server in &cluster.servers {
        server.type_in::<()>("HSET redlock#node max_ttl 1000").await;
    }
    let output = promptly(command(program, cluster).args(["reconfigure", "--yes"]).output()).await;
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
}

#[tokio::test]
async fn reconfigure_of_one_version_is_completed_by_the_other() {
    let folder = build();
    let present = Path::new(PRESENT);
    join_all(released_versions().map(async |version| {
        let released = folder.join(format!("redlock-{version}"));
        let cluster = Cluster::start(1).await;
        let mut last = token(present, &cluster, &[]).await.expect("a new namespace");
        let mut pairs = vec![(present, &*released)];
        // The first command has no `reconfigure`.
        if version != "a089313" {
            pairs.push((&released, present));
        }
        for (first, second) in pairs {
            let start = Instant::now();
            reconfigure(first, &cluster).await;
            let next = token(second, &cluster, &[]).await.expect("after the wait");
            assert!(next > last && start.elapsed() >= MAX_TTL, "{version}");
            last = next;
        }
    }))
    .await;
}

/// One of three servers restarts after the wait. Each version has overwritten the value of the other one.
#[tokio::test]
async fn restart_prolongs_the_wait_unless_both_versions_know_the_time() {
    let undated = build().join(UNDATED);
    let present = Path::new(PRESENT);
    let pairs = [(present, present), (present, &*undated), (&*undated, present)];
    join_all(pairs.map(async |(writer, reader)| {
        let cluster = Cluster::start(3).await;
        let first = token(present, &cluster, &[]).await.expect("a new namespace");
        reconfigure(if writer == present { &undated } else { present }, &cluster).await;
        reconfigure(writer, &cluster).await;
        let restarting = &cluster.servers[2];
        assert_eq!(field(restarting).await.expect("stored") == 1, writer == undated);
        sleep(MAX_TTL + MAX_TTL / 10).await;

        let restarted = Instant::now();
        restarting.type_in::<()>("HSET redlock#node observed former").await;
        let knows_the_time = writer == reader;
        let options: &[&str] = if knows_the_time { &["--nonblock"] } else { &[] };
        assert!(token(reader, &cluster, options).await > Some(first), "{writer:?}, {reader:?}");
        assert!(knows_the_time || restarted.elapsed() >= MAX_TTL, "{writer:?}, {reader:?}");
    }))
    .await;
}
