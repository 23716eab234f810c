//! Seeded random pauses that widen the races between threads, for `threads.rs`.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::time::{Duration, Instant};

thread_local! {
    /// The state of a SplitMix64 generator. It has no destructor, so it still works while the thread ends.
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes this thread pause from now on.
#[cfg_attr(not(unix), allow(dead_code))]
pub(crate) fn enable(seed: u64) {
    STATE.set(Some(seed));
}

/// Returns a random number below `bound`, or 0 on a thread without pauses.
pub(crate) fn draw(bound: u64) -> u64 {
    let Some(state) = STATE.get() else { return 0 };
    STATE.set(Some(state.wrapping_add(0x9e37_79b9_7f4a_7c15)));
    let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) % bound
}

/// Usually returns at once, so that this thread can overtake a paused one. A sleep lets another thread run
/// even on one core.
pub(crate) fn pause() {
    match draw(64) {
        0..54 => {}
        54..60 => {
            let end = Instant::now() + Duration::from_micros(draw(30));
            while Instant::now() < end {}
        }
        60 => std::thread::yield_now(),
        _ => std::thread::sleep(Duration::from_micros(1 + draw(200))),
    }
}

/// Pauses before and after it takes the mutex, and after it has released it.
pub(crate) struct MutexGuard<'a, T> {
    guard: std::sync::MutexGuard<'a, T>,
    _pauses: Around,
}

impl<'a, T> MutexGuard<'a, T> {
    pub(crate) fn new(lock: impl FnOnce() -> std::sync::MutexGuard<'a, T>) -> Self {
        let guard = MutexGuard { _pauses: Around::new(), guard: lock() };
        pause();
        guard
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

/// Pauses when it is created, and when it is dropped.
pub(crate) struct Around(());

impl Around {
    pub(crate) fn new() -> Self {
        pause();
        Around(())
    }
}

impl Drop for Around {
    fn drop(&mut self) {
        pause();
    }
}
