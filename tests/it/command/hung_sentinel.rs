//! `run` and `once` while one of three Sentinels hangs. Only `status` may wait long for it, because it counts
//! the spares.
//!
//! With that wait, no call could pass these tests. So they repeat a call that a busy machine has delayed.

use std::time::{Duration, Instant};

use harness::sentinels::Watched;
use harness::{PROMPT, promptly, until};
use tokio::process::Command;

/// How long `status` waits for a silent Sentinel.
const LONG_WAIT: Duration = Duration::from_secs(2);

async fn with_a_hung_sentinel() -> Watched {
    let watched = Watched::start(3, PROMPT * 4).await;
    watched.sentinels[2].process.stop();
    watched
}

fn command(watched: &Watched, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", watched.address()).args(arguments.split(' ')).kill_on_drop(true);
    command
}

/// Runs a command that must succeed, and returns its messages.
async fn messages(mut command: Command) -> String {
    let output = promptly(command.output()).await.expect("started");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).expect("UTF-8")
}

#[tokio::test]
async fn short_call_does_not_wait_for_a_hung_sentinel() {
    let watched = with_a_hung_sentinel().await;
    for arguments in ["run job -- true", "once job --slot 1 --remember forever -- true"] {
        until(&format!("a quick call of `{arguments}`"), async || {
            let start = Instant::now();
            messages(command(&watched, arguments)).await;
            start.elapsed() < LONG_WAIT
        })
        .await;
    }
}

#[tokio::test]
async fn extra_lengthy_verbose_run_explains_the_wait_for_a_restarted_master() {
    let mut watched = with_a_hung_sentinel().await;
    until("an explained wait", async || {
        watched.master.restart_empty().await;
        let has_aged = async || watched.master.info("server", "uptime_in_seconds").await != "0";
        until("the rest of the wait is shorter than that for a Sentinel", has_aged).await;
        messages(command(&watched, "run job -v -- true")).await.contains("Redis may have lost locks")
    })
    .await;
}

/// The command looks for the reason after 3 s, and gives up less than [`LONG_WAIT`] later.
#[tokio::test]
async fn long_wait_is_explained_before_the_command_gives_up() {
    let mut watched = with_a_hung_sentinel().await;
    watched.master.restart_empty().await;
    until("an explained wait", async || {
        let mut command = command(&watched, "run job --wait 4800ms -- true");
        command.env("REDLOCK_MAX_TTL", "100s");
        let output = promptly(command.output()).await.expect("started");
        String::from_utf8_lossy(&output.stderr).contains("still waits, because the server cannot grant locks")
    })
    .await;
}
