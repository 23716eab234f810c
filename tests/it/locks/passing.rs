//! A holder passes its young lease to the next caller of its client.

use std::cell::Cell;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Guard, LossCause, Mutex, ReleaseError, Renewal, RunError};
use tokio::time::{Instant, sleep};

const ROUND_TRIP: Duration = Duration::from_millis(2);

const HOLD: Duration = Duration::from_millis(1);

type Call<T = Guard> = Pin<Box<dyn Future<Output = Result<T, AcquireError>> + Send>>;

fn distant_nodes() -> MemoryNodes {
    let nodes = MemoryNodes::seeded(3, 1);
    (0..3).for_each(|node| nodes.delay(node, ROUND_TRIP));
    nodes
}

/// Lets a call join the local queue.
fn waiting<T>(call: impl Future<Output = Result<T, AcquireError>> + Send + 'static) -> Call<T> {
    let mut call: Call<T> = Box::pin(call);
    assert!((&mut call).now_or_never().is_none());
    call
}

/// Returns whether the call had its lock without a round trip. It must get the lock in any case.
async fn was_passed<T>(mut call: Call<T>) -> bool {
    let at_once = (&mut call).now_or_never();
    let was_passed = at_once.is_some();
    let result = match at_once {
        Some(result) => result,
        None => call.await,
    };
    result.expect("its turn");
    was_passed
}

