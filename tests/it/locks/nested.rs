//! Locks inside the work of another lock: when the next holder of the inner lock can start. Default settings, with waiters.

use std::cell::Cell;
use std::future::pending;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use harness::{Cluster, LONG_TTL, memory_nodes, promptly};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{
    AnyLock, Election, Guard, LockHandle, LossCause, Once, OnceJob, Redlock, Renewal, RunError, Tried,
};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use self::Kind::*;
use crate::common::{ms, secs};

/// A kind of lock, or a way to hold a mutex.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Run,
    RunToEnd,
    BareGuard,
    UntilLost,
    /// Spawns the work in `run_until_lost` of a guard's handle.
    Spawned,
    /// Does so in a `JoinSet` inside `run`, which aborts the task.
    InJoinSet,
    OtherClient,
    Fenced,
    Set,
    Permit,
    Reader,
    Writer,
    Job,
    NoOverlap,
    Leader,
}

/// A loss cancels the work of these.
const OUTER: [Kind; 12] =
    [Run, UntilLost, Spawned, InJoinSet, Fenced, Set, Permit, Reader, Writer, Job, NoOverlap, Leader];
const INNER: [Kind; 12] =
    [Run, RunToEnd, BareGuard, Spawned, OtherClient, Fenced, Set, Permit, Reader, Writer, Job, Leader];

/// What ends the work.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Limit,
    Outage,
    Deletion,
    ShutdownTimeout,
    Return,
    GracefulShutdown,
    Panic,
    UserDrop,
}

/// Twice the default, which the inner locks have.
const MARGIN: Duration = Duration::from_secs(2);
const LEADER_MARGIN: Duration = Duration::from_millis(3_232);
const AT_ONCE: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_millis(50);

fn just_after(time: Duration) -> RangeInclusive<Duration> {
    time - ms(2)..=time + ms(50)
}

enum Lock {
    Plain(AnyLock),
    Job(OnceJob),
    Election(Election),
}

impl Lock {
    fn new(client: &Redlock, kind: Kind, name: &str) -> Lock {
        match kind {
            Fenced => Lock::Plain(client.fenced_mutex(name).into()),
            Set => Lock::Plain(client.mutex_all([name.to_owned(), format!("{name}-2")]).into()),
            Permit => Lock::Plain(client.semaphore(name, 1).into()),
            Reader => Lock::Plain(client.rwlock(name).read().into()),
            Writer => Lock::Plain(client.rwlock(name).write().into()),
            Job => Lock::Job(client.once(name).slot("1", Duration::MAX).wait()),
            NoOverlap => Lock::Job(client.once(name).slot("1", Duration::MAX).no_overlap()),
            Leader => Lock::Election(client.election(name)),
            _ => Lock::Plain(client.mutex(name).into()),
        }
    }

    fn limited(self, limit: Duration) -> Lock {
        match self {
            Lock::Plain(lock) => Lock::Plain(lock.margin(MARGIN).hold_at_most(limit)),
            Lock::Job(job) => Lock::Job(job.margin(MARGIN).hold_at_most(limit)),
            Lock::Election(election) => Lock::Election(election.hold_at_most(limit)),
        }
    }

    async fn delete(self) {
        match self {
            Lock::Plain(lock) => _ = lock.force_release().await.expect("all nodes run"),
            Lock::Job(job) => _ = job.force_release().await.expect("all nodes run"),
            Lock::Election(election) => _ = election.force_release().await.expect("all nodes run"),
        }
    }

    /// The tests watch the work, so this drops the result.
    fn hold(self, kind: Kind, work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        let work = work.boxed();
        match (self, kind) {
            (Lock::Job(job), _) => job.run(|_| work).map(drop).boxed(),
            (Lock::Election(election), _) => {
                let mut work = Some(work);
                election.run(move |_| work.take().unwrap_or(async {}.boxed())).map(drop).boxed()
            }
            (Lock::Plain(lock), BareGuard | UntilLost | Spawned) => Box::pin(async move {
                let guard = lock.acquire().await.expect("free");
                match kind {
                    UntilLost => _ = guard.run_until_lost(work).await,
                    Spawned => _ = tokio::spawn(guard.handle().run_until_lost(work)).await,
                    _ => work.await,
                }
            }),
            (Lock::Plain(lock), InJoinSet) => {
                let spawn = |lock: LockHandle| JoinSet::from_iter([lock.run_until_lost(work)]).join_all();
                lock.run(spawn).map(drop).boxed()
            }
            (Lock::Plain(lock), RunToEnd) => lock.run_to_end(|_| work).map(drop).boxed(),
            (Lock::Plain(lock), _) => lock.run(|_| work).map(drop).boxed(),
        }
    }
}

