//! Outages of all nodes, and the bugs in error handling that they find.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use redlock_quorum::testing::{Coverage, Exploration, Failure, FaultKind, Outages, Process, Simulation};
use redlock_quorum::{AcquireError, Once, RunError};
use tokio::time::sleep;

use crate::{assert_found, ms, replay, secs, stderr_of, warning_of};

/// Its random faults do not reach the program, so each failure comes from an outage.
fn only(outages: Outages) -> Exploration {
    Exploration::new(3).outages(outages).seeds(0..2).kinds([FaultKind::Skew])
}

async fn work(process: &Process) {
    process.critical_section("x", sleep(secs(1))).await;
}

async fn locked_work(process: &Process) -> Result<(), RunError> {
    process.redlock().mutex("x").run(|_lock| work(process)).await
}

fn fails_open(simulation: &mut Simulation) {
    simulation.start(["a", "b"], async |process| {
        if let Err(RunError::Acquire(AcquireError::NoQuorum(_))) = locked_work(&process).await {
            work(&process).await;
        }
    });
    simulation.run_to_end(secs(300));
}

fn unwraps(simulation: &mut Simulation) {
    simulation.start(["a"], async |process| locked_work(&process).await.expect("unwrapped"));
    simulation.run_to_end(secs(300));
}

fn retries(simulation: &mut Simulation, limit: Duration) {
    simulation.start(["a"], async |process| while locked_work(&process).await.is_err() {});
    simulation.run_to_end(limit);
}

#[track_caller]
fn assert_fails(result: Result<Coverage, Failure>, part: &str) {
    let failure = result.expect_err("a bug");
    let report = failure.to_string();
    assert!(report.contains(part) && report.contains("outage of all nodes"), "{part}: {report}");
    assert!(!report.contains("not deterministic"), "{report}");
    assert_eq!(failure.faults(), 1);
}

#[test]
fn work_without_a_quorum_is_found_by_default() {
    assert_found(&["overlap", "outage of all nodes: 120s", "node 2 stops", "Outages::Off"], fails_open);
}

#[test]
fn only_the_setting_off_turns_outages_off() {
    let default = || Exploration::new(1).seeds(0..2);
    for (exploration, outages) in [
        (default(), 2),
        (default().kinds([FaultKind::Crash]), 2),
        (default().add_kinds([FaultKind::Crash]), 2),
        (default().max_faulty_nodes(0), 2),
        (default().outages(Outages::Off), 0),
    ] {
        let coverage = exploration.run(|simulation| {
            simulation.start(["a"], async |process| _ = locked_work(&process).await);
            simulation.run_to_end(secs(300));
        });
        assert_eq!(coverage.outages, outages, "{exploration:?}");
    }
}

#[test]
#[ignore = "the body of a child process"]
fn helper_explores_with_default_settings() {
    let coverage = Exploration::new(1).run(|simulation| retries(simulation, secs(300)));
    assert!(coverage.outages > 0);
}

#[test]
fn default_settings_give_no_warning() {
    assert_eq!(stderr_of("helper_explores_with_default_settings"), "");
}

#[test]
fn outages_change_neither_other_histories_nor_their_coverage() {
    let explore = |outages| {
        let timelines = RefCell::new(Vec::new());
        let coverage = Exploration::new(1).seeds(0..3).outages(outages).run(|simulation| {
            retries(simulation, secs(300));
            timelines.borrow_mut().push(simulation.timeline());
        });
        (coverage, timelines.take())
    };
    let (mut expected, without) = explore(Outages::Off);
    let (coverage, with) = explore(Outages::Strict);
    expected.outages = 2;
    assert_eq!(coverage, expected);
    assert!(with.starts_with(&without));
}

#[test]
fn outage_outlasts_a_long_timeout_but_not_an_endless_one() {
    let explore = |timeout| {
        only(Outages::Strict).try_run(|simulation| {
            simulation.start(["a"], async move |process| {
                let mutex = process.redlock().mutex("x").acquire_timeout(timeout);
                let _guard = mutex.acquire().await.expect("a quorum");
                sleep(secs(1)).await;
            });
            simulation.run_to_end(secs(300));
        })
    };
    assert_fails(explore(secs(150)), "all nodes: 210s");
    explore(Duration::MAX).expect("the outage ends");
}

#[test]
fn record_of_a_job_survives_an_outage() {
    only(Outages::Strict).run(|simulation| {
        simulation.start(["a"], async |process| {
            let job = || process.redlock().once("job").slot("today", Duration::MAX).run(async |_lock| ());
            while job().await.is_err() {
                sleep(secs(1)).await;
            }
            while locked_work(&process).await.is_err() {}
            sleep(secs(140)).await;
            assert!(matches!(job().await, Ok(Once::Skipped(_))));
        });
        simulation.run_to_end(secs(300));
    });
}

#[test]
fn panic_assertion_and_unfinished_program_fail_only_if_strict() {
    let check = |part, scenario: fn(&mut Simulation)| {
        only(Outages::Lenient).run(scenario);
        assert_fails(only(Outages::Strict).try_run(scenario), part);
    };
    check("unwrapped", unwraps);
    check("have not ended", |simulation| retries(simulation, secs(5)));
    check("no work", |simulation| {
        simulation.start(["a"], async |process| _ = locked_work(&process).await);
        simulation.run_for(secs(2));
        assert!(simulation.timeline().contains("enters"), "no work");
    });
}

fn waits_for_a_worker_that_gives_up(simulation: &mut Simulation) {
    let is_done = Rc::new(Cell::new(false));
    let flag = is_done.clone();
    simulation.start(["a"], async move |process| flag.set(locked_work(&process).await.is_ok()));
    while !is_done.get() {
        simulation.run_for(secs(1));
    }
}

