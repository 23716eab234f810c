//! The tests of a team whose code uses permits, readers and nested locks, on slow servers and busy runtimes.

use std::time::Duration;

use redlock_quorum::testing::{Exploration, FaultKind, Simulation, Slowness, with_stalls};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: Duration = Duration::from_secs(300);

fn exploration() -> Exploration {
    Exploration::new(1).seeds(0..5).add_kinds([FaultKind::SlowQuorum, FaultKind::StalledRuntime])
}

#[test]
fn more_permits_than_docks_are_found() {
    let unload = |simulation: &mut Simulation, permits: usize| {
        simulation.start(["alice", "bob", "carol"], async move |process| {
            let work = async |_| process.limited_section("docks", 2, sleep(3 * SECOND)).await;
            let _ = process.redlock().semaphore("docks", permits).run(work).await;
        });
        simulation.run_to_end(LIMIT);
    };
    exploration().run(|simulation| unload(simulation, 2));
    Exploration::new(1).try_run(|simulation| unload(simulation, 3)).expect_err("a bug");
}

#[test]
fn write_under_a_read_lock_is_found() {
    let restock = |simulation: &mut Simulation, is_exclusive: bool| {
        simulation.start(["alice", "bob"], async |process| {
            let work = async |_| process.read_section("stock", sleep(3 * SECOND)).await;
            let _ = process.redlock().rwlock("stock").read().run(work).await;
        });
        simulation.start(["carol"], async move |process| {
            let stock = process.redlock().rwlock("stock");
            let lock = if is_exclusive { stock.write() } else { stock.read() };
            let _ = lock.run(async |_| process.write_section("stock", sleep(3 * SECOND)).await).await;
        });
        simulation.run_to_end(LIMIT);
    };
    exploration().run(|simulation| restock(simulation, true));
    Exploration::new(1).try_run(|simulation| restock(simulation, false)).expect_err("a bug");
}

#[test]
fn opposite_lock_order_is_found_unless_it_is_allowed() {
    let swap = |simulation: &mut Simulation, max_deadlock: Duration| {
        simulation.max_deadlock(max_deadlock);
        for (from, to) in [("north", "south"), ("south", "north")] {
            simulation.start([from], async move |process| {
                let _from = process.redlock().mutex(from).acquire().await;
                sleep(SECOND).await;
                let _to = process.redlock().mutex(to).acquire_timeout(20 * SECOND).acquire().await;
            });
        }
        simulation.run_to_end(LIMIT);
    };
    exploration().run(|simulation| swap(simulation, Duration::MAX));
    let failure = Exploration::new(1).try_run(|simulation| swap(simulation, 5 * SECOND)).expect_err("a bug");
    assert!(failure.to_string().contains("deadlock"), "{failure}");
}

#[test]
fn labels_may_be_printed_on_a_thread() {
    exploration().run(|simulation| {
        simulation.allow_threads();
        simulation.start(["alice", "bob"], async |process| {
            let _ = process.redlock().mutex("printer").run_blocking(|_| ()).await;
            let _ = process.redlock().mutex("parcel").run(|_| sleep(3 * SECOND)).await;
        });
        simulation.run_to_end(LIMIT);
    });
}

#[test]
fn slow_servers_only_delay_an_order() {
    let delay = SECOND / 2;
    for slowness in [Slowness::RoundTrip(delay), Slowness::Stalls { length: delay, shift: Duration::ZERO }] {
        let mut simulation = Simulation::new(3, 1);
        simulation.start(["alice"], async move |process| {
            process.redlock().mutex("order").run(async |_| ()).await.expect("only slow");
            assert!(process.elapsed() >= delay);
        });
        simulation.run_with_slow_quorum(slowness, 5 * SECOND);
        simulation.run_to_end(LIMIT);
    }
}

#[test]
fn stalled_program_keeps_its_lock() {
    let mut simulation = Simulation::new(3, 1);
    simulation.start(["alice"], async |process| {
        let count = process.redlock().mutex("inventory").run(|_| sleep(2 * SECOND));
        with_stalls(count, || Some(SECOND / 10)).await.expect("renewed");
        assert!(process.elapsed() >= 30 * SECOND);
    });
    simulation.run_for(SECOND);
    simulation.stall("alice");
    simulation.run_for(30 * SECOND);
    simulation.resume("alice");
    simulation.run_to_end(LIMIT);
}
