//! A program under several commands, as in `redlock run a -- redlock run b -- program`.

use std::process::{Child, Stdio};

use futures::future::join_all;
use harness::{Cluster, until};
use rustix::process::{Pid, Signal, kill_process};

use super::processes::Holder;
use super::{STUBBORN, first_child, group_of_program, margin_at_the_end, output_of, processes_of, redlock};

/// Starts nested commands. The first one must lock `job`. Returns it, and the process group of the program.
async fn start(cluster: &Cluster, commands: &[&str], wrapper: &[&str]) -> (Child, u32) {
    let (mut command, inner) = (redlock(cluster), redlock(cluster));
    command.args(commands[0].split(' ')).arg("--");
    for words in &commands[1..] {
        command.arg(inner.get_program()).args(inner.get_args()).args(words.split(' ')).arg("--");
    }
    command.args(wrapper).args(["sh", "-c", STUBBORN]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut command = command.spawn().expect("started");
    let group = group_of_program(&mut command).await;
    (command, group)
}

const FOUR_DEEP: &[&str] = &["run job --grace 2s", "run b", "run c", "run d"];

#[derive(Clone, Copy, Debug)]
enum End {
    MaxTime,
    Term,
    LockDeleted,
    InnerKilled,
    InnerAndItsWatchdogKilled,
    /// The outer lock is then deleted.
    InnerAndItsWatchdogStopped,
}

/// The outer command has released its lock when it exits.
#[tokio::test]
async fn inner_program_has_ended_when_the_outer_command_exits() {
    let cases: [(&[&str], &[&str], End); 12] = [
        (&["run job --max-time 8s --grace 100ms", "run b"], &[], End::MaxTime),
        (&["run job --grace 100ms", "once b --slot 1 --remember forever"], &[], End::Term),
        (
            &["once job --slot 1 --remember forever --grace 100ms", "run b --at-most 2", "run c --read"],
            &[],
            End::Term,
        ),
        (&["run job", "run b --write"], &[], End::LockDeleted),
        (&["run job", "run b"], &[], End::InnerKilled),
        (&["run job", "run b", "run c"], &[], End::InnerKilled),
        // It starts a process group of its own.
        (&["run job", "run b"], &["timeout", "60"], End::InnerKilled),
        (&["run job", "run b"], &[], End::InnerAndItsWatchdogKilled),
        (&["run job", "run b"], &["timeout", "60"], End::InnerAndItsWatchdogStopped),
        (FOUR_DEEP, &[], End::Term),
        (FOUR_DEEP, &["env", "-i", "setsid"], End::Term),
        (FOUR_DEEP, &["env", "-i", "setsid"], End::LockDeleted),
    ];
    let outlived = join_all(cases.map(async |(commands, wrapper, end)| {
        let cluster = Cluster::start(1).await;
        let (command, group) = start(&cluster, commands, wrapper).await;
        let outer = Pid::from_child(&command);
        let inner = || first_child(first_child(outer));
        match end {
            End::MaxTime => {}
            End::Term => kill_process(outer, Signal::TERM).expect("it runs"),
            End::LockDeleted => cluster.delete("redlock:job").await,
            End::InnerKilled => kill_process(inner(), Signal::KILL).expect("it runs"),
            End::InnerAndItsWatchdogKilled => {
                let inner = inner();
                kill_process(inner, Signal::STOP).expect("it runs");
                kill_process(first_child(inner), Signal::KILL).expect("it runs");
                kill_process(inner, Signal::KILL).expect("it runs");
            }
            End::InnerAndItsWatchdogStopped => {
                kill_process(inner(), Signal::STOP).expect("it runs");
                kill_process(first_child(inner()), Signal::STOP).expect("it runs");
                cluster.delete("redlock:job").await;
            }
        }
        output_of(command).await;
        (!processes_of(group).is_empty()).then_some((commands, wrapper, end))
    }));
    let outlived: Vec<_> = outlived.await.into_iter().flatten().collect();
    assert!(outlived.is_empty(), "{outlived:#?}");
}

/// The watchdog of the outer command ends the inner one.
#[tokio::test]
async fn lengthy_inner_program_ends_before_the_lock_of_a_dead_command() {
    join_all([Signal::KILL, Signal::STOP].map(async |signal| {
        let cluster = Cluster::start(1).await;
        let (mut command, group) =
            start(&cluster, &["run job --ttl 20s", "run b", "run c", "run d"], &[]).await;
        kill_process(Pid::from_child(&command), signal).expect("it runs");
        let margin = margin_at_the_end(&cluster, None, || !processes_of(group).is_empty()).await;
        command.kill().expect("our own child");
        command.wait().expect("it has ended");
        margin.unwrap_or_else(|late| panic!("{signal:?}: the program ended {late:?} too late"));
    }))
    .await;
}

#[tokio::test]
async fn killed_nested_script_starts_no_next_line() {
    let steps = [("sh", "timeout 60"), ("bash", "timeout 60"), ("bash", "set -m;")];
    let outers = ["run job --grace 1s", "run job --grace 1s --forward-to program"];
    let cases = outers.into_iter().flat_map(|outer| steps.map(|step| (outer, step)));
    join_all(cases.map(async |(outer, (shell, prefix))| {
        let cluster = Cluster::start(1).await;
        let next = cluster.servers[0].directory().join("next");
        let script = format!(r#"trap : TERM HUP; {prefix} "$@"; : >"$0""#);
        let wrapper = [shell, "-c", &script, next.to_str().expect("UTF-8")];
        let (command, step) = start(&cluster, &[outer, "run b"], &wrapper).await;
        // Until its `fork` has returned, `timeout` exits at TERM, and leaves its step behind.
        let state = || std::fs::read_to_string(format!("/proc/{step}/stat")).expect("it runs");
        until("the leader of the step waits", async || state().contains(") S ")).await;
        kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
        output_of(command).await;
        assert!(!next.exists(), "{outer}: {shell}: {script}");
        assert!(processes_of(step).is_empty(), "{outer}: {shell}: {script}");
    }))
    .await;
}

/// As each inner command ends, the daemon moves to the next watchdog.
#[tokio::test]
async fn daemon_of_a_nested_program_survives_each_end() {
    const PROGRAM: &str = "trap '' TERM; (setsid sh work &); : >orphan; read _";
    let script = format!(r#"exec "$@" run b -- "$@" run c -- "$@" run d -- sh -c "{PROGRAM}""#);
    join_all([0, 137, 124].map(async |code| {
        let cluster = Cluster::start(1).await;
        let mut holder = Holder::start(&cluster, FOUR_DEEP[0], "sh", &script).await;
        until("the daemon is an orphan", async || holder.has("orphan")).await;
        match code {
            0 => holder.send_line(),
            137 => holder.signal(Signal::TERM),
            _ => cluster.delete("redlock:job").await,
        }
        assert_eq!(holder.exit_code().await, Some(code));
        assert!(holder.runs("worker"), "{code}");
    }))
    .await;
}
