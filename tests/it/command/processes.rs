//! Programs with several processes: each kind, through each way to end, under dash and bash.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use futures::future::join_all;
use harness::{Cluster, PROMPT, preload, until, until_within};
use rustix::process::{Pid, Signal, kill_process};

use super::{SHELLS, TTL, group_of, on_thread, output_of, redlock, run};

/// Records TERM, and continues until the test lets it finish, or has ended.
const WORKER: &str = "trap ': >term' TERM; trap '' INT HUP; echo $$ >id; mv id worker
    while [ -e worker ] && [ ! -e finish ]; do sleep 0.5; done; : >finished";

/// How a script starts its worker.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Wrapped,
    Filter,
    /// With `--forward-to program`.
    Pool,
    Timeout,
    JobControl,
    NestedTimeout,
    Daemon,
}

impl Kind {
    const ALL: [Kind; 7] = [
        Kind::Wrapped,
        Kind::Filter,
        Kind::Pool,
        Kind::Timeout,
        Kind::JobControl,
        Kind::NestedTimeout,
        Kind::Daemon,
    ];

    /// `$0` is the shell, and `$@` is the command.
    fn line(self) -> &'static str {
        match self {
            Kind::Wrapped | Kind::Pool => "$0 work",
            Kind::Filter => "echo | $0 work",
            Kind::Timeout => "timeout 100 $0 work",
            // Without a terminal, dash has no job control.
            Kind::JobControl => "bash -c 'set -m; $0 work &' $0",
            Kind::NestedTimeout => r#""$@" run inner -- $0 -c 'timeout 100 $0 work; exit' $0"#,
            Kind::Daemon => "setsid $0 work",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    ByItself,
    /// The worker finishes within the grace period.
    Graceful(Signal),
    GraceOver,
    Hangup,
    MaxTime,
    RenewalsFail,
    LockDeleted,
    CommandKilled,
    CommandStopped,
}

/// A command whose script has started its worker.
pub(super) struct Holder {
    command: Child,
    pub(super) folder: PathBuf,
}

impl Holder {
    pub(super) async fn start(cluster: &Cluster, arguments: &str, shell: &str, script: &str) -> Holder {
        Holder::start_as(redlock(cluster), cluster, arguments, shell, script).await
    }

    async fn start_as(
        mut command: Command,
        cluster: &Cluster,
        arguments: &str,
        shell: &str,
        script: &str,
    ) -> Holder {
        let folder = cluster.servers[0].directory().to_path_buf();
        std::fs::write(folder.join("work"), WORKER).expect("a file");
        let inner = redlock(cluster);
        command.args(arguments.split_whitespace()).args(["--ttl", TTL, "--"]);
        command.args([shell, "-c", &format!("echo $$ >first; {script}"), shell]);
        command.arg(inner.get_program()).args(inner.get_args());
        // In the foreground of a terminal, INT would count as Ctrl-C.
        command.process_group(0).current_dir(&folder).stdin(Stdio::piped()).stdout(Stdio::null());
        let messages = std::fs::File::create(folder.join("messages")).expect("a file");
        let holder = Holder { command: command.stderr(messages).spawn().expect("started"), folder };
        until(script, async || holder.has("worker")).await;
        holder
    }

    pub(super) fn has(&self, file: &str) -> bool {
        self.folder.join(file).exists()
    }

    pub(super) fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.folder.join(file)).expect("a file")
    }

    /// Whether the process runs whose id is in this file.
    pub(super) fn runs(&self, file: &str) -> bool {
        group_of(std::fs::read_to_string(self.folder.join(file)).expect("a process id").trim()).is_some()
    }

    pub(super) fn signal(&self, kind: Signal) {
        kill_process(Pid::from_child(&self.command), kind).expect("it runs");
    }

    pub(super) fn send_line(&mut self) {
        writeln!(self.command.stdin.as_mut().expect("a pipe")).expect("the script reads");
    }

    pub(super) fn let_worker_finish(&self) {
        std::fs::write(self.folder.join("finish"), "").expect("a file");
    }

    pub(super) async fn exit_code(&mut self) -> Option<i32> {
        until("the command ends", async || self.command.try_wait().expect("our child").is_some()).await;
        self.command.wait().expect("our child").code()
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.command.kill();
        let _ = self.command.wait();
    }
}

