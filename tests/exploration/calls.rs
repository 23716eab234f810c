//! The rules for a call, for each kind of lock: its place among the waiters, its deadline, and what it gives back if it is not
//! polled. Time is paused.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::mpsc;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use redlock_quorum::testing::{MemoryNodes, with_stalls};
use redlock_quorum::{AcquireError, Once, Redlock, RunError};
use tokio::join;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::guarantees::kinds::{Call, Kind};
use crate::{ms, secs};

/// A few round trips.
const AT_ONCE: Duration = ms(100);

fn in_paused_time(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async { timeout(secs(3_600), test).await.expect("no deadlock") });
}

/// Runs all cases, so that a failure names each one that fails.
fn each<T: Copy + std::fmt::Debug>(cases: impl IntoIterator<Item = T>, test: impl AsyncFn(T)) {
    let fails = |case: &T| catch_unwind(AssertUnwindSafe(|| in_paused_time(test(*case)))).is_err();
    let failed: Vec<_> = cases.into_iter().filter(fails).collect();
    assert!(failed.is_empty(), "these cases fail: {failed:?}");
}

fn each_kind_with<T: Copy>(options: &[T]) -> impl Iterator<Item = (Kind, T)> {
    Kind::all().flat_map(move |kind| options.iter().map(move |option| (kind, *option)))
}

/// Each kind with a kind that it waits for. Behind a reader, a writer waits with the gate.
fn rivals() -> impl Iterator<Item = (Kind, Kind)> {
    Kind::all().map(|kind| (kind, kind.rival())).chain([(Kind::Writer, Kind::Reader)])
}

struct Scene {
    nodes: MemoryNodes,
    /// The client of the calls under test.
    ours: Redlock,
    kind: Kind,
    start: Instant,
    /// When the first work of [`Scene::call`] began.
    began: Cell<Option<Duration>>,
}

impl Scene {
    async fn new(kind: Kind) -> Self {
        let nodes = MemoryNodes::like_production(3, 1);
        // Without a delay, a call has fewer await points.
        (0..3).for_each(|node| nodes.delay(node, ms(1)));
        let ours = nodes.redlock();
        ours.bootstrap().await.expect("all nodes run");
        Scene { nodes, ours, kind, start: Instant::now(), began: Cell::default() }
    }

    async fn at<F: Future>(&self, time: Duration, then: F) -> F::Output {
        sleep_until(self.start + time).await;
        then.await
    }

    async fn call(&self, variant: u64, timeout: Option<Duration>) -> Result<bool, RunError> {
        let work = async |_| self.began.set(self.began.get().or(Some(self.start.elapsed())));
        Call { kind: self.kind, variant, timeout }.run(&self.ours, work).await
    }

    /// Holds the lock, or all permits, until `end`. Returns when it had them all. With variant 1, a set or a job with variant 0
    /// gets its first lock, and waits for the second one.
    async fn occupy(&self, client: &Redlock, kind: Kind, variant: u64, end: Duration) -> Duration {
        let began = Cell::new(Duration::MAX);
        let hold = async |permit| {
            let work = async |_| {
                began.set(self.start.elapsed());
                // Permits become free one after the other, so that their next holders have an order.
                sleep_until(self.start + end + ms(50) * permit).await;
            };
            let result = Call { kind, variant, timeout: None }.run(client, work).await;
            assert!(matches!(result, Ok(true)), "{:?} keeps out another caller: {result:?}", self.kind);
        };
        join_all((0..kind.max_holders() as u32).map(hold)).await;
        began.get()
    }

    /// Pauses `call` for `length` at its await point with this number, unless its work has begun. Returns whether it did.
    async fn pause_at<F: Future>(&self, point: u32, length: Duration, call: F) -> (F::Output, bool) {
        let mut points = 0;
        let pause = || {
            points += u32::from(self.began.get().is_none());
            (points == point && self.began.get().is_none()).then_some(length)
        };
        (with_stalls(call, pause).await, points >= point)
    }
}

