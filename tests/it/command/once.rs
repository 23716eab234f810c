//! `redlock once`: periods, slots, overlap and `--at-most-once`.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::future::join;
use harness::clock::Clock;
use harness::process::Directory;
use harness::proxy::Proxy;
use harness::size::sized;
use harness::{Cluster, PROMPT, promptly, soon, until};
use tokio::io::AsyncBufReadExt;

use super::{TTL, all_succeed, bash, on_thread, redlock, run};

/// In local time, a day can have 23 hours. A job that starts every midnight must not be skipped on the next day.
#[tokio::test]
async fn daily_job_runs_once_for_each_local_date() {
    let cluster = Cluster::start(1).await;
    // These two time zones never have the same date. To a late start, the second looks like an edit of the
    // schedule.
    for (zone, output) in [("AAA-12", "ran\n"), ("AAA-12", ""), ("AAA+12", "ran\n")] {
        let mut command = redlock(&cluster);
        command.env("TZ", zone).args([
            "once",
            "job",
            "--every",
            "1d",
            "--if-unknown",
            "run",
            "--",
            "echo",
            "ran",
        ]);
        let ended = on_thread(move || command.output()).await;
        assert_eq!(String::from_utf8_lossy(&ended.expect("started").stdout), output, "{zone}");
    }
}

#[tokio::test]
async fn unknown_time_zone_is_refused_if_the_slot_depends_on_it() {
    let cluster = Cluster::start(1).await;
    for (zone, arguments, errors) in [
        ("No/Where", "once a --every 1d -- true", 1),
        ("No/Where", "status a --every 1d", 1),
        ("No/Where", "status a", 0),
        ("No/Where", "once b --every 1h -- true", 0),
        ("No/Where", "once c --slot 1 --remember forever -- true", 0),
        ("AAA-12", "once d --every 1d -- true", 0),
        ("Etc/UTC", "once e --every 1d -- true", 0),
        ("", "once f --every 1d -- true", 0),
    ] {
        let mut command = redlock(&cluster);
        // This folder has no time zones.
        command.env("TZDIR", cluster.servers[0].directory()).env("TZ", zone).args(arguments.split(' '));
        let output = on_thread(move || command.output()).await.expect("started");
        assert_eq!(output.status.code(), Some(if errors == 0 { 0 } else { 125 }), "{output:?}");
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(said.matches(&format!("TZ is {zone}")).count(), errors, "{arguments}: {said}");
    }
}

