//! The checks for N holders, and for readers and writers, find typical bugs. Their fixes pass, although holders pause and crash.

use std::future::pending;

use redlock_quorum::testing::{Process, Simulation};
use tokio::time::sleep;

use crate::{assert_found, assert_passes, ms, replay, secs, warning_of};

fn four(simulation: &mut Simulation, program: impl AsyncFn(Process) + 'static) {
    simulation.start(["a", "b", "c", "d"], program);
    simulation.run_to_end(secs(300));
}

#[test]
fn limited_section_finds_an_ignored_loss_and_a_wrong_count() {
    let scenario = |simulation: &mut Simulation, permits, is_cancelled| {
        four(simulation, async move |process| {
            let semaphore = process.redlock().semaphore("x", permits);
            let work = async |_lock| process.limited_section("x", 2, sleep(secs(6))).await;
            if is_cancelled { _ = semaphore.run(work).await } else { _ = semaphore.run_to_end(work).await }
        });
    };
    assert_found(&["enters the critical section \"x\" (limit 2) while", "(limit 3)"], |simulation| {
        scenario(simulation, 3, true);
    });
    assert_found(&["overlap", "continues in", "holds no lock"], |simulation| scenario(simulation, 2, false));
    assert_passes(|simulation| scenario(simulation, 2, true));
}

#[test]
fn read_and_write_sections_find_a_wrong_side_and_an_ignored_loss() {
    let scenario = |simulation: &mut Simulation, bug| {
        four(simulation, async move |process| {
            let (lock, writes) = (process.redlock().rwlock("x"), process.name() == "d");
            let work = async |_lock| match writes {
                true => process.write_section("x", sleep(secs(2))).await,
                false => process.read_section("x", sleep(secs(2))).await,
            };
            sleep(ms(if writes { 100 } else { 0 })).await;
            match (writes, bug) {
                (true, "side") => _ = lock.read().run(work).await,
                (true, _) => _ = lock.write().run(work).await,
                (false, "loss") => _ = lock.read().run_to_end(work).await,
                (false, _) => _ = lock.read().run(work).await,
            }
        });
    };
    assert_found(&["\"x\" to write while", "d holds \"redlock:x\" as a reader"], |simulation| {
        scenario(simulation, "side");
    });
    assert_found(
        &["overlap", "d acquires \"redlock:x\" as a writer, before ", " holds no lock\n"],
        |simulation| scenario(simulation, "loss"),
    );
    assert_passes(|simulation| scenario(simulation, "none"));
}

#[test]
fn work_of_a_crashed_process_takes_no_room() {
    let mut simulation = Simulation::new(1, 0);
    simulation.start(["a", "b"], async |process| process.limited_section("x", 2, pending()).await);
    simulation.start(["reader"], async |process| process.read_section("y", pending()).await);
    simulation.run_for(secs(1));
    simulation.restart("a");
    simulation.crash("reader");
    simulation.start(["writer"], async |process| process.write_section("y", pending()).await);
    simulation.run_for(secs(1));
    assert_eq!(simulation.timeline().matches("enters the section").count(), 5);
}

/// There was room for one of them, and the check cannot know for which.
#[test]
#[should_panic(
    expected = "in b: overlap: work continues in the critical section \"x\" (limit 2) after c and a have entered"
)]
fn second_paused_holder_that_continues_overlaps() {
    let mut simulation = Simulation::new(1, 0);
    let program = async |process: Process| process.limited_section("x", 2, sleep(secs(2))).await;
    simulation.start(["a", "b"], program);
    simulation.run_for(secs(1));
    simulation.pause("a");
    simulation.pause("b");
    simulation.start(["c"], program);
    for paused in ["a", "b"] {
        simulation.run_for(secs(3));
        simulation.resume(paused);
    }
    simulation.run_for(secs(1));
}

/// Only one process works, so nothing overlaps.
#[test]
#[ignore = "the body of a child process"]
fn helper_explores_work_after_a_failed_try() {
    assert_passes(|simulation| {
        four(simulation, async |process| {
            if process.name() == "a" {
                let _ = process.redlock().mutex("x").run(|_lock| sleep(secs(2))).await;
            } else if process.name() == "b" {
                sleep(secs(1)).await;
                let _guard = process.redlock().mutex("x").try_acquire().await;
                process.critical_section("x", sleep(secs(1))).await;
            }
        });
    });
}

#[test]
fn section_without_a_lock_passes_with_a_warning() {
    assert!(warning_of("helper_explores_work_after").contains("b enters the section \"x\" without any lock"));
}

/// Only a fault lets the work fail. The program then ends, so later faults of the seed do not strike.
#[test]
#[ignore = "the body of a child process"]
fn helper_explores_a_section_after_a_loss() {
    assert_passes(|simulation| {
        simulation.start(["a"], async |process| {
            if process.redlock().mutex("x").run(|_lock| sleep(secs(2))).await.is_err() {
                process.critical_section("x", sleep(secs(1))).await;
            }
        });
        simulation.run_to_end(secs(300));
    });
}

#[test]
fn warning_of_a_section_is_repeated_by_its_replay_string() {
    let helper = "helper_explores_a_section_after_a_loss";
    let warning = warning_of(helper);
    let (_, value) = warning.trim_end().rsplit_once("REDLOCK_TEST_REPLAY=").expect("a replay string");
    let output = replay(helper, value);
    assert!(output.contains("warning: a enters the section \"x\" without any lock"), "{output}");
    assert_eq!(output.matches("warning: ").count(), 1, "{output}");
}
