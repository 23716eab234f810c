//! Servers that are down when a command with `--wait` starts.
//!
//! The command tries to connect for 10 s. If it then goes on, it prints [`STILL_WAITS`].

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::{join, join_all};
use harness::clock::Clock;
use harness::process::Directory;
use harness::proxy::{Direction, Proxy};
use harness::sentinels::Watched;
use harness::{Cluster, PROMPT, Server, promptly, soon, until};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr, Command};

use super::recipes::recipe;
use crate::common::{HOUR, reserved_mutex, secs};

const STILL_WAITS: &str = "still waits, because";

/// Waits for at most 30 s, which leaves a busy machine enough time to get the lock.
const JOB: &str = "once a --slot 1 --remember 1m --wait";

/// A command that has started.
struct Started {
    process: Child,
    messages: BufReader<ChildStderr>,
    at: Instant,
}

#[derive(Debug)]
struct Ended {
    code: i32,
    output: String,
    /// Those that the test has not read yet.
    messages: String,
    after: Duration,
}

impl Started {
    fn new(command: &mut Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let at = Instant::now();
        let mut process = command.spawn().expect("started");
        let messages = BufReader::new(process.stderr.take().expect("a pipe"));
        Started { process, messages, at }
    }

    /// Returns the next message that contains `text`.
    async fn says(&mut self, text: &str) -> String {
        let mut line = String::new();
        while !line.contains(text) {
            let last = std::mem::take(&mut line);
            let length = soon(PROMPT * 2, self.messages.read_line(&mut line)).await.expect("UTF-8");
            assert!(length > 0, "the command has ended without {text:?}: {last}");
        }
        line
    }

    /// Closes the input, and waits for the exit.
    async fn end(mut self) -> Ended {
        let output = soon(PROMPT * 3, self.process.wait_with_output()).await.expect("started");
        let after = self.at.elapsed();
        let mut messages = String::new();
        promptly(self.messages.read_to_string(&mut messages)).await.expect("UTF-8");
        let code = output.status.code().expect("an exit code");
        Ended { code, output: String::from_utf8(output.stdout).expect("UTF-8"), messages, after }
    }
}

impl Ended {
    #[track_caller]
    fn assert_ran(&self) {
        assert!(self.code == 0 && self.output == "ran\n", "{self:?}");
    }

    #[track_caller]
    fn assert_gave_up(&self, cause: &str) {
        let last = self.messages.lines().last().unwrap_or_default();
        assert!(self.code == 125 && self.output.is_empty() && last.contains(cause), "{self:?}");
    }
}

/// The program prints `ran`, unless `line` names another.
fn command(nodes: &str, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", nodes).args(line.split(' '));
    if !line.contains(" -- ") {
        command.args(["--", "echo", "ran"]);
    }
    command
}

fn start(nodes: &str, line: &str) -> Started {
    Started::new(&mut command(nodes, line))
}

/// Starts the command with this clock, in UTC.
fn start_at(clock: &Clock, nodes: &str, line: &str) -> Started {
    Started::new(command(nodes, line).envs(clock.surroundings().variables).env("TZ", "UTC"))
}

/// Stands still in the middle of an hour.
fn clock() -> Clock {
    let clock = Clock::stopped().expect("a clock");
    clock.show(secs(20_000 * 86_400 + 1_800));
    clock
}

/// Returns for how many seconds the command has said that it tries again.
fn announced(messages: &str) -> Option<Duration> {
    let (_, rest) = messages.split_once("tries again for ")?;
    rest.split_once("s\n")?.0.parse().ok().map(secs)
}

async fn dead_server() -> Server {
    let mut server = Server::start().await;
    server.kill();
    server
}

/// Closes each connection, until the test leads it to a server.
async fn closed_proxy() -> Proxy {
    Proxy::before(0).await
}