#[test]
fn endless_loop_of_run_for_counts_as_unfinished() {
    only(Outages::Lenient).run(waits_for_a_worker_that_gives_up);
    assert_fails(only(Outages::Strict).try_run(waits_for_a_worker_that_gives_up), "not ended within 1220s");
}

#[test]
#[ignore = "the body of a child process"]
fn helper_replays_an_endless_loop() {
    only(Outages::Off).run(waits_for_a_worker_that_gives_up);
}

#[test]
fn replay_of_an_endless_loop_has_the_same_time_limit() {
    let output = replay("helper_replays_an_endless_loop", "0,outage:120000@start");
    assert!(output.contains("not ended within 1220s"), "{output}");
}

#[test]
fn time_in_run_to_end_does_not_count_for_the_time_limit() {
    only(Outages::Strict).run(|simulation| {
        simulation.start(["a"], async |process| {
            while locked_work(&process).await.is_err() {
                sleep(secs(1_500)).await;
            }
        });
        simulation.run_to_end(secs(3_600));
        simulation.run_for(secs(1));
    });
}

#[test]
fn heavy_retries_without_a_backoff_are_a_busy_loop() {
    let explore = |backoff| {
        Exploration::new(1).seeds(0..2).outages(Outages::Strict).try_run(|simulation| {
            simulation.start(["a"], async move |process| {
                while process.redlock().mutex("x").try_run(|_lock| work(&process)).await.is_err() {
                    if let Some(backoff) = backoff {
                        sleep(backoff).await;
                    }
                }
            });
            simulation.run_for(secs(3));
        })
    };
    assert_fails(explore(None), "busy loop: a has tried 1000 times");
    explore(Some(ms(1))).expect("a backoff");
}

#[test]
#[ignore = "the body of a child process"]
fn helper_unwraps_in_outages() {
    only(Outages::Lenient).seeds(0..26).run(unwraps);
}

#[test]
fn panics_in_outages_give_one_warning_with_the_setting() {
    let warning = warning_of("helper_unwraps_in_outages");
    for part in ["unwrapped", "outages.rs:", "Outages::Strict", "REDLOCK_TEST_REPLAY=0,outage:120000@start"] {
        assert!(warning.contains(part), "{part}: {warning}");
    }
}

#[test]
#[ignore = "the body of a child process"]
fn helper_fails_open_alone() {
    only(Outages::Lenient).run(|simulation| {
        simulation.start(["a"], async |process| {
            if locked_work(&process).await.is_err() {
                work(&process).await;
            }
        });
        simulation.run_to_end(secs(300));
    });
}

#[test]
fn work_without_a_lock_or_an_overlap_gives_a_warning() {
    let warning = warning_of("helper_fails_open_alone");
    assert!(warning.contains("without any lock") && warning.contains("=0,outage:"), "{warning}");
}

/// Panics in an outage from the start, and overlaps if readers lose their lock.
fn writes_after_a_loss(simulation: &mut Simulation) {
    simulation.start(["a", "b"], async |process| {
        let guard = process.redlock().rwlock("x").read().acquire().await.expect("unwrapped");
        if guard.run_until_lost(sleep(secs(30))).await.is_err() {
            process.critical_section("x", sleep(secs(10))).await;
        }
    });
    simulation.run_to_end(secs(300));
}

#[test]
#[ignore = "the body of a child process"]
fn helper_replays_an_outage() {
    only(Outages::Off).run(writes_after_a_loss);
}

#[test]
fn heavy_outage_at_the_start_or_in_a_hold_is_replayed() {
    let replay = |value: &str| replay("helper_replays_an_outage", value);
    for (outages, cause) in [(Outages::Strict, "unwrapped"), (Outages::Lenient, "overlap")] {
        let report = only(outages).try_run(writes_after_a_loss).expect_err("a bug").to_string();
        let output = replay(report.rsplit('=').next().expect("a value"));
        assert!(report.contains(cause) && output.contains(&report), "{report}\n{output}");
    }
    for value in ["0,outage:1", "0,outage:x@start", "0,outage:1@end", "0,0@1,outage:1@start"] {
        assert!(replay(value).contains("but must be"), "{value}");
    }
}

/// The recovery test of the guide, for a program that repeats `step`, and for one that gives up when it returns `false`.
fn assert_only_a_loop_recovers(step: impl AsyncFn(&Process, &Cell<u32>) -> bool + Copy + 'static) {
    let explore = |gives_up: bool| {
        only(Outages::Strict).try_run(|simulation| {
            let done = Rc::new(Cell::new(0));
            let count = done.clone();
            simulation.start(["a"], async move |process| {
                while step(&process, &count).await || !gives_up {
                    sleep(secs(5)).await;
                }
            });
            simulation.run_for(secs(60));
            simulation.heal();
            done.set(0);
            simulation.run_for(secs(30));
            assert!(done.get() > 0, "not resumed");
        })
    };
    assert_fails(explore(true), "not resumed");
    explore(false).expect("it recovers");
}

#[test]
fn worker_that_gives_up_is_found() {
    assert_only_a_loop_recovers(async |process, done| {
        locked_work(process).await.inspect(|()| done.set(done.get() + 1)).is_ok()
    });
}

#[test]
fn candidate_that_gives_up_is_found() {
    assert_only_a_loop_recovers(async |process, done| {
        let leadership = process.redlock().election("x").campaign().await.expect("valid settings");
        let lead = async {
            for _ in 0..100 {
                work(process).await;
                done.set(done.get() + 1);
            }
        };
        leadership.run_until_lost(lead).await.is_ok()
    });
}
