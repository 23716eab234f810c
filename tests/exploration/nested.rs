//! A leader runs a job, which takes a mutex. Another process needs only that mutex.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use harness::size::sized;
use redlock_quorum::testing::{Exploration, FaultKind, Outages, Process, Simulation};
use redlock_quorum::{Once, RunError};
use tokio::time::sleep;

use crate::{ms, secs};

const SLOTS: u32 = 3;

/// Sends requests that cannot be cancelled, and are shorter than each margin.
async fn update_account(process: &Process, requests: usize) {
    for _ in 0..requests {
        let _ = tokio::spawn(process.critical_section("account", sleep(ms(900)))).await;
    }
}

async fn lead(process: &Process, finished: &Cell<u32>) {
    let redlock = process.redlock();
    for slot in 0..SLOTS {
        let job = async |_lock| {
            let work = redlock.mutex("account").run(|_lock| update_account(process, 5));
            process.critical_section("job", work).await?;
            finished.set(finished.get() | 1 << slot);
            Ok::<(), RunError>(())
        };
        let run =
            || redlock.once("billing").slot(slot.to_string(), Duration::MAX).no_overlap().wait().run(&job);
        while !matches!(run().await, Ok(Once::Ran(Ok(())) | Once::Skipped(_))) {
            sleep(ms(100)).await;
        }
    }
}

fn service(simulation: &mut Simulation) {
    let finished = Rc::new(Cell::new(0));
    let slots = finished.clone();
    simulation.start(["a", "b"], async move |process| {
        // Each term lasts for one slot, and ends in the work of the next.
        let election = process.redlock().election("billing").hold_at_most(secs(10));
        let work = |_leader| process.critical_section("leader", lead(&process, &slots));
        election.run(work).await.expect("no shutdown");
    });
    simulation.start(["teller"], async |process| {
        for _ in 0..8 {
            let _ = process.redlock().mutex("account").run(|_lock| update_account(&process, 1)).await;
        }
    });
    simulation.run_to_end(secs(900));
    assert_eq!(finished.get(), (1 << SLOTS) - 1, "a slot is recorded, but its work is not done");
}

/// There are no pauses, because only fencing tokens protect a request in flight from them.
/// Guarantee: Time to stop
#[test]
fn heavy_leader_with_a_job_and_a_mutex_has_no_overlap() {
    for nodes in [1, 3] {
        let kinds = FaultKind::WITHIN_PROMISE.into_iter().chain([FaultKind::Crash]);
        let exploration = Exploration::new(nodes).kinds(kinds).outages(Outages::Strict);
        let coverage = exploration.seeds(0..sized(10, 300)).run(service);
        assert!(coverage.lost_locks > 0, "{coverage:?}");
    }
}
