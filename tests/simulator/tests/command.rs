//! Runs the simulator as a program.

use std::process::Command;

use simulator::history::random;
use simulator::mutant::Mutant;

/// The output from the shrunk history on.
fn report(arguments: &str) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_simulator")).args(arguments.split(' ')).output();
    let output = String::from_utf8(output.expect("it runs").stdout).expect("UTF-8");
    output.split_once("shrunk to\n").unwrap_or_else(|| panic!("no history: {output}")).1.to_owned()
}

fn status(arguments: &str) -> Option<i32> {
    let output = Command::new(env!("CARGO_BIN_EXE_simulator")).args(arguments.split(' ')).output();
    output.expect("it runs").status.code()
}

#[test]
fn search_for_all_mutants_succeeds_at_their_recorded_seeds() {
    assert_eq!(status("--mutant all --histories 1"), Some(0));
}

/// With some seeds, the holder finds its key deleted, and stops before another client has won.
#[test]
fn mutant_that_breaks_another_rule_is_not_found() {
    let mutant = Mutant::ReleaseWithoutComparison;
    let violation = |seed| random(seed, mutant.kinds(), Some(mutant), 400).violation;
    let seed = (0..100).find(|seed| violation(*seed).is_some_and(|it| !mutant.is_revealed_by(&it)));
    let arguments =
        format!("--mutant ReleaseWithoutComparison --histories 1 --seed {}", seed.expect("a seed"));
    assert_eq!(status(&arguments), Some(1));
}

#[test]
fn failed_history_is_printed_and_replayed_by_its_command() {
    let first = report("--mutant SetWithoutNx --seed 1000 --steps 300");
    let (history, arguments) = first.split_once("replay: cargo run -p simulator -- ").expect("a command");
    assert!(history.contains("    -> "), "{history}");
    assert_eq!(report(arguments.trim_end()), first);
}
