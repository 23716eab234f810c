//! The recipe "Graceful shutdown", with real signals.

use harness::{PROMPT, Server, memory_nodes, over, promptly, until};
use redlock_quorum::ConnectError;
use redlock_quorum::testing::{MemoryNodes, Partition};
use rustix::process::{Pid, Signal, getpid, kill_process};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use crate::common::{HOUR, acquired, connected, only_test};

include!("../../../../examples/recipes/graceful_shutdown.rs");

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Signal handlers belong to the whole process, so each service gets its own.
fn run_in_own_process(helper: &str) {
    crate::common::run_in_own_process(module_path!(), helper);
}

/// The paused clock stands still while a blocking task runs: here until the result is dropped.
fn hold_the_clock() -> impl Sized {
    let (held, released) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || released.recv_timeout(2 * PROMPT));
    held
}

/// Runs the service for a minute, and sends the signal. Returns how many seconds the service then takes to
/// end, and its result.
async fn stop_by(
    signal: Signal,
    redlock: &Redlock,
    stop: &CancellationToken,
    tasks: Tasks,
) -> (u64, Result<(), String>) {
    let send = async {
        sleep(MINUTE).await;
        let _clock = hold_the_clock();
        kill_process(getpid(), signal).expect("our own process");
        stop.cancelled().await;
        Instant::now()
    };
    let both = async { tokio::join!(run_service(redlock, stop, tasks), send) };
    let (ended, signalled) = timeout(2 * MINUTE, both).await.expect("the service ends");
    (signalled.elapsed().as_secs(), ended.map_err(|error| error.to_string()))
}

#[test]
fn accepted_requests_and_last_step_of_a_leader_get_locks() {
    run_in_own_process("helper_service_that_drains");
}

#[tokio::test(start_paused = true)]
#[ignore = "the body of a child process"]
async fn helper_service_that_drains() {
    for signal in [Signal::TERM, Signal::INT] {
        let nodes = MemoryNodes::like_production(1, 0);
        let (redlock, mut tasks) = (nodes.redlock(), Tasks::new());
        let stop = stop_at_signal().expect("signal handlers");
        let (done, mut results) = mpsc::unbounded_channel();
        // At the signal, they hold a lock, wait for it, and have not asked for it yet.
        for (name, cart, begin) in [("holder", "1", 59_500), ("waiter", "1", 59_600), ("late", "2", 60_200)] {
            let (cart, done) = (redlock.mutex(cart), done.clone());
            tasks.spawn(async move {
                sleep(Duration::from_millis(begin)).await;
                cart.run(|_| sleep(SECOND)).await.expect("an accepted request");
                Ok(done.send(name)?)
            });
        }
        // One leads, and the other follows.
        for _ in 0..2 {
            let (redlock, stop, done) = (redlock.clone(), stop.clone(), done.clone());
            tasks.spawn(async move {
                let work = async |_term| {
                    stop.cancelled().await;
                    redlock.mutex("checkpoint").run(|_| sleep(2 * SECOND)).await.expect("the last step");
                    Ok(done.send("leader")?)
                };
                lead(&redlock, &stop, work).await
            });
        }
        assert_eq!(stop_by(signal, &redlock, &stop, tasks).await, (2, Ok(())));
        let results: Vec<_> = std::iter::from_fn(|| results.try_recv().ok()).collect();
        assert_eq!(results, ["holder", "late", "waiter", "leader"]);
        for name in ["1", "2", "checkpoint", "scheduler"] {
            assert!(!nodes.keys(0).contains(&format!("redlock:{name}")), "{name} is left");
        }
    }
}

#[test]
fn task_that_hangs_delays_the_exit_by_8_s_and_keeps_its_key() {
    run_in_own_process("helper_service_that_hangs");
}