/// Polls `call` for this time, in which it must not end.
async fn poll_for(length: Duration, call: impl Future<Output: std::fmt::Debug>) {
    timeout(length, call).await.expect_err("the call waits");
}

/// The call is polled again while the other caller has the lock. For a job, that caller does the same slot.
/// Guarantee: Sleeping callers
#[test]
fn call_unpolled_at_any_await_point_gives_back_and_starts_again() {
    let cases = rivals().flat_map(|kinds| ["remote", "local"].map(|other| (kinds, other)));
    each(cases, async |((kind, rival), other)| {
        for is_busy in [false, true] {
            for point in 1.. {
                let scene = Scene::new(kind).await;
                let holder = scene.nodes.redlock();
                let other = if other == "local" { scene.ours.clone() } else { scene.nodes.redlock() };
                let ((result, has_paused), _, entered) = join!(
                    biased;
                    async {
                        // A separate waker, so that only the wake-ups of the call count as await points.
                        let call = scene.at(ms(50), scene.pause_at(point, secs(4), scene.call(0, None)));
                        stream::FuturesUnordered::from_iter([call]).next().await.expect("one call")
                    },
                    async { if is_busy { _ = scene.occupy(&holder, rival, 1, ms(400)).await } },
                    scene.at(ms(500), async {
                        if scene.began.get().is_some() {
                            return Duration::ZERO;
                        }
                        scene.occupy(&other, rival, 0, secs(6)).await
                    }),
                );
                if !has_paused {
                    assert!(point > 1 && matches!(result, Ok(true)), "{kind:?}: {result:?}");
                    break;
                }
                let context = format!("{kind:?}, busy: {is_busy}, await point {point}");
                assert!(entered <= ms(1_500) + AT_ONCE, "{context}: the other caller began at {entered:?}");
                assert_eq!(result.expect(&context), kind != Kind::Once, "{context}");
                assert!(scene.began.get().is_none_or(|began| began >= secs(6)), "{context}: two holders");
            }
        }
    });
}

/// Guarantee: Sleeping callers
#[test]
fn caller_polled_every_four_seconds_gets_a_free_lock() {
    each(each_kind_with(&["run", "try"]), async |(kind, verb)| {
        let scene = Scene::new(kind).await;
        let call = async {
            match verb {
                "run" => scene.call(0, None).await,
                _ => Call { kind, variant: 0, timeout: None }.try_run(&scene.ours).await,
            }
        };
        let result = timeout(secs(60), with_stalls(call, || Some(secs(4)))).await;
        assert!(matches!(result, Ok(Ok(true))), "{kind:?}, {verb}: {result:?}");
    });
}

/// Guarantee: Sleeping callers
#[test]
fn bound_after_a_pause_is_twice_the_pause_and_at_most_the_ttl() {
    each([(secs(1), secs(2)), (secs(3), secs(6)), (secs(15), secs(10))], async |(pause, bound)| {
        let scene = Scene::new(Kind::Mutex).await;
        (0..3).for_each(|node| scene.nodes.delay(node, ms(20)));
        let mut call = pin!(scene.call(0, None));
        poll_for(ms(10), &mut call).await;
        scene.at(pause, poll_for(ms(10), &mut call)).await;
        let kept = scene.occupy(&scene.nodes.redlock(), Kind::Mutex, 0, pause).await - pause;
        assert!((bound - ms(500)..bound + ms(750)).contains(&kept), "{kept:?} after a pause of {pause:?}");
    });
}

