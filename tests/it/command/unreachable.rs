//! Servers that cannot be reached, at the start or after they have shown a holder: `--if-unreachable` and `--nonblock`.

use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::future::{join, join_all};
use harness::rewriter::Rewriter;
use harness::{Cluster, LONG_TTL, PROMPT, soon, until};
use redlock_quorum::{AnyLock, Redlock};
use tokio::task::spawn_blocking;

use super::{on_thread, output_of, redlock, run, run_for};
use crate::common::reserved_mutex;

type Holder = fn(&Redlock) -> AnyLock;

/// The server dies while the command waits behind `holder`. Returns the exit code and the output.
async fn outage_behind(holder: Holder, ttl: Duration, options: &str) -> (Option<i32>, String) {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.builder().ttl(ttl).connect().await.expect("a node");
    let _guard = holder(&client).acquire().await.expect("free");
    let mut command = redlock(&cluster);
    command.args(["run", "a", "--wait", "12s", "-E", "7", "--if-unreachable", "run"]);
    command.args(options.split_whitespace()).args(["--", "echo", "ran"]).stdout(Stdio::piped());
    let command = command.spawn().expect("started");
    let server = &mut cluster.servers[0];
    // A waiter joins the wait list about once per second. The third time, it has read its first replies.
    server.type_in::<()>("CONFIG RESETSTAT").await;
    until("the command waits", async || server.calls("zadd").await >= 3).await;
    server.kill();
    let output = output_of(command).await;
    (output.status.code(), String::from_utf8(output.stdout).expect("UTF-8"))
}

#[tokio::test]
async fn outage_behind_a_valid_holder_is_a_conflict() {
    let kinds: [(Holder, &str); 5] = [
        (|client| client.mutex("a").into(), ""),
        (|client| client.semaphore("a", 1).into(), "--at-most 1"),
        (|client| client.rwlock("a").read().into(), "--write"),
        (|client| client.rwlock("a").write().into(), "--read"),
        // A writer that has its turn.
        (|client| reserved_mutex(client, "rwlock:a").metadata("write").into(), "--read"),
    ];
    let ends = join_all(kinds.map(|(holder, options)| outage_behind(holder, LONG_TTL, options))).await;
    assert_eq!(ends, vec![(Some(7), String::new()); kinds.len()]);
}

#[tokio::test]
async fn extra_lengthy_outage_that_outlasts_the_holder_runs_the_program() {
    let end = outage_behind(|client| client.mutex("a").into(), Duration::from_secs(2), "").await;
    assert_eq!(end, (Some(0), "ran\n".to_owned()));
}

/// The server then shows the locks of a job, but not its record.
const FORBID_RECORDS: &str =
    "ACL SETUSER default resetkeys ~redlock:* ~redlock#wait* ~redlock#polls* ~redlock#held";

async fn run_job(cluster: &Cluster, options: &str) -> (i32, String) {
    let line =
        format!("once a --slot 1 --remember forever --ttl 8s --if-unreachable run {options} -- echo ran");
    let (code, output, _) = run(cluster, &line.split_whitespace().collect::<Vec<_>>()).await;
    (code, output)
}

/// Lets the command take a missing ACL permission for a temporary refusal.
async fn with_temporary_refusals(cluster: &Cluster) -> Rewriter {
    let server = &cluster.servers[0];
    let service = Rewriter::before(server, &[("-NOPERM", "-BUSY")]).await;
    let settings =
        format!("nodes = {:?}\nacquire_timeout = \"8s\"\nrestart_protection = \"off\"\n", service.address());
    std::fs::write(server.directory().join("redlock.toml"), settings).expect("a file");
    service
}

#[tokio::test]
async fn job_with_a_forbidden_record_does_not_run_without_a_lock() {
    let cluster = Cluster::start(1).await;
    cluster.servers[0].type_in::<()>(FORBID_RECORDS).await;
    assert_eq!(run_job(&cluster, "").await, (125, String::new()));
}

