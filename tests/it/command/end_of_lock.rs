//! No process of the program works after the end of its lock, whatever fails.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::time::Duration;

use futures::future::join_all;
use harness::size::sized;
use harness::{Cluster, PROMPT, promptly, until, until_within};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncBufReadExt;
use tokio::process::ChildStdout;

use super::{
    STUBBORN, TTL, end_of_lock, group_of, group_of_program, margin_at_the_end, on_thread, processes_of,
    redlock,
};

/// Something that happens while the program runs.
#[derive(Clone, Copy, Debug)]
enum Fault {
    CommandKilled,
    CommandStopped,
    NodesKilled,
    /// The watchdog and the nodes are killed.
    WatchdogKilled,
    LockDeleted,
}

/// The full version has 250 runs.
#[tokio::test]
async fn lengthy_no_process_of_the_program_outlives_the_lock() {
    const FAULTS: [Fault; 5] = [
        Fault::CommandKilled,
        Fault::CommandStopped,
        Fault::NodesKilled,
        Fault::WatchdogKilled,
        Fault::LockDeleted,
    ];
    let mut smallest = [Duration::MAX; FAULTS.len()];
    for _ in 0..sized(1, 25) {
        // Each round waits for a whole ttl, so the full version has two at a time.
        let rounds = (0..sized(1, 2)).map(|_| join_all(FAULTS.map(margin_after)));
        for margins in join_all(rounds).await {
            smallest.iter_mut().zip(margins).for_each(|(smallest, margin)| *smallest = margin.min(*smallest));
        }
    }
    println!("smallest time between the end of the program and the end of the lock:");
    FAULTS.iter().zip(smallest).for_each(|(fault, margin)| println!("{fault:?}: {margin:?}"));
}

/// Returns how long the lock was still valid when the last process of the program had ended.
async fn margin_after(fault: Fault) -> Duration {
    let mut cluster = Cluster::start(1).await;
    let mut command = redlock(&cluster);
    command.args(["run", "job", "--ttl", TTL, "--", "sh", "-c", STUBBORN]);
    let mut command = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("started");
    let group = group_of_program(&mut command).await;
    // The watchdog leads the group, and waits for a stopped command.
    let program = || processes_of(group).into_iter().filter(|process| *process != group.to_string());
    let mut processes = Vec::new();
    until("the shell and two other processes run", async || {
        processes = program().collect();
        processes.len() == 3
    })
    .await;
    let id = Pid::from_child(&command);
    let mut valid_until = None;
    match fault {
        Fault::CommandKilled => kill_process(id, Signal::KILL).expect("it runs"),
        Fault::CommandStopped => kill_process(id, Signal::STOP).expect("it runs"),
        Fault::NodesKilled | Fault::WatchdogKilled => {
            // The lock cannot be renewed after this, so the time is exact.
            cluster.servers[0].type_in::<()>("CLIENT PAUSE 60000 WRITE").await;
            valid_until = end_of_lock(&cluster).await;
            cluster.servers[0].kill();
            if matches!(fault, Fault::WatchdogKilled) {
                let watchdog = Pid::from_raw(group.cast_signed()).expect("the leader of the group");
                kill_process(watchdog, Signal::KILL).expect("it runs");
            }
        }
        // Another client can get the lock at once. The command must notice this, and end the program before the lock would have
        // expired.
        Fault::LockDeleted => {
            valid_until = end_of_lock(&cluster).await;
            cluster.servers[0].delete("redlock:job").await;
        }
    }
    let is_running = || processes.iter().any(|process| group_of(process) == Some(group));
    let margin = margin_at_the_end(&cluster, valid_until, is_running).await;
    assert_eq!(program().next(), None, "{fault:?}");
    let _ = kill_process(id, Signal::KILL);
    command.wait().expect("it has ended");
    margin.unwrap_or_else(|late| panic!("{fault:?}: the program ended {late:?} too late"))
}

