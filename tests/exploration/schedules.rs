//! A job that starts itself in each period, in simulated processes.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use harness::size::sized;
use redlock_quorum::testing::{Exploration, Simulation};
use tokio::time::sleep;

use crate::secs;

/// Returns the periods whose runs have succeeded.
fn start_schedules(simulation: &mut Simulation) -> Rc<RefCell<Vec<u64>>> {
    let done = Rc::new(RefCell::new(Vec::new()));
    let successes = done.clone();
    simulation.start(["a", "b"], async move |process| {
        let job = process.redlock().once("report").every(secs(60));
        let ended = job.run_on_schedule(async |_lock, period| {
            process.critical_section("report", sleep(secs(5))).await;
            successes.borrow_mut().push(period.number());
        });
        panic!("{:?}", ended.await);
    });
    done
}

fn has_no_gap(periods: &[u64]) -> bool {
    periods.windows(2).all(|pair| pair[1] == pair[0] + 1)
}

#[test]
fn crash_during_each_run_skips_and_repeats_no_period() {
    let mut simulation = Simulation::new(3, 1);
    let done = start_schedules(&mut simulation);
    // Until a run has ended at the fifth second of its period.
    while done.borrow().len() < 3 {
        simulation.run_for(secs(1));
    }
    simulation.run_for(secs(57));
    for _ in 0..3 {
        for process in ["a", "b"] {
            simulation.crash(process);
            simulation.restart(process);
        }
        simulation.run_for(secs(60));
    }
    assert!(done.borrow().len() == 6 && has_no_gap(&done.borrow()), "{done:?}");
}

#[test]
fn heavy_runs_do_not_overlap_under_faults_and_continue_after_them() {
    let coverage = Exploration::new(3).seeds(0..sized(8, 300)).run(|simulation| {
        let done = start_schedules(simulation);
        simulation.run_for(secs(300));
        simulation.heal();
        simulation.run_for(secs(60));
        done.borrow_mut().clear();
        simulation.run_for(secs(180));
        let periods: BTreeSet<_> = done.borrow().iter().copied().collect();
        assert!(periods.len() >= 3 && has_no_gap(&done.borrow()), "{done:?}");
    });
    assert!(coverage.lost_locks > 0, "{coverage:?}");
}
