//! A program under several commands, as in `redlock run a -- redlock run b -- program`.

use std::io::Read;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use harness::{Cluster, until};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::{
    STUBBORN, end_of_lock, group_of, group_of_program, margin_at_the_end, output_of, processes_of, redlock,
};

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

/// Returns the watchdog and the program of a command.
fn children(command: Pid) -> [Pid; 2] {
    let id = command.as_raw_nonzero();
    let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).expect("it runs");
    let children = children.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?));
    let mut children: [Pid; 2] = children.collect::<Vec<_>>().try_into().expect("two children");
    children.sort_by_key(|child| {
        let words = std::fs::read(format!("/proc/{}/cmdline", child.as_raw_nonzero())).expect("it runs");
        !words.starts_with(b"redlock\0__watchdog")
    });
    children
}

/// Returns a new process in the group of the watchdog. The system would continue a stopped process if no member of its group had a
/// living parent outside of it.
fn stop_watchdog(watchdog: Pid) -> Child {
    let group = watchdog.as_raw_nonzero().get();
    let mut member = Command::new("sh");
    let member = member.args(["-c", "trap '' TERM; echo; exec sleep 60"]).stdout(Stdio::piped());
    let mut member = member.process_group(group).spawn().expect("started");
    member.stdout.take().expect("a pipe").read_exact(&mut [0]).expect("it ignores TERM now");
    kill_process(watchdog, Signal::STOP).expect("it runs");
    member
}

#[derive(Clone, Copy, Debug)]
enum End {
    MaxTime,
    Term,
    LockDeleted,
    InnerKilled,
}

/// The outer command has released its lock when it exits.
#[tokio::test]
async fn inner_program_has_ended_when_the_outer_command_exits() {
    let cases: [(&[&str], &[&str], End); 7] = [
        (&["run job --max-time 8s --grace 100ms", "run b"], &[], End::MaxTime),
        (&["run job --grace 100ms", "once b --slot 1"], &[], End::Term),
        (&["once job --slot 1 --grace 100ms", "run b --at-most 2", "run c --read"], &[], End::Term),
        (&["run job", "run b --write"], &[], End::LockDeleted),
        (&["run job", "run b"], &[], End::InnerKilled),
        (&["run job", "run b", "run c"], &[], End::InnerKilled),
        // It starts a process group of its own.
        (&["run job", "run b"], &["timeout", "60"], End::InnerKilled),
    ];
    let outlived = join_all(cases.map(async |(commands, wrapper, end)| {
        let cluster = Cluster::start(1).await;
        let (command, group) = start(&cluster, commands, wrapper).await;
        let outer = Pid::from_child(&command);
        match end {
            End::MaxTime => {}
            End::Term => kill_process(outer, Signal::TERM).expect("it runs"),
            End::LockDeleted => cluster.delete("redlock:job").await,
            End::InnerKilled => kill_process(children(outer)[1], Signal::KILL).expect("it runs"),
        }
        output_of(command).await;
        (!processes_of(group).is_empty()).then_some((commands, wrapper, end))
    }));
    let outlived: Vec<_> = outlived.await.into_iter().flatten().collect();
    assert!(outlived.is_empty(), "{outlived:#?}");
}

/// The watchdog of the outer command ends the inner one.
#[tokio::test]
async fn inner_program_ends_before_the_lock_of_a_dead_command() {
    join_all([Signal::KILL, Signal::STOP].map(async |signal| {
        let cluster = Cluster::start(1).await;
        let (mut command, group) = start(&cluster, &["run job --ttl 20s", "run b --ttl 20s"], &[]).await;
        kill_process(Pid::from_child(&command), signal).expect("it runs");
        let margin = margin_at_the_end(&cluster, None, || !processes_of(group).is_empty()).await;
        command.kill().expect("our own child");
        command.wait().expect("it has ended");
        margin.unwrap_or_else(|late| panic!("{signal:?}: the program ended {late:?} too late"));
    }))
    .await;
}

/// On a busy machine, the inner watchdog can be late. Here it is stopped until the outer command has killed its own group.
#[tokio::test]
async fn outer_lock_is_kept_until_a_late_inner_watchdog_has_run() {
    let cluster = Cluster::start(1).await;
    let (command, group) = start(&cluster, &["run job --ttl 20s", "run b"], &[]).await;
    let [outer_watchdog, inner] = children(Pid::from_child(&command));
    let [inner_watchdog, _] = children(inner);
    let member = stop_watchdog(inner_watchdog);
    kill_process(inner, Signal::KILL).expect("it runs");
    let outer_watchdog = outer_watchdog.as_raw_nonzero().to_string();
    until("the outer group is killed", async || group_of(&outer_watchdog).is_none()).await;
    // A release would be an event, but its absence is none.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let is_kept = end_of_lock(&cluster).await.is_some();
    kill_process_group(inner_watchdog, Signal::CONT).expect("it runs");
    output_of(command).await;
    assert!(is_kept && processes_of(group).is_empty());
    output_of(member).await;
}

