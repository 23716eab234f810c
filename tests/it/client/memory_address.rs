//! The address `memory://`. Tests in one process share its store, so each has its own namespace.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use futures::FutureExt;
use harness::{LONG_TTL, SHORT_TTL, promptly};
use redlock_quorum::{
    AcquireError, ConnectError, LeaderChange, Once, Redlock, RedlockBuilder, Severity, Skipped,
};

use crate::common::{new_runtime, only_test};

/// No step passes only because a key has expired, or because a renewal was due.
fn builder(namespace: &str) -> RedlockBuilder {
    Redlock::builder().nodes("memory://").namespace(namespace).ttl(LONG_TTL).max_ttl(LONG_TTL)
}

fn client(namespace: &str) -> Redlock {
    builder(namespace).connect_lazy().expect("valid settings")
}

#[tokio::test]
async fn each_kind_excludes_other_clients_at_the_first_try() {
    let (ours, theirs) =
        (client("kinds"), builder("kinds").max_ttl(2 * LONG_TTL).connect().await.expect("valid"));
    macro_rules! excludes {
        ($ours:expr, $theirs:expr) => {
            let guard = $ours.try_acquire().await.expect("free");
            assert!($theirs.try_acquire().await.is_err_and(|error| error.is_held()), stringify!($theirs));
            drop(guard);
            promptly($theirs.acquire()).await.expect("released").release().await.expect("held");
        };
    }
    excludes!(ours.fenced_mutex("a"), theirs.fenced_mutex("a"));
    excludes!(ours.mutex("b"), theirs.mutex("b"));
    excludes!(ours.mutex_all(["c", "d"]), theirs.mutex("d"));
    excludes!(ours.semaphore("e", 1), theirs.semaphore("e", 1));
    excludes!(ours.rwlock("f").read(), theirs.rwlock("f").write());

    let job = |redlock: &Redlock| redlock.once("job").slot("1", Duration::MAX).run(async |_lock| ());
    assert_eq!(job(&ours).await.expect("an answer"), Once::Ran(()));
    assert_eq!(job(&theirs).await.expect("an answer"), Once::Skipped(Skipped::Done));

    let _held = ours.mutex("listed").acquire().await.expect("free");
    let list = theirs.locks("", 10).await.expect("an answer");
    assert_eq!(list.locks().iter().map(|lock| lock.name()).collect::<Vec<_>>(), [b"listed"]);
}

#[test]
fn clients_of_several_threads_and_runtimes_take_turns_with_increasing_tokens() {
    const TURNS: usize = 200;
    let (inside, last_token) = (AtomicUsize::new(0), AtomicU64::new(0));
    let work = |token: u64| {
        assert_eq!(inside.fetch_add(1, SeqCst), 0, "two holders");
        assert!(last_token.swap(token, SeqCst) < token);
        std::thread::yield_now();
        inside.fetch_sub(1, SeqCst);
    };
    std::thread::scope(|scope| {
        for has_own_thread in [false, false, true] {
            scope.spawn(move || {
                new_runtime().block_on(async {
                    let redlock =
                        builder("threads").own_thread(has_own_thread).connect().await.expect("valid");
                    for _ in 0..TURNS {
                        let guard = redlock.fenced_mutex("a").acquire().await.expect("its turn");
                        work(guard.fencing_token().as_u64());
                    }
                });
            });
        }
        #[cfg(feature = "blocking")]
        scope.spawn(|| {
            let redlock = builder("threads").connect_blocking().expect("valid");
            for _ in 0..TURNS {
                let guard = redlock.fenced_mutex("a").acquire().expect("its turn");
                work(guard.fencing_token().as_u64());
            }
        });
    });
}

/// Waiters also poll, but only when real time passes, and this test gives them none.
#[tokio::test]
async fn release_notifies_the_next_client_that_still_waits() {
    let [holder, impatient, patient] =
        [(); 3].map(|()| builder("notify").own_thread(false).connect_lazy().expect("valid settings"));
    let guard = holder.mutex("a").acquire().await.expect("free");
    let gives_up = tokio::spawn(async move { impatient.mutex("a").acquire().await });
    run_other_tasks().await;
    let waits = tokio::spawn(async move { patient.mutex("a").acquire().await });
    run_other_tasks().await;
    drop(guard);
    gives_up.abort();
    run_other_tasks().await;
    assert!(waits.now_or_never().expect("notified").expect("no panic").is_ok());
}

async fn run_other_tasks() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn observer_and_leader_learn_of_changes_without_polling() {
    let election = || client("election").election("scheduler").lease(LONG_TTL).poll_interval(LONG_TTL);
    let mut observer = election().observe().expect("valid");
    let leadership = election().try_campaign().await.expect("elected");
    assert!(matches!(promptly(observer.changed()).await, LeaderChange::Leader(_)));
    leadership.proclaim("ready").await.expect("still the leader");
    let change = promptly(observer.changed()).await;
    assert!(matches!(&change, LeaderChange::Leader(leader) if leader.proclaimed() == "ready"), "{change:?}");
    election().force_release().await.expect("an answer");
    assert!(matches!(promptly(observer.changed()).await, LeaderChange::NoLeader));
    promptly(leadership.lost()).await;
}

