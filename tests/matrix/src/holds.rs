//! A process that takes turns with one lock, and prints when each of its guards was valid. See `readers.rs`.
//!
//! `tests/versions/build` also compiles this file against each released version, so it can only use the functions of the oldest one.

use std::ops::Deref;
use std::time::Duration;

use redlock_quorum::{AcquireError, Guard, Redlock, RestartProtection};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::sleep;

pub(crate) const LOCK: &str = "catalog";

/// A mutex. The last two arguments are the nodes, and `strict` or `standard`.
#[allow(dead_code, reason = "only the released versions run it")]
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() {
    let redlock = client();
    repeat(async || redlock.mutex(LOCK).acquire().await.map(Box::new)).await;
}

pub(crate) fn client() -> Redlock {
    let arguments: Vec<_> = std::env::args().collect();
    let [.., nodes, protection] = &arguments[..] else { panic!("too few arguments") };
    let protection =
        if protection == "strict" { RestartProtection::Strict } else { RestartProtection::Standard };
    Redlock::builder()
        .nodes(nodes.as_str())
        .restart_protection(protection)
        .connect_lazy()
        .expect("valid settings")
}

/// Microseconds on a clock that all processes share.
pub(crate) fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    (time.tv_sec * 1_000_000 + time.tv_nsec / 1_000).unsigned_abs()
}

pub(crate) async fn repeat<G: Deref<Target = Guard>>(acquire: impl AsyncFn() -> Result<G, AcquireError>) {
    loop {
        if let Ok(guard) = acquire().await {
            // Some holds are renewed, and last through an event.
            let began = now();
            let length = if began.is_multiple_of(40) { 5_000_000 } else { 20_000 + began % 200_000 };
            // The clock is read first. So if the guard is valid, it was valid at that time.
            let (mut valid_at, mut time) = (None, began);
            while guard.is_valid() && valid_at.is_none_or(|valid_at| valid_at < began + length) {
                valid_at = Some(time);
                sleep(Duration::from_millis(20)).await;
                time = now();
            }
            if let Some(last) = guard.is_valid().then_some(time).or(valid_at) {
                println!("{began} {last}");
            }
        }
        // Mutexes do not wait in the queue of readers and writers. Without a pause, they would starve them.
        sleep(Duration::from_millis(200 + now() % 800)).await;
    }
}