async fn check(kind: Kind, end: End, shell: &str) {
    let case = format!("{kind:?}, {end:?}, {shell}");
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let limits = match end {
        End::GraceOver => "--grace 1s",
        End::MaxTime => "--grace 100s --max-time 10s",
        _ => "--grace 100s",
    };
    let forward = if kind == Kind::Pool { "--forward-to program" } else { "" };
    // With a step in the foreground, a shell would neither exit nor act on INT.
    let is_background = matches!(end, End::ByItself | End::Graceful(Signal::INT));
    let script = format!("{} {} read _", kind.line(), if is_background { "&" } else { ";" });
    let mut holder = Holder::start(&cluster, &format!("run job {limits} {forward}"), shell, &script).await;
    match end {
        End::ByItself => holder.send_line(),
        End::Graceful(signal) => holder.signal(signal),
        End::GraceOver => holder.signal(Signal::TERM),
        End::Hangup => holder.signal(Signal::HUP),
        End::MaxTime => {}
        End::RenewalsFail => server.type_in("ACL SETUSER default -pexpire").await,
        End::LockDeleted => {
            server.delete("redlock:job").await;
            // The lock is gone before the command can act.
            holder.exit_code().await;
        }
        End::CommandKilled => holder.signal(Signal::KILL),
        End::CommandStopped => holder.signal(Signal::STOP),
    }

    let has_own_group = matches!(kind, Kind::Timeout | Kind::JobControl);
    let continues = kind == Kind::Daemon || has_own_group && end == End::ByItself;
    let finishes = !continues && matches!(end, End::Graceful(_) | End::MaxTime);
    if finishes {
        until(&case, async || holder.has("term") && !holder.runs("first")).await;
        // Longer than the wait after a program that ends by itself. The absence of KILL is no event.
        tokio::time::sleep(std::time::Duration::from_secs(3)).await;
        assert!(server.value("redlock:job").await.is_some(), "{case}");
        holder.let_worker_finish();
    }
    until_within(PROMPT * 2, &case, async || server.value("redlock:job").await.is_none()).await;
    assert_eq!(holder.runs("worker"), continues, "{case}");
    assert_eq!(holder.has("finished"), finishes, "{case}");
    if continues || end == End::ByItself {
        assert!(!holder.has("term"), "{case}");
    } else if matches!(end, End::RenewalsFail | End::CommandKilled | End::CommandStopped) {
        assert!(holder.has("term"), "{case}");
    }
    let code = match end {
        End::ByItself => 0,
        End::Graceful(signal) => 128 + signal.as_raw(),
        End::GraceOver => 143,
        End::Hangup => 129,
        End::MaxTime | End::RenewalsFail | End::LockDeleted => 124,
        End::CommandKilled | End::CommandStopped => return,
    };
    assert_eq!(holder.exit_code().await, Some(code), "{case}");
}

macro_rules! each_kind_and_shell {
    ($($name:ident: $end:expr,)*) => {$(
        #[tokio::test]
        async fn $name() {
            for shell in SHELLS {
                join_all(Kind::ALL.map(|kind| check(kind, $end, shell))).await;
            }
        }
    )*};
}

each_kind_and_shell! {
    unasked_exit_ends_only_the_main_group: End::ByItself,
    term_gives_all_processes_their_grace: End::Graceful(Signal::TERM),
    int_gives_all_processes_their_grace: End::Graceful(Signal::INT),
    max_time_gives_all_processes_their_grace: End::MaxTime,
    end_of_grace_ends_all_processes: End::GraceOver,
    fatal_hangup_ends_all_processes: End::Hangup,
    failed_renewals_end_all_processes: End::RenewalsFail,
    deleted_lock_ends_all_processes: End::LockDeleted,
    killed_command_ends_all_processes: End::CommandKilled,
    stopped_command_ends_all_processes: End::CommandStopped,
}

/// The watchdog kills the step in the first case, and the command in the second.
#[tokio::test]
async fn nested_step_is_killed_without_a_last_scan() {
    let library = preload::compile("one_scan", include_bytes!("one_scan.c")).expect("a C compiler");
    let ends = [End::CommandStopped, End::RenewalsFail].map(async |end| {
        let cluster = Cluster::start(1).await;
        let mut command = redlock(&cluster);
        command.envs(preload::variables(&library));
        let script = format!("exec {}", Kind::NestedTimeout.line());
        let holder = Holder::start_as(command, &cluster, "run job --grace 100s", "sh", &script).await;
        let server = &cluster.servers[0];
        if end == End::CommandStopped {
            holder.signal(Signal::STOP);
        } else {
            server.type_in::<()>("ACL SETUSER default resetkeys ~redlock:inner ~redlock#*").await;
        }
        until_within(PROMPT * 2, "the expiry", async || server.value("redlock:job").await.is_none()).await;
        holder.runs("worker")
    });
    assert_eq!(join_all(ends).await, [false, false], "a step works without the lock");
}