/// The first pause raises the bound to about 10 s.
/// Guarantee: Sleeping callers
#[test]
fn deadline_or_shutdown_ends_an_unpolled_call_before_its_bound() {
    let cases = rivals().flat_map(|kinds| ["deadline", "shutdown"].map(|end| (kinds, end)));
    each(
        cases.filter(|((kind, _), end)| (*kind, *end) != (Kind::Election, "deadline")),
        async |((kind, rival), end)| {
            let (scene, is_shutdown) = (Scene::new(kind).await, end == "shutdown");
            let (holder, other) = (scene.nodes.redlock(), scene.nodes.redlock());
            let mut call = pin!(scene.call(0, (!is_shutdown).then_some(ms(7_950))));
            let (.., entered) = join!(
                biased;
                scene.occupy(&holder, rival, 1, secs(7)),
                async {
                    scene.at(ms(50), poll_for(ms(50), &mut call)).await;
                    scene.at(secs(5), poll_for(ms(500), &mut call)).await;
                },
                scene.at(secs(8), async { if is_shutdown { _ = scene.ours.shutdown(ms(1)).await } }),
                scene.at(ms(7_200), scene.occupy(&other, rival, 0, secs(12))),
            );
            assert!(entered <= ms(8_750) + AT_ONCE, "{kind:?}, {end}: the other caller began at {entered:?}");
            match (call.await, is_shutdown) {
                (Err(RunError::Acquire(AcquireError::Closed)), true)
                | (Err(RunError::Acquire(AcquireError::Held(_) | AcquireError::TooLate(_))), false) => {}
                (result, _) => panic!("{kind:?}, {end}: {result:?}"),
            }
        },
    );
}

/// Guarantee: Limited wait
#[test]
fn waiter_polled_after_its_deadline_reports_the_holder() {
    each(rivals().filter(|(kind, _)| *kind != Kind::Election), async |(kind, rival)| {
        let scene = Scene::new(kind).await;
        let (holder, mut call) = (scene.nodes.redlock(), pin!(scene.call(0, Some(secs(2)))));
        join!(biased; scene.occupy(&holder, rival, 1, secs(3)), scene.at(ms(50), poll_for(ms(100), &mut call)));
        let result = call.await;
        assert!(matches!(result, Err(RunError::Acquire(AcquireError::Held(_)))), "{kind:?}: {result:?}");
    });
}

/// Guarantee: Limited wait
#[test]
fn winner_polled_after_its_deadline_is_too_late() {
    each(Kind::all().filter(|kind| *kind != Kind::Election), async |kind| {
        let mut last = None;
        for point in 1.. {
            let scene = Scene::new(kind).await;
            let (result, true) = scene.pause_at(point, secs(4), scene.call(0, Some(secs(2)))).await else {
                break;
            };
            assert!(result.is_err() && scene.began.get().is_none(), "{kind:?} at {point}: {result:?}");
            last = result.err();
        }
        // At the earlier await points, the call may not have won yet.
        assert!(matches!(last, Some(RunError::Acquire(AcquireError::TooLate(_)))), "{kind:?}: {last:?}");
    });
}

/// The second caller has taken over the turn by then, and may keep it.
/// Guarantee: Order of waiters
#[test]
fn call_that_starts_again_keeps_its_place_in_the_local_queue() {
    each(Kind::all().filter(|kind| *kind != Kind::Reader), async |kind| {
        let (scene, order) = (Scene::new(kind).await, RefCell::new(Vec::new()));
        let caller = async |number: u64| {
            let work = async |_| order.borrow_mut().push(number);
            let mut call = pin!(Call { kind, variant: number * 3, timeout: None }.run(&scene.ours, work));
            scene.at(ms(number * 100), poll_for(ms(50), &mut call)).await;
            let result = scene.at(secs(if number == 1 { 2 } else { 0 }), call).await;
            assert!(result.expect("its turn"));
        };
        let holder = scene.nodes.redlock();
        join!(biased; scene.occupy(&holder, kind, 0, secs(3)), join_all((1..=4).map(caller)));
        assert!(order.borrow().ends_with(&[3, 4]), "{kind:?}: {order:?}");
    });
}

