//! Healthy use is silent: with default settings on healthy servers, no kind of lock and no way to exit warns.
//!
//! The logger and the subscriber are global, so that they hear all threads. This program must therefore have only one test.

mod heard;

use std::future::pending;
use std::io::Write;
use std::sync::Mutex;
use std::time::Duration;

use futures::future::try_join_all;
use harness::{Cluster, DEFAULT_TTL, KeyOnNode, PROMPT, promptly, until};
use redlock_quorum::{AnyLock, Guard, Once, Redlock, RedlockBuilder};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::heard::Heard;

/// Replaces the address in the README.
static NODES: Mutex<String> = Mutex::new(String::new());

mod readme {
    include!("it/repository/manual/readme.rs");
    include!("it/repository/manual/readme_election.rs");

    fn test_server() -> String {
        super::NODES.lock().expect("no panic").clone()
    }

    #[tokio::main]
    async fn lead_until_the_exit() {
        let redlock = Redlock::connect(test_server()).await.expect("reachable");
        let election = redlock.election("scheduler");
        tokio::spawn(async move { schedule(&redlock).await });
        harness::until("a leader", async || matches!(election.leader().await, Ok(Some(_)))).await;
    }

    pub(super) fn run_programs() {
        main().expect("no error");
        lead_until_the_exit();
    }
}

#[derive(Clone, Copy, Debug)]
enum Exit {
    AfterRelease,
    AfterShutdown,
    GuardsInMain,
    GuardsInTask,
    GuardsOutliveRuntime,
    PanicInMain,
}

const EXITS: [Exit; 6] = [
    Exit::AfterRelease,
    Exit::AfterShutdown,
    Exit::GuardsInMain,
    Exit::GuardsInTask,
    Exit::GuardsOutliveRuntime,
    Exit::PanicInMain,
];

fn each_kind(redlock: &Redlock) -> [AnyLock; 7] {
    [
        redlock.mutex("mutex").into(),
        redlock.fenced_mutex("fenced").into(),
        redlock.mutex_all(["first", "second"]).into(),
        redlock.semaphore("semaphore", 1).into(),
        redlock.rwlock("read").read().into(),
        redlock.rwlock("write").write().into(),
        redlock.rwlock("fenced write").fenced_write().into(),
    ]
}

/// Holds each kind of lock. Tasks wait for these locks, lead, follow and run a job until a shutdown.
async fn start_service(redlock: &Redlock) -> Vec<Guard> {
    let guards = try_join_all(each_kind(redlock).map(|lock| lock.acquire())).await.expect("free");
    for lock in each_kind(redlock) {
        tokio::spawn(lock.run(async |_| ()));
    }
    let election = redlock.election("scheduler");
    for _ in 0..2 {
        tokio::spawn(election.run(|leader| leader.shutting_down()));
    }
    until("a leader", async || election.status().is_leader()).await;

    let (begins, has_begun) = oneshot::channel();
    tokio::spawn(redlock.once("long").slot("1", Duration::MAX).no_overlap().run(async |lock| {
        let _ = begins.send(());
        lock.shutting_down().await;
        Err::<(), _>("stopped early")
    }));
    has_begun.await.expect("the job runs");
    guards
}

fn run_service(runtime: Runtime, builder: RedlockBuilder, exit: Exit) {
    let mut outliving = Vec::new();
    runtime.block_on(promptly(async {
        let redlock = builder.connect().await.expect("reachable");
        let guards = start_service(&redlock).await;
        match exit {
            Exit::AfterRelease => {
                try_join_all(guards.into_iter().map(Guard::release)).await.expect("held");
            }
            Exit::AfterShutdown => {
                drop(guards);
                assert_eq!(redlock.shutdown(PROMPT).await, [""; 0]);
            }
            Exit::GuardsInMain => {}
            Exit::GuardsInTask => {
                tokio::spawn(async move {
                    let _guards = guards;
                    pending::<()>().await;
                });
            }
            Exit::GuardsOutliveRuntime => outliving = guards,
            Exit::PanicInMain => std::panic::panic_any(exit),
        }
    }));
    drop(runtime);
}

#[tokio::main]
async fn renew_locks_and_finish_a_job(builder: RedlockBuilder) {
    let redlock = builder.connect().await.expect("reachable");
    let guards = start_service(&redlock).await;
    harness::renewed(&guards[0]).await;
    let job = redlock.once("short").slot("1", Duration::MAX);
    assert_eq!(job.run(async |_| ()).await.expect("reachable"), Once::Ran(()));
}

