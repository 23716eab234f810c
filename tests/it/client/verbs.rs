//! Each verb and each setting works on each kind of lock, job and election for which it has a meaning.

use std::future::pending;
use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::{AcquireError, AnyLock, Finished, Inspection, Once, OnceJob, RunError, Skipped, Tried};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

fn held(states: &[Inspection]) -> Vec<bool> {
    states.iter().map(Inspection::by_majority).collect()
}

/// Starts a job that hangs, and returns when it runs.
async fn hang(job: OnceJob) -> JoinHandle<Result<Once<()>, RunError>> {
    let (begins, begun) = tokio::sync::oneshot::channel();
    let task = tokio::spawn(job.run(async move |_| {
        begins.send(()).expect("the test waits");
        pending::<()>().await;
    }));
    begun.await.expect("the job starts");
    task
}

#[tokio::test(start_paused = true)]
async fn one_function_runs_under_any_kind_of_lock() {
    /// Returns whether the lock has a token, and how many locks are held.
    async fn work(lock: impl Into<AnyLock>) -> (bool, usize) {
        let lock = lock.into().metadata("export");
        let under_lock = lock.run(async |handle| {
            assert!(lock.try_acquire().await.is_err_and(|error| error.is_held()));
            let states = lock.inspect().await.expect("answered");
            (handle.fencing_token().is_some(), states.iter().filter_map(Inspection::metadata).count())
        });
        under_lock.await.expect("free")
    }
    let redlock = memory_nodes(3).redlock();
    let tasks = [
        tokio::spawn(work(redlock.mutex("a"))),
        tokio::spawn(work(redlock.fenced_mutex("b"))),
        tokio::spawn(work(redlock.mutex_all(["c", "d"]))),
        tokio::spawn(work(redlock.semaphore("e", 1))),
    ];
    let seen = futures::future::try_join_all(tasks).await.expect("no panic");
    assert_eq!(seen, [(false, 1), (true, 1), (false, 2), (false, 1)]);
}