#[tokio::test(start_paused = true)]
#[ignore = "the body of a child process"]
async fn helper_service_that_hangs() {
    let nodes = MemoryNodes::like_production(1, 0);
    let (redlock, mut tasks) = (nodes.redlock(), Tasks::new());
    let stop = stop_at_signal().expect("signal handlers");
    let hangs = redlock.mutex("hangs").run(|_| std::future::pending::<()>());
    tasks.spawn(async { Ok(hangs.await?) });
    let steps_down = tokio::spawn(redlock.election("other").run(|leader| leader.shutting_down()));
    let ended = stop_by(Signal::TERM, &redlock, &stop, tasks).await;
    assert_eq!(ended, (8, Err("a task has not stopped in time".to_owned())));
    steps_down.await.expect("no panic").expect("elected");
    sleep(SECOND).await;
    let locks: Vec<_> = nodes.keys(0).into_iter().filter(|key| key.starts_with("redlock:")).collect();
    assert_eq!(locks, ["redlock:hangs"]);
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_stops_and_campaigns_again() {
    let (nodes, stop) = (MemoryNodes::like_production(1, 0), CancellationToken::new());
    let (redlock, terms) = (nodes.redlock(), std::cell::RefCell::new(Vec::new()));
    let work = async |term| {
        terms.borrow_mut().push(term);
        stop.cancelled().await;
        Ok(())
    };
    let faults = async {
        sleep(MINUTE).await;
        nodes.partition(&redlock, [0], Partition::CommandsLost);
        sleep(MINUTE).await;
        nodes.reconnect(&redlock);
        sleep(MINUTE).await;
        stop.cancel();
    };
    tokio::join!(lead(&redlock, &stop, work), faults).0.expect("a shutdown is no error");
    assert!(matches!(terms.take()[..], [first, second] if second > first));
}

#[tokio::test(start_paused = true)]
async fn failed_task_drains_the_others_and_fails_the_service() {
    // The task fails while the service runs, or only during the drain.
    for (panics, fails_after) in [(false, SECOND), (true, SECOND), (false, MINUTE), (true, MINUTE)] {
        let (nodes, stop, mut tasks) = (memory_nodes(1), CancellationToken::new(), Tasks::new());
        let redlock = nodes.redlock();
        tasks.spawn(async move {
            sleep(fails_after).await;
            if panics { panic!("the outbox is broken") } else { Err("the outbox is broken".into()) }
        });
        let (cart, stopped) = (redlock.mutex("cart"), stop.clone().cancelled_owned());
        let (done, last_step) = tokio::sync::oneshot::channel();
        tasks.spawn(async move {
            let _ = timeout(MINUTE - SECOND, stopped).await;
            Ok(cart.run(async |_| done.send(()).expect("the test runs")).await?)
        });
        let steps_down = tokio::spawn(redlock.mutex("other").run(|lock| lock.shutting_down()));

        let error = run_service(&redlock, &stop, tasks).await.expect_err("a task has failed");
        assert!(error.to_string().contains(if panics { "panicked" } else { "outbox" }), "{error}");
        assert!(stop.is_cancelled() && last_step.await.is_ok() && steps_down.is_finished());
        nodes.assert_nothing_left();
    }
}

#[tokio::test(start_paused = true)]
async fn failed_work_of_a_leader_fails_its_task() {
    let (redlock, stop) = (memory_nodes(1).redlock(), CancellationToken::new());
    let work = async |_term| {
        sleep(SECOND).await;
        Err("the outbox is broken".into())
    };
    let error = promptly(lead(&redlock, &stop, work)).await.expect_err("the work has failed");
    assert_eq!(error.to_string(), "the outbox is broken");
}

mod migration {
    include!("../../../../examples/recipes/migrate.rs");

    pub(super) async fn never_granted(redlock: &Redlock) -> Result<(), Error> {
        migrate(redlock, async { panic!("a migration without the lock") }).await
    }
}

fn no_tasks(_: &Redlock, _: &CancellationToken) -> Tasks {
    panic!("the service runs without its migration")
}

#[test]
fn failed_start_or_task_is_the_result_of_serve() {
    run_in_own_process("helper_service_that_fails");
}

#[tokio::test(start_paused = true)]
#[ignore = "the body of a child process"]
async fn helper_service_that_fails() {
    let error = serve(Redlock::builder(), migration::never_granted, no_tasks).await.expect_err("no nodes");
    assert!(error.is::<ConnectError>(), "{error}");

    let nodes = memory_nodes(1);
    let ended = serve(nodes.builder(), async |_| Err("no database".into()), no_tasks).await;
    assert_eq!(ended.expect_err("the migration has failed").to_string(), "no database");

    let tasks = |_: &_, _: &_| Tasks::from_iter([async { Err("no outbox".into()) }]);
    let ended = serve(nodes.builder(), async |_| Ok(()), tasks).await;
    assert_eq!(ended.expect_err("the task has failed").to_string(), "no outbox");
}

/// Accepts connections and never replies.
async fn silent_server() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a bound listener").to_string();
    (listener, address)
}

