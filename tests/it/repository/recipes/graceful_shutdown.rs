//! The recipe "Graceful shutdown", with real signals.

use std::process::Command;

use redlock_quorum::testing::{MemoryNodes, Partition};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use harness::PROMPT;

include!("service.rs");

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Signal handlers belong to the whole process, so each service gets its own.
fn run_in_own_process(helper: &str) {
    let mut command = Command::new(std::env::current_exe().expect("the path of this test"));
    command.args(["--exact", &format!("repository::recipes::graceful_shutdown::{helper}"), "--ignored"]);
    let output = command.output().expect("this test runs");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("1 passed"), "{}: {report}", output.status);
}

/// Runs the service for a minute, sends the signal, and returns how long the service then takes to end.
async fn stop_by(
    signal: Signal,
    redlock: &Redlock,
    stop: &CancellationToken,
    tasks: JoinSet<()>,
) -> Duration {
    let send = async {
        sleep(MINUTE).await;
        // The paused clock stands still while a blocking task runs.
        let (arrived, arrival) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || arrival.recv_timeout(PROMPT));
        kill_process(getpid(), signal).expect("our own process");
        stop.cancelled().await;
        drop(arrived);
        Instant::now()
    };
    let both = async { tokio::join!(run_service(redlock, stop, tasks), send) };
    let (ended, signalled) = timeout(2 * MINUTE, both).await.expect("the service ends");
    ended.expect("signal handlers");
    signalled.elapsed()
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
        let (redlock, stop, mut tasks) = (nodes.redlock(), CancellationToken::new(), JoinSet::new());
        let (done, mut results) = mpsc::unbounded_channel();
        // At the signal, they hold a lock, wait for it, and have not asked for it yet.
        for (name, cart, begin) in [("holder", "1", 59_500), ("waiter", "1", 59_600), ("late", "2", 60_200)] {
            let (cart, done) = (redlock.mutex(cart), done.clone());
            tasks.spawn(async move {
                sleep(Duration::from_millis(begin)).await;
                cart.run(|_| sleep(SECOND)).await.expect("an accepted request");
                done.send(name).expect("the test runs");
            });
        }
        // One leads, and the other follows.
        for _ in 0..2 {
            let (redlock, stop, done) = (redlock.clone(), stop.clone(), done.clone());
            tasks.spawn(async move {
                let work = async |_term| {
                    stop.cancelled().await;
                    redlock.mutex("checkpoint").run(|_| sleep(2 * SECOND)).await.expect("the last step");
                    done.send("leader").expect("the test runs");
                };
                lead(&redlock, &stop, work).await.expect("a shutdown is no error");
            });
        }
        assert_eq!(stop_by(signal, &redlock, &stop, tasks).await.as_secs(), 2);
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
    let (redlock, stop, mut tasks) = (nodes.redlock(), CancellationToken::new(), JoinSet::new());
    let hangs = redlock.mutex("hangs").run(|_| std::future::pending::<()>());
    tasks.spawn(async { _ = hangs.await });
    let steps_down = tokio::spawn(redlock.election("other").run(|leader| leader.shutting_down()));
    assert_eq!(stop_by(Signal::TERM, &redlock, &stop, tasks).await.as_secs(), 8);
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
