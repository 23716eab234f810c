//! Data format 4: the marker of a waiting node has the fields `since` and `had_other_settings`, which
//! versions before 0.1.3 ignore.

use std::path::Path;
use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::{Cluster, promptly};
use tokio::process::Command;

use crate::{build, released_versions};

pub(crate) const MAX_TTL: Duration = Duration::from_secs(4);

pub(crate) fn command(program: &Path, cluster: &Cluster) -> Command {
    let mut command = Command::new(program);
    command.env("REDLOCK_NODES", cluster.addresses().join(","));
    command.envs(["REDLOCK_TTL", "REDLOCK_MAX_TTL"].map(|name| (name, format!("{MAX_TTL:?}"))));
    command.kill_on_drop(true);
    command
}

/// Runs a program under a fenced lock, and returns its token.
pub(crate) async fn token(program: &Path, cluster: &Cluster, options: &[&str]) -> Option<u64> {
    let mut command = command(program, cluster);
    command.args(["run", "a", "--fenced"]).args(options).args(["--", "printenv", "REDLOCK_TOKEN"]);
    let output = promptly(command.output()).await.expect("started");
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}

/// Before 0.1.3, a version leaves the time of the first round in the marker. The second round must ignore it.
#[tokio::test]
async fn wait_that_one_version_begins_is_ended_by_the_other() {
    let (folder, present) = (build(), Path::new(env!("CARGO_BIN_EXE_redlock")));
    join_all(released_versions().map(async |version| {
        let released = folder.join(format!("redlock-{version}"));
        let cluster = Cluster::start(1).await;
        let mut last = token(present, &cluster, &[]).await.expect("a new namespace");
        for (first, second) in [(present, &*released), (&*released, present)] {
            let restarted = Instant::now();
            cluster.servers[0].type_in::<()>("HSET redlock#node process former").await;
            assert_eq!(token(first, &cluster, &["--nonblock"]).await, None, "{version}");
            let next = token(second, &cluster, &[]).await.expect("after the wait");
            assert!(next > last && restarted.elapsed() >= MAX_TTL, "{version}");
            last = next;
        }
    }))
    .await;
}
