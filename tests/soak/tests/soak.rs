//! Runs the soak for some seconds, or for minutes with `REDLOCK_TEST_SIZE=full`, and checks that it finds mistakes.

use std::process::{Command, Output};

use harness::size::sized;
use harness::storm::seed;

fn soak(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock-soak"));
    let output = command.args(arguments).output().expect("it runs");
    println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    output
}

/// Guarantee: One holder
#[test]
fn soak_under_random_faults_loses_no_increment() {
    let output = soak(&[sized("15", "300"), "--seed", &seed().to_string()]);
    assert!(output.status.success(), "see the report above");
}

/// If each worker has its own lock, both checks must find violations.
#[test]
fn workers_without_a_common_lock_are_detected() {
    let output = soak(&["3", "--seed", "7", "--apart"]);
    let told = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1));
    assert!(told.contains("two holders at once"), "{told}");
    assert!(told.contains("stale write by a worker that was not paused"), "{told}");
    assert!(told.contains("holds the lock") && told.contains("redlock-soak -- 3 --seed 7 --apart"), "{told}");
}
