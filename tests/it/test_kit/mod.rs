//! The module `testing`, with which users test their own code. `tests/exploration` has the simulated processes.

#[cfg(feature = "blocking")]
mod blocking;
mod fault_plans;
mod like_production;
mod node_faults;
