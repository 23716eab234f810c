// Checks that a worker resumes after faults: see docs/testing.md#recovery

use std::{cell::Cell, rc::Rc, time::Duration};
use redlock_quorum::testing::{Exploration, Outages};
use tokio::time::sleep;

#[test]
fn exports_resume_after_faults() {
    Exploration::new(3).outages(Outages::Strict).run(|simulation| {
        let exports = Rc::new(Cell::new(0));
        let count = exports.clone();
        simulation.start(["worker"], async move |process| loop {
            let export = |_lock| sleep(Duration::from_secs(3));
            match process.redlock().mutex("export").run(export).await {
                Ok(()) => count.set(count.get() + 1),
                Err(error) => process.note(error), // a `return` here fails the test
            }
            sleep(Duration::from_secs(5)).await;
        });
        simulation.run_for(Duration::from_secs(120));
        simulation.heal();
        exports.set(0);
        simulation.run_for(Duration::from_secs(30));
        assert!(exports.get() > 0, "the work has not resumed");
    });
}