#[tokio::test]
async fn job_with_an_unreadable_record_runs_only_without_a_holder() {
    let cases = [
        ("once:a:1", "", ""),
        ("once:a", "--no-overlap", ""),
        // Its own lock is no conflict.
        ("once:a", "", "ran\n"),
    ];
    let ends = join_all(cases.map(async |(held, options, _)| {
        let cluster = Cluster::start(1).await;
        let _service = with_temporary_refusals(&cluster).await;
        let _guard = reserved_mutex(&cluster.redlock().await, held).await.expect("free");
        cluster.servers[0].type_in::<()>(FORBID_RECORDS).await;
        run_job(&cluster, options).await
    }));
    assert_eq!(ends.await, cases.map(|(.., output)| (0, output.to_owned())));
}

#[tokio::test]
async fn unwritable_record_after_a_wait_for_a_holder_is_a_conflict() {
    let cluster = Cluster::start(1).await;
    let _service = with_temporary_refusals(&cluster).await;
    let guard = reserved_mutex(&cluster.redlock().await, "once:a").await.expect("free");
    let (end, ()) = tokio::join!(run_job(&cluster, "--no-overlap --wait --at-most-once"), async {
        until("the command waits", async || cluster.servers[0].type_in("EXISTS redlock#wait:once:a").await)
            .await;
        cluster.servers[0].type_in::<()>(FORBID_RECORDS).await;
        guard.release().await.expect("held");
    });
    assert_eq!(end, (75, String::new()));
}

#[tokio::test]
async fn program_runs_without_reachable_servers_only_on_request() {
    let mut cluster = Cluster::start(1).await;
    cluster.servers[0].kill();
    let program = ["--", "sh", "-c", "echo $REDLOCK_NAME $REDLOCK_SLOT"];
    let ended =
        [&["run", "job", "-w", "100ms"][..], &["once", "job", "--slot", "a b", "--remember", "forever"]].map(
            async |verb| {
                let (fails, runs) =
                    ([verb, &program].concat(), [verb, &["--if-unreachable", "run"], &program].concat());
                let ends = |arguments| run_for(PROMPT * 4, &cluster, arguments);
                let ((code, output, error), ended) = join(ends(&fails), ends(&runs)).await;
                assert!(
                    code == 125 && output.is_empty() && error.contains("cannot reach 127.0.0.1"),
                    "{output}{error}"
                );
                let (code, output, error) = ended;
                assert!(
                    code == 0 && output.starts_with("job") && error.contains("without a lock"),
                    "{output}{error}"
                );
            },
        );
    join_all(ended).await;
}

/// For example, the package of the server is updated at the moment in which the schedule starts the program.
#[tokio::test]
async fn lengthy_program_waits_for_a_server_that_restarts() {
    let mut cluster = Cluster::start(1).await;
    cluster.servers[0].kill();
    let mut command = redlock(&cluster);
    command
        .args(["once", "job", "--slot", "1", "--remember", "forever", "-v", "--", "echo", "ran"])
        .stderr(Stdio::piped());
    let mut command = command.stdout(Stdio::piped()).spawn().expect("started");
    let mut messages = BufReader::new(command.stderr.take().expect("a pipe"));
    let mut first = String::new();
    messages.read_line(&mut first).expect("UTF-8");
    assert!(first.contains("cannot reach"), "{first}");
    cluster.servers[0].restart_empty().await;
    let output =
        soon(PROMPT * 4, spawn_blocking(move || command.wait_with_output())).await.expect("no panic");
    assert_eq!(output.expect("started").stdout, b"ran\n");
}

/// Without servers, `--nonblock` must not wait until they are back. `--if-unreachable` decides what happens.
#[tokio::test]
async fn nonblock_tries_to_connect_only_once() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a port").to_string();
    // Closes each connection at once.
    let connections = std::thread::spawn(move || {
        let says_something = |mut stream: &TcpStream| stream.read(&mut [0]).is_ok_and(|length| length > 0);
        listener.incoming().map_while(Result::ok).take_while(says_something).count()
    });
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", &address).args(["run", "a", "--nonblock", "--", "true"]);
    let ended = on_thread(move || command.output()).await;
    assert_eq!(ended.expect("started").status.code(), Some(125));
    drop(TcpStream::connect(address));
    let connections = connections.join().expect("no panic");
    assert!(connections <= 3, "{connections} connections");
}
