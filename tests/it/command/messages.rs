//! Messages of the command name the cause, and what to write instead.

use std::io::{BufRead, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::clock::Clock;
use harness::process::{Directory, command_without_settings};
use harness::{Cluster, Server, promptly, until};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{bash, group_of_program, on_thread, output_of, redlock, run, servers_for_fenced_locks};

const NO_REPLICAS: &str = "CONFIG SET min-replicas-to-write 1 maxmemory 0";
const OUT_OF_MEMORY: &str = "CONFIG SET min-replicas-to-write 0 maxmemory 1";
const HEALTHY: &str = "CONFIG SET min-replicas-to-write 0 maxmemory 0";

#[tokio::test]
async fn extra_lengthy_standby_names_alternating_reasons_once_in_each_outage() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    server.type_in::<()>("SET redlock:a holder").await;
    server.type_in::<()>(NO_REPLICAS).await;
    let mut standby = tokio::process::Command::from(redlock(&cluster));
    standby.args(["run", "a", "--", "true"]).stderr(Stdio::piped()).kill_on_drop(true);
    let mut standby = standby.spawn().expect("started");
    let mut lines = BufReader::new(standby.stderr.take().expect("a pipe")).lines();
    let mut next_reason = async || {
        while let Some(line) = promptly(lines.next_line()).await.expect("UTF-8") {
            let reason = ["NOREPLICAS", "OOM"].into_iter().find(|reason| line.contains(reason));
            if line.contains("still waits") && reason.is_some() {
                assert!(reason != Some("OOM") || line.contains("raise maxmemory"), "{line}");
                return reason;
            }
        }
        None
    };
    assert_eq!(next_reason().await, Some("NOREPLICAS"));
    server.type_in::<()>(OUT_OF_MEMORY).await;
    assert_eq!(next_reason().await, Some("OOM"));
    for state in [NO_REPLICAS, HEALTHY] {
        server.type_in::<()>(state).await;
        // The second diagnosis shows that the standby has handled the first.
        for _ in 0..2 {
            let before = server.calls("config|get").await;
            until("the next diagnosis", async || server.calls("config|get").await > before).await;
        }
    }
    // The second outage begins with the reason that was printed last.
    server.type_in::<()>(OUT_OF_MEMORY).await;
    assert_eq!(next_reason().await, Some("OOM"));
    server.type_in::<()>(HEALTHY).await;
    server.delete("redlock:a").await;
    assert_eq!(next_reason().await, None);
    assert!(promptly(standby.wait()).await.expect("our own child").success());
}

#[tokio::test]
async fn wrong_command_line_gets_advice_for_its_mistake() {
    const WAIT: &str = "--wait takes no time in 'redlock once'";
    let cluster = Cluster::start(1).await;
    for (line, advice, misleading) in [
        ("once a --slot 1 --remember forever --wait 30s -- true", WAIT, "before the program"),
        ("once --wait 30s a --slot 1 --remember forever -- true", WAIT, "before the program"),
        ("once a --slot 1 --remember forever --wait=30s -- true", WAIT, "before the program"),
        ("once a --slot 1 --remember forever --wait true", "before the program", WAIT),
        ("run once --wait 30s true", "before the program", WAIT),
        (
            "run a --max-ttl 30s -- true",
            "write max_ttl in the settings file, or REDLOCK_MAX_TTL",
            "--max-time",
        ),
        ("list --namespace=a", "REDLOCK_NAMESPACE", "unexpected"),
        ("once a --cron @daily UTC -- true", "one pair of quotes", "redlock run"),
        ("once a --cron @daily\tUTC true", "before the program", WAIT),
        ("once a --every 1h30m -- true", "write 90m for 1h30m", "before the program"),
        ("once a --every 2h --remember 1h -- true", "cannot be used with '--remember", "before the program"),
        ("once a --slot 1 --remember 999ms -- true", "'--remember <TIME>': must be at least 1s", "every"),
        ("status a --every 0", "'--every <TIME>': must be at least 1s", "0ns"),
        ("status a --slot=", "the slot is empty", "free"),
        ("status --slot 1", "required", "can grant"),
        ("status a --slot 1 --at-most 2", "cannot be used with", "permits"),
        ("run a --at-most 400 -- true", "'--at-most <N>': must be a number from 1 to 256", "permits"),
    ] {
        let (code, _, error) = run(&cluster, &line.split(' ').collect::<Vec<_>>()).await;
        assert!(code == 125 && error.contains(advice) && !error.contains(misleading), "{line}: {error}");
    }
}

