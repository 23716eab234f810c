//! `redlock status` and `release`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Output, Stdio};

use futures::future::join_all;
use harness::{Cluster, promptly};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

use super::{on_thread, output_of, redlock, run};
use crate::common::reserved_mutex;

#[tokio::test]
async fn finished_job_is_shown_and_runs_again_after_its_release() {
    const LOCK: &str = "once:db%3Ausers:v42";
    let cluster = Cluster::start(1).await;
    let job = ["once", "db:users", "--slot", "v42", "--remember", "forever", "--", "echo", "ran"];
    let (_, status, _) = run(&cluster, &["status", LOCK]).await;
    assert!(status.starts_with("not done\nlock: free"), "{status}");
    assert_eq!(run(&cluster, &job).await.1, "ran\n");
    let (_, output, error) = run(&cluster, &job).await;
    assert!(output.is_empty() && error.contains(&format!("redlock release {LOCK}")), "{output}{error}");
    let (_, status, _) = run(&cluster, &["status", LOCK]).await;
    assert!(status.starts_with("done since 20") && status.contains(" UTC by "), "{status}");
    let (_, json, _) = run(&cluster, &["status", LOCK, "--json"]).await;
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert!(json["is_done"] == true && json["is_locked"] == false, "{json}");
    assert!(json["done_since"].as_str().is_some_and(|time| time.ends_with('Z')), "{json}");

    let (code, _, error) = run(&cluster, &["release", LOCK]).await;
    assert!(code == 125 && error.contains("--yes"), "{error}");
    assert!(run(&cluster, &job).await.1.is_empty());
    let (code, output, _) = run(&cluster, &["release", LOCK, "--yes"]).await;
    assert!(code == 0 && output.contains("can run again"), "{output}");
    assert_eq!(run(&cluster, &job).await.1, "ran\n");

    // A record of data format 1 has neither a time nor a name.
    cluster.servers[0].set("redlock#done:old:1", "done").await;
    let (_, status, _) = run(&cluster, &["status", "once:old:1"]).await;
    assert!(status.starts_with("done\n"), "{status}");
    assert!(
        run(&cluster, &["once", "old", "--slot", "1", "--remember", "forever", "--", "echo", "ran"])
            .await
            .1
            .is_empty()
    );
}

#[tokio::test]
async fn status_shows_the_holder_of_each_permit() {
    let cluster = Cluster::start(1).await;
    let client = cluster.builder().holder("worker-1").connect().await.expect("a node");
    let guard = client.semaphore("exports", 2).acquire().await.expect("free");
    let status = ["status", "exports", "--at-most", "2"];
    let (code, output, _) = run(&cluster, &status).await;
    assert!(code == 0 && output.starts_with("1 of 2 permits are held\n"), "{output}");
    assert!(output.contains("held by worker-1; \"redlock:semaphore:exports:"), "{output}");
    let (_, json, _) = run(&cluster, &[&status[..], &["--json"]].concat()).await;
    let permits: Vec<serde_json::Value> = serde_json::from_str(&json).expect("a list");
    let held = permits.iter().find(|permit| permit["is_locked"] == true).expect("one is held");
    assert_eq!(held["holder"], "worker-1", "{json}");
    let lock = held["lock"].as_str().expect("the name of the lock");
    assert_eq!(run(&cluster, &["release", lock, "--yes"]).await.0, 0);
    promptly(guard.lost()).await;
}