/// Guarantee: Sleeping callers
#[test]
fn received_lock_stays_while_run_is_not_polled() {
    each(Kind::all(), async |kind| {
        let scene = Scene::new(kind).await;
        let mut call = pin!(Call { kind, variant: 0, timeout: Some(secs(1)) }.run(&scene.ours, async |_| {
            sleep(secs(1)).await;
        }));
        poll_for(ms(500), &mut call).await;
        let other = scene.nodes.redlock();
        let mut rival = pin!(scene.occupy(&other, kind.rival(), 3, secs(26)));
        poll_for(secs(25), &mut rival).await;
        let (result, entered) = join!(biased; call, rival);
        assert!(matches!(result, Ok(true)) && entered >= secs(25), "{kind:?}: {result:?}, {entered:?}");
    });
}

/// It needs more than the 10 s of one call.
#[test]
fn candidate_polled_every_six_seconds_is_elected() {
    in_paused_time(async {
        let scene = Scene::new(Kind::Election).await;
        let result = timeout(secs(60), with_stalls(scene.call(0, None), || Some(secs(6)))).await;
        assert!(matches!(result, Ok(Ok(true))), "{result:?}");
    });
}

#[test]
fn unpolled_job_that_is_done_blocks_no_other_machine() {
    each(1..=3, async |point| {
        let scene = Scene::new(Kind::Once).await;
        let job = |client: &Redlock| client.once("x").slot("0", Duration::MAX).wait().run(async |_| ());
        assert_eq!(job(&scene.ours).await.expect("free"), Once::Ran(()));
        let other = scene.at(ms(100), timeout(secs(2), job(&scene.nodes.redlock())));
        let ((_, has_paused), other) = join!(scene.pause_at(point, secs(5), job(&scene.ours)), other);
        assert!(has_paused && matches!(other, Ok(Ok(Once::Skipped(_)))), "{other:?}");
    });
}

#[test]
fn job_runs_if_the_nodes_restart_before_it_has_read_its_record() {
    each([false, true], async |waits| {
        let scene = Scene::new(Kind::Once).await;
        let job = scene.ours.once("x").slot("0", Duration::MAX);
        let mut job = pin!(if waits { job.wait() } else { job }.run(async |_| ()));
        assert!(futures::poll!(&mut job).is_pending());
        (0..3).for_each(|node| scene.nodes.stall(node));
        poll_for(ms(10), &mut job).await;
        (0..3).for_each(|node| scene.nodes.restart_empty(node));
        assert_eq!(job.await.expect("the nodes can vote again"), Once::Ran(()));
    });
}

/// Guarantee: Limited wait
#[test]
fn job_stops_reading_its_record_after_the_timeout() {
    in_paused_time(async {
        let scene = Scene::new(Kind::Once).await;
        let mut job =
            pin!(scene.ours.once("x").slot("0", Duration::MAX).acquire_timeout(secs(1)).run(async |_| ()));
        assert!(futures::poll!(&mut job).is_pending());
        (0..3).for_each(|node| scene.nodes.stall(node));
        assert_eq!(scene.nodes.keys(0), ["redlock:once:x:0"]);
        let result = timeout(secs(3), job).await;
        assert!(matches!(result, Ok(Err(RunError::Acquire(AcquireError::NoQuorum(_))))), "{result:?}");
    });
}

/// If it started again, it would find its own record, and no machine would run the slot.
/// Guarantee: Sleeping callers
#[test]
fn job_that_writes_its_record_first_runs_after_a_pause_at_any_await_point() {
    in_paused_time(async {
        for point in 1.. {
            let scene = Scene::new(Kind::Once).await;
            let job = scene.ours.once("x").slot("0", Duration::MAX).no_overlap().at_most_once();
            let (result, has_paused) = scene.pause_at(point, secs(3), job.run(async |_| ())).await;
            assert!(matches!(result, Ok(Once::Ran(()))), "await point {point}: {result:?}");
            if !has_paused {
                break;
            }
        }
    });
}

