//! The tests of a team that runs its own code under random faults.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use redlock_quorum::RunError;
use redlock_quorum::testing::{
    Coverage, Exploration, Failure, FencedStore, Partition, Process, Simulation, StaleToken,
};
use tokio::time::sleep;

const LIMIT: Duration = Duration::from_secs(300);

async fn export(process: &Process) {
    process.note(format_args!("{} exports after {:?}", process.name(), process.elapsed()));
    process.critical_section("export", sleep(Duration::from_millis(process.random(2_000..4_000)))).await;
}

#[test]
fn exports_under_run_never_overlap() {
    let coverage: Coverage = Exploration::new(3).seeds(0..20).max_faulty_nodes(1).run(|simulation| {
        simulation.start(["alice", "bob"], async |process: Process| {
            if let Err(error) = process.redlock().mutex("export").run(async |_| export(&process).await).await
            {
                process.note(error);
            }
        });
        simulation.run_to_end(LIMIT);
    });
    assert!(coverage.faults > 0);
}

#[test]
fn export_that_ignores_a_loss_is_found() {
    let result = Exploration::new(3).try_run(|simulation: &mut Simulation| {
        simulation.start(["alice", "bob"], async |process| {
            if let Ok(_guard) = process.redlock().mutex("export").acquire().await {
                export(&process).await;
            }
        });
        simulation.run_to_end(LIMIT);
    });
    let failure: Failure = result.expect_err("a bug");
    assert!(failure.to_string().contains("REDLOCK_TEST_REPLAY="), "{failure}");
}

#[test]
fn no_confirmed_deposit_is_lost() {
    Exploration::new(1).seeds(0..20).run(|simulation| {
        let (balance, confirmed) = (FencedStore::new(0), Rc::new(Cell::new(0)));
        let (store, count) = (balance.clone(), confirmed.clone());
        simulation.start(["alice", "bob", "carol"], async move |process| {
            let Ok(guard) = process.redlock().fenced_mutex("account").acquire().await else { return };
            let Ok(before) = store.read(guard.fencing_token()).await else { return };
            let written: Result<(), StaleToken> = store.write(guard.fencing_token(), before + 1).await;
            count.set(count.get() + i32::from(written.is_ok()));
        });
        simulation.run_to_end(LIMIT);
        assert!(balance.value() >= confirmed.get());
    });
}

#[test]
fn worker_loses_its_lock_in_a_pause_or_a_partition() {
    for is_paused in [true, false] {
        let mut simulation = Simulation::new(3, 42);
        simulation.start(["worker"], async |process| {
            let result = process.redlock().mutex("job").run(|_| sleep(Duration::from_secs(60))).await;
            assert!(matches!(result, Err(RunError::Lost)));
        });
        simulation.run_for(Duration::from_secs(1));
        if is_paused {
            simulation.pause("worker");
            simulation.run_for(Duration::from_secs(15));
            simulation.resume("worker");
        } else {
            simulation.partition("worker", [0, 1], Partition::CommandsLost);
            simulation.run_for(Duration::from_secs(15));
            simulation.reconnect("worker");
        }
        simulation.run_to_end(LIMIT);
        assert!(simulation.timeline().contains("worker"));
    }
}

#[test]
fn crashed_worker_gets_its_lock_again() {
    let (mut simulation, starts) = (Simulation::new(1, 7), Rc::new(Cell::new(0)));
    let count = starts.clone();
    simulation.start(["worker"], async move |process| {
        let job = process.redlock().mutex("job").acquire_timeout(LIMIT);
        let _guard = job.acquire().await.expect("free in the end");
        count.set(count.get() + 1);
        sleep(Duration::from_secs(5)).await;
    });
    simulation.run_for(Duration::from_secs(1));
    simulation.crash("worker");
    simulation.restart("worker");
    simulation.run_to_end(LIMIT);
    assert_eq!(starts.get(), 2);
}
