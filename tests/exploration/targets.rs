//! Which locks and moments the random faults hit, and the warnings if they cannot.

use std::cell::Cell;
use std::future::pending;
use std::time::Duration;

use redlock_quorum::FencingToken;
use redlock_quorum::testing::{Exploration, FaultKind, FencedStore, Outages, Process, Simulation};
use tokio::time::sleep;

use crate::{ms, secs, stderr_of, warning_of};

/// Whether two lines with these words follow each other in the timeline.
fn has_lines(simulation: &Simulation, first: &str, second: &str) -> bool {
    let timeline = simulation.timeline();
    timeline
        .lines()
        .zip(timeline.lines().skip(1))
        .any(|(line, next)| line.contains(first) && next.contains(second))
}

/// Many histories must pause the process right after a line of the timeline that contains `moment`.
#[track_caller]
fn assert_paused_at(moment: &str, program: impl AsyncFn(Process) + Clone + 'static) {
    let hits = Cell::new(0);
    Exploration::new(1).seeds(0..40).kinds([FaultKind::Pause]).outages(Outages::Off).run(|simulation| {
        simulation.start(["a"], program.clone());
        simulation.run_to_end(secs(600));
        hits.set(hits.get() + usize::from(has_lines(simulation, moment, "is paused")));
    });
    assert!(hits.get() >= 5, "{} of 40 seeds", hits.get());
}

async fn many_steps() {
    for _ in 0..200 {
        sleep(ms(10)).await;
    }
}

/// Ends the moment in the timeline.
async fn short_work(process: &Process) {
    process.note("begins");
    sleep(ms(2)).await;
    process.note("ends");
}

/// A name without digits, so each is a group of its own.
fn customer(number: u8) -> String {
    format!("customer/{}{}", char::from(b'a' + number / 16), char::from(b'a' + number % 16))
}

#[test]
fn write_after_many_steps_is_hit_in_flight() {
    assert_paused_at("sends", async |process| {
        let _guard = process.redlock().mutex("x").acquire().await;
        many_steps().await;
        process.note("sends");
        FencedStore::new(0).write(FencingToken::new(1), 1).await.expect("the only token");
    });
}

#[test]
fn short_section_in_a_spawned_task_is_hit() {
    assert_paused_at("begins", async |process| {
        let mutex = process.redlock().mutex("x");
        let work = async move {
            many_steps().await;
            process.critical_section("x", short_work(&process)).await;
        };
        let _ = mutex.run_to_end(|_| tokio::spawn(work)).await;
    });
}

#[test]
fn short_step_beside_a_busy_future_is_hit() {
    assert_paused_at("begins", async |process| {
        let work = async |_| {
            sleep(secs(2)).await;
            short_work(&process).await;
        };
        for _ in 0..4 {
            let _ = tokio::join!(biased; process.redlock().mutex("x").run_to_end(&work), many_steps());
        }
    });
}

#[test]
fn lock_beside_many_names_without_digits_is_hit() {
    assert_paused_at("begins", async |process| {
        for number in 0..60 {
            let _ = process.redlock().mutex(customer(number)).run(|_| sleep(ms(20))).await;
        }
        let _guard = process.redlock().mutex("x").acquire().await;
        short_work(&process).await;
    });
}

#[test]
fn lock_that_only_follows_a_fault_is_hit() {
    assert_paused_at("begins", async |process| {
        if process.redlock().mutex("export").run(|_| sleep(secs(30))).await.is_err() {
            sleep(secs(20)).await;
            let _guard = process.redlock().mutex("clean-up").acquire().await;
            short_work(&process).await;
        }
    });
}

#[test]
fn paused_holder_resumes_in_the_short_work_of_the_next() {
    let hits = Cell::new(0);
    Exploration::new(1).outages(Outages::Off).run(|simulation| {
        simulation.start(["a", "b"], async |process| {
            let _ = process.redlock().mutex("x").run(|_| short_work(&process)).await;
        });
        simulation.run_to_end(secs(600));
        hits.set(hits.get() + usize::from(has_lines(simulation, "begins", "resumes")));
    });
    assert!(hits.get() >= 2, "{} of 100 seeds", hits.get());
}