/// Controls the innermost work.
struct Work {
    began: oneshot::Receiver<()>,
    finish: oneshot::Sender<()>,
    /// Closed when the work has returned, or is dropped.
    stopped: oneshot::Receiver<()>,
}

fn work() -> (Work, impl Future<Output = ()> + Send) {
    let ((begin, began), (finish, finished)) = (oneshot::channel(), oneshot::channel());
    let (running, stopped) = oneshot::channel();
    let work = async move {
        let _running = running;
        let _ = begin.send(());
        let _ = finished.await;
    };
    (Work { began, finish, stopped }, work)
}

/// Waits for the lock `inner`. Returns when it got it, or `None` if it is a job that is done.
fn waiter(client: &Redlock, inner: Kind) -> JoinHandle<Option<Instant>> {
    let rival = match inner {
        Reader => Writer,
        Writer => Reader,
        same => same,
    };
    let (start, started) = oneshot::channel();
    let call = Lock::new(client, rival, "inner").hold(Run, async { _ = start.send(Instant::now()) });
    tokio::spawn(call.then(|()| started).map(Result::ok))
}

/// Returns the time from the end of the work to the next holder of the inner lock. `None` if that skips its job.
async fn gap(outer: Kind, inner: Kind, end: End) -> Option<Duration> {
    let nodes = MemoryNodes::like_production(3, 1);
    let (worker, other) = (nodes.redlock(), nodes.redlock());
    let (Work { began, finish, stopped }, work) = work();
    let work = work.map(move |()| assert_ne!(end, End::Panic, "a planned panic"));
    let inner_client = if inner == OtherClient { nodes.redlock() } else { worker.clone() };
    let inner_call = Lock::new(&inner_client, inner, "inner").hold(inner, work);
    // The inner lock is younger, so in an outage, the outer one is lost first.
    let outer_work = sleep(ms(2_500)).then(|()| inner_call);
    let limit = if end == End::Limit { secs(7) } else { secs(500) };
    let call = tokio::spawn(Lock::new(&worker, outer, "outer").limited(limit).hold(outer, outer_work));
    began.await.expect("both locks are free");

    let next = waiter(&other, inner);
    sleep(ms(100)).await;
    match end {
        End::Limit => {}
        End::Outage => nodes.partition(&worker, 0..3, Partition::CommandsLost),
        End::Deletion => Lock::new(&other, outer, "outer").delete().await,
        End::ShutdownTimeout => _ = tokio::spawn(worker.shutdown(ms(100))),
        End::GracefulShutdown => {
            tokio::spawn(worker.shutdown(secs(5)));
            sleep(ms(100)).await;
            drop(finish);
        }
        End::Return | End::Panic => drop(finish),
        End::UserDrop => call.abort(),
    }
    timeout(secs(60), stopped).await.expect("the work stops").expect_err("nothing is sent");
    let stopped_at = Instant::now();
    nodes.reconnect(&worker);
    let started_at = timeout(secs(60), next).await.expect("the lock becomes free").expect("no panic");

    sleep(secs(11)).await;
    let keys: Vec<_> =
        (0..3).flat_map(|node| nodes.keys(node)).filter(|key| !key.contains("#done")).collect();
    assert!(keys.is_empty() && call.is_finished(), "{inner:?} in {outer:?}, {end:?}: {keys:?}");
    started_at.map(|started_at| {
        assert!(started_at >= stopped_at, "{inner:?} in {outer:?}, {end:?}: two holders");
        started_at - stopped_at
    })
}

/// Checks the gap of each combination of kinds.
async fn assert_gaps(end: End, expected: impl Fn(Kind, Kind) -> Option<RangeInclusive<Duration>>) {
    let mut wrong = Vec::new();
    for (outer, inner) in OUTER.into_iter().flat_map(|outer| INNER.map(|inner| (outer, inner))) {
        match (gap(outer, inner, end).await, expected(outer, inner)) {
            (None, None) => {}
            (Some(gap), Some(expected)) if expected.contains(&gap) => {}
            (gap, _) => wrong.push(format!("{inner:?} in {outer:?}: {gap:?}")),
        }
    }
    assert!(wrong.is_empty(), "{end:?}: {wrong:#?}");
}

