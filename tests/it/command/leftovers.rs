//! Processes that outlive the first one: filters, background steps and daemons.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use harness::{Cluster, until};
use rustix::process::{Signal, kill_process, kill_process_group};

use super::processes::Holder;
use super::recipes::recipe;
use super::{await_renewal, bash, is_paused, redlock, run};

async fn is_recorded(cluster: &Cluster) -> bool {
    cluster.servers[0].type_in("EXISTS redlock#done:job:1").await
}

/// Returns when the script has exited with 0, and only its filter runs.
async fn job_with_a_filter(cluster: &Cluster, filter: &str) -> Holder {
    let script = format!("sleep 60 & echo $! >timer; exec > >({filter}); read _");
    let mut holder =
        Holder::start(cluster, "once job --slot 1 --remember forever --grace 100s", "bash", &script).await;
    holder.send_line();
    until("the watchdog ends the orphaned sleep", async || !holder.runs("timer")).await;
    holder
}

#[tokio::test]
async fn filter_of_a_finished_job_completes_despite_usr1() {
    let cluster = Cluster::start(1).await;
    let mut holder = job_with_a_filter(&cluster, "sh work").await;
    // Longer than the wait after a program that fails. The absence of KILL is no event.
    tokio::time::sleep(Duration::from_secs(3)).await;
    holder.signal(Signal::USR1);
    assert!(cluster.servers[0].value("redlock:once:job:1").await.is_some());
    holder.let_worker_finish();
    assert_eq!(holder.exit_code().await, Some(0));
    assert!(holder.has("finished") && !holder.has("term") && is_recorded(&cluster).await);
}

#[tokio::test]
async fn signal_after_exit_code_0_stops_and_names_the_rest() {
    let verbs = ["run job", "once job --slot 1 --remember forever", "run job --forward-to program"];
    let cases = verbs.into_iter().flat_map(|verb| [Signal::TERM, Signal::HUP].map(|signal| (verb, signal)));
    join_all(cases.map(async |(verb, signal)| {
        let cluster = Cluster::start(1).await;
        let script = "tail -f work & echo $! >id; mv id worker";
        let mut holder = Holder::start(&cluster, &format!("{verb} --grace 100s"), "sh", script).await;
        until("the script ends", async || !holder.runs("first")).await;
        await_renewal(&cluster).await;
        holder.signal(signal);
        assert_eq!(holder.exit_code().await, Some(124), "{verb}, {signal:?}");
        let messages = holder.read("messages");
        assert!(messages.contains("left behind: tail (process"), "{verb}, {signal:?}: {messages}");
        assert!(!holder.runs("worker") && !is_recorded(&cluster).await, "{verb}, {signal:?}");
    }))
    .await;
}

/// By default, systemd signals all processes of a service.
#[tokio::test]
async fn job_whose_filter_is_signalled_directly_is_not_recorded() {
    let cluster = Cluster::start(1).await;
    let mut holder = job_with_a_filter(&cluster, ": >worker; sleep 60; cat").await;
    kill_process_group(holder.watchdog(), Signal::TERM).expect("it runs");
    assert_eq!((holder.exit_code().await, is_recorded(&cluster).await), (Some(124), false));
}

#[tokio::test]
async fn job_that_ends_its_helpers_with_kill_0_is_recorded() {
    let cluster = Cluster::start(1).await;
    let script = "(: >worker; sleep 60; :) & read _; trap '' TERM; kill 0";
    let mut holder = Holder::start(&cluster, "once job --slot 1 --remember forever", "sh", script).await;
    holder.send_line();
    assert_eq!((holder.exit_code().await, is_recorded(&cluster).await), (Some(0), true));
}

#[tokio::test]
async fn job_with_an_endless_helper_is_recorded_and_names_the_remedies() {
    let cluster = Cluster::start(1).await;
    let mut holder =
        Holder::start(&cluster, "once job --slot 1 --remember forever --grace 1s", "sh", "sh work & read _")
            .await;
    holder.send_line();
    assert_eq!((holder.exit_code().await, is_recorded(&cluster).await), (Some(124), true));
    let messages = holder.read("messages");
    assert!(messages.contains(&format!("sh (process {})", holder.read("worker").trim())), "{messages}");
    assert!(messages.contains(&recipe("(setsid ./service")), "{messages}");
    let (_, rerun) = messages.split_once("To run it again: ").expect("a command");
    // `bash` adds this option itself.
    let release = rerun.split(" --config ").next().expect("a command");
    assert_eq!(bash(&cluster, &format!("{release} --yes")).await.0, 0, "{rerun}");
    assert!(!is_recorded(&cluster).await);
}