#[test]
fn last_message_reaches_a_slow_reader() {
    const DELAY: Duration = Duration::from_millis(600);
    for line in ["run a --max-ttl 30s -- true", "--config no-such-file status"] {
        let (mut reader, mut writer) = UnixStream::pair().expect("sockets");
        writer.set_nonblocking(true).expect("an option");
        while writer.write(&[b' '; 4096]).is_ok() {}
        writer.set_nonblocking(false).expect("an option");
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
        let mut child = command.args(line.split(' ')).stderr(OwnedFd::from(writer)).spawn().expect("started");
        drop(command);
        std::thread::sleep(DELAY);
        let mut error = String::new();
        reader.read_to_string(&mut error).expect("text");
        assert_eq!(child.wait().expect("it ends").code(), Some(125));
        assert!(error.trim().starts_with("redlock: "), "{line}: {}", error.trim());
    }
}

#[tokio::test]
async fn kinds_with_the_same_name_are_different_locks_as_the_help_says() {
    let cluster = Cluster::start(1).await;
    for arguments in [&["--help"][..], &["run", "--help"], &["once", "--help"]] {
        let (_, help, _) = run(&cluster, arguments).await;
        assert!(help.contains("'run x', 'run x --at-most 1' and 'once x' are different locks"), "{help}");
    }
    let line = r#"redlock run x -- "${c[@]}" run x --at-most 1 -- "${c[@]}" once x --slot SLOT --remember forever -- "${c[@]}" list"#;
    let (_, table, error) = bash(&cluster, line).await;
    let names: Vec<_> = table.lines().skip(1).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, ["once:x:SLOT", "semaphore:x:1", "x"], "{error}");
}

#[tokio::test]
async fn lost_lock_is_called_deleted_only_if_it_was() {
    for (is_deleted, cause) in [(true, "it was deleted"), (false, "it was not renewed in time")] {
        let mut cluster = Cluster::start(1).await;
        let mut command = tokio::process::Command::from(redlock(&cluster));
        command.args(["run", "a", "--", "sh", "-c", "echo started; exec sleep 600"]).kill_on_drop(true);
        let mut command = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started");
        let mut output = BufReader::new(command.stdout.take().expect("a pipe")).lines();
        promptly(output.next_line()).await.expect("UTF-8").expect("the program runs");
        if is_deleted {
            cluster.delete("redlock:a").await;
        } else {
            cluster.servers[0].kill();
        }
        let ended = promptly(command.wait_with_output()).await.expect("started");
        let error = String::from_utf8(ended.stderr).expect("UTF-8");
        assert!(error.contains("the lock of a was lost") && error.contains(cause), "{error}");
    }
}

/// The clock of the server stands still, so each command waits for its vote.
#[tokio::test]
async fn verbose_command_opens_no_further_connection() {
    let clock = Clock::stopped().expect("a clock");
    let cluster = Cluster { servers: vec![Server::start_with_clock(&clock).await] };
    let connections = async |arguments: &[&str]| {
        cluster.servers[0].type_in::<()>("CONFIG RESETSTAT").await;
        assert_eq!(run(&cluster, arguments).await.0, 0);
        let stats: redis::InfoDict = cluster.servers[0].type_in("INFO stats").await;
        stats.get::<u64>("total_connections_received").expect("a counter")
    };
    // A stall of the machine can add a connection.
    until("as many connections with -v as without", async || {
        connections(&["run", "a", "-v", "--", "true"]).await == connections(&["run", "a", "--", "true"]).await
    })
    .await;
}

#[tokio::test]
async fn missing_info_permission_is_named_as_the_cause() {
    let cluster = Cluster::start(1).await;
    cluster.servers[0].type_in::<()>("ACL SETUSER default -info").await;
    let (code, _, error) = run(&cluster, &["run", "a", "--fenced", "-n", "--", "true"]).await;
    assert!(error.contains("the lock cannot be acquired, and trying again does not help"), "{error}");
    assert!(code == 125 && error.contains("INFO is forbidden"), "{error}");
}

#[tokio::test]
async fn json_escapes_what_could_control_a_terminal() {
    const TEXT: &str = "a\u{7f}\u{9b}2J\u{202e}\u{2028}\u{3164}\u{e0041}\"\\";
    let cluster = Cluster::start(1).await;
    until("the new server can vote", async || run(&cluster, &["list"]).await.0 == 0).await;
    let client = cluster.builder().holder(TEXT).connect().await.expect("a node");
    let _guards = (client.mutex(TEXT).await.expect("free"), client.semaphore(TEXT, 1).await.expect("free"));
    for (arguments, field) in [
        (&["list", "a", "--json"][..], "/locks/0/name"),
        (&["status", TEXT, "--json"], "/holder"),
        (&["status", TEXT, "--at-most", "1", "--json"], "/0/holder"),
    ] {
        let (_, output, _) = run(&cluster, arguments).await;
        assert!(output.trim_end().chars().all(|letter| matches!(letter, ' '..='~')), "{output:?}");
        let json: Value = serde_json::from_str(&output).expect("JSON");
        assert_eq!(json.pointer(field), Some(&TEXT.into()), "{output}");
    }
}

