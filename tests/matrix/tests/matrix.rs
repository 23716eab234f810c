//! Runs the short form of the matrix, or all of it with `REDLOCK_TEST_SIZE=full`, and checks that it finds a planted fault.

use std::process::Command;

use harness::size::sized;

fn matrix() -> Command {
    Command::new(env!("CARGO_BIN_EXE_redlock-matrix"))
}

/// Guarantee: One holder
/// Guarantee: Increasing tokens
/// Guarantee: Restart protection
/// Guarantee: Failover with Sentinel
/// Guarantee: Failover of a Redis Cluster
#[test]
#[ignore = "needs minutes"]
fn deployments_under_load_survive_each_event() {
    let status = matrix().args(sized(&["--short"][..], &[])).status().expect("it runs");
    assert!(status.success(), "see the report above");
}

/// The versions differ in how they replay their log, so `tests/run --all` also runs this cell on Redis 6.2.
#[test]
#[ignore = "needs most of a minute"]
fn shipped_servers_keep_their_locks_in_a_restart() {
    let status = matrix().args(["--jobs", "1", "Shipped/MajorityRestart"]).status().expect("it runs");
    assert!(status.success(), "see the report above");
}

#[test]
#[ignore = "needs half a minute"]
fn planted_fault_is_reported_as_an_overlap() {
    let output = matrix().arg("--planted").output().expect("it runs");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && report.contains("overlap: "), "{report}");
}
