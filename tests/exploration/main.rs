//! Tests with simulated processes. They are a separate program, because a simulation installs a panic hook.

use std::process::Command;
use std::time::Duration;

use redlock_quorum::testing::{Exploration, Outages, Simulation};

mod applications;
mod calls;
mod deadlocks;
mod escapes;
mod guarantees;
mod nested;
mod outages;
mod planted_bugs;
mod processes;
mod replays;
mod reports;
mod schedules;
mod sections;
mod semaphore_cost;
mod slowness;
mod stopping;
mod targets;
mod timelines;

/// Explores with the default settings, and expects a report with all these parts.
#[track_caller]
fn assert_found(parts: &[&str], scenario: impl Fn(&mut Simulation)) -> String {
    let report = Exploration::new(3).try_run(scenario).expect_err("a bug").to_string();
    println!("{report}\n");
    for part in parts {
        assert!(report.contains(part), "the report lacks {part:?}");
    }
    report
}

#[track_caller]
fn assert_passes(scenario: impl Fn(&mut Simulation)) {
    Exploration::new(3).outages(Outages::Off).seeds(0..harness::size::sized(8, 300)).run(scenario);
}

/// Runs a test in a child process. It must pass. Returns what the test runner does not hide.
fn stderr_of(helper: &str) -> String {
    let mut test = Command::new(std::env::current_exe().expect("this program"));
    let output = test.args([helper, "--ignored"]).output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// The same, for a test with exactly one warning.
fn warning_of(helper: &str) -> String {
    let stderr = stderr_of(helper);
    assert_eq!(stderr.matches("warning: ").count(), 1, "{stderr}");
    stderr
}

/// What a test prints in a child process that replays one history.
fn replay(helper: &str, value: &str) -> String {
    let mut test = Command::new(std::env::current_exe().expect("this program"));
    test.args([helper, "--ignored", "--nocapture"]).env("REDLOCK_TEST_REPLAY", value);
    String::from_utf8_lossy(&test.output().expect("it starts").stderr).into_owned()
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