#[tokio::test]
async fn watchdog_without_its_thread_keeps_the_program_from_starting() {
    let library = preload::compile("no_thread", include_bytes!("no_thread.c")).expect("a C compiler");
    let cluster = Cluster::start(1).await;
    for verb in ["run job", "once job --slot 1"] {
        let mut command = redlock(&cluster);
        command.envs(preload::variables(&library)).args(verb.split(' ')).args(["--", "echo", "ran"]);
        let ended = on_thread(move || command.output()).await.expect("started");
        assert!(ended.status.code() == Some(126) && ended.stdout.is_empty(), "{ended:?}");
        let messages = String::from_utf8_lossy(&ended.stderr);
        assert!(messages.contains("limit of processes") && messages.lines().count() == 1, "{messages}");
        assert_eq!(cluster.keys().await, [], "{verb}");
    }
}

/// The step survives TERM. The service has its own process group, but no `timeout`.
#[tokio::test]
async fn failed_script_ends_its_timeout_steps_before_the_release() {
    const SCRIPT: &str = "bash -c 'set -m; (while [ -e work ]; do sleep 0.2; done) & echo $! >service'
        timeout 100 sh work & read _";
    let ends = [("exit 3", 3), ("kill -KILL $$", 137)];
    join_all(ends.map(async |(end, code)| {
        let cluster = Cluster::start(1).await;
        let server = &cluster.servers[0];
        let script = format!("{SCRIPT}; {end}");
        let mut holder = Holder::start(&cluster, "run job --grace 100s", "sh", &script).await;
        holder.send_line();
        until("the release", async || server.value("redlock:job").await.is_none()).await;
        assert!(!holder.runs("worker"), "{end}: the step works without the lock");
        assert!(holder.has("term") && holder.runs("service"), "{end}");
        assert_eq!(holder.exit_code().await, Some(code), "{end}");
    }))
    .await;
}

#[tokio::test]
async fn filter_of_a_finished_job_completes_despite_a_signal() {
    let cluster = Cluster::start(1).await;
    let script = "exec > >(sh work); read _";
    let mut holder = Holder::start(&cluster, "once job --slot 1", "bash", script).await;
    let first = std::fs::read_to_string(holder.folder.join("first")).expect("a process id");
    holder.send_line();
    until("the script is reaped", async || !PathBuf::from("/proc").join(first.trim()).exists()).await;
    holder.signal(Signal::TERM);
    holder.let_worker_finish();
    assert_eq!(holder.exit_code().await, Some(0));
    assert!(holder.has("finished") && !holder.has("term"));
    assert_eq!(run(&cluster, &["once", "job", "--slot", "1", "--", "false"]).await.0, 0);
}

#[tokio::test]
async fn max_time_after_the_first_process_keeps_the_result() {
    let cluster = Cluster::start(1).await;
    let job = |script| ["once", "job", "--slot", "1", "--max-time", "1900ms", "--", "sh", "-c", script];
    assert_eq!(run(&cluster, &job("sleep 60 &")).await.0, 0);
    assert_eq!(run(&cluster, &job("false")).await.0, 0);
}

#[tokio::test]
async fn loss_during_the_grace_period_ends_all_processes_in_time() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let mut holder = Holder::start(&cluster, "run job --grace 100s", "sh", "timeout 100 sh work; exit").await;
    holder.signal(Signal::TERM);
    server.type_in::<()>("ACL SETUSER default -pexpire").await;
    until_within(PROMPT * 2, "the lock expires", async || server.value("redlock:job").await.is_none()).await;
    assert!(!holder.runs("worker"));
    assert_eq!(holder.exit_code().await, Some(124));
}

