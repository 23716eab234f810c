//! The tests of an export, which must not work without its lock while Redis is down.

use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use redlock_quorum::testing::{Exploration, FaultKind, Outages, Process, Simulation};
use tokio::time::sleep;

fn exploration(outages: Outages) -> Exploration {
    Exploration::new(3).seeds(0..5).kinds([FaultKind::Crash]).outages(outages)
}

async fn export(process: &Process) {
    process.critical_section("export", sleep(Duration::from_secs(1))).await;
}

fn exports(simulation: &mut Simulation, on_error: impl AsyncFn(&Process) + 'static) {
    simulation.start(["alice", "bob"], async move |process| {
        if process.redlock().mutex("export").run(|_lock| export(&process)).await.is_err() {
            on_error(&process).await;
        }
    });
    simulation.run_to_end(Duration::from_secs(600));
}

#[test]
fn skipped_export_passes_each_mode() {
    let skips = |simulation: &mut Simulation| exports(simulation, async |_| ());
    assert_eq!(exploration(Outages::Off).run(skips).outages, 0);
    assert!(exploration(Outages::Lenient).run(skips).outages > 0);
    assert!(exploration(Outages::Strict).run(skips).outages > 0);
}

#[test]
fn export_without_the_lock_is_found() {
    assert!(exploration(Outages::Lenient).try_run(|simulation| exports(simulation, export)).is_err());
}

#[test]
fn panic_fails_a_strict_exploration() {
    let panics = |simulation: &mut Simulation| exports(simulation, async |_| panic!("no lock"));
    assert!(exploration(Outages::Strict).try_run(panics).is_err());
}

fn traits() {
    fn check<T: Copy + Debug + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}

    check::<Outages>();
}
