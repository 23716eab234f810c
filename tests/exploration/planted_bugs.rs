//! Some cells of the benchmark `planted_bugs`, with fewer seeds.

use self::bugs::Bug;
use self::service::{OtherLock, Service};
use crate::secs;

#[path = "../../benches/planted_bugs/bugs.rs"]
mod bugs;
#[path = "../../benches/planted_bugs/service.rs"]
mod service;

fn service(bug: Bug, other_locks: &'static [OtherLock]) -> Service {
    Service { bug, is_fixed: false, other_locks, is_rare: false, length: secs(60) }
}

/// A tenth of the seeds must find the bug.
#[track_caller]
fn assert_often_found(nodes: usize, seeds: u64, service: Service) {
    let finds = service.finds(nodes, seeds) as u64;
    assert!(10 * finds >= seeds, "{:?}: {finds} of {seeds} seeds", service.bug);
}

#[test]
fn heavy_leader_that_writes_without_its_term_is_found() {
    assert_often_found(1, 15, service(Bug::UnfencedLeader, &[]));
}

#[test]
fn heavy_idle_leader_hides_no_bug_of_a_rare_lock() {
    for bug in [Bug::UnfencedShortWork, Bug::BareGuard] {
        assert_often_found(1, 15, service(bug, &[OtherLock::IdleLeader]));
    }
}

#[test]
fn heavy_late_writes_are_found() {
    for bug in [Bug::UnfencedLongWork, Bug::UnfencedOwnFake] {
        assert_often_found(1, 100, service(bug, &[]));
    }
}

#[test]
fn heavy_bugs_are_found_on_three_nodes_beside_other_locks() {
    for bug in [Bug::StaleLeaderFlag, Bug::BarePermit, Bug::BareReader] {
        assert_often_found(3, 30, service(bug, &[OtherLock::Numbered]));
    }
}

#[test]
fn heavy_fixed_services_pass() {
    for bug in Bug::ALL {
        let fixed = Service { is_fixed: true, ..service(bug, OtherLock::ALL) };
        assert_eq!(fixed.finds(3, harness::size::sized(3, 300)), 0, "{bug:?}");
    }
}
