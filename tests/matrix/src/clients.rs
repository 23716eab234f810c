//! Controls the process with the [load](crate::load), or one with [holds](crate::holds).

use std::process::Stdio;
use std::time::{Duration, Instant};

use harness::soon;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::sleep;

/// The limit of each wait. The longest one is a failover with Sentinel, which takes 30 s and can need several elections.
const LIMIT: Duration = Duration::from_secs(240);

/// Slower than in the harness: each question to a server is a connection, which counts towards the bounds.
const POLL: Duration = Duration::from_millis(500);

/// Waits until a condition is true.
pub(crate) async fn wait_for(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    wait_until_empty(what, async || if holds().await { "" } else { "still waiting" }.to_owned()).await;
}

/// Polls until nothing is missing.
pub(crate) async fn wait_until_empty(what: &str, mut missing: impl AsyncFnMut() -> String) {
    let started = Instant::now();
    loop {
        let missing = missing().await;
        if missing.is_empty() {
            return;
        }
        assert!(started.elapsed() < LIMIT, "no {what} within {LIMIT:?}: {missing}");
        sleep(POLL).await;
    }
}

pub(crate) struct Clients {
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl Clients {
    pub(crate) fn start(arguments: &[&str]) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().expect("this program starts");
        let (input, output) = (process.stdin.take().expect("a pipe"), process.stdout.take().expect("a pipe"));
        Clients { input, output: BufReader::new(output).lines(), _process: process }
    }

    pub(crate) async fn ask(&mut self, command: &str) -> String {
        self.input.write_all(format!("{command}\n").as_bytes()).await.expect("the load runs");
        soon(LIMIT, self.output.next_line()).await.expect("UTF-8").expect("the load runs")
    }

    pub(crate) async fn tell(&mut self, command: &str) {
        assert_eq!(self.ask(command).await, "", "{command}");
    }

    /// Repeats a command until it has nothing to report.
    pub(crate) async fn repeat(&mut self, command: &str, what: &str) {
        wait_until_empty(what, async || {
            let (answer, violations) = (self.ask(command).await, self.ask("violations").await);
            assert!(violations.is_empty(), "{violations}");
            answer
        })
        .await;
    }

    /// Waits until each client has had a new turn with each of its locks, and the holder has all of its own.
    pub(crate) async fn progress(&mut self, when: &str) {
        self.tell("reset").await;
        self.repeat("lacking", &format!("progress {when}")).await;
    }

    /// Waits for progress once all clients have noticed an event. Until then, they can take turns on a former master.
    pub(crate) async fn recovery(&mut self, when: &str) {
        sleep(Duration::from_secs(3)).await;
        self.progress(when).await;
    }
}
