//! Signals to a command that waits for its lock, and to one that runs a program.

use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, until};
use rustix::process::{Pid, Signal, kill_process};

use super::{
    SHELLS, bash, group_of_program, on_thread, output_of, path_with_sh, redlock, run,
    servers_for_fenced_locks,
};
use crate::common::reserved_mutex;

/// The server has set the key, and its reply is still on the way.
#[tokio::test]
async fn standby_that_is_signalled_as_it_wins_leaves_no_key() {
    let kinds = [
        ("run a", "redlock:a", Signal::TERM),
        ("run a --fenced", "redlock:a", Signal::HUP),
        ("run a --at-most 1", "redlock:semaphore:a:1", Signal::TERM),
        ("run a --read", "redlock:a", Signal::TERM),
        ("run a --write", "redlock:a", Signal::TERM),
        ("once a --slot 1 --remember forever --wait", "redlock:once:a:1", Signal::USR1),
        ("once a --slot 1 --remember forever --no-overlap --wait", "redlock:once:a", Signal::TERM),
    ];
    let left = join_all(kinds.map(async |(arguments, key, signal)| {
        let cluster = servers_for_fenced_locks(1).await;
        let server = &cluster.servers[0];
        let proxy = Proxy::before(server.port()).await;
        proxy.delay([Direction::ToClient], Duration::from_millis(500));
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.env("REDLOCK_NODES", proxy.address());
        command.env("REDLOCK_TTL", "100s").env("REDLOCK_MAX_TTL", "100s");
        command.args(arguments.split(' ')).args(["--", "sleep", "60"]);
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

#[tokio::test]
async fn writer_that_is_signalled_during_a_pause_of_writes_frees_its_gate() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let _reader = cluster.redlock().await.rwlock("a").read().acquire().await.expect("free");
    let command = redlock(&cluster).args(["run", "a", "--write", "--", "true"]).spawn().expect("started");
    until("it waits behind its gate", async || server.type_in("EXISTS redlock#wait:a").await).await;
    server.pause_writes(Duration::from_secs(1)).await;
    kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
    output_of(command).await;
    assert_eq!(server.value("redlock:rwlock:a").await, None);
}

/// After an exit code of 0, a script would continue as if the program had run.
#[tokio::test]
async fn signalled_waiter_reports_the_signal_with_any_sh() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let holder = cluster.redlock().await;
    let [system, bash] = SHELLS.map(|shell| path_with_sh(&cluster, shell));
    for (shell, path) in [("sh", system), ("bash", bash), ("none", "/nonexistent".to_owned())] {
        for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2] {
            let name = format!("{shell}-{}", signal.as_raw());
            let _guard = holder.mutex(&name).await.expect("free");
            let mut command = redlock(&cluster);
            // QUIT can leave a core dump.
            command.current_dir(server.directory()).env("PATH", &path);
            let command = command.args(["run", &name, "--", "/bin/true"]).spawn().expect("started");
            until("it waits", async || server.type_in(&format!("EXISTS redlock#wait:{name}")).await).await;
            kill_process(Pid::from_child(&command), signal).expect("it runs");
            let status = output_of(command).await.status;
            let reported = status.signal().or(status.code().map(|code| code - 128));
            assert_eq!(reported, Some(signal.as_raw()), "{name}: {status}");
        }
    }
}

/// It holds the lock of its own slot meanwhile.
#[tokio::test]
async fn job_that_is_signalled_behind_an_earlier_run_frees_its_slot() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let _earlier = reserved_mutex(&cluster.redlock().await, "once:a").await.expect("free");
    let mut command = redlock(&cluster);
    command.args([
        "once",
        "a",
        "--slot",
        "2",
        "--remember",
        "forever",
        "--no-overlap",
        "--wait",
        "--",
        "true",
    ]);
    let command = command.spawn().expect("started");
    until("it waits", async || server.type_in("EXISTS redlock#wait:once:a").await).await;
    kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
    assert_eq!(output_of(command).await.status.signal(), Some(Signal::TERM.as_raw()));
    assert_eq!(server.keys().await, ["redlock:once:a"]);
}

/// Starts a job whose program exits with `code` at a signal.
async fn start_job(cluster: &Cluster, options: &[&str], code: &str) -> Child {
    const PROGRAM: &str = "trap 'exit $0' TERM INT HUP QUIT USR1; echo $$; while :; do sleep 0.01; done";
    let mut command = redlock(cluster);
    // QUIT can leave a core dump.
    command.current_dir(cluster.servers[0].directory());
    command.arg("once").args(options).args(["--", "sh", "-c", PROGRAM, code]);
    let mut command = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started");
    group_of_program(&mut command).await;
    command
}