#[tokio::test]
async fn extra_lengthy_each_kind_of_lock_waits_for_a_late_server() {
    let mut server = dead_server().await;
    let kinds = ["a", "b --fenced", "c --at-most 2", "d --read", "e --write"];
    let mut commands = kinds.map(|kind| start(&server.address(), &format!("run {kind} --wait 1h")));
    join_all(commands.iter_mut().map(|command| command.says(STILL_WAITS))).await;
    server.restart_empty().await;
    for ended in join_all(commands.map(Started::end)).await {
        ended.assert_ran();
    }
}

#[tokio::test]
async fn extra_lengthy_command_without_servers_gives_up_when_its_time_is_over() {
    let (dead, mut hung, clock) = (dead_server().await, Server::start().await, clock());
    hung.pause();
    let lines = ["run a --wait 20s", "once a --every 40s --wait", "once a --slot 1 --remember 40s --wait -v"];
    let ends = |server: &Server| join_all(lines.map(|line| start_at(&clock, &server.address(), line).end()));
    let (refused, silent) = join(ends(&dead), ends(&hung)).await;
    for (ends, cause) in [(refused, "refused"), (silent, &*hung.address())] {
        for ended in ends {
            ended.assert_gave_up(cause);
            assert!((secs(19)..secs(40)).contains(&ended.after), "{ended:?}");
        }
    }
}

/// The job cannot look for its record without the lock. If it kept waiting, it would run when the record of
/// another machine has expired.
#[tokio::test]
async fn extra_lengthy_job_gives_up_on_a_late_server_that_refuses_writes() {
    join_all([("--min-replicas-to-write", "NOREPLICAS"), ("--maxmemory", "OOM")].map(
        async |(setting, cause)| {
            let mut server = dead_server().await;
            let mut job = start(&server.address(), JOB);
            job.says(STILL_WAITS).await;
            server.restart_empty_with(&[setting, "1"]).await;
            job.end().await.assert_gave_up(cause);
        },
    ))
    .await;
}

#[tokio::test]
async fn job_with_a_long_period_announces_five_minutes() {
    let server = dead_server().await;
    for slot in ["--slot 1 --remember forever", "--slot 1 --remember 1h", "--every 1d"] {
        let message = start(&server.address(), &format!("once a {slot} --wait -v")).says("tries again").await;
        assert!(announced(&message).is_some_and(|time| (secs(290)..=secs(300)).contains(&time)), "{message}");
    }
}

#[tokio::test]
async fn command_without_wait_or_login_gives_up_after_its_connects() {
    let (dead, locked) = (dead_server().await, Server::start_with(&["--requirepass", "new"]).await);
    let cases = [
        (&dead, "run a", "cannot reach"),
        (&dead, "once a --slot 1 --remember forever", "cannot reach"),
        (&locked, "run a --wait 1h", "a password is required"),
        (&locked, "once a --slot 1 --remember forever --wait", "a password is required"),
    ];
    join_all(cases.map(async |(server, line, cause)| {
        let ended = start(&server.address(), line).end().await;
        ended.assert_gave_up(cause);
        assert!(announced(&ended.messages).is_none_or(|time| time <= secs(10)), "{ended:?}");
        assert!((secs(9)..secs(20)).contains(&ended.after), "{ended:?}");
    }))
    .await;
}

#[tokio::test]
async fn extra_lengthy_if_unreachable_run_starts_the_program_after_the_connects() {
    let server = dead_server().await;
    let lines = [
        "run a --wait 1h --if-unreachable run",
        "once a --slot 1 --remember forever --wait --if-unreachable run",
    ];
    for ended in join_all(lines.map(|line| start(&server.address(), line).end())).await {
        ended.assert_ran();
    }
}

#[tokio::test]
async fn job_whose_period_ends_during_its_connects_gives_up() {
    let server = dead_server().await;
    join_all(["1h", "1d"].map(async |period| {
        let clock = clock();
        let mut job = start_at(&clock, &server.address(), &format!("once a --every {period} --wait -v"));
        job.says("tries again").await;
        clock.advance(24 * HOUR);
        job.end().await.assert_gave_up("the period has ended: cannot reach");
    }))
    .await;
}