#[tokio::test(start_paused = true)]
async fn receiver_begins_at_once_and_the_former_holder_looks_released() {
    let nodes = distant_nodes();
    let mutex = nodes.redlock().mutex("a");
    let guard = mutex.acquire().await.expect("free");
    let (former, remaining, next) = (guard.handle(), guard.remaining(), waiting(mutex.acquire()));
    drop(guard);
    assert_eq!((former.loss_cause(), former.remaining()), (Some(LossCause::Released), Duration::ZERO));
    assert!(former.lost().now_or_never().is_some());
    let next = next.now_or_never().expect("no round trip").expect("passed");
    assert_eq!(next.remaining(), remaining);
    assert!(former.extend(Duration::from_secs(5)).await.is_err());
    sleep(Duration::from_secs(60)).await;
    next.release().await.expect("renewed while held");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn each_finished_hold_passes_and_awaits_the_confirmation() {
    for verb in ["release", "run", "run_to_end", "run_until_lost", "try_run"] {
        let mutex = distant_nodes().redlock().mutex("a");
        let (next, ended_at) = (Cell::new(None), Cell::new(Instant::now()));
        let work = async || {
            next.set(Some(tokio::spawn(waiting(mutex.acquire()).map(|guard| (guard, Instant::now())))));
            ended_at.set(Instant::now());
        };
        match verb {
            "run" => mutex.run(|_| work()).await.expect("held"),
            "run_to_end" => mutex.run_to_end(|_| work()).await.expect("free").into_inner(),
            "try_run" => _ = mutex.try_run(|_| work()).await.expect("held"),
            _ => {
                let guard = mutex.acquire().await.expect("free");
                match verb {
                    "release" => work().await,
                    _ => guard.run_until_lost(work()).await.expect("held"),
                }
                guard.release().await.expect("held until now");
            }
        }
        assert_eq!(ended_at.get().elapsed(), ROUND_TRIP, "{verb}");
        let (guard, began_at) = next.take().expect("the work has run").await.expect("no panic");
        assert!(guard.is_ok() && began_at == ended_at.get(), "{verb}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_young_lease_with_the_same_plain_settings_is_passed() {
    let redlock = distant_nodes().redlock();
    let (plain, second) = (redlock.mutex("a"), Duration::from_secs(1));
    let same = |mutex: Mutex, millis| (mutex.clone(), mutex, Duration::from_millis(millis));
    for (case, (first, next, hold), is_passed) in [
        ("young", same(plain.clone(), 19), true),
        ("ten round trips old", same(plain.clone(), 20), false),
        ("young for its ttl", same(plain.clone().ttl(second), 8), true),
        ("old for its ttl", same(plain.clone().ttl(second), 10), false),
        ("hold_at_most", same(plain.clone().hold_at_most(second * 60), 0), false),
        ("hold_at_least", same(plain.clone().hold_at_least(second), 0), false),
        ("no renewal", same(plain.clone().renewal(Renewal::Never), 0), false),
        ("other metadata", (plain.clone(), plain.clone().metadata("other"), Duration::ZERO), false),
        ("other ttl", (plain.clone(), plain.clone().ttl(second * 9), Duration::ZERO), false),
    ] {
        let guard = first.acquire().await.expect("free");
        let next = waiting(next.acquire());
        sleep(hold).await;
        drop(guard);
        assert_eq!(was_passed(next).await, is_passed, "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn extended_lease_is_not_passed() {
    let mutex = distant_nodes().redlock().mutex("a");
    let guard = mutex.acquire().await.expect("free");
    let next = waiting(mutex.acquire());
    guard.extend(Duration::from_secs(10)).await.expect("held");
    drop(guard);
    assert!(!was_passed(next).await);
}

#[tokio::test(start_paused = true)]
async fn other_kinds_of_locks_neither_pass_nor_receive() {
    let redlock = distant_nodes().redlock();
    let mutex = redlock.mutex("a");
    let (fenced, rwlock, set) = (redlock.fenced_mutex("a"), redlock.rwlock("a"), redlock.mutex_all(["a"]));
    for kind in ["fenced", "writer", "set"] {
        let other = || match kind {
            "fenced" => fenced.acquire().map(|won| won.map(|guard| Box::new(guard) as Box<dyn Send>)).boxed(),
            "writer" => rwlock.write().acquire().map(|won| won.map(|guard| Box::new(guard) as _)).boxed(),
            _ => set.acquire().map(|won| won.map(|guard| Box::new(guard) as _)).boxed(),
        };
        let guard = other().await.expect("free");
        let next = waiting(mutex.acquire());
        drop(guard);
        assert!(!was_passed(next).await, "from a {kind}");

        let guard = mutex.acquire().await.expect("free");
        // A writer takes its gate first.
        let next = tokio::spawn(other());
        sleep(ROUND_TRIP * 2).await;
        let released_at = Instant::now();
        drop(guard);
        next.await.expect("no panic").expect("its turn");
        assert!(released_at.elapsed() >= ROUND_TRIP, "to a {kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn lease_does_not_overtake_a_waiter_that_cannot_use_it() {
    let mutex = distant_nodes().redlock().mutex("a");
    let guard = mutex.acquire().await.expect("free");
    let first = waiting(mutex.clone().metadata("other").acquire());
    let mut second = waiting(mutex.acquire());
    drop(guard);
    assert!((&mut second).now_or_never().is_none());
    assert!(!was_passed(first).await);
}

#[tokio::test(start_paused = true)]
async fn unfinished_work_passes_nothing() {
    for end in ["panic", "cancelled run", "cancelled run_to_end", "work of a handle"] {
        let mutex = distant_nodes().redlock().mutex("a");
        let next = Cell::new(None);
        let work = async || {
            next.set(Some(waiting(mutex.acquire())));
            pending::<()>().await;
        };
        let limit = ROUND_TRIP + HOLD;
        match end {
            "cancelled run" => assert!(tokio::time::timeout(limit, mutex.run(|_| work())).await.is_err()),
            "cancelled run_to_end" => {
                assert!(tokio::time::timeout(limit, mutex.run_to_end(|_| work())).await.is_err());
            }
            "panic" => {
                let guard = mutex.acquire().await.expect("free");
                next.set(Some(waiting(mutex.acquire())));
                let panics = AssertUnwindSafe(move || {
                    let _guard = guard;
                    std::panic::resume_unwind(Box::new(()));
                });
                assert!(catch_unwind(panics).is_err());
            }
            _ => {
                let guard = mutex.acquire().await.expect("free");
                let handle = guard.handle();
                let mut running = Box::pin(handle.run_until_lost(work()));
                assert!((&mut running).now_or_never().is_none());
                assert!(guard.release().now_or_never().is_none());
            }
        }
        assert!(!was_passed(next.take().expect("the work has begun")).await, "{end}");
    }
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn inner_lock_of_cancelled_work_is_not_passed() {
    let nodes = distant_nodes();
    let redlock = nodes.redlock();
    let (inner, next) = (redlock.mutex("inner"), Cell::new(None));
    let outer = redlock.mutex("outer").acquire().await.expect("free");
    let work = async {
        let _inner = inner.acquire().await.expect("free");
        next.set(Some(waiting(inner.acquire())));
        nodes.lose("outer");
        assert!(outer.extend(Duration::from_secs(10)).await.is_err());
        pending::<()>().await;
    };
    let began_at = Instant::now();
    assert!(outer.run_until_lost(work).await.is_err());
    assert!(began_at.elapsed() < ROUND_TRIP * 10, "the inner lease must still be young");
    assert!(!was_passed(next.take().expect("the work has begun")).await);
}

#[tokio::test(start_paused = true)]
async fn nested_locks_are_passed_together() {
    let redlock = distant_nodes().redlock();
    let (outer, inner, holders) = (redlock.mutex("outer"), redlock.mutex("inner"), Cell::new(0));
    let work = async || {
        assert_eq!(holders.replace(1), 0);
        sleep(HOLD).await;
        holders.set(0);
    };
    let caller = async |number: usize| {
        for _ in 0..20 {
            match number % 2 {
                0 => outer.run(|_| inner.run(|_| work())).await.expect("held").expect("held"),
                _ => inner.run(|_| work()).await.expect("held"),
            }
        }
    };
    let start = Instant::now();
    join_all((0..8).map(caller)).await;
    assert!(start.elapsed() < (HOLD + ROUND_TRIP) * 160, "after {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn receiver_that_is_dropped_or_never_polled_gives_the_lease_back() {
    for is_dropped in [true, false] {
        let nodes = distant_nodes();
        let (ours, theirs) = (nodes.redlock().mutex("a"), nodes.redlock().mutex("a"));
        let guard = ours.acquire().await.expect("free");
        let (mut next, other) = (Some(waiting(ours.acquire())), tokio::spawn(theirs.acquire()));
        sleep(ROUND_TRIP * 3).await;
        guard.release().await.expect("held until now");
        assert_eq!(nodes.keys(0), ["redlock:a"]);
        let start = Instant::now();
        next.take_if(|_| is_dropped);
        other.await.expect("no panic").expect("its turn").release().await.expect("held until now");
        let limit = ROUND_TRIP * 5 + Duration::from_millis(if is_dropped { 0 } else { 50 });
        assert!(start.elapsed() < limit, "after {:?}", start.elapsed());
        if let Some(sleeper) = next {
            assert!(!was_passed(sleeper).await);
        }
        nodes.assert_nothing_left();
    }
}

/// Guarantee: Order of waiters
#[tokio::test(start_paused = true)]
async fn slowly_polled_receiver_gets_a_new_lease_beside_busy_callers() {
    let mutex = distant_nodes().redlock().mutex("a");
    let guard = mutex.acquire().await.expect("free");
    let mut slow = waiting(mutex.acquire());
    let busy = async |_| loop {
        mutex.run(|_| sleep(HOLD)).await.expect("held");
    };
    let poll_slowly = async {
        drop(guard);
        for _ in 0..5 {
            sleep(Duration::from_millis(100)).await;
            if let Some(result) = (&mut slow).now_or_never() {
                return result.expect("its turn");
            }
        }
        panic!("it starves");
    };
    let guard = tokio::select! {
        _ = join_all((0..20).map(busy)) => unreachable!("they never end"),
        guard = poll_slowly => guard,
    };
    guard.release().await.expect("held until now");
}

#[tokio::test(start_paused = true)]
async fn shutdown_gives_back_a_lease_that_was_not_received() {
    let nodes = distant_nodes();
    let redlock = nodes.redlock();
    let guard = redlock.mutex("a").acquire().await.expect("free");
    let next = waiting(redlock.mutex("a").acquire());
    guard.release().await.expect("held until now");
    assert!(redlock.shutdown(Duration::from_secs(1)).await.is_empty());
    nodes.assert_nothing_left();
    assert!(matches!(next.await, Err(AcquireError::Closed)));
}

#[tokio::test(start_paused = true)]
async fn holder_releases_during_a_shutdown_although_a_caller_waits() {
    let nodes = distant_nodes();
    let redlock = nodes.redlock();
    let guard = redlock.mutex("a").acquire().await.expect("free");
    let _never_polled = waiting(redlock.mutex("a").acquire());
    let (_, released) = tokio::join!(biased; redlock.shutdown(Duration::from_secs(1)), guard.release());
    released.expect("held until now");
    assert!(nodes.keys(0).is_empty());
}

/// Guarantee: Reported loss
#[tokio::test(start_paused = true)]
async fn failed_confirmation_tells_the_former_holder_and_the_present_one() {
    let nodes = distant_nodes();
    let mutex = nodes.redlock().mutex("a");
    let guard = mutex.acquire().await.expect("free");
    let mut next = Box::pin(mutex.run(|_| pending::<()>()));
    assert!((&mut next).now_or_never().is_none());
    nodes.lose("a");
    let start = Instant::now();
    let (released, ran) = tokio::join!(guard.release(), next);
    assert!(matches!(released, Err(ReleaseError::Expired(_))), "{released:?}");
    assert!(matches!(ran, Err(RunError::Lost(_))), "{ran:?}");
    assert_eq!(start.elapsed(), ROUND_TRIP * 2);
}

/// Guarantee: Reported loss
#[tokio::test(start_paused = true)]
async fn lease_in_doubt_is_neither_passed_nor_received() {
    for is_received in [true, false] {
        let nodes = distant_nodes();
        let mutex = nodes.redlock().mutex("a");
        let guard = mutex.acquire().await.expect("free");
        let (second, third) = (waiting(mutex.acquire()), waiting(mutex.acquire()));
        nodes.lose("a");
        if is_received {
            let (released, second) = tokio::join!(guard.release(), second);
            assert!(released.is_err());
            drop(second.expect("passed"));
            assert!(!was_passed(third).await);
        } else {
            assert!(guard.release().await.is_err());
            let second = second.await.expect("still first");
            drop(third);
            second.release().await.expect("a new lease");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn lease_is_passed_64_times_although_the_clock_is_paused() {
    let mutex = distant_nodes().redlock().mutex("a");
    let mut guard = mutex.acquire().await.expect("free");
    for passes in 0..=64 {
        let next = waiting(mutex.acquire());
        drop(guard);
        let Some(next) = next.now_or_never() else { return assert_eq!(passes, 64) };
        guard = next.expect("passed");
    }
    panic!("the series does not end");
}

/// Guarantee: Fair share
#[tokio::test(start_paused = true)]
async fn confirmation_shows_that_another_client_waits() {
    for arrival in (100..130).step_by(3).map(Duration::from_millis) {
        let nodes = distant_nodes();
        let (busy, lone, holds) = (nodes.redlock().mutex("a"), nodes.redlock().mutex("a"), Cell::new(0));
        let caller = async |_| {
            loop {
                busy.run(|_| sleep(HOLD)).await.expect("held");
                holds.set(holds.get() + 1);
            }
        };
        let visitor = async {
            sleep(arrival).await;
            assert!(HOLD * holds.get() > arrival * 8 / 10, "only {holds:?} holds in {arrival:?}");
            let start = Instant::now();
            lone.acquire().await.map(|_guard| start.elapsed())
        };
        let waited = tokio::select! {
            _ = join_all((0..8).map(caller)) => unreachable!("they never end"),
            waited = visitor => waited.expect("its turn"),
        };
        assert!(waited <= ROUND_TRIP * 6, "waited for {waited:?} from {arrival:?}");
    }
}