#[test]
fn names_that_depend_on_the_seed_cost_no_faults() {
    let faults = |names| {
        let exploration = Exploration::new(1).seeds(0..20).outages(Outages::Off);
        let coverage = exploration.run(|simulation| {
            simulation.start(["a"], async move |process| {
                let name = customer(process.random(0..names) as u8);
                for _ in 0..10 {
                    let _guard = process.redlock().mutex(&name).acquire().await;
                    sleep(ms(100)).await;
                }
            });
            simulation.run_to_end(secs(600));
        });
        coverage.faults
    };
    let (constant, random) = (faults(1), faults(256));
    assert!(3 * random >= 2 * constant, "{random} faults instead of {constant}");
}

fn start_holder(simulation: &mut Simulation, name: &'static str, ttl: Duration) {
    simulation.start([name], async move |process| {
        let _ = process.redlock().mutex(name).ttl(ttl).run(|_| pending::<()>()).await;
    });
}

/// Long enough for only one of its locks.
fn short_scenario(simulation: &mut Simulation) {
    start_holder(simulation, "cache", secs(1));
    start_holder(simulation, "export", secs(10));
    simulation.run_for(secs(10));
    simulation.heal();
    simulation.run_for(secs(1));
}

#[test]
#[ignore = "the body of a child process"]
fn helper_explores_a_short_scenario() {
    Exploration::new(1).run(short_scenario);
}

#[test]
fn scenario_of_one_ttl_warns_with_the_remedy() {
    let warning = warning_of("helper_explores_a_short_scenario");
    for part in [file!(), "too short", "\"redlock:export\"", "ttl of 10s", "at least 60s"] {
        assert!(warning.contains(part), "{part}: {warning}");
    }
}

/// Only the last history has more than one lock. It calls `start_rare` after its faults.
fn explore_with_late_start(exploration: &Exploration, start_rare: impl Fn(&mut Simulation)) {
    let histories = Cell::new(0);
    exploration.run(|simulation| {
        start_holder(simulation, "export", secs(1));
        simulation.run_for(secs(6));
        if histories.replace(histories.get() + 1) == 100 {
            simulation.run_for(secs(60));
            start_rare(simulation);
            simulation.run_for(secs(1));
        }
    });
}

fn explore_with_rare_locks(exploration: &Exploration) {
    explore_with_late_start(exploration, |simulation| {
        simulation.start(["rare"], async |process| {
            drop(process.redlock().mutex("instant").acquire().await);
            let _ = process.redlock().rwlock("catalog").write().run(|_| sleep(ms(1))).await;
        });
    });
}

#[test]
#[ignore = "the body of a child process"]
fn helper_explores_rare_locks() {
    explore_with_rare_locks(&Exploration::new(1));
}

#[test]
fn lock_that_no_fault_has_hit_is_named_in_a_warning() {
    let warning = warning_of("helper_explores_rare_locks");
    assert!(warning.contains("no fault has hit \"redlock:catalog\" as a writer. Take"), "{warning}");
}

#[test]
#[ignore = "the body of a child process"]
fn helper_explores_ids_without_digits() {
    explore_with_late_start(&Exploration::new(1), |simulation| {
        for name in [
            "order/dcbafeed-10b1-426f-9247-bb680e5fe0c8",
            "order/67e55044-10b1-426f-abcd-bbfacedeadcc",
            "order-DCBAFEED-FADE-426F-9247-BB680E5FE0C8",
            "commit/fbadcee",
            "blob/FBADCEEA.tmp",
            // These are words, although one has only hex digits, and the other begins with seven.
            "facade",
            "feedback/17",
        ] {
            start_holder(simulation, name, secs(1));
        }
    });
}

#[test]
fn uuid_or_hash_without_a_digit_is_not_named_in_a_warning() {
    let warning = warning_of("helper_explores_ids_without_digits");
    assert!(warning.contains("has hit \"redlock:facade\" or \"redlock:feedback/17\". Take"), "{warning}");
}

#[test]
#[ignore = "the body of a child process"]
fn helper_explores_intended_gaps() {
    let default = || Exploration::new(1).outages(Outages::Off);
    for exploration in [default().seeds(0..101), default().kinds([FaultKind::Pause])] {
        exploration.run(short_scenario);
        explore_with_rare_locks(&exploration);
    }
    default().run(|simulation| {
        start_holder(simulation, "export", secs(1));
        simulation.run_for(secs(6));
        simulation.heal();
        start_holder(simulation, "audit", secs(10));
        simulation.run_for(secs(1));
    });
}

#[test]
fn heavy_own_seeds_or_kinds_and_locks_after_heal_give_no_warning() {
    assert_eq!(stderr_of("helper_explores_intended_gaps"), "");
}
