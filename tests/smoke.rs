//! A small program with a lock, an election, the blocking API and a release at exit. `.ci/check arm` runs it in an emulator.
#![cfg(all(unix, feature = "blocking"))]

use std::env;

use harness::{Cluster, SHORT_TTL, over, promptly, renewed, until};
use redlock_quorum::RedlockBuilder;
use tokio::process::Command;

const NODES: &str = "REDLOCK_TEST_NODES";

fn builder() -> RedlockBuilder {
    over(env::var(NODES).expect("set by the parent").split(','))
}

fn use_blocking_api() {
    let holder = builder().connect_blocking().expect("the servers run");
    let rival = builder().connect_blocking().expect("the servers run");
    let guard = holder.mutex("blocking").acquire().expect("free");
    assert!(rival.mutex("blocking").try_acquire().is_err_and(|error| error.is_held()));
    guard.release().expect("held");
    rival.mutex("blocking").acquire().expect("released").release().expect("held");
}

#[tokio::main]
async fn use_async_api() {
    let holder = builder().connect().await.expect("the servers run");
    let rival = builder().connect().await.expect("the servers run");
    let guard = holder.mutex("async").ttl(SHORT_TTL).acquire().await.expect("free");
    renewed(&guard).await;
    assert!(rival.mutex("async").try_acquire().await.is_err_and(|error| error.is_held()));
    guard.release().await.expect("held");

    let first = holder.election("leader").run(async |leader| leader.term()).await.expect("elected");
    let second = rival.election("leader").run(async |leader| leader.term()).await.expect("elected");
    assert!(second > first, "term {second} follows term {first}");

    let _guard = holder.mutex("exit").acquire().await.expect("free");
}

#[test]
#[ignore = "a child process of the next test"]
fn helper_program() {
    use_blocking_api();
    use_async_api();
}

#[tokio::test]
async fn program_locks_leads_and_releases_at_exit() {
    let cluster = Cluster::start(3).await;
    // A child of an emulated process needs the emulator, too.
    let mut program = Command::new("env");
    program.args(env::var_os("REDLOCK_TEST_EMULATOR")).arg(env::current_exe().expect("this program"));
    program.args(["--exact", "helper_program", "--ignored"]).env(NODES, cluster.addresses().join(","));
    let output = promptly(program.kill_on_drop(true).output()).await.expect("started");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains(" 1 passed"), "{output:?}");

    // The ttl is longer than this wait.
    until("the release at exit", async || cluster.keys().await.iter().all(|key| !key.key.ends_with("exit")))
        .await;
}
