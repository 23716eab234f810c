//! Runs the short form of the matrix, or all of it with `REDLOCK_TEST_SIZE=full`, and checks that it finds a known bug.

use std::process::{Command, Stdio};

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

/// The versions differ in how they replay their log, so `.ci/run` runs this cell on each of them.
#[test]
#[ignore = "needs most of a minute"]
fn shipped_servers_keep_their_locks_in_a_restart() {
    let status = matrix().args(["--jobs", "1", "Shipped/MajorityRestart"]).status().expect("it runs");
    assert!(status.success(), "see the report above");
}

/// That version gives a released lock to all waiters that are still subscribed to the former master.
#[test]
#[ignore = "needs minutes, and the history of the repository"]
fn extra_heavy_several_holders_of_21a7e39_are_found() {
    let mut build = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../versions/build"));
    build.env("CARGO_TARGET_DIR", concat!(env!("CARGO_TARGET_TMPDIR"), "/..")).stderr(Stdio::inherit());
    let built = build.output().expect("bash");
    assert!(built.status.success(), "the released versions cannot be built");
    let load = format!("{}/load-21a7e39", String::from_utf8_lossy(&built.stdout).trim());
    let output =
        matrix().args(["--load", &load, "MovingAddress/LosslessFailover"]).output().expect("it runs");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("overlap: "), "{report}");
}
