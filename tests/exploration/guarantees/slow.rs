//! All nodes are slow, within the limits that docs/guarantees.md states. With the default settings, no call fails and no lock is lost.

use std::time::Duration;

use redlock_quorum::testing::Simulation;
use tokio::time::sleep;

use super::kinds::{Call, KINDS, Lock};
use super::ledger::Ledger;
use super::seeds;
use crate::{ms, secs};

/// Longer than the ttl, so the lock must be renewed.
const WORK: Duration = secs(12);

#[derive(Clone, Copy, Debug)]
pub(super) enum Slowness {
    RoundTrip(Duration),
    /// Each node repeats stalls of this length, with pauses of 250 ms. Its first one begins `shift` after that of the previous node.
    Stalls {
        length: Duration,
        shift: Duration,
    },
}

pub(super) const SLOWNESS: [Slowness; 4] = [
    Slowness::RoundTrip(ms(250)),
    Slowness::RoundTrip(ms(500)),
    Slowness::Stalls { length: ms(1_200), shift: ms(0) },
    Slowness::Stalls { length: ms(1_200), shift: ms(500) },
];

impl Slowness {
    /// Runs the simulation for `duration`, and then makes the nodes fast again.
    pub(super) fn run_for(self, simulation: &mut Simulation, nodes: usize, duration: Duration) {
        const STEP: Duration = ms(50);
        let mut is_stalled = vec![false; nodes];
        for now in (0..).map(|step| STEP * step).take_while(|now| *now < duration) {
            for (node, is_stalled) in is_stalled.iter_mut().enumerate() {
                match self {
                    Slowness::RoundTrip(delay) if now.is_zero() => simulation.nodes().delay(node, delay),
                    Slowness::RoundTrip(_) => {}
                    Slowness::Stalls { length, shift } => {
                        let phase = (now + shift * node as u32).as_millis() % (length + ms(250)).as_millis();
                        let stalls = phase < length.as_millis();
                        match (std::mem::replace(is_stalled, stalls), stalls) {
                            (false, true) => simulation.nodes().stall(node),
                            (true, false) => simulation.nodes().start(node),
                            _ => {}
                        }
                    }
                }
            }
            simulation.run_for(STEP);
        }
        simulation.nodes().heal();
    }
}

/// Guarantee: Slow quorum
#[test]
fn slow_quorum_fails_no_call_and_loses_no_lock() {
    for (nodes, slowness) in [1, 3].into_iter().flat_map(|nodes| SLOWNESS.map(|slowness| (nodes, slowness))) {
        for (kind, seed) in KINDS.into_iter().flat_map(|kind| seeds(1).map(move |seed| (kind, seed))) {
            let mut simulation = Simulation::new(nodes, seed);
            let ledger = Ledger::new(simulation.nodes().clone(), nodes, false);
            simulation.start(["a", "b"], async move |process| {
                sleep(ms(process.random(0..1_000))).await;
                let call = Call { kind, variant: u64::from(process.name() == "a"), timeout: None };
                let work = async |lock: Lock| {
                    let hold = ledger.begin(&process, process.elapsed(), call, lock);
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
            slowness.run_for(&mut simulation, nodes, secs(50));
            simulation.run_to_end(secs(60));
            let timeline = simulation.timeline();
            assert!(!timeline.contains("has lost"), "{kind:?} with {slowness:?}:\n{timeline}");
        }
    }
}