/// With a server, each call waits for a reply, and other tasks run meanwhile.
#[tokio::test]
async fn loop_of_tries_lets_the_holder_run() {
    let guard = client("yield").mutex("a").acquire().await.expect("free");
    tokio::spawn(guard.release());
    let (mutex, mut tries) = (client("yield").mutex("a"), 0);
    while mutex.try_acquire().await.is_err_and(|error| error.is_held()) {
        tries += 1;
        assert!(tries < 1_000, "the holder does not run");
    }
}

#[tokio::test(start_paused = true)]
async fn paused_time_of_a_runtime_ends_no_lock() {
    let guard = client("paused").mutex("a").acquire().await.expect("free");
    tokio::time::advance(10 * LONG_TTL).await;
    assert!(guard.is_valid());
    assert!(client("paused").mutex("a").try_acquire().await.is_err_and(|error| error.is_held()));
}

/// A hand-over passes through the threads of both clients.
#[tokio::test(start_paused = true)]
async fn paused_clock_stands_still_while_a_call_waits_for_the_thread() {
    let (one, other, start) = (client("still"), client("still"), tokio::time::Instant::now());
    for name in (0..200).map(|number| number.to_string()) {
        let guard = promptly(one.mutex(&name).acquire()).await.expect("free");
        let waiter = tokio::spawn(promptly(other.fenced_mutex(&name).run(async |_, _| ())));
        tokio::time::sleep(Duration::from_millis(1)).await;
        drop(guard);
        waiter.await.expect("no timeout").expect("released");
    }
    assert_eq!(start.elapsed(), Duration::from_millis(200));
}

#[test]
fn client_outlives_its_first_runtime_and_a_blocked_one() {
    let redlock =
        new_runtime().block_on(builder("outlives").ttl(SHORT_TTL).connect()).expect("valid settings");
    let work = redlock.mutex("a").run(async |_| std::thread::sleep(SHORT_TTL * 5 / 4));
    new_runtime().block_on(work).expect("the lock was renewed");
}

#[test]
fn client_whose_runtime_has_ended_releases_but_acquires_nothing() {
    let (redlock, guard) = new_runtime().block_on(async {
        let redlock = builder("ended").own_thread(false).connect_lazy().expect("valid settings");
        (redlock.clone(), redlock.mutex("a").acquire().await.expect("free"))
    });
    drop(guard);
    new_runtime().block_on(async {
        let refused = promptly(redlock.mutex("a").acquire()).await.expect_err("it could not renew the lock");
        assert!(matches!(refused, AcquireError::Refused(_)), "{refused:#}");
        assert!(refused.to_string().contains("runtime of this client has ended"), "{refused:#}");
        assert!(client("ended").mutex("a").try_acquire().await.is_ok());
    });
}

#[tokio::test]
#[ignore = "a child process of other tests"]
async fn helper_prints_a_token() {
    let redlock = client("restart");
    // With servers, tokens would continue ten minutes ahead of the clock.
    redlock.reconfigure().await.expect("nothing to do");
    let job = redlock.once("job").slot("1", Duration::MAX).at_most_once().run(async |_lock| ()).await;
    assert_eq!(job.expect("an answer"), Once::Ran(()));
    let guard = redlock.fenced_mutex("a").acquire().await.expect("free");
    println!("token={}", guard.fencing_token());
}

#[test]
fn restarted_process_gets_larger_tokens_and_runs_its_jobs_again() {
    let token = || {
        let output = only_test(module_path!(), "helper_prints_a_token").output().expect("started");
        let text = String::from_utf8_lossy(&output.stdout);
        let token = text.split_once("token=").and_then(|(_, rest)| rest.lines().next()?.parse::<u64>().ok());
        token.unwrap_or_else(|| panic!("{output:?}"))
    };
    assert!(token() < token());
}

#[tokio::test]
async fn diagnosis_says_that_it_covers_only_this_process() {
    let diagnosis = client("diagnose").diagnose().await;
    assert_eq!((diagnosis.voting(), diagnosis.nodes()[0].address()), (1, "memory://"));
    let [finding] = diagnosis.findings() else { panic!("{diagnosis:#}") };
    assert_eq!(finding.severity(), Severity::Warning);
    assert!(finding.what().starts_with("memory:// covers only this process"), "{finding}");
}

#[tokio::test]
async fn memory_is_never_a_fallback() {
    for (nodes, expected) in [
        ("redis://:secret@127.0.0.1:1,memory://", "is no fallback"),
        ("MEMORY://, 127.0.0.1:1, 127.0.0.1:2", "is no fallback"),
        ("redis+cluster://127.0.0.1:1,memory://", "is no fallback"),
        ("memory://,memory://", "is no fallback"),
        ("memory://billing", "use a namespace"),
    ] {
        let Err(ConnectError::Settings(error)) = Redlock::connect(nodes).await else { panic!("{nodes}") };
        let message = error.to_string();
        assert!(message.contains(expected) && !message.contains("secret"), "{message}");
    }
}
