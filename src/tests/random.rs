//! Checks properties with random inputs. An input that fails is reduced to a smaller one, and printed with
//! its seed and the command that repeats it.

use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngSeed, TestCaseError, TestError, TestRunner};

/// Draws random inputs, and fails at the first one for which `holds` returns an error. `PROPTEST_CASES` sets
/// the number of inputs, and `REDLOCK_TEST_SEED` the seed.
pub(crate) fn check<S: Strategy>(
    cases: u32,
    inputs: &S,
    holds: impl Fn(S::Value) -> Result<(), TestCaseError>,
) {
    let seed = seed();
    println!("REDLOCK_TEST_SEED={seed}");
    let asked_for = std::env::var_os("PROPTEST_CASES").map(|_| Config::default().cases);
    let cases = asked_for.unwrap_or(cases);
    let config = Config {
        cases,
        rng_seed: RngSeed::Fixed(seed),
        // A failing input becomes a separate test, not an entry in a file of seeds.
        failure_persistence: None,
        ..Config::default()
    };
    match TestRunner::new(config).run(inputs, holds) {
        Ok(()) => {}
        Err(TestError::Abort(reason)) => panic!("given up: {reason}"),
        Err(TestError::Fail(reason, input)) => {
            let thread = std::thread::current();
            let test = thread.name().unwrap_or_default();
            panic!(
                "{reason}\nsmallest input: {input:#?}\nagain: REDLOCK_TEST_SEED={seed} PROPTEST_CASES={cases} \
                 cargo test --all-features {test}"
            );
        }
    }
}

pub(crate) fn seed() -> u64 {
    match std::env::var("REDLOCK_TEST_SEED") {
        Ok(seed) => seed.parse().expect("REDLOCK_TEST_SEED is a whole number"),
        Err(_) => 1,
    }
}