#[tokio::test]
async fn max_time_after_the_first_process_keeps_the_result() {
    let cluster = Cluster::start(1).await;
    let job = [
        "once",
        "job",
        "--slot",
        "1",
        "--remember",
        "forever",
        "--max-time",
        "3s",
        "--",
        "sh",
        "-c",
        "(sleep 4; echo rows) &",
    ];
    let (code, output, _) = run(&cluster, &job).await;
    assert_eq!((code, output.as_str(), is_recorded(&cluster).await), (0, "rows\n", true));
}

/// Both survive TERM.
#[tokio::test]
async fn failed_script_ends_its_other_groups_without_the_grace_period() {
    const SCRIPT: &str = r#"bash -c 'set -m; (trap "" TERM; while [ -e work ]; do sleep 0.2; done) &
        echo $! >service'; timeout 100 sh work & read _"#;
    let ends = [("exit 3", 3), ("kill -KILL $$", 137)];
    join_all(ends.map(async |(end, code)| {
        let cluster = Cluster::start(1).await;
        let server = &cluster.servers[0];
        let script = format!("{SCRIPT}; {end}");
        let mut holder = Holder::start(&cluster, "run job --grace 100s", "sh", &script).await;
        holder.send_line();
        until("the release", async || server.value("redlock:job").await.is_none()).await;
        assert!(!holder.runs("worker") && !holder.runs("service"), "{end}: a step works without the lock");
        assert!(holder.has("term"), "{end}");
        assert_eq!(holder.exit_code().await, Some(code), "{end}");
    }))
    .await;
}

/// Without `CAP_KILL`, root may not signal another user, as a user may not signal a step under `sudo`.
#[tokio::test]
#[ignore = "needs root"]
async fn unkillable_process_keeps_the_lock_and_is_named() {
    const SCRIPT: &str =
        "exec 3<&0; setpriv --reuid 65534 sh -c 'echo; read _' <&3 | { read _; : >worker; } &
        until [ -e worker ]; do sleep 0.1; done; exit 3";
    let cluster = Cluster::start(1).await;
    let (mut limited, command) = (Command::new("setpriv"), redlock(&cluster));
    limited.args(["--bounding-set", "-kill"]).arg(command.get_program()).args(command.get_args());
    let mut holder = Holder::start_as(limited, &cluster, "run job", "sh", SCRIPT).await;
    until("the message", async || holder.read("messages").contains("it cannot kill: sh (process")).await;
    let expiry = async || cluster.servers[0].type_in::<i64>("PEXPIRETIME redlock:job").await;
    let before = expiry().await;
    until("a renewal", async || expiry().await > before).await;
    holder.send_line();
    assert_eq!(holder.exit_code().await, Some(3));
}

/// PHP-FPM starts a session, too.
#[tokio::test]
async fn orphan_in_the_session_of_the_first_process_is_no_daemon() {
    let cluster = Cluster::start(1).await;
    let script = "exec setsid sh -c 'sh work & read _; exit 3'";
    let mut holder = Holder::start(&cluster, "run job", "sh", script).await;
    holder.send_line();
    assert_eq!(holder.exit_code().await, Some(3));
    assert!(!holder.runs("worker"));
}