fn margin_of(outer: Kind) -> RangeInclusive<Duration> {
    just_after(if outer == Leader { LEADER_MARGIN } else { MARGIN })
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn inner_lock_stays_for_the_outer_margin_at_the_limit() {
    assert_gaps(End::Limit, |outer, _| Some(margin_of(outer))).await;
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn inner_lock_stays_for_the_outer_margin_in_an_outage() {
    assert_gaps(End::Outage, |outer, _| Some(margin_of(outer))).await;
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn inner_lock_is_left_to_expire_by_a_shutdown_of_its_client() {
    // The inner lock was acquired 0.2 s earlier.
    let validity = ms(9_600)..=ms(9_800);
    let expected = |outer, inner| if inner == OtherClient { margin_of(outer) } else { validity.clone() };
    assert_gaps(End::ShutdownTimeout, |outer, inner| Some(expected(outer, inner))).await;
}

#[tokio::test(start_paused = true)]
async fn inner_lock_is_free_at_once_if_the_outer_one_is_deleted() {
    assert_gaps(End::Deletion, |_, _| Some(AT_ONCE)).await;
}

#[tokio::test(start_paused = true)]
async fn inner_lock_is_free_at_once_if_the_work_returns() {
    for end in [End::Return, End::GracefulShutdown] {
        assert_gaps(end, |_, inner| (inner != Job).then_some(AT_ONCE)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn heavy_inner_lock_is_free_at_once_after_a_panic_or_a_drop() {
    for end in [End::Panic, End::UserDrop] {
        assert_gaps(end, |_, _| Some(AT_ONCE)).await;
    }
}

/// The task of a middle lock learns of the loss only from that lock, whose own margin is shorter or longer.
/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn outermost_margin_counts_at_any_depth() {
    for kind in OUTER {
        for margin in [ms(500), secs(4)] {
            let nodes = MemoryNodes::like_production(3, 1);
            let worker = nodes.redlock();
            let middle = match Lock::new(&worker, kind, "middle") {
                Lock::Plain(lock) => Lock::Plain(lock.margin(margin)),
                other => other,
            };
            let (Work { began, finish: _finish, stopped }, work) = work();
            let middle = middle.hold(kind, Lock::new(&worker, Run, "inner").hold(Run, work));
            tokio::spawn(Lock::new(&worker, Run, "outer").limited(secs(7)).hold(Run, middle));
            began.await.expect("all locks are free");
            let next = waiter(&nodes.redlock(), Run);
            stopped.await.expect_err("nothing is sent");
            let stopped_at = Instant::now();
            let gap = next.await.expect("no panic").expect("no job") - stopped_at;
            assert!(just_after(MARGIN).contains(&gap), "in {kind:?} with a margin of {margin:?}: {gap:?}");
        }
    }
}

/// Lets the limit of an outer lock cancel work that holds `inner`. Returns the handle of that lock.
async fn cancel_with(worker: &Redlock, inner: impl Into<AnyLock>) -> LockHandle {
    let (inner, mut handle) = (inner.into(), None);
    let work = async |_| {
        let guard = inner.acquire().await.expect("free");
        handle = Some(guard.handle());
        pending::<()>().await;
    };
    worker.mutex("outer").hold_at_most(secs(3)).margin(MARGIN).run(work).await.expect_err("lost");
    handle.expect("the work has begun")
}

#[tokio::test(start_paused = true)]
async fn handle_of_an_inner_lock_reports_the_outer_cause() {
    let worker = memory_nodes(3).redlock();
    let inner = cancel_with(&worker, worker.mutex("inner")).await;
    assert_eq!((inner.loss_cause(), inner.remaining()), (Some(LossCause::HoldAtMost), ms(0)));
    inner.extend(secs(5)).await.expect_err("lost");
    sleep(2 * MARGIN).await;
    assert_eq!(inner.loss_cause(), Some(LossCause::HoldAtMost));
}

/// So a process that exits now leaves no key.
#[tokio::test(start_paused = true)]
async fn tiny_margin_delays_no_release() {
    let nodes = memory_nodes(1);
    let worker = nodes.redlock();
    let inner = worker.mutex("inner").run(|_| pending::<()>());
    worker.mutex("outer").hold_at_most(secs(3)).margin(ms(5)).run(|_| inner).await.expect_err("lost");
    assert_eq!(nodes.keys(0), ["redlock:outer"]);
}

#[tokio::test(start_paused = true)]
async fn drop_of_a_guard_releases_the_locks_of_its_tasks_at_once() {
    let nodes = memory_nodes(1);
    let worker = nodes.redlock();
    let guard = worker.mutex("outer").await.expect("free");
    let (Work { began, finish: _finish, .. }, work) = work();
    let task = tokio::spawn(guard.handle().run_until_lost(worker.mutex("inner").run(|_| work)));
    began.await.expect("free");
    drop(guard);
    task.await.expect("no panic").expect_err("released");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn inner_lock_keeps_its_own_limits() {
    let worker = || memory_nodes(3).redlock();
    let (short, long) = (worker(), worker());
    // The work is cancelled after 1 s, and the margin ends after 3 s.
    for (worker, inner, end) in [
        (&short, short.mutex("inner").hold_at_most(secs(2)).margin(ms(500)), secs(2)),
        (&long, long.mutex("inner").ttl(secs(2)).hold_at_least(secs(8)), secs(8)),
    ] {
        let start = Instant::now();
        cancel_with(worker, inner).await;
        let held = waiter(worker, Run).await.expect("no panic").expect("no job") - start;
        assert!((end..end + ms(200)).contains(&held), "{held:?} instead of {end:?}");
    }
}

/// Otherwise, the job's next holder would get `None`, and be recorded without having done the work.
#[tokio::test(start_paused = true)]
async fn next_holder_of_the_outer_lock_finds_the_inner_one_free() {
    for margin in [None, Some(ms(100)), Some(MARGIN)] {
        for is_local in [true, false] {
            let (nodes, has_begun) = (MemoryNodes::like_production(3, 1), Cell::new(false));
            let first = nodes.redlock();
            let run = async |client: &Redlock| {
                let job = client.once("import").slot("1", Duration::MAX).wait().hold_at_most(secs(3));
                let job = if let Some(margin) = margin { job.margin(margin) } else { job };
                let step = async |_| {
                    if !has_begun.replace(true) {
                        pending::<()>().await;
                    }
                };
                job.run(|_| client.mutex("inner").try_run(step)).await
            };
            run(&first).await.expect_err("the first run hangs");
            let retry = run(&if is_local { first } else { nodes.redlock() }).await;
            assert!(matches!(retry, Ok(Once::Ran(Ok(Tried::Ran(()))))), "{margin:?}, {is_local}: {retry:?}");
        }
    }
}

/// With `yields`, the task of the middle lock is cancelled before the release, and otherwise after it.
#[tokio::test(start_paused = true)]
async fn release_of_the_lost_lock_also_frees_the_inner_ones() {
    for (kind, yields) in OUTER.into_iter().flat_map(|kind| [(kind, true), (kind, false)]) {
        let nodes = MemoryNodes::like_production(3, 1);
        let worker = nodes.redlock();
        let inner = Lock::new(&worker, Run, "inner").hold(Run, pending());
        let middle = Lock::new(&worker, kind, "middle").hold(kind, inner);
        let leadership = worker.election("outer").hold_at_most(secs(7)).campaign().await.expect("free");
        leadership.run_until_lost(middle).await.expect_err("lost");
        if yields {
            sleep(ms(100)).await;
            assert!(nodes.keys(0).contains(&"redlock:inner".to_owned()), "{kind:?}");
        }
        leadership.resign().await.expect("within the margin");
        sleep(ms(1)).await;
        nodes.assert_nothing_left();
    }
}

/// A lock that cancels its own work cannot tell whether that work has stopped.
#[tokio::test(start_paused = true)]
async fn resign_after_a_shutdown_frees_only_bare_inner_guards() {
    for kind in [BareGuard, UntilLost, Run, RunToEnd, Job] {
        let nodes = MemoryNodes::like_production(3, 1);
        let worker = nodes.redlock();
        let leadership = worker.election("outer").campaign().await.expect("free");
        let work = leadership.run_until_lost(Lock::new(&worker, kind, "inner").hold(kind, pending()));
        let (result, left) = tokio::join!(work, sleep(secs(1)).then(|()| worker.shutdown(secs(1))));
        assert!(result.is_err() && left.len() == 2, "{kind:?}: {left:?}");
        let inner_keys =
            || (0..3).flat_map(|node| nodes.keys(node)).filter(|key| key.contains("inner")).count();
        sleep(secs(4)).await;
        assert_eq!(inner_keys(), 3, "{kind:?}");
        leadership.resign().await.expect("the keys have stayed");
        sleep(ms(100)).await;
        assert_eq!(inner_keys(), if kind == BareGuard { 0 } else { 3 }, "{kind:?}");
    }
}

/// Another thread can release the outer lock at this point, before the inner guard is dropped.
#[tokio::test(start_paused = true)]
async fn release_during_the_drop_of_the_work_also_frees_the_inner_lock() {
    struct ReleaseOnDrop(Option<Guard>);

    impl Drop for ReleaseOnDrop {
        fn drop(&mut self) {
            self.0.take().expect("dropped once").release().now_or_never();
        }
    }

    let nodes = memory_nodes(3);
    let worker = nodes.redlock();
    let outer = worker.mutex("outer").hold_at_most(secs(3)).margin(MARGIN).await.expect("free");
    let handle = outer.handle();
    let work = async {
        let _inner = worker.mutex("inner").await.expect("free");
        let _outer = ReleaseOnDrop(Some(outer));
        pending::<()>().await;
    };
    handle.run_until_lost(work).await.expect_err("lost");
    sleep(ms(1)).await;
    nodes.assert_nothing_left();
}

/// The inner guard is dropped last, so the time of the earlier drops must count.
#[tokio::test(start_paused = true)]
async fn slow_drop_of_the_work_does_not_delay_the_release() {
    struct SlowDrop;

    impl Drop for SlowDrop {
        fn drop(&mut self) {
            tokio::time::advance(ms(500)).now_or_never();
        }
    }

    let (start, worker) = (Instant::now(), memory_nodes(3).redlock());
    let work = async |_| {
        let _guard = worker.mutex("inner").await.expect("free");
        let _slow = SlowDrop;
        pending::<()>().await;
    };
    worker.mutex("outer").hold_at_most(secs(3)).margin(MARGIN).run(work).await.expect_err("lost");
    assert_eq!(waiter(&worker, Run).await.expect("no panic"), Some(start + secs(3)));
}

#[tokio::test(start_paused = true)]
async fn loss_of_the_inner_lock_releases_the_outer_one_at_once() {
    let nodes = memory_nodes(3);
    let worker = nodes.redlock();
    let inner = worker.mutex("inner").hold_at_most(secs(3)).margin(MARGIN).run(|_| pending::<()>());
    let result = worker.mutex("outer").run(|_| inner).await;
    assert!(matches!(result, Ok(Err(RunError::Lost(_)))), "{result:?}");
    assert_eq!(nodes.keys(0), ["redlock:inner"]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_the_release_of_an_inner_lock() {
    let nodes = memory_nodes(3);
    let (worker, second) = (nodes.redlock(), nodes.redlock());
    cancel_with(&worker, second.mutex("inner")).await;
    let start = Instant::now();
    assert_eq!(second.shutdown(secs(30)).await, [""; 0]);
    assert_eq!(start.elapsed(), MARGIN);
    assert!(!nodes.keys(0).contains(&"redlock:inner".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn shorter_shutdown_returns_the_key_of_an_inner_lock() {
    let nodes = memory_nodes(3);
    let worker = nodes.redlock();
    cancel_with(&worker, worker.mutex("inner")).await;
    let (start, next) = (Instant::now(), waiter(&nodes.redlock(), Run));
    assert_eq!(worker.shutdown(ms(500)).await, ["redlock:inner"]);
    assert_eq!(start.elapsed(), ms(500));
    assert_eq!(next.await.expect("no panic"), Some(start + MARGIN));
}

#[tokio::test(start_paused = true)]
async fn shutdown_ignores_an_inner_lock_once_it_has_expired() {
    // The work is cancelled after 1 s, the inner lock expires after 2 s, and the margin ends after 3 s.
    for pause in [Duration::ZERO, ms(1_500)] {
        let (start, nodes) = (Instant::now(), memory_nodes(3));
        let worker = nodes.redlock();
        cancel_with(&worker, worker.mutex("inner").ttl(secs(2)).renewal(Renewal::Never)).await;
        sleep(pause).await;
        assert_eq!(worker.shutdown(ms(1_200)).await, [""; 0]);
        let expected = secs(2).max(secs(1) + pause);
        assert!((expected - ms(50)..=expected).contains(&start.elapsed()), "{:?}", start.elapsed());
        assert_eq!(nodes.keys(0), ["redlock:outer"]);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_ignores_an_inner_lock_that_expired_in_the_work() {
    let worker = memory_nodes(3).redlock();
    cancel_with(&worker, worker.mutex("inner").ttl(ms(500)).renewal(Renewal::Never)).await;
    assert_eq!(worker.shutdown(Duration::ZERO).await, [""; 0]);
}

/// The validity has ended, but the last key and a node that cannot vote yet still deny a majority.
/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn last_key_of_an_inner_lock_stays_for_the_margin() {
    let nodes = MemoryNodes::like_production(3, 1);
    let worker = nodes.redlock();
    let lose_keys = sleep(ms(500)).map(|()| {
        nodes.lose_on(1, "inner");
        nodes.restart_empty(2);
    });
    tokio::join!(cancel_with(&worker, worker.mutex("inner")), lose_keys);
    let (stopped_at, next) = (Instant::now(), waiter(&nodes.redlock(), Run));
    assert_eq!(worker.shutdown(ms(500)).await, ["redlock:inner"]);
    let gap = next.await.expect("no panic").expect("no job") - stopped_at;
    assert!(just_after(MARGIN).contains(&gap), "{gap:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_leaves_an_inner_guard_even_without_a_margin() {
    let nodes = memory_nodes(1);
    let worker = nodes.redlock();
    let (Work { began, finish: _finish, stopped }, work) = work();
    let inner = Lock::new(&worker, BareGuard, "inner").hold(BareGuard, work);
    tokio::spawn(worker.mutex("outer").renewal(Renewal::Never).run(|_| inner));
    began.await.expect("both locks are free");
    assert_eq!(worker.shutdown(ms(100)).await.len(), 2);
    stopped.await.expect_err("nothing is sent");
    sleep(secs(5)).await;
    assert_eq!(nodes.keys(0).len(), 2);
}

/// A shutdown ends one lock after the other, while other threads already cancel the work of the first ones.
/// Guarantee: Time to stop
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_beside_busy_threads_leaves_each_key_it_returns() {
    let cluster = Cluster::start(1).await;
    for round in 0..5 {
        // With a longer margin, a wrong release would come after the end of this test.
        let builder = cluster.builder().ttl(LONG_TTL).max_ttl(LONG_TTL).margin(ms(5));
        let worker = builder.connect().await.expect("a server");
        let (mut begins, mut finishes, mut calls) = (Vec::new(), Vec::new(), Vec::new());
        for task in 0..200 {
            let (Work { began, finish, .. }, work) = work();
            let inner = Lock::new(&worker, Run, &format!("inner/{round}/{task}")).hold(Run, work);
            let outer = Lock::new(&worker, Run, &format!("outer/{round}/{task}"));
            calls.push(tokio::spawn(outer.hold(Run, inner)));
            begins.push(began);
            finishes.push(finish);
        }
        promptly(try_join_all(begins)).await.expect("all locks are free");
        let left = worker.shutdown(Duration::ZERO).await;
        promptly(try_join_all(calls)).await.expect("no panic");
        // This one waits for the answers to all releases.
        worker.shutdown(harness::PROMPT).await;
        assert_eq!(left.len(), 400);
        for key in left {
            assert!(cluster.servers[0].expiry(&key).await.is_some(), "{key} was released");
        }
    }
}

/// The release would reach the nodes, because they outlive the runtime of the worker.
#[tokio::test]
async fn end_of_the_runtime_leaves_an_inner_lock_to_expire() {
    let cluster = Cluster::start(1).await;
    let builder = cluster.builder().ttl(LONG_TTL).max_ttl(LONG_TTL);
    let program = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let worker = builder.connect().await.expect("a server");
            let _unrelated = worker.mutex("unrelated").await.expect("free");
            let (Work { began, finish: _finish, .. }, work) = work();
            let inner = Lock::new(&worker, Run, "inner").hold(Run, work);
            let outer = worker.mutex("outer").margin(LONG_TTL / 2).hold_at_most(LONG_TTL / 2 + secs(3));
            outer.run(|_| inner).await.expect_err("lost");
            began.await.expect("the work has begun");
        });
    };
    tokio::task::spawn_blocking(program).await.expect("no panic");
    let server = &cluster.servers[0];
    harness::until("the other lock is released", async || server.expiry("redlock:unrelated").await.is_none())
        .await;
    assert!(server.expiry("redlock:inner").await.is_some());
}

/// Returns the time from the end of the work to the next holder of `inner`, inside two locks that end at once.
async fn gap_inside(outer_margin: Duration, middle_margin: Duration) -> Duration {
    let nodes = memory_nodes(1);
    let worker = nodes.redlock();
    let lock = |name, margin| worker.mutex(name).margin(margin).hold_at_most(secs(3) + margin);
    let inner = worker.mutex("inner").run(|_| pending::<()>());
    let middle = lock("middle", middle_margin).run(|_| inner);
    lock("outer", outer_margin).run(|_| middle).await.expect_err("lost");
    let stopped_at = Instant::now();
    waiter(&nodes.redlock(), Run).await.expect("no panic").expect("no job") - stopped_at
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn longer_margin_counts_if_two_locks_are_lost_together() {
    assert_eq!([gap_inside(MARGIN, ms(100)).await, gap_inside(ms(100), MARGIN).await], [MARGIN; 2]);
}

/// The guard is dropped after the work of the middle lock, which is lost, too.
/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn guard_beside_a_lost_lock_stays_for_the_outer_margin() {
    for middle_margin in [ms(100), secs(4)] {
        let nodes = memory_nodes(1);
        let worker = nodes.redlock();
        let lock = |name, margin| worker.mutex(name).margin(margin).hold_at_most(secs(3) + margin);
        let work = async |_| {
            let _guard = worker.mutex("inner").await.expect("free");
            lock("middle", middle_margin).run(|_| pending::<()>()).await
        };
        lock("outer", MARGIN).run(work).await.expect_err("lost");
        let stopped_at = Instant::now();
        let gap = waiter(&nodes.redlock(), Run).await.expect("no panic").expect("no job") - stopped_at;
        assert_eq!(gap, MARGIN, "beside a margin of {middle_margin:?}");
    }
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn each_key_of_an_inner_set_stays_for_the_margin() {
    let nodes = memory_nodes(1);
    let worker = nodes.redlock();
    cancel_with(&worker, worker.mutex_all(["a", "b", "c"])).await;
    sleep(MARGIN - ms(10)).await;
    assert_eq!(nodes.keys(0), ["redlock:a", "redlock:b", "redlock:c", "redlock:outer"]);
    sleep(ms(20)).await;
    assert!(nodes.keys(0).iter().all(|key| key == "redlock:outer"), "{:?}", nodes.keys(0));
}

/// The next holder of the deleted lock can start at once, although the other lock has a margin left.
#[tokio::test(start_paused = true)]
async fn shortest_margin_counts_if_an_outer_set_loses_two_locks() {
    let nodes = MemoryNodes::like_production(3, 1);
    let worker = nodes.redlock();
    let outer = worker.mutex_all(["a", "b"]).hold_at_most(secs(3)).margin(MARGIN).await.expect("free");
    let mut work = Box::pin(outer.run_until_lost(worker.mutex("inner").run(|_| pending::<()>())));
    timeout(ms(500), &mut work).await.expect_err("the work runs");
    nodes.lose("b");
    sleep(secs(1)).await;
    assert!(nodes.keys(0).contains(&"redlock:inner".to_owned()));
    work.await.expect_err("lost");
    sleep(ms(10)).await;
    assert_eq!(nodes.keys(0), ["redlock:a"]);
}

#[tokio::test(start_paused = true)]
async fn guard_dropped_after_the_cancellation_is_released_at_once() {
    let nodes = memory_nodes(1);
    let worker = nodes.redlock();
    let unrelated = worker.mutex("unrelated").await.expect("free");
    cancel_with(&worker, worker.mutex("inner")).await;
    drop(unrelated);
    assert_eq!(nodes.keys(0), ["redlock:inner", "redlock:outer"]);
}
