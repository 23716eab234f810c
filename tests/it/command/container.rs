//! The command as process 1 of a container.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use harness::Cluster;
use rustix::process::{Pid, Signal, kill_process};

use super::{STUBBORN, TTL, end_of_lock, first_child, on_thread, redlock};

/// Runs the command as process 1 of a container.
fn in_container(command: &Command) -> Command {
    let mut container = Command::new("unshare");
    container.args(["--pid", "--fork", "--kill-child", "--mount-proc"]);
    container.arg(command.get_program()).args(command.get_args());
    container
}

/// Process 1 ignores signals that it does not handle, and becomes the parent of all orphaned processes.
#[tokio::test]
#[ignore = "needs PID namespaces"]
async fn process_1_passes_signals_on_and_waits_for_orphans() {
    const ORPHAN: &str = r#"orphan=$(sh -c 'sh -c "echo \$\$; exit" & exit')
        [ "$orphan" ] || exit 8; while [ -e /proc/"$orphan" ]; do sleep 0.01; done; exit 7"#;
    let cluster = Cluster::start(1).await;
    let client = cluster.redlock().await;
    let mut command = redlock(&cluster);
    let mut container = in_container(command.args(["run", "job", "--", "sh", "-c", ORPHAN]));
    let ended = on_thread(move || container.status()).await;
    assert_eq!(ended.expect("started").code(), Some(7));

    let _guard = client.mutex("held").acquire().await.expect("free");
    let mut command = redlock(&cluster);
    let mut container = in_container(command.args(["run", "held", "-v", "--", "true"]));
    let mut container = container.stderr(Stdio::piped()).spawn().expect("started");
    let mut messages = BufReader::new(container.stderr.take().expect("a pipe"));
    let read = on_thread(move || messages.read_line(&mut String::new()).map(|_| messages));
    let _messages = read.await.expect("a line");
    kill_process(first_child(Pid::from_child(&container)), Signal::TERM).expect("it waits for the lock");
    let ended = on_thread(move || container.wait()).await;
    assert_eq!(ended.expect("started").code(), Some(143));
}

/// The kernel ends a container together with its process 1.
#[tokio::test]
#[ignore = "needs PID namespaces"]
async fn no_process_of_a_killed_container_outlives_the_lock() {
    let cluster = Cluster::start(1).await;
    let mut command = redlock(&cluster);
    command.args(["run", "job", "--ttl", TTL, "--", "sh", "-c", STUBBORN]);
    let mut container = in_container(&command);
    let mut container = container.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("started");
    let mut output = container.stdout.take().expect("a pipe");
    let read = on_thread(move || output.read(&mut [0; 9]).map(|_| output));
    let mut output = read.await.expect("a line");
    kill_process(first_child(Pid::from_child(&container)), Signal::KILL).expect("it runs");
    // The output ends when all processes have closed it.
    let read = on_thread(move || output.read_to_end(&mut Vec::new()));
    read.await.expect("the end");
    assert!(end_of_lock(&cluster).await.is_some(), "the lock had expired before the end of the processes");
    container.wait().expect("it has ended");
}

/// Like macOS, this hides the tree of processes. A shell is process 1, so the end of the command kills nothing.
#[tokio::test]
#[ignore = "needs PID namespaces"]
async fn foreign_proc_leaves_the_process_group_within_reach() {
    const SCRIPT: &str = r#"
        "$@" run a --grace 1s -- sh -c 'trap "" TERM; (sleep 60; :) & echo $! >step'
        echo $?; kill -0 $(cat step) && echo the step runs
        mkfifo started
        { "$@" run b --ttl 20s -- sh -c 'trap "sleep 2; echo late" TERM; echo >started; sleep 60 & wait' &
          read _ <started; kill -KILL $!; } | cat"#;
    let cluster = Cluster::start(1).await;
    let (mut container, command) = (Command::new("unshare"), redlock(&cluster));
    container.args(["--pid", "--fork", "--kill-child", "sh", "-c", SCRIPT, "sh"]);
    container.arg(command.get_program()).args(command.get_args()).current_dir(cluster.servers[0].directory());
    let output = on_thread(move || container.output()).await.expect("started");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "124\n", "{output:?}");
}
