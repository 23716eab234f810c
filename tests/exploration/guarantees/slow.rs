//! All nodes are slow, within the limits that docs/guarantees.md states. With the default settings, no call fails and no lock is lost.

use std::time::Duration;

use redlock_quorum::testing::{Simulation, Slowness};
use tokio::time::sleep;

use super::kinds::{Call, KINDS, Lock};
use super::ledger::Ledger;
use super::seeds;
use crate::{ms, secs};

/// Longer than the ttl, so the lock must be renewed.
const WORK: Duration = secs(12);

pub(super) const SLOWNESS: [Slowness; 4] = [
    Slowness::RoundTrip(ms(250)),
    Slowness::RoundTrip(ms(500)),
    Slowness::Stalls { length: ms(1_200), shift: ms(0) },
    Slowness::Stalls { length: ms(1_200), shift: ms(500) },
];

/// Guarantee: Slow quorum
#[test]
fn heavy_slow_quorum_fails_no_call_and_loses_no_lock() {
    for (nodes, slowness) in [1, 3].into_iter().flat_map(|nodes| SLOWNESS.map(|slowness| (nodes, slowness))) {
        for (kind, seed) in KINDS.into_iter().flat_map(|kind| seeds(1).map(move |seed| (kind, seed))) {
            let mut simulation = Simulation::new(nodes, seed);
            let ledger = Ledger::new(simulation.nodes().clone());
            simulation.start(["a", "b"], async move |process| {
                sleep(ms(process.random(0..1_000))).await;
                let call = Call { kind, variant: u64::from(process.name() == "a"), timeout: None };
                let work = async |lock: Lock| {
                    let hold = ledger.begin(&process, call, lock);
                    sleep(WORK).await;
                    hold.end();
                };
                let result = call.run(&process.redlock(), work).await;
                assert!(
                    matches!(result, Ok(true)),
                    "{kind:?} on {nodes} nodes with {slowness:?}: {result:?}"
                );
                assert!(
                    process.elapsed() < secs(50),
                    "{kind:?} on {nodes} nodes with {slowness:?} is done only now"
                );
            });
            simulation.run_with_slow_quorum(slowness, secs(50));
            simulation.run_to_end(secs(60));
            let timeline = simulation.timeline();
            assert!(!timeline.contains("has lost"), "{kind:?} with {slowness:?}:\n{timeline}");
        }
    }
}
