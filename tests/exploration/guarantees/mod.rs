//! The whole client in simulated processes, through its public API. The guarantees are checks on each history.
//!
//! `REDLOCK_TEST_SEEDS=1000..2000` runs these seeds in each configuration.

use std::ops::Range;

use harness::size::sized;

mod callers;
mod causes;
mod faults;
mod jobs;
pub(crate) mod kinds;
mod ledger;
mod rwlock;
mod slow;
mod waiting;

const NODES: [usize; 4] = [1, 2, 3, 5];

fn seeds(quick: u64) -> Range<u64> {
    let Ok(text) = std::env::var("REDLOCK_TEST_SEEDS") else { return 0..sized(quick, 100) };
    let range = text.split_once("..").and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
    let range = range.filter(|range| !range.is_empty());
    range.unwrap_or_else(|| panic!("REDLOCK_TEST_SEEDS is {text:?}, but must be a range such as 0..100"))
}