/// Daemons that the program has started continue. All other processes must end, because they would work without the lock.
#[tokio::test]
async fn end_of_the_program_ends_its_processes_except_daemons() {
    const PROGRAM: &str = "sleep 60 >&2 & echo $!; setsid sh -c 'echo $$; exec sleep 60 >&2' & read _";
    let cluster = Cluster::start(1).await;
    let mut command = redlock(&cluster);
    command.args(["run", "job", "--", "sh", "-c", PROGRAM]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut command = command.stderr(Stdio::null()).spawn().expect("started");
    let output = BufReader::new(command.stdout.take().expect("a pipe"));
    let read = on_thread(move || output.lines().map_while(Result::ok).take(2).collect::<Vec<_>>());
    let processes = read.await;
    let [child, daemon] = processes.as_slice() else { panic!("{processes:?}") };
    assert!(group_of(child).is_some() && group_of(daemon).is_some());
    // `wait` also closes the input, so that the program ends.
    on_thread(move || command.wait()).await.expect("started");
    assert!(group_of(child).is_none() && group_of(daemon).is_some());
    let daemon = Pid::from_raw(daemon.parse().expect("a number")).expect("a process");
    kill_process(daemon, Signal::KILL).expect("it runs");
}

/// `timeout` starts a process group of its own.
#[tokio::test]
async fn program_with_its_own_group_gets_signals_and_ends_with_the_lock() {
    const PROGRAM: &str = "trap 'echo TERM' TERM; echo $$; while :; do sleep 0.01; done";
    let cluster = Cluster::start(1).await;
    let mut command = redlock(&cluster);
    command.args(["run", "job", "--ttl", TTL, "--", "timeout", "60", "sh", "-c", PROGRAM]);
    let mut command = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("started");
    let output = ChildStdout::from_std(command.stdout.take().expect("a pipe")).expect("readable");
    let mut lines = tokio::io::BufReader::new(output).lines();
    let program = promptly(lines.next_line()).await.expect("UTF-8").expect("the process id");
    let group = group_of(&program).expect("it runs");
    // `timeout` passes signals on only when it waits for its program. The letter S means that a process waits.
    let state = || std::fs::read_to_string(format!("/proc/{group}/stat")).expect("it runs");
    until("`timeout` waits", async || state().contains(") S ")).await;

    let id = Pid::from_child(&command);
    kill_process(id, Signal::TERM).expect("it runs");
    assert_eq!(promptly(lines.next_line()).await.expect("UTF-8").as_deref(), Some("TERM"));
    kill_process(id, Signal::KILL).expect("it runs");
    let margin = margin_at_the_end(&cluster, None, || !processes_of(group).is_empty()).await;
    margin.expect("the program ends before the lock");
    command.wait().expect("it has ended");
}

/// Twelve commands share three permits. Some are killed, and a server loses its data. The program of a killed command must end before another
/// program gets the permit.
/// Guarantee: Limited number
#[tokio::test]
async fn killed_commands_never_leave_a_fourth_program() {
    const PERMITS: usize = 3;
    let mut cluster = Cluster::start(3).await;
    // Without a shell, each program is one process. The second number is different in each run of this test.
    let program = ["sleep".to_owned(), "0.5".to_owned(), format!("0.0000{}", cluster.servers[0].port())];
    let words = program.join("\0") + "\0";
    let working = || {
        let processes = std::fs::read_dir("/proc").expect("a folder").flatten();
        let commands = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
        commands.filter(|command| command == words.as_bytes()).count()
    };
    let mut command = redlock(&cluster);
    command.args(["run", "exports", "--at-most", "3", "--"]).args(&program).stdin(Stdio::null());
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut commands: Vec<Child> = (0..12).map(|_| command.spawn().expect("started")).collect();
    let (mut ended, mut most) = (0, 0);
    for restarts in [true, false] {
        until_within(PROMPT * 4, "twenty programs have ended", async || {
            most = most.max(working());
            for place in 0..commands.len() {
                if commands[place].try_wait().expect("our own child").is_some() {
                    commands[place] = command.spawn().expect("started");
                    ended += 1;
                    if ended % 7 == 0 {
                        commands[ended % 12].kill().expect("our own child");
                    }
                }
            }
            ended >= if restarts { 20 } else { 40 }
        })
        .await;
        if restarts {
            cluster.servers[2].restart_empty().await;
        }
    }
    for command in &mut commands {
        command.kill().expect("our own child");
        command.wait().expect("our own child");
    }
    assert!(most > 0 && most <= PERMITS, "{most} programs at the same time");
}

/// Guarantee: Time to stop
#[tokio::test]
async fn command_that_cannot_renew_keeps_its_key() {
    use tokio::io::AsyncReadExt;

    let server = harness::Server::start().await;
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", server.address()).args([
        "run",
        "a",
        "--",
        "sh",
        "-c",
        "echo; exec sleep 60",
    ]);
    let mut command =
        command.stdout(std::process::Stdio::piped()).kill_on_drop(true).spawn().expect("started");
    promptly(command.stdout.as_mut().expect("piped").read_u8()).await.expect("the program starts");
    // Renewals fail, but a release would work.
    server.type_in::<()>("ACL SETUSER default -pexpire").await;
    assert_eq!(promptly(command.wait()).await.expect("ended").code(), Some(124));
    // On a busy machine, the key may have expired by now.
    let is_kept = server.value("redlock:a").await.is_some();
    assert!(is_kept || server.info("stats", "expired_keys").await == "1", "the key was deleted");
}
