//! Runs the histories of many seeds on all processors.

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use super::history::{History, Reached};

/// What a batch has run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// The number of histories.
    pub histories: u64,
    /// The events in these histories.
    pub reached: Reached,
}

/// Runs the history of each seed, and calls `on_failure` for each one that fails, until that breaks. It gets
/// no history after a panic, such as a failed assertion of the protocol.
///
/// # Panics
///
/// If `on_failure` does.
pub fn run(
    seeds: impl Iterator<Item = u64> + Send,
    history: impl Fn(u64) -> History + Sync,
    on_failure: impl FnMut(u64, Option<History>) -> ControlFlow<()> + Send,
) -> Totals {
    let seeds = Mutex::new(Some(seeds));
    let next_seed = || seeds.lock().expect("no panic").as_mut()?.next();
    let results = Mutex::new((Totals::default(), on_failure));
    let work = || {
        while let Some(seed) = next_seed() {
            let history = catch_unwind(AssertUnwindSafe(|| history(seed))).ok();
            let (totals, on_failure) = &mut *results.lock().expect("no panic");
            totals.histories += 1;
            totals.reached.add(history.as_ref().map(|history| history.reached).unwrap_or_default());
            let has_failed = history.as_ref().is_none_or(|history| history.violation.is_some());
            if has_failed && on_failure(seed, history).is_break() {
                *seeds.lock().expect("no panic") = None;
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, std::num::NonZero::get) {
            scope.spawn(work);
        }
    });
    results.into_inner().expect("no panic").0
}
