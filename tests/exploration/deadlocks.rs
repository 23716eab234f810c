//! Cycles of waits fail a history. Long waits that look similar do not.

use std::time::Duration;

use futures::future::{join, try_join_all};
use redlock_quorum::testing::{Process, Simulation};
use redlock_quorum::{AnyLock, Guard, Mutex};
use tokio::time::{sleep, timeout};

use crate::{assert_found, assert_passes, ms, secs, warning_of};

/// One history, with the limit of an exploration.
fn checked(nodes: usize) -> Simulation {
    let mut simulation = Simulation::new(nodes, 0);
    simulation.max_deadlock(secs(10));
    simulation
}

fn ann_and_ben(simulation: &mut Simulation, program: impl AsyncFn(Process) + 'static) {
    simulation.start(["ann", "ben"], program);
    simulation.run_to_end(secs(600));
}

/// Two locks, in the opposite order of the other process.
fn crosswise(process: &Process, timeout: Duration) -> [Mutex; 2] {
    let names = if process.name() == "ann" { ["a", "b"] } else { ["b", "a"] };
    names.map(|name| process.redlock().mutex(name).acquire_timeout(timeout))
}

async fn nested(outer: impl Into<AnyLock>, inner: impl Into<AnyLock>) -> bool {
    let work = async |_lock| {
        sleep(ms(100)).await;
        inner.into().run(|_lock| sleep(ms(100))).await
    };
    matches!(outer.into().run(work).await, Ok(Ok(())))
}

async fn with_guards(outer: impl Into<AnyLock>, inner: impl Into<AnyLock>) {
    let Ok(_outer) = outer.into().await else { return };
    sleep(ms(100)).await;
    let _inner = inner.into().await;
}

const CYCLE: [&str; 3] = [
    "deadlock: ",
    "\n  ann holds \"redlock:a\", and waits for \"redlock:b\", held by ben\n",
    "\n  ben holds \"redlock:b\", and waits for \"redlock:a\", held by ann\n",
];

#[test]
fn heavy_opposite_order_is_a_deadlock_in_each_form() {
    for form in ["run", "guards", "task", "join", "own timeout", "run_until_lost", "goes on"] {
        let report = assert_found(&CYCLE, |simulation| {
            ann_and_ben(simulation, async move |process| {
                let [first, second] = crosswise(&process, secs(30));
                match form {
                    "run" => _ = nested(first, second).await,
                    "guards" => with_guards(first, second).await,
                    "task" => _ = tokio::spawn(with_guards(first, second)).await,
                    "join" => drop(
                        join(first.acquire(), async {
                            sleep(ms(1)).await;
                            second.await
                        })
                        .await,
                    ),
                    "run_until_lost" => {
                        let Ok(guard) = first.await else { return };
                        let _ = guard.run_until_lost(second.acquire()).await;
                    }
                    "own timeout" => _ = timeout(secs(20), with_guards(first, second)).await,
                    _ => {
                        let _guards = (first.await, second.await);
                        sleep(secs(1)).await;
                    }
                }
            });
        });
        assert!(report.contains("random faults: 0"), "{form}");
    }
}

#[test]
fn guards_that_wait_forever_fail_at_the_end_of_the_history() {
    let start = |simulation: &mut Simulation| {
        simulation.start(["ann", "ben"], async |process| {
            let [first, second] = crosswise(&process, Duration::MAX);
            with_guards(first, second).await;
        });
    };
    for run in [Simulation::run_for, Simulation::run_to_end] {
        assert_found(&CYCLE, |simulation| {
            start(simulation);
            run(simulation, secs(20));
        });
    }
    let dropped = std::panic::catch_unwind(|| {
        let mut simulation = checked(1);
        start(&mut simulation);
        simulation.run_for(secs(20));
    });
    assert!(
        dropped.expect_err("a deadlock").downcast_ref::<String>().is_some_and(|text| text.contains(CYCLE[1]))
    );
}