/// Creates `localtime` in a folder, as a link to `zoneinfo/UTC`. That file has a zone that is `hours` ahead of UTC.
fn link_to_utc(folder: &Path, hours: i32) -> PathBuf {
    // TZif, version 1: no transition, one offset, and a name of four bytes.
    let counts = [0, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
    let zone = [&b"TZif"[..], &[0; 16], &counts, &(hours * 3_600).to_be_bytes(), b"\0\0AAA\0"].concat();
    std::fs::create_dir(folder.join("zoneinfo")).expect("a new folder");
    std::fs::write(folder.join("zoneinfo/UTC"), zone).expect("a new file");
    std::os::unix::fs::symlink("zoneinfo/UTC", folder.join("localtime")).expect("a new link");
    folder.join("localtime")
}

/// Runs a daily job. Returns the name of its lock if it has run, and the messages.
async fn daily_job(mut command: Command) -> (String, String) {
    command.args(["once", "job", "--every", "1d", "--", "printenv", "REDLOCK_NAME"]);
    let output = on_thread(move || command.output()).await.expect("started");
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    (text(output.stdout), text(output.stderr))
}

#[tokio::test]
async fn zone_file_with_another_offset_is_refused() {
    let cluster = Cluster::start(1).await;
    for (hours, prefix, runs) in [(14, ":", false), (14, "", false), (0, ":", true)] {
        let folder = Directory::new();
        let link = link_to_utc(folder.path(), hours);
        let mut command = redlock(&cluster);
        command.env("TZDIR", folder.path().join("zoneinfo"));
        command.env("TZ", format!("{prefix}{}", link.display()));
        let (lock, said) = daily_job(command).await;
        assert_eq!(!lock.is_empty(), runs, "{hours}: {lock}");
        assert_eq!(said.contains("has the offset +14"), hours != 0, "{said}");
    }
}

#[tokio::test]
async fn zone_file_that_differs_only_in_summer_is_refused_in_winter() {
    const NEW_YEAR: u32 = 20_089 * 86_400;
    let (cluster, clock, folder) =
        (Cluster::start(1).await, Clock::stopped().expect("a clock"), Directory::new());
    clock.show(Duration::from_secs(NEW_YEAR.into()));
    let link = link_to_utc(folder.path(), 0);
    // One transition, after 90 days, from the first offset to the second.
    let counts = [0, 0, 0, 1, 2, 4].map(u32::to_be_bytes).concat();
    let transition = [&(NEW_YEAR + 90 * 86_400).to_be_bytes()[..], &[1]].concat();
    let offsets = [&[0; 6][..], &3_600_u32.to_be_bytes(), &[1, 0]].concat();
    let zone = [&b"TZif"[..], &[0; 16], &counts, &transition, &offsets, b"AAA\0"].concat();
    std::fs::write(&link, zone).expect("a file");
    let mut command = redlock(&cluster);
    command.envs(clock.surroundings().variables).env("TZDIR", folder.path().join("zoneinfo")).env("TZ", link);
    let (lock, said) = daily_job(command).await;
    assert!(lock.is_empty() && said.contains("has the offset +01"), "{said}");
}

#[tokio::test]
#[ignore = "needs mount namespaces"]
async fn mounted_time_zone_is_refused_unless_tz_names_a_zone() {
    let cluster = Cluster::start(1).await;
    for (hours, zone, is_refused) in [
        (Some(14), None, true),
        (Some(14), Some("AAA-14"), false),
        (Some(14), Some("UTC"), false),
        (Some(14), Some(""), false),
        (Some(0), None, false),
        (None, None, false),
    ] {
        let etc = Directory::new();
        if let Some(hours) = hours {
            link_to_utc(etc.path(), hours);
        }
        let (mut container, command) = (Command::new("unshare"), redlock(&cluster));
        container.args(["--map-root-user", "--mount", "sh", "-c", r#"mount --bind "$0" /etc && exec "$@""#]);
        container.arg(etc.path()).arg(command.get_program()).args(command.get_args());
        container.env("TZDIR", "/etc/zoneinfo").env_remove("TZ").envs(zone.map(|zone| ("TZ", zone)));
        let (_, said) = daily_job(container).await;
        assert_eq!(said.contains("--every counts periods"), is_refused, "{hours:?} {zone:?}: {said}");
        assert_eq!(said.contains("/etc/localtime has the offset +14"), is_refused, "{said}");
    }
}

/// The run of another slot takes longer than its period.
#[tokio::test]
async fn job_without_overlap_is_skipped_while_an_earlier_run_continues() {
    let cluster = Cluster::start(1).await;
    let mut first = redlock(&cluster);
    first.args([
        "once",
        "report",
        "--slot",
        "1",
        "--remember",
        "forever",
        "--no-overlap",
        "--",
        "sh",
        "-c",
        "echo started; read _",
    ]);
    let mut first = first.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("started");
    let mut output = first.stdout.take().expect("a pipe");
    on_thread(move || output.read_exact(&mut [0; 8])).await.expect("a line");

    let second =
        ["once", "report", "--slot", "2", "--remember", "forever", "--no-overlap", "-v", "--", "echo", "ran"];
    let (code, output, error) = run(&cluster, &second).await;
    assert!(code == 0 && output.is_empty(), "{output}");
    assert!(error.contains("has not finished an earlier run"), "{error}");
    let (_, status, _) = run(&cluster, &["status", "once:report"]).await;
    assert!(status.starts_with("held by"), "{status}");
    // Without the option, both run.
    assert_eq!(
        run(&cluster, &["once", "report", "--slot", "3", "--remember", "forever", "--", "echo", "ran"])
            .await
            .1,
        "ran\n"
    );

    let mut third = redlock(&cluster);
    third.args([
        "once",
        "report",
        "--slot",
        "4",
        "--remember",
        "forever",
        "--no-overlap",
        "--wait",
        "-v",
        "--",
        "true",
    ]);
    let mut third = tokio::process::Command::from(third);
    let mut third = third.stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("started");
    let mut messages = tokio::io::BufReader::new(third.stderr.take().expect("a pipe")).lines();
    let line = super::next_message(&mut messages).await;
    assert!(line.contains("waits, because another machine is running the job: held by"), "{line}");

    // `wait` also closes the input, so that the first run ends.
    on_thread(move || first.wait()).await.expect("started");
    assert!(promptly(third.wait()).await.expect("started").success());
    assert_eq!(run(&cluster, &second).await.1, "ran\n");
}

#[tokio::test]
async fn skip_prints_one_line_from_the_third_period_behind_one_run() {
    let cluster = Cluster::start(1).await;
    let starts = [("1h", 3_600), ("1d", 86_400)].map(async |(every, seconds)| {
        let clock = Clock::stopped().expect("a clock");
        let start = |period: u64| {
            clock.show(Duration::from_secs(20_000 * 86_400 + period * seconds));
            let mut command = redlock(&cluster);
            command.envs(clock.surroundings().variables).env("TZ", "UTC");
            command.args(["once", every, "--every", every, "--ttl", "6s", "--no-overlap", "--"]);
            command.args(["sh", "-c", "echo started; read _"]);
            command
        };
        let mut hung = start(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("started");
        let mut output = hung.stdout.take().expect("a pipe");
        on_thread(move || output.read_exact(&mut [0; 8])).await.expect("a line");
        for (period, lines) in [(2, 0), (3, 1), (40, 1)] {
            let mut command = start(period);
            let skipped = on_thread(move || command.output()).await.expect("started");
            assert!(skipped.status.success() && skipped.stdout.is_empty(), "{skipped:?}");
            let said = String::from_utf8_lossy(&skipped.stderr);
            let warnings = said.matches("has blocked it for at least 3 periods").count();
            assert_eq!([said.lines().count(), warnings], [lines; 2], "{every}, {period}: {said}");
        }
        on_thread(move || hung.wait()).await.expect("started");
    });
    futures::future::join_all(starts).await;
}

/// Checks that the job `db:seed` is skipped, until the command in the last of these messages is typed.
async fn assert_names_its_rerun(cluster: &Cluster, messages: &str) {
    let last = messages.lines().last().unwrap_or_default();
    assert!(last.contains("the program did not start, but the job is recorded as done"), "{messages}");
    let (_, rerun) = last.split_once("To run it again: ").expect("a command");
    let job =
        ["once", "db:seed", "--slot", "1", "--remember", "forever", "--at-most-once", "--", "echo", "ran"];
    assert_eq!(run(cluster, &job).await.1, "");
    // `bash` adds this option itself.
    let release = rerun.split(" --config ").next().expect("a command");
    assert_eq!(bash(cluster, &format!("{release} --yes")).await.0, 0, "{rerun}");
    assert_eq!(run(cluster, &job).await.1, "ran\n", "{rerun}");
}

#[tokio::test]
async fn recorded_job_whose_program_cannot_start_names_its_rerun() {
    for (program, expected) in [("/missing", 127), ("/dev/null", 126)] {
        let cluster = Cluster::start(1).await;
        let (code, _, messages) =
            run(&cluster, &["once", "db:seed", "--slot", "1", "--remember", "forever", "--", program]).await;
        assert!(code == expected && !messages.contains("recorded"), "{code}: {messages}");
        let job =
            ["once", "db:seed", "--slot", "1", "--remember", "forever", "--at-most-once", "--", program];
        let (code, _, messages) = run(&cluster, &job).await;
        assert_eq!(code, expected, "{messages}");
        assert!(messages.contains("because of --at-most-once. To run it again: "), "{messages}");
        assert_names_its_rerun(&cluster, &messages).await;
    }
}

/// The server fails when it has the record, and returns within the margin, in which the lock is lost. The
/// command cannot tell this from a longer stall, in which another machine has recorded the job and run it.
#[tokio::test]
async fn lengthy_recorded_job_whose_lock_is_lost_before_the_start_advises_a_check_before_its_rerun() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let proxy = Proxy::before(server.port()).await;
    proxy.fail_after_request("\ndone:");
    let mut job = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    job.args([
        "once",
        "db:seed",
        "--slot",
        "1",
        "--remember",
        "forever",
        "--at-most-once",
        "--",
        "echo",
        "ran",
    ]);
    job.env("REDLOCK_NODES", proxy.address()).env("REDLOCK_MARGIN", "10s");
    job.env("REDLOCK_MAX_TTL", TTL).env("REDLOCK_TTL", TTL).kill_on_drop(true);
    let outage = async {
        until("the margin begins", async || {
            server.expiry("redlock:once:db%3Aseed:1").await.is_some_and(|left| left < Duration::from_secs(9))
        })
        .await;
        proxy.lead_to(server.port());
    };
    let (ended, ()) = join(soon(PROMPT * 2, job.output()), outage).await;
    let ended = ended.expect("started");
    assert!(ended.status.code() == Some(124) && ended.stdout.is_empty(), "{ended:?}");
    let messages = String::from_utf8_lossy(&ended.stderr);
    let check = "Another machine may have run it, so check the job's own output first. To run it again: ";
    assert!(messages.contains(check), "{messages}");
    assert_names_its_rerun(&cluster, &messages).await;
}

/// Twenty machines have the same line in their schedule, and half of their clocks are 25 s late. After half of the rounds, a node
/// loses its data.
/// Guarantee: One run of a job
#[tokio::test]
async fn one_of_twenty_processes_runs_each_slot() {
    const PERIOD: u64 = 300;
    let (right, late) = (Clock::stopped().expect("a clock"), Clock::stopped().expect("a clock"));
    let mut cluster = Cluster::start(3).await;
    let log = cluster.servers[1].directory().join("log");
    let (start, rounds) = (right.now().as_secs() / PERIOD, sized(4, 100));
    for round in 1..=rounds {
        if round == rounds / 2 {
            cluster.servers[0].restart_empty().await;
        }
        let begin = Duration::from_secs((start + round) * PERIOD);
        right.show(begin);
        late.show(begin - Duration::from_secs(25));
        let process = |clock: &Clock| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
            command
                .args(["once", "report", "--every", "5m", "--", "sh", "-c", "echo ran >> \"$0\""])
                .arg(&log);
            command.env("REDLOCK_NODES", cluster.addresses().join(","));
            command.envs(clock.surroundings().variables).spawn().expect("started")
        };
        all_succeed((0..10).flat_map(|_| [process(&right), process(&late)]).collect()).await;
        let runs = std::fs::read_to_string(&log).expect("a log").lines().count();
        assert_eq!(runs as u64, round, "runs after {round} rounds");
    }
}
