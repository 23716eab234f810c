//! What an exploration injects, and what it says about a failure.

use std::cell::Cell;
use std::process::Command;

use harness::UnlessHeld;
use redlock_quorum::testing::{Exploration, FaultKind, FaultPlan, MemoryNodes, Outages, Simulation};
use tokio::time::sleep;

use crate::{ms, secs};

fn ignores_losses(simulation: &mut Simulation) {
    simulation.start(["a", "b"], async |process| {
        for _ in 0..30 {
            let Ok(_guard) = process.redlock().mutex("x").acquire().await else { continue };
            process.note("works");
            process.critical_section("x", sleep(ms(process.random(1..100)))).await;
        }
    });
    simulation.run_to_end(secs(300));
}

#[test]
fn failure_has_a_timeline_and_is_replayed_by_its_variable() {
    let report = Exploration::new(3).try_run(ignores_losses).expect_err("a bug").to_string();
    let (variable, value) =
        report.rsplit(' ').next().and_then(|last| last.split_once('=')).expect("a variable");
    if std::env::var_os(variable).is_some() {
        return println!("{report}");
    }
    for part in
        ["random faults: 1\n", "is paused", "acquires \"redlock:x\"", ": works", " lines)", "reports.rs:"]
    {
        assert!(report.contains(part), "{part}: {report}");
    }
    assert!(!report.contains("not deterministic"), "{report}");
    let replay = |value: &str| {
        let mut test = Command::new(std::env::current_exe().expect("this program"));
        let output = test
            .args(["is_replayed_by_its_variable", "--nocapture"])
            .env(variable, value)
            .output()
            .expect("it starts");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let output = replay(value);
    assert!(output.contains(&report) && output.contains("only this history"), "{output}");
    assert!(replay("7,x").contains("is \"7,x\", but must be"));
}

#[test]
fn report_advises_against_pinning_its_seed() {
    let report = Exploration::new(1).try_run(ignores_losses).expect_err("a bug").to_string();
    assert!(report.contains("Do not pin this seed with .seeds(..)"), "{report}");
}

#[test]
fn scenario_with_outside_state_is_called_not_deterministic() {
    let runs = Cell::new(0);
    let result = Exploration::new(1).try_run(|simulation| {
        simulation.run_for(ms(runs.replace(runs.get() + 1)));
        ignores_losses(simulation);
    });
    assert!(result.expect_err("a bug").to_string().contains("not deterministic"));
    let result = Exploration::new(1).try_run(|_| assert_eq!(runs.replace(runs.get() + 1), 0));
    assert!(result.expect_err("a bug").to_string().contains("not deterministic"));
}

#[test]
fn exploration_that_touches_no_lock_fails() {
    let instant = Exploration::new(3).try_run(|simulation| {
        simulation.start(["a"], async |process| drop(process.redlock().mutex("x").acquire().await));
        simulation.run_to_end(secs(1));
    });
    let no_minority = Exploration::new(1)
        .outages(Outages::Off)
        .seeds(0..2)
        .kinds([FaultKind::Stop])
        .try_run(ignores_losses);
    for (result, advice) in [(instant, "let the work take time"), (no_minority, "max_faulty_nodes")] {
        let report = result.expect_err("nothing was tested").to_string();
        assert!(report.contains("no fault touched a lock") && report.contains(advice), "{report}");
    }
}

/// Guarantee: Failed nodes
#[test]
fn heavy_faulty_minority_includes_nodes_that_cannot_vote_yet() {
    for nodes in [3, 5] {
        let kinds = [FaultKind::Stop, FaultKind::RestartEmpty, FaultKind::Stall];
        Exploration::new(nodes).outages(Outages::Off).seeds(0..8).kinds(kinds).run(|simulation| {
            simulation.start(["a"], async |process| {
                // The first fenced lock of a namespace waits if a node is down. No fault precedes the first hold.
                drop(process.redlock().fenced_mutex("first").acquire().await);
                for number in 0..40 {
                    let plain =
                        process.redlock().mutex(format!("plain-{number}")).try_acquire().await.unless_held();
                    let fenced = process
                        .redlock()
                        .fenced_mutex(format!("fenced-{number}"))
                        .try_acquire()
                        .await
                        .unless_held();
                    let _guards =
                        (plain.expect("a quorum").expect("free"), fenced.expect("a quorum").expect("free"));
                    sleep(secs(2)).await;
                }
            });
            simulation.run_to_end(secs(100));
        });
    }
}

#[tokio::test(start_paused = true)]
async fn endless_plan_starts_at_once_and_continues() {
    let (nodes, forever) = (MemoryNodes::seeded(5, 0), std::time::Duration::MAX);
    drop(nodes.disturb(FaultPlan::seeded(1).length(forever).lasting(forever)));
    let _faults = nodes.disturb(FaultPlan::seeded(1).length(forever));
    sleep(secs(600)).await;
    assert!(nodes.history().lines().count() > 1_000);
}
