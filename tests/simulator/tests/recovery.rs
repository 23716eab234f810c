//! Stories of clients with different lists of nodes, with default settings. Random histories cannot check
//! these rules, because a longer silence may give two holders, and their faults end before they expect a lock.

use std::sync::Arc;
use std::time::Duration;

use simulator::fault::Fault;
use simulator::protocol::fencing::floor::FencingAfterDataLoss;
use simulator::protocol::settings::LockOptions;
use simulator::protocol::time::Instant;
use simulator::scope::{AcquireCall, Scope, Small, Sort};
use simulator::world::{Span, Step, World};

/// The client whose list the nodes know at the start.
const OLD: usize = 0;
const NEW: usize = 1;

struct Story(World);

impl Story {
    /// The old client holds the lock, and the new one begins to wait for it.
    fn begin(old: &[usize], new: &[usize]) -> Story {
        let names = (1..=new.len()).map(|node| format!("n{node}").into()).collect();
        let options = LockOptions { waits_for_reconfigure: true, ..LockOptions::default() };
        let config = Arc::new(options.check(&names).expect("valid settings"));
        let sort =
            Sort::Fenced { wall_clocks: vec![0; 2], high_waters: Vec::new(), remembers: true, is_new: false };
        let small = Small { nodes: new.len(), attempts: u32::MAX, sort, ..Small::default() };
        let scope = Scope {
            options: vec![AcquireCall { config, wait: Some(Duration::MAX), without_restarts: false }],
            lists: vec![old.to_vec(), new.to_vec()],
            after_data_loss: FencingAfterDataLoss::TrustTheClock,
            jitter: Some(1),
            ends_at: Instant::NEVER,
            ..small.scope(None)
        };
        let mut story = Story(World::new(Arc::new(scope)));
        story.0.perform(Step::Begin { client: OLD, wish: 0 });
        assert_eq!(story.holder_after(1), Some(OLD));
        story.0.perform(Step::Begin { client: NEW, wish: 0 });
        story
    }

    fn inject(&mut self, fault: Fault) {
        self.0.perform(Step::Fault(fault));
    }

    /// Lets time pass on a fast network, and checks that there is never a second holder.
    fn holder_after(&mut self, seconds: u64) -> Option<usize> {
        let end = self.0.now() + Duration::from_secs(seconds);
        let mut offers = Vec::new();
        while self.0.now() < end {
            self.0.offers(&mut offers);
            let mut steps = offers.iter().map(|offer| offer.step);
            let due =
                steps.find(|step| !matches!(step, Step::Pass(_) | Step::Begin { .. } | Step::Release { .. }));
            self.0.perform(due.unwrap_or(Step::Pass(Span::Micros(10_000))));
            assert!(!(self.holds(OLD) && self.holds(NEW)), "two holders");
        }
        [OLD, NEW].into_iter().find(|client| self.holds(*client))
    }

    fn holds(&self, client: usize) -> bool {
        self.0.holds_until(client).is_some()
    }
}

/// Guarantee: Same settings
#[test]
fn refusing_node_that_pauses_allows_no_second_quorum() {
    let mut story = Story::begin(&[0], &[0, 1, 2]);
    for _ in 0..3 {
        assert_eq!(story.holder_after(20), Some(OLD));
        story.inject(Fault::Stall(0));
        assert_eq!(story.holder_after(4), Some(OLD));
        story.inject(Fault::Resume(0));
    }
}

/// Guarantee: Recovery
#[test]
fn refusing_node_that_dies_blocks_only_for_max_ttl() {
    for fault in [Fault::Crash(0), Fault::Stall(0)] {
        let mut story = Story::begin(&[0], &[0, 1, 2]);
        assert_eq!(story.holder_after(20), Some(OLD));
        story.inject(fault);
        assert_eq!(story.holder_after(10), None, "{fault}");
        assert_eq!(story.holder_after(5), Some(NEW), "{fault}");
    }
}

/// Guarantee: Recovery
#[test]
fn crash_loop_after_reconfigure_blocks_no_majority() {
    let mut story = Story::begin(&[0, 1, 2], &[0, 1, 2, 3]);
    story.inject(Fault::Die(OLD));
    story.inject(Fault::Reconfigure(NEW));
    for _ in 0..3 {
        assert_ne!(story.holder_after(3), Some(NEW));
        story.inject(Fault::Crash(2));
        story.inject(Fault::RestartWithMemory(2));
    }
    assert_eq!(story.holder_after(3), Some(NEW));
}

/// The other nodes have ended their wait long before, and the old client does not learn of the change.
/// Guarantee: Same settings
#[test]
fn reconfigured_node_that_dies_blocks_until_its_locks_end() {
    let mut story = Story::begin(&[0], &[0, 1, 2]);
    assert_eq!(story.holder_after(20), Some(OLD));
    story.inject(Fault::Cut(OLD, 0));
    story.inject(Fault::Reconfigure(NEW));
    story.holder_after(1);
    story.inject(Fault::Crash(0));
    // The reconnect makes the client ask for a floor again.
    for node in [1, 2] {
        story.0.perform(Step::Break { client: NEW, node });
    }
    assert_eq!(story.holder_after(12), Some(NEW));
}