#[tokio::test]
async fn forward_to_program_spares_the_tasks_of_a_pool() {
    const POOL: &str =
        "for s in HUP USR1 TERM; do trap \": >got-$s\" $s; done; sh work & until wait; do :; done";
    let cluster = Cluster::start(1).await;
    let mut holder = Holder::start(&cluster, "run job --forward-to program", "sh", POOL).await;
    for (signal, file) in [(Signal::HUP, "got-HUP"), (Signal::USR1, "got-USR1"), (Signal::TERM, "got-TERM")] {
        holder.signal(signal);
        until(file, async || holder.has(file)).await;
    }
    holder.let_worker_finish();
    assert_eq!(holder.exit_code().await, Some(0));
    assert!(holder.has("finished") && !holder.has("term"));
}

#[tokio::test]
async fn step_that_cleans_up_after_term_is_not_signalled() {
    let cluster = Cluster::start(1).await;
    let script = "trap 'timeout 60 sleep 1 && exit 7' TERM; : >worker; read _";
    let mut holder = Holder::start(&cluster, "run job", "sh", script).await;
    holder.signal(Signal::TERM);
    assert_eq!(holder.exit_code().await, Some(7));
}

/// One process is left from an earlier command with the same id. The id of another command begins with ours.
#[tokio::test]
async fn foreign_processes_with_a_similar_variable_are_spared() {
    let cluster = Cluster::start(1).await;
    let earlier = cluster.redlock().await.mutex("job").await.expect("free");
    let mut command = redlock(&cluster);
    command.args(["run", "job", "--", "sh", "-c", "echo $$; exec sleep 60"]).stdout(Stdio::piped());
    let mut command = command.spawn().expect("started");
    let start = |pids: String| {
        Command::new("sleep").arg("60").env("REDLOCK_PIDS", pids).process_group(0).spawn().expect("started")
    };
    let older = start(command.id().to_string());
    // Start times have a resolution of 10 ms.
    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    drop(earlier);
    super::group_of_program(&mut command).await;
    let similar = start(format!("{}0", command.id()));
    kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
    output_of(command).await;
    for mut foreign in [older, similar] {
        assert_eq!(foreign.try_wait().expect("our child"), None);
        foreign.kill().expect("our child");
        foreign.wait().expect("our child");
    }
}

/// Only a scan after the KILL for the script finds this step.
#[tokio::test]
async fn step_that_starts_after_term_is_killed_by_the_watchdog() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let script = "trap 'sleep 1; while [ -e work ]; do timeout 100 sh work; done' TERM; : >worker; read _";
    let holder = Holder::start(&cluster, "run job", "sh", script).await;
    holder.signal(Signal::KILL);
    until("the lock expires", async || server.value("redlock:job").await.is_none()).await;
    assert!(!std::fs::read(holder.folder.join("worker")).expect("a file").is_empty(), "no step has started");
    assert!(!holder.runs("worker"));
}

/// A second TERM, from the watchdog, would abort the clean-up.
#[tokio::test]
async fn failed_renewals_send_term_only_once() {
    let cluster = Cluster::start(1).await;
    let script = "trap 'echo TERM >>signals' TERM; : >worker; while [ -e work ]; do sleep 0.2; done";
    let mut holder = Holder::start(&cluster, "run job", "sh", script).await;
    cluster.servers[0].type_in::<()>("ACL SETUSER default -pexpire").await;
    assert_eq!(holder.exit_code().await, Some(124));
    assert_eq!(std::fs::read_to_string(holder.folder.join("signals")).expect("a file"), "TERM\n");
}

/// The script stops the command during the scan that follows TERM, as a busy machine would delay it.
#[tokio::test]
async fn slow_scan_causes_no_second_term() {
    let cluster = Cluster::start(1).await;
    let script = "trap 'kill -STOP $PPID; echo TERM >>signals' TERM; : >worker
        while [ -e work ]; do read _; done";
    let holder = Holder::start(&cluster, "run job", "sh", script).await;
    cluster.servers[0].type_in::<()>("ACL SETUSER default -pexpire").await;
    until_within(PROMPT * 2, "the watchdog kills the script", async || !holder.runs("first")).await;
    assert_eq!(std::fs::read_to_string(holder.folder.join("signals")).expect("a file"), "TERM\n");
}

/// The script kills the command before its scan has found the step.
#[tokio::test]
async fn step_gets_term_although_the_command_dies_while_it_forwards() {
    let cluster = Cluster::start(1).await;
    let script = "trap 'kill -KILL $PPID' TERM; timeout 100 sh work & read _";
    let holder = Holder::start(&cluster, "run job", "sh", script).await;
    holder.signal(Signal::TERM);
    until("the step gets TERM", async || holder.has("term")).await;
}