#[cfg(feature = "blocking")]
fn run_blocking_program(builder: RedlockBuilder) {
    let redlock = builder.connect_blocking().expect("reachable");
    redlock.mutex("mutex").run(|_| ()).expect("free");
    let _guard = redlock.mutex("mutex").acquire().expect("free");
    let _leadership = redlock.election("scheduler").campaign().expect("no other candidate");
}

#[cfg(feature = "cli")]
fn assert_command_is_silent(nodes: &str) {
    for line in ["run demo -- true", "once report --every 5m --no-overlap --max-time 1h -- true"] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
        let output = command.args(line.split(' ')).env("REDLOCK_NODES", nodes).output().expect("it starts");
        assert!(output.status.success() && output.stderr.is_empty(), "{line}: {output:?}");
    }
}

/// Calls `check` with the name of each program that has ended.
fn run_programs(nodes: &str, check: impl Fn(&str)) {
    nodes.clone_into(&mut NODES.lock().expect("no panic"));
    readme::run_programs();
    check("README");

    let builder = Redlock::builder().nodes(nodes);
    for mut flavor in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        for own_thread in [false, true] {
            for exit in EXITS {
                let runtime = flavor.enable_all().build().expect("a runtime");
                let name =
                    format!("{exit:?}, {:?}, own_thread({own_thread})", runtime.handle().runtime_flavor());
                let builder = builder.clone().own_thread(own_thread);
                if let Err(panic) = std::thread::spawn(move || run_service(runtime, builder, exit)).join() {
                    assert!(panic.is::<Exit>(), "{name} has failed");
                }
                check(&name);
            }
        }
    }
    #[cfg(feature = "blocking")]
    {
        run_blocking_program(builder.clone());
        check("blocking");
    }
    renew_locks_and_finish_a_job(builder);
    check("renewal and job");
}

/// Only works until a subscriber is set: from then on, `tracing` passes nothing to the crate `log`.
fn assert_env_logger_hears_only_problems(nodes: &str) {
    static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());
    env_logger::Builder::new()
        .parse_filters("warn")
        .format(|output, record| {
            LINES.lock().expect("no panic").push(format!("{}: {}", record.target(), record.args()));
            output.flush()
        })
        .init();
    let lines = || LINES.lock().expect("no panic").clone();
    run_programs(nodes, |program| assert_eq!(lines(), [""; 0], "{program}"));

    Runtime::new().expect("a runtime").block_on(Redlock::connect("memory://")).expect("a valid address");
    let warning = "redlock_quorum: memory:// covers only this process";
    assert!(matches!(&lines()[..], [line] if line.starts_with(warning)), "{:?}", lines());
}

#[test]
fn lengthy_healthy_use_logs_no_warning() {
    let servers = Runtime::new().expect("a runtime");
    let [server, clusters @ ..] =
        [1, 1, 3].map(|count| servers.block_on(Cluster::start_for(count, DEFAULT_TTL)));
    // `connect` warns while it waits for a server that the harness could not age.
    let youngest = &clusters[1].servers[2];
    let uptime = async || youngest.info("server", "uptime_in_seconds").await.parse::<u32>().expect("seconds");
    servers.block_on(until("the servers can vote", async || uptime().await > 12));
    assert_env_logger_hears_only_problems(&server.addresses().join(","));

    let heard = Heard::default();
    tracing::subscriber::set_global_default(heard.clone()).expect("the only test");
    let assert_silent = |program: &str| {
        // This one is about the address, not about its use.
        let intended = heard.with("WARN memory:// covers only this process");
        assert_eq!(heard.with("WARN") + heard.with("ERROR"), intended, "{program}: {:#?}", heard.all());
    };
    for cluster in &clusters {
        let nodes = cluster.addresses().join(",");
        run_programs(&nodes, |program| {
            let is_lock = |found: &KeyOnNode| found.key.starts_with("redlock:");
            let released = format!("all locks are released: {program}");
            servers.block_on(until(&released, async || !cluster.keys().await.iter().any(is_lock)));
            assert_silent(program);
        });
        #[cfg(feature = "cli")]
        assert_command_is_silent(&nodes);
    }
    run_programs("memory://", assert_silent);
    assert!(heard.with("INFO") > 0, "the subscriber hears nothing");
}
