//! Operators find locks, jobs and permits by the name in their crontab.

use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use harness::clock::Clock;
use harness::{Cluster, promptly, until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{bash, redlock, run};
use crate::common::reserved_mutex;

/// A server that can vote, and refuses `SCAN`.
async fn server_without_scan() -> Cluster {
    let cluster = Cluster::start(1).await;
    until("the new server can vote", async || run(&cluster, &["list"]).await.0 == 0).await;
    cluster.servers[0].type_in::<()>("ACL SETUSER default -scan").await;
    cluster
}

/// Returns the line that ends with a command, and that command as a line for [`bash`], which adds `--config` itself.
fn advice<'a>(text: &'a str, start: &str) -> (&'a str, &'a str) {
    let line = text.lines().find(|line| line.contains(start)).unwrap_or_else(|| panic!("{start}: {text}"));
    let command = line.rfind("redlock ").and_then(|at| line[at..].split_once(" --config /"));
    (line, command.unwrap_or_else(|| panic!("no command for the same servers: {line}")).0)
}

#[tokio::test]
async fn name_in_the_crontab_leads_to_the_command_that_stops_the_program() {
    let cluster = server_without_scan().await;
    for (line, name, what) in [
        ("once db:import --slot 1 --remember forever --no-overlap", "db:import", "the job with --no-overlap"),
        ("once report --every 5m", "report", "the job in "),
        ("once backup --every 1d", "backup", "the job in "),
        ("once mail --every 1h", "once:mail", "the job in "),
        ("run exports --at-most 2", "exports", "a permit"),
        ("run beat", "redlock:beat", "the lock without the namespace"),
    ] {
        let mut command = tokio::process::Command::from(redlock(&cluster));
        command.args(line.split(' ')).args(["--", "sh", "-c", "echo started; exec sleep 600"]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut command = command.spawn().expect("started");
        let mut output = BufReader::new(command.stdout.take().expect("a pipe")).lines();
        promptly(output.next_line()).await.expect("UTF-8").expect("the program runs");

        // The status comes second, to show that nothing was deleted.
        let mut release = String::new();
        for arguments in [&["release", name, "--yes"][..], &["status", name]] {
            let (code, output, error) = run(&cluster, arguments).await;
            assert!(code == 0 && error.is_empty() && !output.contains("free"), "{line}: {output}{error}");
            let (found, advice) = advice(&output, what);
            assert!(found.contains(&format!("/{}. ", command.id().expect("it runs"))), "{found}");
            release = format!("{advice} --yes");
        }
        assert_eq!(bash(&cluster, &release).await.0, 0, "{release}");
        let ended = promptly(command.wait_with_output()).await.expect("started");
        assert_eq!(ended.status.code(), Some(124), "{release}");
    }
}

#[tokio::test]
async fn unescaped_name_of_a_done_job_leads_to_its_rerun() {
    let cluster = server_without_scan().await;
    for (job, slot) in [("db:backfill", "v42"), ("50%", "v42"), ("a%3Ab", "1"), ("app:db:seed", "12:30")] {
        let once = async || {
            run(&cluster, &["once", job, "--slot", slot, "--remember", "forever", "--", "echo", "ran"])
                .await
                .1
        };
        let typed = format!("once:{job}:{slot}");
        assert_eq!(once().await, "ran\n");
        for arguments in [&["release", &typed, "--yes"][..], &["status", &typed]] {
            let (code, output, error) = run(&cluster, arguments).await;
            assert!(code == 0 && error.is_empty(), "{typed}: {output}{error}");
            assert_eq!(once().await, "", "{arguments:?} has deleted a record that was not typed");
            let (_, release) = advice(&output, &format!("slot {slot} of the job {job}: done since"));
            assert_eq!(bash(&cluster, &format!("{release} --yes")).await.0, 0, "{release}");
            assert_eq!(once().await, "ran\n", "{release}");
        }
    }
}

#[tokio::test]
async fn unescaped_name_of_a_running_job_leads_to_its_status() {
    let cluster = server_without_scan().await;
    let client = cluster.builder().holder("anna").connect().await.expect("a node");
    for (job, lock) in [("db:backfill", "once:db%3Abackfill:7"), ("a:b:c d", "once:a%3Ab%3Ac d:7")] {
        let _guard = reserved_mutex(&client, lock).await.expect("free");
        let typed = format!("once:{job}");
        let (code, output, _) = run(&cluster, &["status", &typed]).await;
        assert!(code == 0 && output.starts_with("not done\nlock: free"), "{output}");
        let (_, status) =
            advice(&output, &format!("If you mean a job {job}, add its --cron, --every or --slot"));
        let (_, output, _) = bash(&cluster, &format!("{status} --slot 7")).await;
        assert!(output.contains("held by anna"), "{status}: {output}");
        let (_, json, _) = run(&cluster, &["status", &typed, "--json"]).await;
        assert!(serde_json::from_str::<Value>(&json).is_ok(), "{json}");
    }
    // These say where the name of the job ends.
    for arguments in
        ["status db --slot backfill", "status once:db:backfill --slot 7", "status once:db%3Abackfill:8"]
    {
        let (_, output, _) = run(&cluster, &arguments.split(' ').collect::<Vec<_>>()).await;
        assert!(output.starts_with("not done") && !output.contains("If you mean"), "{arguments}: {output}");
    }
}

/// Slot `db` of the job `backup` is typed like the job `backup:db`.
#[tokio::test]
async fn offer_to_delete_names_its_job_if_two_are_typed_alike() {
    let cluster = server_without_scan().await;
    let client = cluster.redlock().await;
    let jobs = [("backup", "once:backup"), ("backup:db", "once:backup%3Adb")];
    let _guards =
        join_all(jobs.map(async |(_, lock)| reserved_mutex(&client, lock).await.expect("free"))).await;
    assert_eq!(
        run(&cluster, &["once", "backup", "--slot", "db", "--remember", "forever", "--", "true"]).await.0,
        0
    );
    let (_, before_question, _) = run(&cluster, &["release", "once:backup:db"]).await;
    assert!(before_question.contains("once:backup:db is slot db of the job backup."), "{before_question}");
    // The first release deletes the record, and the second finds nothing.
    let release = ["release", "once:backup:db", "--yes"];
    for arguments in [&release[..], &release, &["status", "once:backup:db"]] {
        let (_, output, _) = run(&cluster, arguments).await;
        for (job, lock) in jobs {
            let (_, release) = advice(&output, &format!("the job {job} with --no-overlap: held by"));
            assert_eq!(release, format!("redlock release {lock}"));
        }
    }
}

#[tokio::test]
async fn status_finds_the_last_permit_and_the_gate_also_as_json() {
    let cluster = server_without_scan().await;
    let client = cluster.builder().holder("anna").connect().await.expect("a node");
    let _permit = reserved_mutex(&client, "semaphore:a:256").await.expect("free");
    let _writer = client.rwlock("b").write().await.expect("free");
    let status = async |name| {
        let (_, output, error) = run(&cluster, &["status", name, "--json"]).await;
        serde_json::from_str::<Value>(&output).unwrap_or_else(|_| panic!("{output}{error}"))
    };
    let (a, b) = (status("a").await, status("b").await);
    assert!(a["is_locked"] == false && a["gate"].is_null(), "{a}");
    assert!(a["related"][0]["lock"] == "semaphore:a:256" && a["related"][0]["holder"] == "anna", "{a}");
    assert!(b["gate"]["holder"] == "anna" && b["gate"]["metadata"] == "write", "{b}");
    assert_eq!(b["related"], json!([]));
}

#[tokio::test]
async fn status_with_the_options_of_a_job_shows_whether_it_has_run() {
    let (cluster, clock) = (server_without_scan().await, Clock::stopped().expect("a clock"));
    // Far from the end of both periods.
    clock.show(Duration::from_secs(7 * 86_400 * 3_000));
    let run = async |line: String| {
        let mut command = tokio::process::Command::from(redlock(&cluster));
        command.args(line.split(' ')).envs(clock.surroundings().variables).env("TZ", "AAA-12");
        let output = promptly(command.output()).await.expect("started");
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    for (job, seconds) in
        [("a:b --slot v42", None), ("c --every 7m", Some(420)), ("d --every 1d", Some(86_400))]
    {
        assert!(run(format!("status {job}")).await.starts_with("not done\nlock: free"), "{job}");
        let remember = if seconds.is_none() { " --remember forever" } else { "" };
        for _ in 0..2 {
            assert_eq!(run(format!("once {job}{remember} -- echo ran")).await, "ran\n", "{job}");
            assert!(run(format!("status {job} --json")).await.contains(r#""is_done":true"#), "{job}");
            let status = run(format!("status {job}")).await;
            assert!(status.starts_with("done since"), "{job}: {status}");
            assert_eq!(bash(&cluster, &format!("{} --yes", advice(&status, "again").1)).await.0, 0);
        }
        let Some(seconds) = seconds else { continue };
        run(format!("once {job} -- true")).await;
        clock.show(clock.now() + Duration::from_secs(seconds));
        let status = run(format!("status {job}")).await;
        assert!(status.starts_with("not done") && status.contains("previous period: done since"), "{status}");
    }
}

#[tokio::test]
async fn free_name_gets_a_hint_and_release_says_that_it_did_nothing() {
    let cluster = server_without_scan().await;
    for (verb, start) in [("status", "free\n"), ("release", "a: nothing to delete")] {
        let (code, output, _) = run(&cluster, &[verb, "a"]).await;
        assert!(code == 0 && output.starts_with(start), "{output}");
        assert_eq!(advice(&output, "add its --cron, --every or --slot").1, "redlock status a");
    }
    let (_, output, _) = run(&cluster, &["status", "once:50%"]).await;
    assert_eq!(advice(&output, "add its --cron, --every or --slot").1, "redlock status 50%");
}

#[tokio::test]
async fn forbidden_search_is_a_warning_and_keeps_the_exit_code() {
    let cluster = server_without_scan().await;
    cluster.servers[0].type_in::<()>("ACL SETUSER default resetkeys ~redlock:a ~redlock#*").await;
    let (code, output, error) = run(&cluster, &["status", "a"]).await;
    assert!(code == 0 && output.starts_with("free") && error.contains("may be missing"), "{output}{error}");
}

#[tokio::test]
async fn list_that_finds_nothing_names_a_command_that_finds_the_lock() {
    let cluster = Cluster::start(1).await;
    until("the new server can vote", async || run(&cluster, &["list"]).await.0 == 0).await;
    let client = cluster.redlock().await;
    let _guards = (
        client.mutex("invoices/42").await.expect("free"),
        client.semaphore("exports", 1).await.expect("free"),
        reserved_mutex(&client, "once:migrate:v42").await.expect("free"),
        reserved_mutex(&client, "once:db%3Aseed:v42").await.expect("free"),
    );
    for (prefix, hint, expected) in [
        ("invoices/*", "not a pattern", "redlock list invoices/"),
        ("*", "not a pattern", "redlock list"),
        ("redlock:invoices/4?", "the namespace", "redlock list invoices/4"),
        ("migrate", "a job with this name", "redlock list once:migrate:"),
        ("once:db:", "the job db:seed is running", "redlock list once:db%3A"),
        ("once:db:seed", "the job db:seed is running", "redlock list once:db%3Aseed"),
        ("once:db:seed:v4", "the job db:seed is running", "redlock list once:db%3Aseed:v4"),
        ("once:db:seed:v42", "slot v42 of the job db:seed", "redlock release once:db%3Aseed:v42"),
        ("42", "no name begins with 42", "redlock list"),
        ("exports", "a permit: held by", "redlock release semaphore:exports:1"),
    ] {
        let (code, output, error) = run(&cluster, &["list", prefix]).await;
        assert!(code == 0 && output.lines().count() == 1, "{prefix}: {output}");
        assert_eq!(advice(&error, hint).1, expected);
    }
    for arguments in [&["list", "invoices/"][..], &["list", "42", "--json"]] {
        assert_eq!(run(&cluster, arguments).await.2, "", "{arguments:?}");
    }
}