/// The next period begins after the job has printed `message`, and before it reaches the server. Returns
/// whether the first period and the next one are done.
async fn periods_after_a_change_at(message: &str) -> [bool; 2] {
    let (server, proxy, clock) = (Server::start().await, closed_proxy().await, clock());
    let first = clock.now();
    let mut job = start_at(&clock, &proxy.address(), "once a --every 1d --wait -v");
    job.says(message).await;
    clock.advance(24 * HOUR);
    proxy.lead_to(server.port());
    job.end().await.assert_ran();
    let is_done = async |moment| {
        clock.show(moment);
        let mut status = Command::new(env!("CARGO_BIN_EXE_redlock"));
        status.args(["status", "a", "--every", "1d"]).envs(clock.surroundings().variables);
        let ended = Started::new(status.env("REDLOCK_NODES", server.address()).env("TZ", "UTC")).end().await;
        assert_eq!(ended.code, 0, "{ended:?}");
        ended.output.starts_with("done since")
    };
    [is_done(first).await, is_done(first + 24 * HOUR).await]
}

#[tokio::test]
async fn job_that_waits_for_a_late_server_keeps_its_period() {
    assert_eq!(periods_after_a_change_at(STILL_WAITS).await, [true, false]);
}

#[tokio::test]
async fn job_that_connects_late_keeps_its_period() {
    assert_eq!(periods_after_a_change_at("tries again").await, [true, false]);
}

/// Each of the first connects logs in, up to 40 times. In the job's 30 s, a longer loop would do so 120 times.
#[tokio::test]
async fn extra_lengthy_waiting_job_keeps_its_connection_to_a_healthy_server() {
    let mut cluster = Cluster::start(3).await;
    cluster.servers[1].kill();
    cluster.servers[2].kill();
    let server = &cluster.servers[0];
    let nodes = cluster.addresses().into_iter().map(|address| format!("redis://locks:secret@{address}"));
    start(&nodes.collect::<Vec<_>>().join(","), JOB).end().await.assert_gave_up("refused");
    let handshakes = server.calls("subscribe").await;
    assert!((1..60).contains(&handshakes), "{handshakes} handshakes");
}

#[tokio::test]
async fn extra_lengthy_job_that_waits_for_another_machine_outlasts_its_time() {
    let (cluster, proxy, dead) = (Cluster::start(1).await, closed_proxy().await, dead_server().await);
    let guard = reserved_mutex(&cluster.redlock().await, "once:a:1").await.expect("free");
    let mut job = start(&proxy.address(), JOB);
    job.says("tries again").await;
    // Its time ends a few seconds after that of the job.
    let witness = start(&dead.address(), JOB);
    job.says(STILL_WAITS).await;
    proxy.lead_to(cluster.servers[0].port());
    witness.end().await.assert_gave_up("refused");
    guard.release().await.expect("held");
    job.end().await.assert_ran();
}

#[tokio::test]
async fn extra_lengthy_running_program_outlasts_the_time_even_without_a_quorum() {
    let (server, proxy, dead) = (Server::start().await, closed_proxy().await, dead_server().await);
    // The lock survives the second outage.
    let mut job = command(&proxy.address(), &format!("{JOB} -v -- cat"));
    let mut job = Started::new(job.env("REDLOCK_MAX_TTL", "200s").env("REDLOCK_TTL", "200s"));
    job.says(STILL_WAITS).await;
    // Its time ends 10 s after that of the job.
    let witness = start(&dead.address(), JOB);
    proxy.lead_to(server.port());
    job.says("got the lock").await;
    proxy.hold(Direction::BOTH);
    witness.end().await.assert_gave_up("refused");
    proxy.release(Direction::BOTH);
    let ended = job.end().await;
    assert_eq!(ended.code, 0, "{ended:?}");
}