#[test]
fn second_acquire_of_a_holder_is_a_deadlock() {
    for has_guards in [false, true] {
        for (kind, part) in [
            ("mutex", "holds \"redlock:x\", and waits for \"redlock:x\", held by "),
            (
                "upgrade",
                "ann holds \"redlock:x\" as a reader, and waits for \"redlock:x\" as a writer, held by ann and ben",
            ),
            ("permit", "and waits for a permit of \"redlock:semaphore:x:*\" (limit 2), held by ann and ben"),
        ] {
            assert_found(&["deadlock: ", part], |simulation| {
                ann_and_ben(simulation, async move |process| {
                    let redlock = process.redlock();
                    let [outer, inner]: [AnyLock; 2] = match kind {
                        "mutex" => ["x"; 2].map(|name| redlock.mutex(name).wait_forever().into()),
                        "upgrade" => [redlock.rwlock("x").read().into(), redlock.rwlock("x").write().into()],
                        _ => ["x"; 2].map(|name| redlock.semaphore(name, 2).into()),
                    };
                    if has_guards {
                        with_guards(outer, inner.acquire_timeout(secs(30))).await;
                    } else {
                        _ = nested(outer, inner).await;
                    }
                });
            });
        }
    }
}

/// The guard outlives the timeout, as it would in a future beside the wait.
fn acquires_again_and_goes_on(simulation: &mut Simulation, pause: Duration) {
    simulation.start(["ann"], async move |process| {
        let _guard = process.redlock().mutex("x").await;
        sleep(pause).await;
        let _again = process.redlock().mutex("x").await;
        sleep(secs(1)).await;
    });
    simulation.run_to_end(secs(600));
}

#[test]
#[ignore = "the body of a child process"]
fn helper_explores_a_doubtful_deadlock() {
    assert_passes(|simulation| acquires_again_and_goes_on(simulation, secs(1)));
}

#[test]
fn second_acquire_that_goes_on_fails_or_warns() {
    assert_found(&["deadlock: "], |simulation| acquires_again_and_goes_on(simulation, Duration::ZERO));
    assert!(warning_of("helper_explores_a_doubtful").contains("ann holds \"redlock:x\", and waits for"));
}

#[test]
fn second_read_behind_a_writer_is_a_deadlock() {
    assert_found(
        &["deadlock: ", "as a reader, behind the waiting writer ben", "\n  ben waits for"],
        |simulation| {
            ann_and_ben(simulation, async |process| {
                let lock = process.redlock().rwlock("x");
                if process.name() == "ann" {
                    nested(lock.read(), lock.read()).await;
                } else {
                    sleep(ms(50)).await;
                    let _ = lock.write().await;
                }
            });
        },
    );
}

#[test]
fn cycle_through_a_set_a_job_or_a_campaign_is_a_deadlock() {
    for (kind, held) in [
        ("set", "\"redlock:a\""),
        ("job", "\"redlock:once:a:1\""),
        ("election", "the leadership of \"redlock:a\""),
    ] {
        assert_found(
            &["deadlock: ", &format!("\n  ann holds {held}, and waits for \"redlock:b\"")],
            |simulation| {
                ann_and_ben(simulation, async move |process| {
                    let redlock = process.redlock();
                    let work = async |is_nested| {
                        if is_nested {
                            drop(redlock.mutex("b").await);
                        }
                    };
                    let under_a = async |is_nested| match kind {
                        "set" => drop(redlock.mutex_all(["a", "b"]).await),
                        "job" => drop(
                            redlock.once("a").slot("1", Duration::MAX).wait().run(|_| work(is_nested)).await,
                        ),
                        _ => drop(redlock.election("a").run(|_| work(is_nested)).await),
                    };
                    if process.name() == "ann" {
                        sleep(ms(100)).await;
                        return under_a(true).await;
                    }
                    let work = async |_lock| {
                        sleep(ms(500)).await;
                        under_a(false).await;
                    };
                    let _ = redlock.mutex("b").run(work).await;
                });
            },
        );
    }
}

#[test]
fn cycle_that_a_timeout_breaks_in_time_is_only_noted() {
    for (wait, max) in [(secs(2), None), (secs(15), Some(secs(20)))] {
        let scenario = |simulation: &mut Simulation| {
            max.into_iter().for_each(|max| simulation.max_deadlock(max));
            ann_and_ben(simulation, async move |process| {
                let [first, second] = crosswise(&process, wait);
                while !nested(first.clone(), second.clone()).await {
                    sleep(ms(process.random(0..3_000))).await;
                }
            });
        };
        assert_passes(scenario);
        let mut simulation = checked(3);
        scenario(&mut simulation);
        assert!(simulation.timeline().contains("! cycle of waits: "), "{}", simulation.timeline());
    }
}

