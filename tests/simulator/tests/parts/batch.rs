//! Runs of many seeds.

use std::ops::ControlFlow;

use simulator::batch;
use simulator::history::{History, random};
use simulator::mutant::Mutant;

fn history(seed: u64) -> History {
    assert_ne!(seed, 5, "this seed panics");
    // This mutant fails at the first release, which each history has.
    random(seed, &[], matches!(seed, 2 | 7).then_some(Mutant::ExtensionAfterTheRelease), 0)
}

#[test]
fn batch_continues_after_violations_and_panics() {
    let mut failures = Vec::new();
    let totals = batch::run(0..10, history, |seed, history| {
        failures.push((seed, history.is_some()));
        ControlFlow::Continue(())
    });
    failures.sort_unstable();
    assert_eq!(failures, [(2, true), (5, false), (7, true)]);
    assert_eq!(totals.histories, 10);
}

#[test]
fn endless_batch_stops_at_a_break() {
    let totals = batch::run(0.., history, |_, _| ControlFlow::Break(()));
    assert!(totals.histories >= 3, "{totals:?}");
}
