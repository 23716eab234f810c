//! A slow quorum and a stalled runtime, by a call and as random faults.

use redlock_quorum::testing::{Exploration, FaultKind, Outages, Partition, Simulation, Slowness};
use tokio::time::{sleep, timeout};

use crate::{ms, secs};

#[test]
fn slow_quorum_delays_calls_until_it_ends() {
    for (slowness, first_lock) in
        [(Slowness::RoundTrip(ms(300)), 300), (Slowness::Stalls { length: ms(700), shift: ms(0) }, 700)]
    {
        let mut simulation = Simulation::new(3, 0);
        simulation.start(["a"], async move |process| {
            let _first = process.redlock().mutex("x").await.expect("free");
            assert!((ms(first_lock)..ms(first_lock + 10)).contains(&process.elapsed()));
            sleep(secs(2) - process.elapsed()).await;
            let _second = process.redlock().mutex("y").await.expect("free");
            assert_eq!(process.elapsed(), ms(2_001));
        });
        simulation.run_with_slow_quorum(slowness, ms(1_020));
        simulation.run_to_end(secs(2));
    }
}

#[test]
fn partition_that_ends_with_a_slow_quorum_does_not_return() {
    let mut simulation = Simulation::new(1, 0);
    simulation.start(["a"], async |process| drop(process.redlock().mutex("x").await.expect("reachable")));
    simulation.partition("a", [0], Partition::CommandsLost);
    simulation.run_with_slow_quorum(Slowness::RoundTrip(ms(10)), secs(1));
    simulation.restart("a");
    simulation.run_to_end(secs(60));
}

#[test]
fn stall_stops_the_program_but_not_its_renewals() {
    let mut simulation = Simulation::new(3, 0);
    simulation.start(["a"], async |process| {
        process.redlock().mutex("x").run(|_lock| sleep(secs(2))).await.expect("renewed");
        assert_eq!(process.elapsed().as_secs(), 31);
    });
    simulation.run_for(secs(1));
    simulation.stall("a");
    simulation.run_for(secs(30));
    simulation.resume("a");
    simulation.run_to_end(secs(1));
}

#[test]
fn random_slow_quorum_finds_a_timeout_that_is_too_short() {
    let scenario = |simulation: &mut Simulation| {
        simulation.start(["a"], async |process| {
            for _ in 0..5 {
                let _guard =
                    timeout(ms(200), process.redlock().mutex("x").acquire()).await.expect("too short");
                sleep(secs(1)).await;
            }
        });
        simulation.run_to_end(secs(300));
    };
    let exploration = Exploration::new(1).outages(Outages::Off).seeds(0..20);
    let failure = exploration.kinds([FaultKind::Stop]).add_kinds([FaultKind::SlowQuorum]).try_run(scenario);
    let report = failure.expect_err("a bug").to_string();
    assert!(report.contains("too short") && report.contains("node 0 answers after"), "{report}");
}

/// With a partition, a stalled holder loses its lock, and learns this only afterwards.
#[test]
fn random_stalls_pass_work_that_run_cancels() {
    let has_lost_in_a_stall = std::cell::Cell::new(false);
    let scenario = |simulation: &mut Simulation| {
        simulation.start(["a", "b"], async |process| {
            let work = async |_lock| process.critical_section("x", sleep(secs(3))).await;
            let _ = process.redlock().mutex("x").run(work).await;
        });
        simulation.run_to_end(secs(300));
        let timeline = simulation.timeline();
        let in_stalls =
            timeline.split(" stalls: ").skip(1).filter_map(|rest| rest.split_once("no longer stalls"));
        has_lost_in_a_stall.set(
            has_lost_in_a_stall.get() || in_stalls.into_iter().any(|(stall, _)| stall.contains("enters")),
        );
    };
    Exploration::new(1)
        .outages(Outages::Off)
        .seeds(0..40)
        .kinds([FaultKind::Partition, FaultKind::StalledRuntime])
        .run(scenario);
    assert!(has_lost_in_a_stall.get());
    Exploration::new(3)
        .outages(Outages::Off)
        .seeds(0..10)
        .add_kinds([FaultKind::SlowQuorum, FaultKind::StalledRuntime])
        .run(scenario);
}