#[test]
fn signal_during_the_start_ends_the_service_within_a_second() {
    run_in_own_process("helper_service_that_is_stopped_during_its_start");
}

/// Measures with the paused clock, so that a busy machine cannot fail it.
#[tokio::test(start_paused = true)]
#[ignore = "the body of a child process"]
async fn helper_service_that_is_stopped_during_its_start() {
    async fn assert_stops(builder: RedlockBuilder, is_waiting: impl Future) {
        let send = async {
            let connection = is_waiting.await;
            let clock = hold_the_clock();
            kill_process(getpid(), Signal::TERM).expect("our own process");
            (Instant::now(), clock, connection)
        };
        let both = async { tokio::join!(serve(builder, migration::never_granted, no_tasks), send) };
        let (ended, (signalled, ..)) = timeout(2 * MINUTE, both).await.expect("the service ends");
        ended.expect("a signal is no error");
        assert!(signalled.elapsed() < SECOND, "{:?}", signalled.elapsed());
    }

    let (listener, address) = silent_server().await;
    let clock = hold_the_clock();
    assert_stops(over([address]), async { (listener.accept().await.expect("the service connects"), clock) })
        .await;

    let nodes = memory_nodes(3);
    let _migrating = acquired(nodes.redlock().mutex("migrate")).await;
    assert_stops(nodes.builder(), sleep(MINUTE)).await;
}

/// Process 1 ignores a signal for which it has no handler. Neither wait would end by itself during this test.
#[tokio::test]
#[ignore = "needs PID namespaces"]
async fn service_as_process_1_exits_at_sigterm_during_its_start() {
    let (listener, address) = silent_server().await;
    let container = start_container(&address);
    let _connection = promptly(listener.accept()).await.expect("the service connects");
    assert_exits_at_sigterm(container).await;

    let server = Server::start().await;
    let _migrating = acquired(connected(over([server.address()])).await.mutex("migrate")).await;
    let container = start_container(&server.address());
    until("the service waits", async || server.keys().await.contains(&"redlock#wait:migrate".to_owned()))
        .await;
    assert_exits_at_sigterm(container).await;
}

fn start_container(address: &str) -> Child {
    let service = only_test(module_path!(), "helper_service_in_a_container");
    let mut container = Command::new("unshare");
    container.args(["--pid", "--fork", "--kill-child", "--mount-proc"]);
    container.arg(service.get_program()).args(service.get_args()).env("SERVER", address);
    container.stdout(std::process::Stdio::piped()).kill_on_drop(true).spawn().expect("started")
}

async fn assert_exits_at_sigterm(container: Child) {
    let id = container.id().expect("it runs");
    let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).expect("it runs");
    let service = Pid::from_raw(children.trim().parse().expect("one child")).expect("a process");
    kill_process(service, Signal::TERM).expect("it runs");
    let output = promptly(container.wait_with_output()).await.expect("started");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed"), "{}: {report}", output.status);
}

#[tokio::test]
#[ignore = "the body of a child process"]
async fn helper_service_in_a_container() {
    assert_eq!(std::process::id(), 1);
    let builder = over([std::env::var("SERVER").expect("set by the parent")]).connect_timeout(HOUR);
    serve(builder, migration::never_granted, no_tasks).await.expect("a signal is no error");
}