#[tokio::test]
async fn memory_address_is_refused_by_each_verb() {
    for line in [
        "run a --if-unreachable run -- echo ran",
        "once a --slot 1 --remember forever -- echo ran",
        "status",
        "list",
    ] {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.args(line.split(' ')).env("REDLOCK_NODES", "memory://");
        let output = promptly(command.output()).await.expect("started");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("cannot use memory://") && output.stdout.is_empty(), "{line}: {error}");
        assert_eq!(output.status.code(), Some(125), "{line}");
    }
}

#[tokio::test]
async fn invalid_nodes_are_named_with_their_file_or_variable() {
    let directory = Directory::new();
    let file = directory.path().join("locks.toml");
    let refusal = async |command: &mut tokio::process::Command| {
        let output = promptly(command.output()).await.expect("started");
        assert_eq!(output.status.code(), Some(125), "{output:?}");
        String::from_utf8(output.stderr).expect("UTF-8")
    };
    for line in
        ["run a --if-unreachable run -- true", "once a --slot 1 --remember forever -- true", "status", "list"]
    {
        let command =
            || tokio::process::Command::from(command_without_settings(env!("CARGO_BIN_EXE_redlock")));
        for (text, expected) in [
            ("", r#"nodes is "", but must be at least 1 node"#),
            ("nodes = []", r#"nodes is "", but must be at least 1 node"#),
            ("nodes = '${REDIS_URL}'", r#"nodes is "***""#),
            ("nodes = ['127.0.0.1:1', '${REDIS_URL}', '127.0.0.1:3']", r#"node 2 of 3: nodes is "***""#),
            ("nodes = ['127.0.0.1:1', { database = 2 }]", "node 2 of 2: the address of a node is missing"),
        ] {
            std::fs::write(&file, text).expect("a writable directory");
            let error = refusal(command().arg("--config").arg(&file).args(line.split(' '))).await;
            assert!(
                error.starts_with(&format!("redlock: {}: {expected}", file.display())),
                "{line}: {error}"
            );
        }
        let nodes = "127.0.0.1:1,${REDIS_URL},127.0.0.1:3";
        let error = refusal(command().env("REDLOCK_NODES", nodes).args(line.split(' '))).await;
        assert!(error.starts_with(r#"redlock: node 2 of 3: REDLOCK_NODES is "***""#), "{line}: {error}");
    }
}

#[tokio::test]
async fn remembered_slot_is_skipped_in_silence_and_keeps_its_time() {
    let cluster = Cluster::start(1).await;
    let line = ["once", "a", "--slot", "1", "--remember", "1h", "--", "echo", "ran"];
    assert_eq!(run(&cluster, &line).await, (0, "ran\n".to_owned(), String::new()));
    assert_eq!(run(&cluster, &line).await, (0, String::new(), String::new()));
    let left = cluster.servers[0].expiry("redlock#done:a:1").await.expect("recorded");
    assert!((1_800..=3_600).contains(&left.as_secs()), "{left:?}");
}

#[tokio::test]
async fn verbose_command_says_why_it_waits_for_a_restarted_server() {
    let cluster = Cluster::start_new(1, &[]).await;
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", cluster.addresses().join(","));
    command.env("REDLOCK_TTL", "100s").env("REDLOCK_MAX_TTL", "100s");
    command.args(["run", "a", "-v", "--", "true"]).stderr(Stdio::piped());
    let mut command = tokio::process::Command::from(command).kill_on_drop(true).spawn().expect("started");
    let mut messages = BufReader::new(command.stderr.take().expect("a pipe")).lines();
    let line = promptly(messages.next_line()).await.expect("UTF-8").expect("a message");
    assert!(line.contains("no lock is available for the next"), "{line}");
    assert!(line.contains("started"), "{line}");
}

/// Locks work, because the other two addresses are a majority. But no server may fail.
#[tokio::test]
async fn server_that_is_listed_twice_is_reported() {
    let cluster = Cluster::start(2).await;
    let addresses = cluster.addresses();
    let nodes =
        format!("{},{},{}", addresses[0], addresses[1], addresses[1].replace("127.0.0.1", "localhost"));
    for arguments in [
        &["run", "a", "--", "true"][..],
        &["once", "a", "--slot", "1", "--remember", "forever", "--", "true"],
        &["status"],
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.args(arguments).env("REDLOCK_NODES", &nodes);
        let ended = on_thread(move || command.output()).await;
        let ended = ended.expect("started");
        let text = String::from_utf8([ended.stdout, ended.stderr].concat()).expect("UTF-8");
        assert!(ended.status.success() && text.contains("is the same server as"), "{arguments:?}: {text}");
    }
}

#[tokio::test]
async fn warning_about_a_listed_replica_is_one_cause_and_one_advice() {
    let cluster = Cluster::start(3).await;
    cluster.servers[2].type_in::<()>("REPLICAOF 127.0.0.1 1").await;
    // The program runs until its input is closed, so the warning cannot come too late.
    let mut command = tokio::process::Command::from(redlock(&cluster));
    command.args(["run", "a", "--", "cat"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut command = command.kill_on_drop(true).spawn().expect("started");
    let mut messages = BufReader::new(command.stderr.take().expect("a pipe")).lines();
    let replica = format!("redlock: {}: ", cluster.addresses()[2]);
    let warning = loop {
        let line = promptly(messages.next_line()).await.expect("UTF-8").expect("a message");
        if let Some(warning) = line.strip_prefix(&replica) {
            break warning.to_owned();
        }
    };
    let parts: Vec<_> = warning.split(": ").collect();
    assert!(
        matches!(parts[..], [cause, "correct the list of nodes"] if cause.starts_with("is a replica")),
        "{warning}"
    );
}

#[tokio::test]
async fn missing_password_names_a_variable_that_works() {
    let server = Server::start_with(&["--requirepass", "secret"]).await;
    let list = async |variable: &str, value: &std::ffi::OsStr| {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.arg("list").env("REDLOCK_NODES", server.address()).env(variable, value);
        let output = promptly(command.output()).await.expect("started");
        (output.status.success(), String::from_utf8(output.stderr).expect("UTF-8"))
    };
    // A natural guess, but no setting.
    let (has_worked, error) = list("REDLOCK_PASSWORD", "secret".as_ref()).await;
    assert!(!has_worked && error.contains("a password is required"), "{error}");

    let advised = error.split(' ').find(|word| word.starts_with("REDLOCK_")).expect(&error);
    let file = server.directory().join("password");
    std::fs::write(&file, "secret").expect("a file");
    let (has_worked, error) = list(advised, file.as_ref()).await;
    assert!(has_worked, "{advised}: {error}");
}

#[tokio::test]
async fn waiting_command_names_the_server_that_refuses_locks() {
    let cluster = Cluster::start(1).await;
    cluster.servers[0].type_in::<()>("CONFIG SET maxmemory 1").await;
    let mut command = redlock(&cluster);
    command.args(["run", "job", "--", "true"]).stdin(Stdio::null()).stderr(Stdio::piped());
    let mut command = command.spawn().expect("started");
    let mut errors = std::io::BufReader::new(command.stderr.take().expect("piped")).lines();
    let expected = format!("{} refused (OOM", cluster.addresses()[0]);
    let told =
        on_thread(move || errors.find(|line| line.as_ref().is_ok_and(|line| line.contains(&expected))));
    assert!(told.await.is_some());
    cluster.servers[0].type_in::<()>("CONFIG SET maxmemory 0").await;
    let ended = on_thread(move || command.wait()).await;
    assert!(ended.expect("an exit code").success(), "the lock is free again");
}

#[tokio::test]
async fn failed_release_gives_one_warning_and_keeps_the_exit_code() {
    let kinds = [
        "run a",
        "run a --fenced",
        "run a --at-most 2",
        "run a --read",
        "run a --write",
        "once a --slot 1 --remember forever --no-overlap",
    ];
    futures::future::join_all(kinds.map(async |kind| {
        let cluster = servers_for_fenced_locks(1).await;
        let mut command = redlock(&cluster);
        command.args(kind.split(' ')).args(["--ttl", "20s", "--", "sh", "-c", "echo $$; read _; exit 7"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut command = command.spawn().expect("started");
        group_of_program(&mut command).await;
        cluster.servers[0].pause_writes(Duration::from_secs(60)).await;
        let output = output_of(command).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(7), "{kind}: {error}");
        assert_eq!(error.matches("the release of a was not confirmed").count(), 1, "{kind}: {error}");
    }))
    .await;
}
