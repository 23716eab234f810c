//! The thread of a client never waits for the log subscriber, and its messages still arrive.

use std::fmt::Debug;
use std::future::pending;
use std::sync::{Arc, Mutex, RwLock};
use std::thread;

use harness::{SHORT_TTL, Server, over, promptly, renewed, until};
use redlock_quorum::{Redlock, RunError};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use crate::common::{acquired, connected, ms, run_in_own_process};

/// Writes a line for each event, and for each change of a span.
#[derive(Clone, Default)]
struct Log {
    lines: Arc<Mutex<Vec<String>>>,
    /// Like the lock of stdout: while the test holds it, only the test's thread can write.
    output: Arc<RwLock<()>>,
    is_slow: bool,
}

impl Log {
    fn write(&self, kind: &str, record: impl FnOnce(&mut Line)) {
        if thread::current().name().is_some_and(|name| name.starts_with("redlock")) {
            drop(self.output.read());
            if self.is_slow {
                thread::sleep(ms(2));
            }
        }
        let mut line = Line(kind.to_owned());
        record(&mut line);
        self.lines.lock().expect("no panic").push(line.0);
    }

    fn has(&self, parts: &[&str]) -> bool {
        self.lines.lock().expect("no panic").iter().any(|line| parts.iter().all(|part| line.contains(part)))
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "redlock_quorum"
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.write(span.metadata().name(), |line| span.record(line));
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, values: &Record<'_>) {
        self.write("record", |line| values.record(line));
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        self.write(event.metadata().level().as_str(), |line| event.record(line));
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}

    fn try_close(&self, _: Id) -> bool {
        self.write("close", |_| {});
        true
    }
}

struct Line(String);

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.0 += &format!(" {field}:str={value}");
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0 += &format!(" {field}={value:?}");
    }
}

#[test]
fn blocked_logger_stops_no_renewal_and_loses_no_field() {
    run_in_own_process(module_path!(), "helper_blocks_its_logger");
}

#[tokio::test]
#[ignore = "a child process of the previous test"]
#[expect(clippy::await_holding_lock, reason = "it blocks the logger")]
async fn helper_blocks_its_logger() {
    let (server, log) = (Server::start().await, Log::default());
    let subscriber = tracing::subscriber::set_default(log.clone());
    let redlock = connected(over([server.address()]).ttl(SHORT_TTL)).await;
    let (kept, deleted) = (acquired(redlock.mutex("kept")).await, acquired(redlock.mutex("deleted")).await);
    drop(subscriber);

    let output = log.output.write().expect("no panic");
    server.delete("redlock:deleted").await;
    promptly(deleted.lost()).await;
    drop(deleted);
    server.type_in::<()>("CLIENT KILL USER locks").await;
    renewed(&kept).await;
    renewed(&kept).await;
    assert!(kept.is_valid() && !log.has(&["lock lost"]));

    drop(output);
    let lines: [&[&str]; 4] = [
        &["DEBUG message=lock acquired key=\"redlock:kept\""],
        &["WARN message=lock lost", " key=\"redlock:deleted\" loss=KeysGone last_renewal="],
        &["record loss:str=keys_gone"],
        &["message=node", " node:str=127.0.0.1"],
    ];
    for parts in lines {
        until(&parts.concat(), async || log.has(parts)).await;
    }
}

#[test]
fn loss_is_logged_when_run_returns() {
    run_in_own_process(module_path!(), "helper_reads_its_log_after_each_loss");
}

/// The wait has a limit, which a busy machine can exceed. Without the wait, the slow logger is always late.
#[tokio::test]
#[ignore = "a child process of the previous test"]
async fn helper_reads_its_log_after_each_loss() {
    let log = Log { is_slow: true, ..Log::default() };
    let _subscriber = tracing::subscriber::set_default(log.clone());
    let redlock = Redlock::connect("memory://").await.expect("valid settings");
    let (mut number, mut in_a_row) = (0, 0);
    until("five losses in a row that are logged in time", async || {
        number += 1;
        let mutex = redlock.mutex(format!("job/{number}"));
        let result = mutex.run(async |_| {
            mutex.force_release().await.expect("an answer");
            pending::<()>().await;
        });
        assert!(matches!(promptly(result).await, Err(RunError::Lost(_))));
        in_a_row = if log.has(&["lock lost", &format!("job/{number}")]) { in_a_row + 1 } else { 0 };
        in_a_row == 5
    })
    .await;
}

#[cfg(feature = "blocking")]
#[test]
fn blocked_logger_stops_no_blocking_call_and_loses_no_span() {
    run_in_own_process(module_path!(), "helper_blocks_the_logger_of_a_blocking_client");
}

#[cfg(feature = "blocking")]
#[tokio::test]
#[ignore = "a child process of the previous test"]
async fn helper_blocks_the_logger_of_a_blocking_client() {
    let log = Log::default();
    let its_log = log.clone();
    let program = tokio::task::spawn_blocking(move || {
        let _subscriber = tracing::subscriber::set_default(its_log.clone());
        let redlock = redlock_quorum::blocking::Redlock::connect("memory://").expect("valid settings");
        let _output = its_log.output.write().expect("no panic");
        redlock.mutex("a").run(|_| ()).expect("free");
    });
    promptly(program).await.expect("no panic");
    for part in ["redlock.acquire key=\"redlock:a\"", "outcome:str=acquired", "redlock.hold", "close"] {
        until(part, async || log.has(&[part])).await;
    }
}
