//! The wait for a server that has just started.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::{join, join_all};
use harness::{FOREIGN, Server, promptly, soon, until};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{next_message, output_of};

/// Returns the exit code and all output. `on_terminal` puts the command under `script`.
async fn typed(server: &Server, arguments: &str, on_terminal: bool) -> (Option<i32>, String) {
    let line = format!(r#""$REDLOCK" {arguments}"#);
    let mut command = Command::new(if on_terminal { "script" } else { "sh" });
    if on_terminal {
        command.args(["--quiet", "--return", "/dev/null"]);
    }
    command.args(["-c", &line]).env("REDLOCK", env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", server.address()).stdin(Stdio::null());
    let output =
        output_of(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started")).await;
    (output.status.code(), String::from_utf8([output.stderr, output.stdout].concat()).expect("UTF-8"))
}

#[tokio::test]
async fn extra_lengthy_wait_for_a_new_server_is_explained_only_to_a_person() {
    // After the `SCAN` of `list`, `status` would find a ledger that is a few milliseconds too young.
    let (server, listed) = tokio::join!(Server::start_new(&[]), Server::start_new(&[]));
    let silent = [
        "run a -- echo ran",
        "run b -n -- echo ran",
        "run c -n --fenced -- echo ran",
        "run d --wait 25s -- echo ran",
        "once e --every 1h -- echo ran",
    ];
    let explained = [
        (&server, "run f -v -- true", false),
        (&server, "run g -- true", true),
        (&server, "status", true),
        (&listed, "list", true),
    ];
    let (silent_ends, explained_ends) =
        tokio::join!(join_all(silent.map(|arguments| typed(&server, arguments, false))), async {
            // `status` only reads. If it came first, its wait would end before that of the ledger.
            until("the ledger begins", async || server.type_in("EXISTS redlock#held").await).await;
            join_all(explained.map(|(server, arguments, on_terminal)| typed(server, arguments, on_terminal)))
                .await
        },);
    assert_eq!(silent_ends, vec![(Some(0), "ran\n".to_owned()); silent.len()]);
    for (code, text) in explained_ends {
        assert_eq!(
            (code, text.matches("For a test server, set restart_protection to off").count()),
            (Some(0), 1),
            "{text}"
        );
        assert!(!text.contains("still connecting"), "{text}");
    }
}

/// The first command after a flush begins the wait, however much later it comes.
#[tokio::test]
async fn time_limit_does_not_count_the_wait_for_a_flushed_server() {
    let server = Server::start().await;
    server.type_in::<()>("FLUSHDB").await;
    server.set("redlock:held", FOREIGN).await;
    let mut commands = ["free", "held"].map(|name| {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.env("REDLOCK_NODES", server.address()).env("REDLOCK_TTL", "6s").env("REDLOCK_MAX_TTL", "6s");
        command.args(["run", name, "--wait", "4s", "--", "true"]).kill_on_drop(true);
        command
    });
    let started = Instant::now();
    let [free, held] = commands.each_mut().map(|command| command.output());
    let (free, held) = promptly(join(free, held)).await;
    let (free, held) = (free.expect("started"), held.expect("started"));
    assert!(free.status.success() && free.stderr.is_empty(), "{free:?}");
    assert_eq!(held.status.code(), Some(75), "{held:?}");
    assert!(started.elapsed() > Duration::from_secs(6 + 2), "the limit is left for the holder");
}

/// Without the outage, the command would wait for 15 s.
#[tokio::test]
async fn time_limit_counts_an_outage_during_the_wait_for_a_new_server() {
    let mut server = Server::start_new(&[]).await;
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", server.address()).env("REDLOCK_MAX_TTL", "14s").stderr(Stdio::piped());
    let command = command.args(["run", "a", "-v", "--wait", "2s", "--", "true"]).kill_on_drop(true).spawn();
    let mut command = command.expect("started");
    let mut messages = BufReader::new(command.stderr.take().expect("a pipe")).lines();
    assert!(next_message(&mut messages).await.contains("Redis may have lost locks"));
    server.kill();
    let status = soon(Duration::from_secs(10), command.wait()).await.expect("started");
    assert_eq!(status.code(), Some(125));
}

#[tokio::test]
async fn off_skips_the_wait_with_one_warning() {
    let server = Server::start_new(&[]).await;
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", server.address()).env("REDLOCK_MAX_TTL", "1h");
    command.env("REDLOCK_RESTART_PROTECTION", "off").args(["run", "a", "-n", "--", "true"]);
    let ended = promptly(command.kill_on_drop(true).output()).await.expect("started");
    let messages = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success() && messages.lines().count() == 1, "{ended:?}");
    assert!(messages.contains("restart_protection is off"), "{messages}");
}

#[tokio::test]
async fn verbose_command_explains_a_wait_that_is_too_long_for_connect() {
    let server = Server::start_new(&[]).await;
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", server.address()).env("REDLOCK_MAX_TTL", "1h");
    let mut command =
        command.args(["run", "a", "-v", "--", "true"]).stderr(Stdio::piped()).kill_on_drop(true).spawn();
    let stderr = command.as_mut().expect("started").stderr.take().expect("a pipe");
    let message = next_message(&mut BufReader::new(stderr).lines()).await;
    assert!(
        message.contains("no lock is available for the next") && message.contains("started"),
        "{message}"
    );
}

/// The slots of `--every 1d` are named, and their records live longer than a day.
#[tokio::test]
async fn daily_job_needs_a_ledger_from_before_its_day_unless_that_is_clean() {
    let server = Server::start().await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let store_unclean = async |age: Duration| {
        server.type_in::<()>(&format!("HSET redlock#held clean 0 since {}", (now - age).as_micros())).await;
    };
    store_unclean(Duration::from_secs(30)).await;
    let (code, text) = typed(&server, "once a --every 1d -- echo ran", false).await;
    assert!(code == Some(125) && text.contains("bootstrap") && !text.ends_with("ran\n"), "{text}");
    let (_, text) = typed(&server, "status a --every 1d", false).await;
    assert!(text.contains("unknown: ") && text.contains("bootstrap") && !text.contains("not done"), "{text}");

    store_unclean(Duration::from_hours(26)).await;
    assert_eq!(typed(&server, "once a --every 1d -- echo ran", false).await, (Some(0), "ran\n".to_owned()));
}