#[tokio::test]
async fn release_deletes_a_lock_and_status_shows_its_holder() {
    let cluster = Cluster::start(1).await;
    let client = cluster.builder().holder("worker-1").connect().await.expect("a node");
    let guard = client.mutex("job").acquire().await.expect("free");
    let (code, output, _) = run(&cluster, &["status", "job"]).await;
    assert!(code == 0 && output.contains("worker-1"), "{output}");
    let (_, json, _) = run(&cluster, &["status", "job", "--json"]).await;
    assert!(json.contains(r#""holder":"worker-1","is_locked":true"#), "{json}");
    let (_, json, _) = run(&cluster, &["status", "--json"]).await;
    assert!(json.contains(r#""can_vote":true"#), "{json}");
    let status: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert!(
        status["voting"].is_u64() && status["majority"].is_u64() && status["findings"].is_array(),
        "{json}"
    );
    for field in ["address", "server", "problem", "master", "ready_in_ms"] {
        assert!(status["nodes"][0].get(field).is_some(), "{field}: {json}");
    }
    let (code, _, error) = run(&cluster, &["release", "job"]).await;
    assert!(code == 125 && error.contains("--yes") && guard.is_valid(), "{error}");
    assert_eq!(run(&cluster, &["release", "job", "--yes"]).await.0, 0);
    promptly(guard.lost()).await;
    let (code, output, _) = run(&cluster, &["release", "job", "--yes"]).await;
    assert!(code == 0 && !output.contains("deleted"), "{output}");
}

#[tokio::test]
async fn extra_lengthy_lock_is_shown_and_released_without_info() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let client = cluster.builder().holder("worker-1").connect().await.expect("a node");
    let guard = client.mutex("job").acquire().await.expect("free");
    let _permit = client.semaphore("exports", 2).acquire().await.expect("free");
    server.type_in::<()>("ACL SETUSER default -info").await;
    // Longer than `connect` waits.
    let settings = format!("nodes = {:?}\nmax_ttl = \"16s\"\n", server.address());
    std::fs::write(server.directory().join("redlock.toml"), settings).expect("a file");
    join_all(["list", "status job", "status exports --at-most 2"].map(async |line| {
        let (code, output, error) = run(&cluster, &line.split(' ').collect::<Vec<_>>()).await;
        assert!(code == 0 && output.contains("worker-1"), "{line}: {output}{error}");
        assert!(error.contains("waits ") && error.contains("INFO is forbidden"), "{line}: {error}");
    }))
    .await;
    let (code, _, error) = run(&cluster, &["release", "job", "--yes"]).await;
    assert!(code == 0 && error.is_empty(), "{error}");
    promptly(guard.lost()).await;
}

/// Runs `change` between the question of `redlock release` and its answer.
async fn release_during(cluster: &Cluster, name: &str, change: impl Future) -> Output {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    let mut keyboard = std::fs::File::from(openpt(flags).expect("a terminal"));
    unlockpt(&keyboard).expect("our terminal");
    let mut command = redlock(cluster);
    command.args(["release", name]).stdin(ioctl_tiocgptpeer(&keyboard, flags).expect("its other side"));
    let mut release = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started");
    let mut screen = BufReader::new(release.stdout.take().expect("a pipe"));
    let _screen = on_thread(move || screen.skip_until(b'?').map(|_| screen)).await.expect("the question");
    change.await;
    keyboard.write_all(b"y\n").expect("an open terminal");
    output_of(release).await
}

#[tokio::test]
async fn release_of_a_freed_lock_succeeds_and_deletes_the_record() {
    let cluster = Cluster::start(1).await;
    let job = ["once", "job", "--slot", "1", "--remember", "forever", "--", "echo", "ran"];
    assert_eq!(run(&cluster, &job).await.1, "ran\n");
    cluster.servers[0].set("redlock:once:job:1", "stuck").await;
    let output = release_during(&cluster, "once:job:1", cluster.delete("redlock:once:job:1")).await;
    assert!(output.status.success(), "{output:?}");
    assert_eq!(run(&cluster, &job).await.1, "ran\n");
}

#[tokio::test]
async fn release_of_a_freed_lock_succeeds_and_deletes_the_gate() {
    let cluster = Cluster::start(1).await;
    cluster.servers[0].set("redlock:rwlock:job", &format!("{:032x}:anna:write", 1)).await;
    cluster.servers[0].set("redlock:job", "stuck").await;
    let output = release_during(&cluster, "job", cluster.delete("redlock:job")).await;
    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster.servers[0].keys().await, [""; 0]);
}

#[tokio::test]
async fn release_spares_a_successor_that_came_during_the_question() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    server.set("redlock:job", "stuck").await;
    let output = release_during(&cluster, "job", server.set("redlock:job", "successor")).await;
    assert_eq!(server.value("redlock:job").await.as_deref(), Some("successor"));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("nothing is deleted"), "{error}");
}

#[tokio::test]
async fn release_of_a_slot_names_the_shared_lock_and_keeps_it() {
    let cluster = Cluster::start(1).await;
    let client = cluster.redlock().await;
    cluster.servers[0].set("redlock:once:import:may", "stuck").await;
    let shared = reserved_mutex(&client, "once:import").acquire().await.expect("free");
    let release = ["release", "once:import:may", "--yes"];
    for result in ["is deleted", "nothing to delete"] {
        let (code, output, _) = run(&cluster, &release).await;
        assert!(code == 0 && output.contains(result), "{output}");
        assert!(output.contains("skipped") && output.contains("redlock release once:import"), "{output}");
    }
    shared.release().await.expect("it was not deleted");
    let (code, output, _) = run(&cluster, &release).await;
    assert!(code == 0 && !output.contains("skipped"), "{output}");
}

#[tokio::test]
async fn release_of_a_slot_fails_if_a_server_may_have_its_record() {
    let mut cluster = Cluster::start(3).await;
    cluster.servers[2].kill();
    let (code, output, error) = run(&cluster, &["release", "once:backfill:v42", "--yes"]).await;
    assert!(code == 125 && !output.contains("nothing to delete"), "{output}{error}");
    assert!(
        error.contains("may have the record") && error.contains(&cluster.servers[2].address()),
        "{error}"
    );
    let _run =
        reserved_mutex(&cluster.redlock().await, "once:backfill:v43").acquire().await.expect("a quorum");
    let (code, output, error) = run(&cluster, &["release", "once:backfill:v43", "--yes"]).await;
    assert!(
        code == 0 && output.contains("is deleted") && error.contains("may have the record"),
        "{output}{error}"
    );
    for lock in ["backfill", "once:backfill"] {
        let (code, output, error) = run(&cluster, &["release", lock, "--yes"]).await;
        assert!(code == 0 && output.contains("nothing to delete"), "{output}{error}");
    }
}

#[tokio::test]
async fn release_with_a_slot_lets_only_that_slot_run_again() {
    let cluster = Cluster::start(1).await;
    let has_run = async |slot| {
        let line = ["once", "db:fill", "--slot", slot, "--remember", "forever", "--", "echo", "ran"];
        run(&cluster, &line).await.1 == "ran\n"
    };
    assert!(has_run("v:1").await && has_run("v2").await);
    let (code, output, _) = run(&cluster, &["release", "db:fill", "--slot", "v:1", "--yes"]).await;
    assert!(code == 0 && output.contains("can run again"), "{output}");
    assert!(has_run("v:1").await && !has_run("v2").await);
}