/// Guarantee: Sleeping callers
#[test]
fn buffered_stream_with_a_slow_body_yields_all_guards() {
    each([ms(100), secs(2), secs(6)], async |body| {
        let scene = Scene::new(Kind::Mutex).await;
        let mutex = scene.ours.mutex("x");
        let mut guards = stream::iter(0..8).map(|_| mutex.acquire()).buffered(3);
        while let Some(guard) = guards.next().await {
            let guard = guard.expect("its turn");
            sleep(body / 2).await;
            assert!(guard.is_valid());
            drop(guard);
            sleep(body / 2).await;
        }
        assert!(scene.start.elapsed() <= (body + AT_ONCE) * 8, "{:?}", scene.start.elapsed());
    });
}

/// At the release, our first waiting caller has arrived before the other client. But it became first only when those before it gave
/// up, after that arrival.
/// Guarantee: Order of waiters
#[test]
fn callers_that_give_up_keep_the_place_of_their_client() {
    let cases = each_kind_with(&["timeout", "cancel"]).filter(|case| *case != (Kind::Election, "timeout"));
    each(cases, async |(kind, end)| {
        let scene = Scene::new(kind).await;
        let caller = async |number: u64| {
            let call = scene.call(6 + number * 3, (end == "timeout").then_some(ms(2_990)));
            scene.at(ms(100 + number * 400), async { _ = timeout(secs(3), call).await }).await;
        };
        assert_first_after(&scene, ms(4_030), secs(2), join_all((0..10).map(caller))).await;
    });
}

/// Each worker has waited longer than any one caller of the service. And in order, each caller is first for less than two round trips.
/// Guarantee: Order of waiters
#[test]
fn heavy_client_whose_callers_give_up_before_each_release_gets_its_share() {
    let cases = each_kind_with(&["timeout", "cancel"]).filter(|(kind, _)| *kind != Kind::Election);
    each(cases, async |(kind, end)| {
        let scene = Scene::new(kind).await;
        (0..3).for_each(|node| scene.nodes.delay(node, ms(60)));
        let (slots, turns) = (Cell::new(0_u64), RefCell::new(Vec::new()));
        let call = |kind, variant: u64, timeout| Call {
            kind,
            variant: slots.replace(slots.get() + 3) + variant,
            timeout,
        };
        let worker = async |number: u64| {
            let (client, work) = (scene.nodes.redlock(), async |_| sleep(ms(2_013 + 107 * number)).await);
            while scene.start.elapsed() < secs(40) {
                call(kind.rival(), 1, None).run(&client, work).await.expect("its turn");
            }
        };
        let caller = async |number| {
            let work = async |_| turns.borrow_mut().push(scene.start.elapsed());
            let call = call(kind, 0, (end == "timeout").then_some(ms(990))).run(&scene.ours, work);
            scene.at(ms(100) * number, async { _ = timeout(secs(1), call).await }).await;
        };
        join!(join_all((0..2 * kind.max_holders() as u64).map(worker)), join_all((1..400).map(caller)));
        let mut turns = turns.into_inner();
        turns.dedup_by(|later, earlier| *later < *earlier + secs(2));
        // With equal shares, it has nine turns.
        assert!(turns.len() >= 5, "{kind:?}: {turns:?}");
    });
}

/// A campaign has no timeout, but reports its state every 10 s.
/// Guarantee: Order of waiters
#[test]
fn long_wait_keeps_its_place() {
    each(Kind::all(), async |kind| {
        let scene = Scene::new(kind).await;
        assert_first_after(&scene, ms(15_030), secs(8), scene.at(ms(100), scene.call(6, None))).await;
    });
}

/// One of `calls` must get the lock at its `release`, before another client that waits from `arrival`.
async fn assert_first_after(scene: &Scene, release: Duration, arrival: Duration, calls: impl Future) {
    let (holder, other, rival) = (scene.nodes.redlock(), scene.nodes.redlock(), scene.kind.rival());
    let other = scene.at(arrival, scene.occupy(&other, rival, 3, release + secs(2)));
    join!(biased; scene.occupy(&holder, rival, 0, release), calls, other);
    // Before the second permit is free.
    let began = scene.began.get();
    assert!(began.is_some_and(|began| began < release + ms(40)), "{:?} began at {began:?}", scene.kind);
}