/// At its KILL, the first command knows the steps from an earlier scan, and the second one must still find them.
const OUTER: [&str; 2] =
    ["run job --ttl 20s --grace 1s", "run job --ttl 20s --grace 1s --forward-to program"];

/// The script lives until the late inner watchdog kills it.
#[tokio::test]
async fn killed_nested_script_starts_no_next_line() {
    let steps = [("sh", "timeout 60"), ("bash", "timeout 60"), ("bash", "set -m;")];
    let cases = OUTER.into_iter().flat_map(|outer| steps.map(|step| (outer, step)));
    join_all(cases.map(async |(outer, (shell, prefix))| {
        let cluster = Cluster::start(1).await;
        let next = cluster.servers[0].directory().join("next");
        let script = format!(r#"trap : TERM HUP; {prefix} "$@"; : >"$0""#);
        let wrapper = [shell, "-c", &script, next.to_str().expect("UTF-8")];
        let (command, step) = start(&cluster, &[outer, "run b"], &wrapper).await;
        let [outer_watchdog, inner] = children(Pid::from_child(&command));
        let [inner_watchdog, _] = children(inner);
        let member = stop_watchdog(inner_watchdog);
        kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
        let outer_watchdog = outer_watchdog.as_raw_nonzero().to_string();
        until("the outer group is killed", async || group_of(&outer_watchdog).is_none()).await;
        // The next line would be an event, but its absence is none.
        tokio::time::sleep(Duration::from_millis(300)).await;
        kill_process(inner_watchdog, Signal::CONT).expect("it runs");
        output_of(command).await;
        output_of(member).await;
        assert!(!next.exists(), "{outer}: {shell}: {script}");
        assert!(processes_of(step).is_empty(), "{outer}: {shell}: {script}");
    }))
    .await;
}

#[tokio::test]
async fn nested_step_is_killed_although_its_watchdog_hangs() {
    join_all(OUTER.map(async |outer| {
        let cluster = Cluster::start(1).await;
        let wrapper = ["sh", "-c", r#"trap : TERM; timeout 60 "$@"; exit"#, "sh"];
        let (command, step) = start(&cluster, &[outer, "run b"], &wrapper).await;
        let [_, inner] = children(Pid::from_child(&command));
        let [inner_watchdog, _] = children(inner);
        let member = stop_watchdog(inner_watchdog);
        kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
        output_of(command).await;
        let rest = processes_of(step);
        kill_process(inner_watchdog, Signal::CONT).expect("it runs");
        output_of(member).await;
        assert!(rest.is_empty(), "{outer}: {rest:?}");
    }))
    .await;
}

/// The second command has ended, and left the third one in a process group that only the first can kill. A wait for the third
/// watchdog before that kill would last until its limit of 2 s.
#[tokio::test]
async fn command_left_by_a_nested_script_is_killed_without_a_wait() {
    const SCRIPT: &str = r#"trap : TERM; mkfifo "$0"
        work='echo $$ >"$0"; exec sleep 60'
        middle='timeout 60 "$@" >/dev/null & cat "$0"'
        echo "$("$@" run b -- sh -c "$middle" "$0" "$@" run c -- sh -c "$work" "$0")"
        sleep 60; sleep 60"#;
    for outer in OUTER {
        let cluster = Cluster::start(1).await;
        let (mut command, inner) = (redlock(&cluster), redlock(&cluster));
        command.args(outer.split(' ')).args(["--", "sh", "-c", SCRIPT]);
        command.arg(cluster.servers[0].directory().join("started"));
        command.arg(inner.get_program()).args(inner.get_args());
        let mut command = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("started");
        let work = group_of_program(&mut command).await;
        let [outer_watchdog, _] = children(Pid::from_child(&command));
        kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
        let outer_watchdog = outer_watchdog.as_raw_nonzero().to_string();
        until("the outer group is killed", async || group_of(&outer_watchdog).is_none()).await;
        let limit = SystemTime::now() + Duration::from_millis(1_700);
        let margin = margin_at_the_end(&cluster, Some(limit), || !processes_of(work).is_empty()).await;
        output_of(command).await;
        margin.unwrap_or_else(|late| panic!("{outer}: the work ended {late:?} too late"));
    }
}