/// Each process holds one lock for 40 s, and meanwhile times out on the lock of the other, or on its own.
#[test]
fn timeout_beside_an_independent_hold_is_no_deadlock() {
    for form in ["run", "guard in a task", "own guard", "try_join"] {
        let mut simulation = checked(3);
        ann_and_ben(&mut simulation, async move |process| {
            let [own, other] = crosswise(&process, secs(30));
            let hold = |mutex: Mutex| async move {
                let _guard = mutex.await?;
                sleep(secs(40)).await;
                Ok::<(), redlock_quorum::AcquireError>(())
            };
            let time_out = async |mutex: Mutex| {
                sleep(secs(1)).await;
                mutex.await.expect_err("busy");
            };
            match form {
                "run" => drop(join(own.run(|_lock| sleep(secs(40))), time_out(other)).await),
                "guard in a task" => drop(join(tokio::spawn(hold(own)), time_out(other)).await),
                "own guard" => drop(join(hold(own.clone()), time_out(own)).await),
                _ => drop(try_join_all([own.clone(), own].map(hold)).await.expect_err("busy")),
            }
        });
    }
}

#[test]
fn cycle_of_guards_that_a_holder_ends_is_no_deadlock() {
    ann_and_ben(&mut checked(3), async |process| {
        let [own, other] = crosswise(&process, secs(30));
        let hold = async {
            let _guard = own.await.expect("free");
            sleep(secs(20)).await;
        };
        let wait = async {
            sleep(secs(1)).await;
            drop(other.await.expect("released in time"));
        };
        join(hold, wait).await;
    });
}

#[test]
fn leaders_that_also_campaign_for_the_other_role_pass() {
    for has_guards in [false, true] {
        let mut simulation = checked(3);
        simulation.start(["ann", "ben"], async move |process| {
            let lead = async |role: &str| {
                sleep(secs(u64::from(role != process.name()))).await;
                let election = process.redlock().election(role);
                let _leadership = if has_guards {
                    election.campaign().await
                } else {
                    election.run(|_| std::future::pending()).await
                };
                std::future::pending::<()>().await;
            };
            join(lead("ann"), lead("ben")).await;
        });
        simulation.run_for(secs(35));
        let timeline = simulation.timeline();
        for name in ["ann", "ben"] {
            assert_eq!(
                timeline.matches(&format!("{name} waits for the leadership")).count(),
                1,
                "{timeline}"
            );
        }
    }
}

#[test]
fn loop_that_passes_its_permits_to_tasks_is_no_deadlock() {
    let mut simulation = checked(3);
    simulation.start(["ann", "ben"], async |process| {
        loop {
            let Ok(permit) = process.redlock().semaphore("x", 2).await else { continue };
            tokio::spawn(async move {
                sleep(secs(40)).await;
                drop(permit);
            });
        }
    });
    simulation.run_for(secs(60));
    assert!(!simulation.timeline().contains("cycle"), "{}", simulation.timeline());
}

/// Each guard has its own work, beside which its process times out.
#[test]
fn timeout_beside_the_work_of_a_guard_is_no_deadlock() {
    assert_passes(|simulation| {
        ann_and_ben(simulation, async |process| {
            let [own, other] = crosswise(&process, secs(15));
            let hold = async {
                let Ok(guard) = own.await else { return };
                let _ = guard.run_until_lost(sleep(secs(25))).await;
            };
            let time_out = async {
                sleep(secs(1)).await;
                drop(other.await);
            };
            join(hold, time_out).await;
        });
    });
    assert_passes(|simulation| {
        ann_and_ben(simulation, async |process| {
            let (permits, mut queue) = tokio::sync::mpsc::unbounded_channel::<Guard>();
            let worker = tokio::spawn(async move {
                while let Some(permit) = queue.recv().await {
                    let _ = permit.run_until_lost(sleep(secs(18))).await;
                }
            });
            for _ in 0..2 {
                let permit = process.redlock().semaphore("x", 2).acquire_timeout(secs(15)).await;
                permit.into_iter().for_each(|permit| permits.send(permit).expect("the worker runs"));
            }
            drop(permits);
            worker.await.expect("no panic");
        });
    });
}

#[test]
fn history_that_does_not_end_lists_its_waits() {
    assert_found(
        &[
            "have not ended",
            "\n  ann holds \"redlock:x\"\n  ben holds no lock, and waits for \"redlock:x\", held by ann",
        ],
        |simulation| {
            simulation.start(["ann", "ben"], async |process| {
                sleep(ms(if process.name() == "ann" { 0 } else { 100 })).await;
                std::mem::forget(process.redlock().mutex("x").wait_forever().await);
            });
            simulation.run_to_end(secs(20));
        },
    );
}