/// A job with `--at-most-once` that had its lock at the end of its time, but no quorum, and no reply to the
/// writing of its record. Its program has started afterwards, and runs until its input is closed.
struct RecordedAtItsLimit {
    job: Started,
    server: Server,
    _proxy: Proxy,
    /// When the lock was due to expire before the server returned.
    first_expiry: i64,
}

impl RecordedAtItsLimit {
    const EXPIRY: &str = "PEXPIRETIME redlock:once:a:1";

    async fn start(options: &str) -> Self {
        let (server, proxy, dead) = (Server::start().await, closed_proxy().await, dead_server().await);
        let mut job = command(&proxy.address(), &format!("{JOB} --at-most-once {options} -- sh -c"));
        // The lock survives the second outage.
        job.env("REDLOCK_MAX_TTL", "90s").env("REDLOCK_TTL", "90s");
        let mut job = Started::new(job.arg("echo the program runs >&2; cat; echo ran"));
        job.says(STILL_WAITS).await;
        // Its time ends 10 s after that of the job.
        let witness = start(&dead.address(), JOB);
        proxy.fail_after_request("\ndone:");
        proxy.lead_to(server.port());
        until("the record is written", async || server.value("redlock#done:a:1").await.is_some()).await;
        witness.end().await.assert_gave_up("refused");
        let first_expiry = server.type_in(Self::EXPIRY).await;
        proxy.lead_to(server.port());
        job.says("the program runs").await;
        RecordedAtItsLimit { job, server, _proxy: proxy, first_expiry }
    }
}

#[tokio::test]
async fn extra_lengthy_job_that_is_recorded_at_its_limit_runs_and_renews_its_lock() {
    join_all(["-v", "--no-overlap"].map(async |options| {
        let late = RecordedAtItsLimit::start(options).await;
        let expiry = async || late.server.type_in::<i64>(RecordedAtItsLimit::EXPIRY).await;
        until("a renewal", async || expiry().await > late.first_expiry).await;
        late.job.end().await.assert_ran();
        assert_eq!(late.server.type_in::<Vec<String>>("KEYS redlock:*").await, [""; 0], "{options}");
    }))
    .await;
}

#[tokio::test]
async fn extra_lengthy_job_that_is_recorded_at_its_limit_gets_signals() {
    let mut late = RecordedAtItsLimit::start("-v").await;
    let id = late.job.process.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it runs");
    kill_process(id, Signal::TERM).expect("it runs");
    late.job.says("the program was asked to stop").await;
    assert_eq!(late.job.end().await.code, 143);
    assert_eq!(late.server.value("redlock:once:a:1").await, None);
}

#[tokio::test]
async fn lengthy_job_that_is_recorded_at_its_limit_is_stopped_by_a_loss() {
    let mut late = RecordedAtItsLimit::start("-v").await;
    late.server.delete("redlock:once:a:1").await;
    late.job.says("was lost, so the program was stopped").await;
    let ended = late.job.end().await;
    assert!(ended.code == 124 && ended.output.is_empty(), "{ended:?}");
    assert!(!ended.messages.contains("did not start"), "{ended:?}");
}

/// Its time of 15 s is only for an outage at the start.
#[tokio::test]
async fn extra_lengthy_job_that_has_connected_outlasts_a_later_outage() {
    let (cluster, dead) = (Cluster::start(1).await, dead_server().await);
    let proxy = Proxy::before(cluster.servers[0].port()).await;
    let guard = reserved_mutex(&cluster.redlock().await, "once:a:1").await.expect("free");
    let job = start(&proxy.address(), "once a --slot 1 --remember 30s --wait");
    until("the job waits", async || cluster.servers[0].type_in("EXISTS redlock#wait:once:a:1").await).await;
    proxy.hold(Direction::BOTH);
    start(&dead.address(), "run a --wait 20s").end().await.assert_gave_up("refused");
    proxy.release(Direction::BOTH);
    guard.release().await.expect("held");
    job.end().await.assert_ran();
}