/// Two callers of each kind that has the default timeout, or a job that does not wait for other machines.
async fn default_calls(redlock: &Redlock, kind: Kind, no_overlap: bool) -> Vec<Result<bool, RunError>> {
    let call = Call { kind, variant: 0, timeout: None };
    match (kind, no_overlap) {
        (Kind::Once, true) => vec![call.try_run(redlock).await],
        (Kind::Once, false) => {
            vec![
                redlock
                    .once("x")
                    .slot("0", Duration::MAX)
                    .run(async |_| ())
                    .await
                    .map(|once| once == Once::Ran(())),
            ]
        }
        _ => join_all([call; 2].map(|call| call.run(redlock, async |_| ()))).await,
    }
}

fn kinds_with_default_timeout() -> impl Iterator<Item = (Kind, bool)> {
    Kind::all().filter(|kind| *kind != Kind::Election).map(|kind| (kind, false)).chain([(Kind::Once, true)])
}

/// Guarantee: Limited wait
#[test]
fn default_timeout_stands_still_while_restarted_nodes_cannot_vote() {
    each(kinds_with_default_timeout(), async |(kind, no_overlap)| {
        for (max_ttl, outage) in [(secs(10), secs(25)), (secs(60), secs(0))] {
            let scene = Scene::new(kind).await;
            // All clients of a namespace need the same max_ttl.
            let builder = scene.nodes.builder().namespace("other").max_ttl(max_ttl);
            let redlock = builder.connect().await.expect("valid settings");
            redlock.bootstrap().await.expect("all nodes run");
            (0..2).for_each(|node| scene.nodes.stop(node));
            let restart = scene.at(outage, async { (0..2).for_each(|node| scene.nodes.start(node)) });
            let (results, ()) = join!(biased; default_calls(&redlock, kind, no_overlap), restart);
            assert!(
                results.iter().all(|result| matches!(result, Ok(true))),
                "{kind:?}, {max_ttl:?}: {results:?}"
            );
        }
    });
}

/// Guarantee: Limited wait
#[test]
fn repeated_restarts_extend_the_default_timeout_by_at_most_max_ttl() {
    each(kinds_with_default_timeout(), async |(kind, no_overlap)| {
        let scene = Scene::new(kind).await;
        let mut calls = pin!(default_calls(&scene.ours, kind, no_overlap));
        let results = loop {
            (0..2).for_each(|node| scene.nodes.restart(node));
            if let Ok(results) = timeout(secs(6), &mut calls).await {
                break results;
            }
        };
        let waited = scene.start.elapsed();
        assert!(
            results.iter().all(Result::is_err) && waited <= ms(40_103),
            "{kind:?}, {waited:?}: {results:?}"
        );
    });
}

/// The histories have their own thread, because a deadlock also stops the timers of a runtime.
/// Guarantee: Reported loss
#[test]
fn writer_learns_of_its_loss_without_a_deadlock() {
    let faults: [fn(&MemoryNodes); 3] = [
        |nodes| (0..2).for_each(|node| nodes.restart_empty(node)),
        |nodes| (0..3).for_each(|node| nodes.restart_empty(node)),
        |nodes| ["rwlock:x", "x"].into_iter().for_each(|name| nodes.lose(name)),
    ];
    let (ended, end) = mpsc::channel();
    std::thread::spawn(move || {
        each((0..10).flat_map(|seed| faults.map(|fault| (seed, fault))), async |(seed, fault)| {
            let nodes = MemoryNodes::like_production(3, seed);
            (0..3).for_each(|node| nodes.delay(node, ms(5)));
            let guard = nodes.redlock().rwlock("x").write().await.expect("free");
            sleep(secs(1)).await;
            fault(&nodes);
            timeout(secs(10), guard.lost()).await.expect("the loss is reported");
        });
        ended.send(())
    });
    end.recv_timeout(secs(30)).expect("all histories end");
}