/// On a busy machine, the script can end before its daemon has a session, or before the daemon's parent exits.
#[tokio::test]
async fn daemon_that_a_script_starts_last_survives() {
    const AWAIT_END: &str = "while kill -0 $$ 2>/dev/null; do :; done";
    let starts = [
        recipe("(setsid ./service"),
        format!("({AWAIT_END}; exec setsid ./service) &"),
        format!("(setsid ./service & {AWAIT_END}) &"),
    ];
    for (end, code) in [("exit 0", 0), ("exit 3", 3), ("kill -TERM $$", 143)] {
        for start in &starts {
            let cluster = Cluster::start(1).await;
            let service = r"printf '#!/bin/sh\n. ./work\n' >service; chmod +x service";
            let script = format!("{service}\n{start}\n{end}");
            let mut holder = Holder::start(&cluster, "run job --grace 100s", "sh", &script).await;
            assert_eq!(holder.exit_code().await, Some(code), "{script}");
            assert!(holder.runs("worker") && !holder.has("term"), "{script}");
        }
    }
}

/// The watchdog gets this TERM, too, but it is no stop.
#[tokio::test]
async fn daemon_survives_kill_0_of_its_script() {
    let cluster = Cluster::start(1).await;
    let script = "(setsid sh work &); until [ -e worker ]; do :; done; kill 0";
    let mut holder = Holder::start(&cluster, "run job --grace 100s", "sh", script).await;
    assert_eq!(holder.exit_code().await, Some(143));
    assert!(holder.runs("worker") && !holder.has("term"));
}

/// As under systemd, all processes get the signal. The parent dies before the watchdog can look.
#[tokio::test]
async fn step_that_a_signal_to_all_has_orphaned_is_no_daemon() {
    const DAEMON: &str = "(setsid sh -c 'while [ -e work ]; do sleep 0.2; done' & echo $! >daemon)";
    const STEP: &str = "sh -c 'echo $$ >parent; exec setsid -fw sh work'";
    let cases = [(Signal::TERM, "; exit"), (Signal::HUP, "; exit"), (Signal::TERM, "& exit")];
    join_all(cases.map(async |(signal, rest)| {
        let cluster = Cluster::start(1).await;
        let script = format!("{DAEMON}; {STEP} {rest}");
        let mut holder = Holder::start(&cluster, "run job --grace 20s", "sh", &script).await;
        await_renewal(&cluster).await;
        let watchdog = holder.watchdog();
        holder.signal(Signal::STOP);
        until("the command is paused", async || is_paused(holder.id())).await;
        kill_process(watchdog, Signal::STOP).expect("it runs");
        holder.signal(signal);
        kill_process_group(watchdog, signal).expect("it runs");
        until("the parent dies", async || !holder.runs("parent")).await;
        kill_process(watchdog, Signal::CONT).expect("it runs");
        until("the watchdog reaps it", async || {
            !Path::new("/proc").join(holder.read("parent").trim()).exists()
        })
        .await;
        holder.signal(Signal::CONT);
        until("the step gets TERM", async || holder.has("term")).await;
        if signal == Signal::TERM {
            // Longer than the wait after a program that fails. The absence of KILL is no event.
            tokio::time::sleep(Duration::from_secs(3)).await;
            assert!(holder.runs("worker"), "{rest}: the step has not got its grace");
        }
        holder.let_worker_finish();
        holder.exit_code().await;
        assert!(!holder.runs("worker") && holder.runs("daemon"), "{signal:?} {rest}");
    }))
    .await;
}

/// Another thread can run its handler too late for the previous test, but rarely does.
#[tokio::test]
async fn only_the_main_thread_of_the_command_gets_a_stop() {
    let cluster = Cluster::start(1).await;
    // The first message starts the thread that writes them.
    let holder = Holder::start(&cluster, "run job -v", "sh", "sh work").await;
    let stops = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];
    let stops: u64 = stops.map(|signal| 1 << (signal.as_raw() - 1)).iter().sum();
    let blocked_stops = |thread: &Path| {
        let status = std::fs::read_to_string(thread.join("status")).expect("it runs");
        let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).expect("a mask");
        u64::from_str_radix(mask.trim(), 16).expect("a number") & stops
    };
    let threads = std::fs::read_dir(format!("/proc/{}/task", holder.id().as_raw_nonzero())).expect("it runs");
    let masks: Vec<_> = threads.map(|thread| blocked_stops(&thread.expect("a thread").path())).collect();
    assert_eq!(masks, [0, stops]);
    assert_eq!(blocked_stops(Path::new(&format!("/proc/{}", holder.watchdog().as_raw_nonzero()))), 0);
}
