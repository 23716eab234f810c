//! `redlock run`: what the program gets, and how the command exits.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};

use futures::future::join_all;
use harness::{Cluster, PROMPT, promptly, soon, until};
use tokio::io::AsyncReadExt;

use super::{TTL, on_thread, redlock, run, servers_for_fenced_locks};

#[tokio::test]
async fn exit_code_says_how_the_program_ended() {
    let cluster = Cluster::start(1).await;
    let client = cluster.redlock().await;
    for (arguments, code, message) in [
        (&["run", "a", "--", "true"][..], 0, ""),
        (&["run", "a", "--", "sh", "-c", "exit 3"], 3, ""),
        (&["run", "a", "--", "sh", "-c", "kill -TERM $$"], 143, ""),
        (&["run", "a", "--", "/no/program"], 127, "/no/program did not start"),
        (&["run", "a", "--", "/"], 126, "/ did not start"),
        (&["run", "a", "--max-time", "100ms", "--", "sleep", "60"], 124, "--max-time is over"),
        (&["run", "held", "-n", "--", "true"], 75, "another client holds the lock held"),
        (&["run", "held", "-w", "2s", "-E", "7", "--", "true"], 7, "another client holds the lock held"),
        (
            &["run", "held", "--nonblock", "--conflict-exit-code", "0", "--verbose", "--", "false"],
            0,
            "holds the lock",
        ),
        (&["run", "held", "--at-most", "3", "--", "true"], 0, ""),
        (&["run", "full", "--at-most", "2", "-n", "--", "true"], 75, "all permits of full are held"),
        (
            &["run", "full", "--at-most", "2", "-w", "2s", "-E", "7", "--", "true"],
            7,
            "all permits of full are held",
        ),
        (
            &["run", "a", "--at-most", "0", "--", "true"],
            125,
            "'--at-most <N>': must be a number from 1 to 256",
        ),
        (&["run", "a", "--at-most", "2", "--fenced", "--", "true"], 125, "cannot be used with"),
        (&["run", "a", "--ttl", "0s", "--", "true"], 125, "ttl is 0ns, but must be"),
        (&["run", "a", "--no-such-option", "--", "true"], 125, "--no-such-option"),
        (&["once", "job", "--slot", "", "--remember", "forever", "--", "true"], 125, "slot is"),
        (&["once", "", "--every", "5m", "--", "true"], 125, "a variable is not set"),
        (&["once", "job", "--every", "5m", "true"], 125, "write -- before the program"),
        (&["once", "job", "--every", "8d", "--", "true"], 125, "must be at most 7d"),
        (
            &["once", "job", "--slot", "v42\r", "--remember", "forever", "--", "true"],
            125,
            "without whitespace at its ends",
        ),
        (&["once", "job ", "--every", "5m", "--", "true"], 125, "without whitespace at its ends"),
        (&["run", "a\n", "--", "true"], 125, "without whitespace at its ends"),
        (&["run", "a\u{2060}", "--", "true"], 125, r#""a\u{2060}" must be without the invisible"#),
        (
            &["once", "job", "--slot", "\u{feff}v42", "--remember", "forever", "--", "true"],
            125,
            "without the invisible",
        ),
        // Locks that Rust code has created can have any name.
        (&["status", "a\n"], 0, ""),
        (&["release", "a\n"], 0, ""),
        (&["once", "job", "--slot", "1", "--remember", "forever", "--", "false"], 1, ""),
        (&["once", "job", "--slot", "1", "--remember", "forever", "--", "sh", "-c", "exit 0"], 0, ""),
        (
            &["once", "job", "--slot", "1", "--remember", "forever", "--", "false"],
            0,
            "not run, because the job is done since 20",
        ),
        (&["once", "job", "--every", "7d", "--", "true"], 0, ""),
        (&["once", "job", "--every", "7d", "--", "false"], 0, ""),
        (
            &["once", "job", "--every", "7d", "-v", "--", "false"],
            0,
            "not run, because the job is done since 20",
        ),
        (
            &["once", "job", "--slot", "$(date +%F)", "--remember", "forever", "--", "true"],
            125,
            "no shell or template has replaced this text",
        ),
        (
            &["once", "job", "--slot", "$day", "--remember", "forever", "--", "true"],
            125,
            "no shell or template has replaced",
        ),
        (
            &["once", "job", "--slot", "v42", "--", "true"],
            125,
            "write --remember forever. For the id of a request",
        ),
        (&["run", "once:report", "--", "true"], 125, "the lock of a job has the same key"),
        (&["run", "$JOB", "--", "true"], 0, "no shell has replaced the text $JOB"),
        (&["run", "a", "--ttl", "60s", "--", "true"], 0, "the ttl of 60s is reduced to the max_ttl of 20s"),
        (&["run", "a", "--", "sh", "-c", "sleep 60 & exit 0"], 0, ""),
        (
            &["run", "a", "--grace", "100ms", "--", "sh", "-c", "(sleep 60; :) & exit 0"],
            124,
            "stops what the program has left behind: sh",
        ),
        (&["status"], 0, ""),
    ] {
        let _guard = client.mutex("held").acquire().await.expect("free");
        let _permits = join_all((0..2).map(|_| client.semaphore("full", 2).into_future())).await;
        let (ended, _, error) = run(&cluster, arguments).await;
        assert_eq!(ended, code, "{arguments:?}: {error}");
        assert!(error.contains(message) && error.is_empty() == message.is_empty(), "{arguments:?}: {error}");
    }
}

#[tokio::test]
async fn program_gets_its_input_and_the_name_and_token_of_the_lock() {
    let cluster = servers_for_fenced_locks(1).await;
    let mut command = redlock(&cluster);
    command.args(["run", "job", "--fenced", "--", "sh", "-c", "cat; echo $REDLOCK_NAME $REDLOCK_TOKEN"]);
    let (input, mut writer) = std::io::pipe().expect("a pipe");
    writer.write_all(b"input ").expect("a reader");
    drop(writer);
    let output = on_thread(move || command.stdin(input).output()).await;
    let output = String::from_utf8(output.expect("started").stdout).expect("UTF-8");
    let token = output.trim().strip_prefix("input job ").unwrap_or_else(|| panic!("{output}"));
    assert!(token.parse::<u64>().expect("a number") > 0);
}

/// In nested calls, the inner program must not get the fencing token or the slot of the outer lock.
#[tokio::test]
async fn variables_belong_to_the_innermost_lock() {
    const SHOW: &str = "echo $REDLOCK_NAME ${REDLOCK_TOKEN-none} ${REDLOCK_SLOT-none}";
    let cluster = servers_for_fenced_locks(1).await;
    for outer in [
        &["run", "outer", "--fenced", "--"][..],
        &["once", "outer", "--slot", "1", "--remember", "forever", "--"],
    ] {
        let (mut command, inner) = (redlock(&cluster), redlock(&cluster));
        command.args(outer).arg(inner.get_program()).args(inner.get_args());
        command.args(["run", "inner", "--", "sh", "-c", SHOW]);
        let output = on_thread(move || command.output()).await;
        let output = String::from_utf8(output.expect("started").stdout).expect("UTF-8");
        assert_eq!(output, "inner none none\n", "{outer:?}");
    }
}

/// For example, file names can be in an old encoding.
#[tokio::test]
async fn arguments_that_are_not_utf8_reach_the_program() {
    let cluster = Cluster::start(1).await;
    let run =
        |mut command: Command| on_thread(move || command.stdin(Stdio::null()).output().expect("started"));
    let mut command = redlock(&cluster);
    command.args(["run", "a", "--", "printf", "%s"]).arg(OsStr::from_bytes(b"M\xfcller"));
    assert_eq!(run(command).await.stdout, b"M\xfcller");

    // A message shows only the part of a path that exists.
    let folder = cluster.servers[0].directory();
    std::fs::create_dir(folder.join(OsStr::from_bytes(b"M\xfcller.toml"))).expect("a new folder");
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.current_dir(folder).arg(OsStr::from_bytes(b"--config=M\xfcller.toml")).arg("status");
    let output = run(command).await;
    let error = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(output.status.code() == Some(125) && error.contains("ller.toml cannot be read"), "{error}");
}

/// A program that nobody reads blocks when its pipe is full. This command must still stop it.
#[tokio::test]
async fn program_is_stopped_although_nobody_reads_the_messages() {
    let cluster = Cluster::start(1).await;
    let (full, _reader) = tokio::net::unix::pipe::pipe().expect("a pipe");
    full.writable().await.expect("a reader");
    while full.try_write(b"x").is_ok() {}
    let full = full.into_blocking_fd().expect("a pipe");
    let mut command = redlock(&cluster);
    command.args(["run", "a", "--max-time", "100ms", "--", "sleep", "60"]).stderr(full);
    let ended = on_thread(move || command.status()).await;
    assert_eq!(ended.expect("started").code(), Some(124));
}

/// With these settings, the lock would be lost, or the program stopped, before the first renewal.
#[tokio::test]
async fn extra_lengthy_rare_renewal_of_a_service_does_not_stop_the_program() {
    let cases = [
        ("run a", "never"),
        ("run a", "15s"),
        ("run a --ttl 100s", "15s"),
        ("run a --ttl 10s", "15s"),
        ("once a --slot 1 --remember forever", "never"),
    ];
    let ends = join_all(cases.map(async |(arguments, renewal)| {
        let cluster = Cluster::start(1).await;
        let mut command = with_renewal(&cluster, renewal);
        command.args(arguments.split(' ')).args(["--", "sleep", "16"]);
        soon(PROMPT * 2, command.status()).await.expect("started").code()
    }));
    assert_eq!(ends.await, cases.map(|_| Some(0)), "{cases:?}");
}

/// By default, the first renewal would come after 200 s.
#[tokio::test]
async fn frequent_renewal_applies_to_the_command() {
    let cluster = Cluster::start(1).await;
    let mut command = with_renewal(&cluster, "100ms");
    command.env("REDLOCK_MAX_TTL", "600s").args(["run", "a", "--ttl", "600s", "--", "sh", "-c"]);
    let mut command = command.arg("echo; exec sleep 100").stdout(Stdio::piped()).spawn().expect("started");
    promptly(command.stdout.as_mut().expect("a pipe").read_u8()).await.expect("the program starts");
    let expiry = async || cluster.servers[0].type_in::<i64>("PEXPIRETIME redlock:a").await;
    for _ in 0..5 {
        let last = expiry().await;
        until("a renewal", async || expiry().await > last).await;
    }
    // Otherwise, the watchdog would stay for its grace period.
    cluster.servers[0].delete("redlock:a").await;
    assert_eq!(promptly(command.wait()).await.expect("started").code(), Some(124));
}

fn with_renewal(cluster: &Cluster, renewal: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", cluster.addresses().join(",")).env("REDLOCK_RENEWAL", renewal);
    command.env("REDLOCK_TTL", TTL).env("REDLOCK_MAX_TTL", TTL).stdin(Stdio::null()).kill_on_drop(true);
    command
}
