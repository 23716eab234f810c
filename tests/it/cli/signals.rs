//! Signals to a command that waits for its lock, and to one that runs a job.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use rustix::process::{Pid, Signal, kill_process};

use super::{output_of, redlock, run};
use crate::harness::proxy::{Direction, Proxy};
use crate::harness::{Cluster, until};

/// The server has set the key, and its reply is still on the way.
#[tokio::test]
async fn standby_that_is_signalled_as_it_wins_leaves_no_key() {
    let kinds = [
        ("run a", "redlock:a", Signal::TERM),
        ("run a --fenced", "redlock:a", Signal::HUP),
        ("run a --at-most 1", "redlock:semaphore:a:1", Signal::TERM),
        ("run a --read", "redlock:a", Signal::TERM),
        ("run a --write", "redlock:a", Signal::TERM),
        ("once a --slot 1 --wait", "redlock:once:a:1", Signal::USR1),
        ("once a --slot 1 --no-overlap --wait", "redlock:once:a", Signal::TERM),
    ];
    let left = join_all(kinds.map(async |(arguments, key, signal)| {
        let cluster = Cluster::start(1).await;
        let server = &cluster.servers[0];
        // While the new server cannot vote, each attempt is rolled back at once.
        assert_eq!(run(&cluster, &["run", "first", "--", "true"]).await.0, 0);
        let proxy = Proxy::before(server.port()).await;
        proxy.delay([Direction::ToClient], Duration::from_millis(500));
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.env("REDLOCK_NODES", proxy.address()).env("REDLOCK_NODE_TIMEOUT", "5s");
        command.env("REDLOCK_TTL", "100s").env("REDLOCK_MAX_TTL", "100s");
        command.env("REDLOCK_CONNECT_TIMEOUT", "10s").args(arguments.split(' ')).args(["--", "sleep", "60"]);
        let command = command.spawn().expect("started");
        until(arguments, async || server.value(key).await.is_some()).await;
        kill_process(Pid::from_child(&command), signal).expect("it runs");
        let status = output_of(command).await.status;
        // On a busy machine, the program may have started.
        assert_eq!(status.signal().or(status.code().map(|code| code - 128)), Some(signal.as_raw()));
        let keys = server.keys().await;
        keys.iter().any(|key| key.starts_with("redlock:")).then_some(arguments)
    }));
    assert_eq!(left.await.into_iter().flatten().collect::<Vec<_>>(), [""; 0]);
}

/// It holds the lock of its own slot meanwhile.
#[tokio::test]
async fn job_that_is_signalled_behind_an_earlier_run_frees_its_slot() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let _earlier = cluster.redlock().await.mutex("once:a").await.expect("free");
    let mut command = redlock(&cluster);
    command.args(["once", "a", "--slot", "2", "--no-overlap", "--wait", "--", "true"]);
    let command = command.spawn().expect("started");
    until("it waits", async || server.type_in("EXISTS redlock#wait:once:a").await).await;
    kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
    assert_eq!(output_of(command).await.status.signal(), Some(Signal::TERM.as_raw()));
    assert_eq!(server.keys().await, ["redlock:once:a"]);
}
