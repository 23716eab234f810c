//! Tests with simulated processes. They are a separate program, because a simulation installs a panic hook.

use std::time::Duration;

mod applications;
mod calls;
mod guarantees;
mod processes;
mod reports;
mod semaphore_cost;
#[path = "../harness/size.rs"]
mod size;
mod stopping;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