#[tokio::test(start_paused = true)]
async fn timeout_of_zero_makes_one_attempt() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, SECOND / 100));
    let locks = || {
        let redlock = nodes.redlock();
        let locks: [AnyLock; 5] = [
            redlock.mutex("a").into(),
            redlock.fenced_mutex("b").into(),
            redlock.mutex_all(["c", "d"]).into(),
            redlock.semaphore("e", 1).into(),
            redlock.rwlock("f").write().into(),
        ];
        locks.map(|lock| lock.acquire_timeout(Duration::ZERO))
    };
    let start = Instant::now();
    for (ours, theirs) in locks().into_iter().zip(locks()) {
        let _guard = ours.acquire().await.expect("free");
        for lock in [ours, theirs] {
            assert!(matches!(lock.acquire().await, Err(AcquireError::Held(_))), "{lock:?}");
        }
    }
    let job = || nodes.redlock().once("a").slot("1", Duration::MAX).wait().acquire_timeout(Duration::ZERO);
    hang(job()).await;
    assert!(matches!(job().run(async |_| ()).await, Err(RunError::Acquire(AcquireError::Held(_)))));
    assert!(start.elapsed() < SECOND);
    let error = nodes.builder().acquire_timeout(Duration::ZERO).connect_lazy().expect_err("invalid");
    assert!(error.to_string().starts_with("acquire_timeout is 0ns"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn set_can_be_inspected_and_released_by_force() {
    let nodes = memory_nodes(3);
    let guard = nodes.redlock().mutex_all(["c", "a"]).metadata("transfer").await.expect("free");
    let set = nodes.redlock().mutex_all(["c", "b", "a"]);
    let states = set.inspect().await.expect("answered");
    assert_eq!(
        states.iter().map(Inspection::metadata).collect::<Vec<_>>(),
        [Some("transfer"), None, Some("transfer")]
    );
    assert!(states[1].to_string().contains("redlock:b"), "{}", states[1]);
    assert_eq!(held(&set.force_release().await.expect("answered")), [true, false, true]);
    nodes.assert_nothing_left();
    assert!(guard.release().await.is_err());

    let error = nodes.redlock().mutex_all([""; 0]).inspect().await.expect_err("no resource");
    assert!(error.to_string().starts_with("resources is"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn semaphore_can_be_released_by_force() {
    let nodes = memory_nodes(3);
    let semaphore = nodes.redlock().semaphore("a", 2);
    let _permits = (semaphore.acquire().await.expect("free"), semaphore.acquire().await.expect("free"));
    assert_eq!(held(&semaphore.force_release().await.expect("answered")), [true, true]);
    nodes.assert_nothing_left();
}

/// While it waits for `a`, the set acquires `b` and gives it back.
#[tokio::test(start_paused = true)]
async fn set_with_hold_at_least_keeps_only_the_locks_that_it_used() {
    let nodes = memory_nodes(3);
    let other = nodes.redlock();
    let first = other.mutex("a").await.expect("free");
    let set = tokio::spawn(nodes.redlock().mutex_all(["a", "b"]).hold_at_least(5 * SECOND).run(async |_| ()));
    sleep(SECOND).await;
    assert_eq!(nodes.keys(0), ["redlock:a"]);
    drop(first);
    set.await.expect("no panic").expect("free");
    sleep(4 * SECOND).await;
    assert_eq!(nodes.keys(0), ["redlock:a", "redlock:b"]);
}

#[tokio::test(start_paused = true)]
async fn hung_job_with_hold_at_most_lets_later_slots_run() {
    let nodes = memory_nodes(3);
    let job = |slot| nodes.redlock().once("a").slot(slot, Duration::MAX).no_overlap().hold_at_most(MINUTE);
    let (start, hung) = (Instant::now(), hang(job("1")).await);
    assert_eq!(job("2").run(async |_| ()).await.expect("answered"), Once::Skipped(Skipped::Running));
    // The wait for the hung job does not count.
    sleep(MINUTE / 2).await;
    let work = async |_| {
        assert!((MINUTE..MINUTE + SECOND).contains(&start.elapsed()), "{:?}", start.elapsed());
        sleep(MINUTE - SECOND).await;
    };
    assert_eq!(job("2").wait().acquire_timeout(2 * MINUTE).run(work).await.expect("free"), Once::Ran(()));
    assert!(matches!(hung.await.expect("no panic"), Err(RunError::Lost(_))));
}

#[tokio::test(start_paused = true)]
async fn hung_job_with_hold_at_most_lets_its_slot_run_again() {
    let nodes = memory_nodes(3);
    let job = || nodes.redlock().once("a").slot("1", Duration::MAX).hold_at_most(MINUTE);
    let _hung = hang(job()).await;
    assert_eq!(
        job().wait().acquire_timeout(2 * MINUTE).run(async |_| ()).await.expect("free"),
        Once::Ran(())
    );
}

#[tokio::test(start_paused = true)]
async fn waiting_job_ends_at_its_own_timeout() {
    let nodes = memory_nodes(3);
    let job = |slot| nodes.redlock().once("a").slot(slot, Duration::MAX).no_overlap();
    let _hung = hang(job("1")).await;
    for slot in ["1", "2"] {
        let start = Instant::now();
        let outcome = job(slot).acquire_timeout(MINUTE).wait().run(async |_| ()).await;
        assert!(matches!(outcome, Err(RunError::Acquire(AcquireError::Held(_)))), "{outcome:?}");
        assert_eq!(start.elapsed(), MINUTE);
    }
}

#[tokio::test(start_paused = true)]
async fn hung_job_can_be_inspected_and_released_by_force() {
    let nodes = memory_nodes(3);
    let job = |slot| nodes.redlock().once("a").slot(slot, Duration::MAX).no_overlap();
    let hung = hang(job("1").ttl(SECOND).metadata("import")).await;
    let status = job("1").inspect().await.expect("answered");
    assert_eq!((status.lock().metadata(), status.lock().expires_in()), (Some("import"), Some(SECOND)));
    assert_eq!(held(&job("2").force_release().await.expect("answered")), [false, true]);
    assert_eq!(job("2").run(async |_| ()).await.expect("free"), Once::Ran(()));
    assert!(matches!(hung.await.expect("no panic"), Err(RunError::Lost(_))));
}

#[tokio::test(start_paused = true)]
async fn job_that_runs_to_its_end_returns_its_result_after_a_loss() {
    let nodes = memory_nodes(3);
    let charge = async |_| {
        nodes.lose("once:a:1");
        sleep(MINUTE).await;
        Ok::<_, ()>(42)
    };
    let job = nodes.redlock().once("a");
    assert_eq!(
        job.clone().slot("1", Duration::MAX).run_to_end(charge).await.expect("free"),
        Once::NotRecorded(Ok(42))
    );
    assert_eq!(job.slot("2", Duration::MAX).run_to_end(charge).await.expect("free"), Once::Ran(Ok(42)));
}

#[tokio::test(start_paused = true)]
async fn invalid_setting_of_a_job_is_reported_by_its_name() {
    let job = memory_nodes(1).redlock().once("a").slot("1", Duration::MAX).no_overlap();
    for (name, job) in
        [("hold_at_most", job.clone().hold_at_most(Duration::ZERO)), ("ttl", job.ttl(Duration::ZERO))]
    {
        let error = job.run(async |_| ()).await.expect_err("invalid");
        assert!(error.to_string().starts_with(&format!("{name} is 0ns")), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn candidate_that_tries_leads_only_without_a_leader() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock().election("a"), nodes.redlock().election("a"));
    let leadership = ours.try_campaign().await.expect("no leader");
    assert!(ours.try_campaign().await.is_err_and(|error| error.is_held()) && ours.status().is_leader());
    assert_eq!(theirs.try_run(async |_| ()).await.expect("answered"), Tried::Held);
    assert!(theirs.force_release().await.expect("answered").by_majority());
    let term = theirs.try_run(async |leader| leader.term()).await.expect("answered");
    assert!(matches!(term, Tried::Ran(term) if term > leadership.term()), "{term:?}");
    let deposed = theirs.try_run(async |_| nodes.lose("a")).await;
    assert!(matches!(deposed, Err(RunError::Lost(_))), "{deposed:?}");
}

#[tokio::test(start_paused = true)]
async fn hung_leader_with_hold_at_most_is_replaced() {
    let nodes = memory_nodes(3);
    let hung =
        tokio::spawn(nodes.redlock().election("a").hold_at_most(MINUTE).run_to_end(|_| sleep(2 * MINUTE)));
    sleep(SECOND).await;
    let start = Instant::now();
    let next = nodes.redlock().election("a").run_to_end(async |_| start.elapsed().as_secs()).await;
    assert_eq!(next.expect("elected"), Finished::Held(59));
    assert_eq!(hung.await.expect("no panic").expect("elected"), Finished::Lost(()));
}