/// Runs the command that a message gives. Returns whether it has deleted the record of a job.
async fn follow_advice(cluster: &Cluster, message: &[u8]) -> bool {
    let message = String::from_utf8_lossy(message);
    let Some((_, advice)) = message.split_once("To run it again: ") else { return false };
    let (_, output, error) = bash(cluster, &format!("{} --yes", advice.trim())).await;
    assert!(output.contains("can run again"), "{message}{output}{error}");
    true
}

#[tokio::test]
async fn job_recorded_after_a_signal_names_its_release_command() {
    let cluster = Cluster::start(1).await;
    let seconds = || SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    for (options, signal, code) in [
        (
            &["50% a:b", "--slot", "v'1", "--remember", "forever", "--forward-to=program"][..],
            Signal::TERM,
            "0",
        ),
        (&["b", "--every", "1d", "--no-overlap", "--forward-to=program"], Signal::INT, "0"),
        (&["c", "--every", "1s", "--forward-to=program"], Signal::TERM, "0"),
        (&["d", "--slot", "1", "--remember", "forever", "--at-most-once"], Signal::TERM, "1"),
    ] {
        let command = start_job(&cluster, options, code).await;
        if options.contains(&"1s") {
            let started = seconds();
            until("a later period", async || seconds() > started + 1).await;
        }
        kill_process(Pid::from_child(&command), signal).expect("it runs");
        let output = output_of(command).await;
        assert_eq!(output.status.code(), code.parse().ok(), "{options:?}");
        assert!(follow_advice(&cluster, &output.stderr).await, "{options:?}: {output:?}");
    }
}

#[tokio::test]
async fn job_that_is_asked_to_stop_is_not_recorded() {
    let cluster = Cluster::start(1).await;
    for (signal, code, expected) in [
        (Signal::TERM, "0", 124),
        (Signal::INT, "0", 124),
        (Signal::HUP, "0", 124),
        (Signal::QUIT, "0", 124),
        (Signal::TERM, "1", 1),
        // It asks for no stop.
        (Signal::USR1, "0", 0),
    ] {
        let slot = format!("{}-{code}", signal.as_raw());
        let command = start_job(&cluster, &["a", "--slot", &slot, "--remember", "forever"], code).await;
        kill_process(Pid::from_child(&command), signal).expect("it runs");
        let output = output_of(command).await;
        let is_told = String::from_utf8_lossy(&output.stderr).contains("the job is not recorded as done");
        assert_eq!((output.status.code(), is_told), (Some(expected), expected != 0), "{output:?}");
        let (_, again, _) =
            run(&cluster, &["once", "a", "--slot", &slot, "--remember", "forever", "--", "echo", "ran"])
                .await;
        assert_eq!(again == "ran\n", expected != 0, "{slot}");
    }
}

#[tokio::test]
async fn release_command_in_a_message_uses_the_same_settings_file() {
    let (cluster, default) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let command =
        start_job(&cluster, &["a", "--slot", "1", "--remember", "forever", "--at-most-once"], "0").await;
    kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
    assert!(follow_advice(&default, &output_of(command).await.stderr).await);
}

#[tokio::test]
async fn program_that_ignores_term_is_killed_after_the_grace_period() {
    const SLOW: &str = "trap 'sleep $0; exit 5' TERM INT HUP; echo $$; while :; do sleep 0.01; done";
    let cluster = Cluster::start(1).await;
    for (ignored, kinds, grace, seconds, code) in [
        ("USR1", &[Signal::TERM][..], "60s", "0.5", 5),
        ("USR1", &[Signal::TERM], "100ms", "60", 137),
        ("USR1", &[Signal::INT], "100ms", "60", 137),
        ("USR1", &[Signal::HUP], "100ms", "0.5", 5),
        // As in `redlock ... &` in a script.
        ("INT", &[Signal::INT, Signal::HUP], "100ms", "0.5", 5),
    ] {
        let command = redlock(&cluster);
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("trap '' {ignored}; exec \"$@\""), "sh"]);
        shell.arg(command.get_program()).args(command.get_args());
        shell.args(["run", "job", "--grace", grace, "--", "sh", "-c", SLOW, seconds]).stdout(Stdio::piped());
        let mut command = shell.spawn().expect("started");
        group_of_program(&mut command).await;
        for kind in kinds {
            kill_process(Pid::from_child(&command), *kind).expect("it runs");
        }
        let ended = on_thread(move || command.wait()).await;
        assert_eq!(ended.expect("started").code(), Some(code), "{kinds:?}, {grace}");
    }
}

#[tokio::test]
async fn extra_lengthy_job_without_a_lock_says_why_it_exits_with_124() {
    let mut cluster = Cluster::start(1).await;
    cluster.servers[0].kill();
    let command =
        start_job(&cluster, &["a", "--slot", "1", "--remember", "forever", "--if-unreachable", "run"], "0")
            .await;
    kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
    let output = output_of(command).await;
    let is_told = String::from_utf8_lossy(&output.stderr).contains("was asked to stop");
    assert_eq!((output.status.code(), is_told), (Some(124), true), "{output:?}");
}