/// One Sentinel, because an election among several can end in a tie, which costs minutes.
#[tokio::test]
async fn extra_lengthy_recipe_of_a_backup_outlasts_an_earlier_crash_of_the_master() {
    let (mut watched, folder) = (Watched::start(1, secs(20)).await, Directory::new());
    for (program, work) in [("dump", "echo rows"), ("upload", "gzip -dc $1")] {
        let path = folder.path().join(program);
        std::fs::write(&path, format!("#!/bin/sh\n{work}\n")).expect("a file");
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).expect("our file");
    }
    let programs = Path::new(env!("CARGO_BIN_EXE_redlock")).parent().expect("a folder").display();
    let path = format!("{programs}:{}", std::env::var("PATH").expect("a PATH"));
    // In this zone, it is noon, so the day does not end during the test.
    let hour = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() / 3_600 % 24;
    let zone = format!("AAA{}", (hour + 12) % 24);
    let mut machine = Command::new("sh");
    machine.args(["-c", &recipe("redlock once backup")]).current_dir(folder.path());
    machine.env("PATH", path).env("TZ", zone).env("REDLOCK_NODES", watched.address());

    watched.master.kill();
    let machines = [(); 3].map(|()| Started::new(&mut machine));
    let ends = join_all(machines.map(Started::end)).await;
    assert!(ends.iter().all(|ended| ended.code == 0), "{ends:#?}");
    assert_eq!(ends.iter().map(|ended| &*ended.output).collect::<String>(), "rows\n");
}

#[tokio::test]
async fn commands_wait_out_a_demoted_master() {
    let server = Server::start().await;
    server.type_in::<()>("REPLICAOF 127.0.0.1 1").await;
    let lines = ["once a --every 1d --wait -v", "once b --every 1d -v", "run c -v"];
    let mut commands = lines.map(|line| start(&server.address(), line));
    for command in &mut commands {
        assert!(command.says("tries again").await.contains("is a replica"));
    }
    server.type_in::<()>("REPLICAOF NO ONE").await;
    for ended in join_all(commands.map(Started::end)).await {
        ended.assert_ran();
    }
}

#[tokio::test]
async fn extra_lengthy_job_waits_out_a_master_that_is_demoted_for_longer_than_its_connects() {
    let server = Server::start().await;
    server.type_in::<()>("REPLICAOF 127.0.0.1 1").await;
    let mut job = start(&server.address(), "once a --every 1d --wait");
    job.says(STILL_WAITS).await;
    server.type_in::<()>("REPLICAOF NO ONE").await;
    job.end().await.assert_ran();
}

#[tokio::test]
async fn demoted_master_starts_no_program_without_a_lock() {
    let server = Server::start().await;
    // The waiter sees no holder, and would run its program in an outage.
    server.type_in::<()>("CONFIG SET min-replicas-to-write 1").await;
    let mut waiter = start(&server.address(), "run a --wait 5s --if-unreachable run -v");
    waiter.says("a: free").await;
    server.type_in::<()>("REPLICAOF 127.0.0.1 1").await;
    let late = start(&server.address(), "run b --wait 2s --if-unreachable run");
    late.end().await.assert_gave_up("replica");
    waiter.end().await.assert_gave_up("a replica is no outage");
}

#[tokio::test]
async fn lengthy_blocked_job_warns_and_gives_up_without_running_unlocked() {
    let (server, mut dying) = (Server::start().await, Server::start().await);
    let line = "once a --every 1s --no-overlap --wait --if-unreachable run";
    for server in [&server, &dying] {
        server.type_in::<()>("SET redlock:once:a hung").await;
    }
    let mut jobs = [&server, &dying].map(|server| start(&server.address(), line));
    for job in &mut jobs {
        assert!(
            job.says("still waits at its next scheduled time").await.contains("another run has not ended")
        );
    }
    dying.kill();
    for ended in join_all(jobs.map(Started::end)).await {
        ended.assert_gave_up("blocked until its third scheduled time");
        assert!(ended.after >= secs(30) && !ended.messages.contains("next scheduled time"), "{ended:?}");
    }
}
