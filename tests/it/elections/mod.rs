//! Leaders, candidates and observers.

mod failover;
mod leadership;
mod observers;
mod reconfigure;
mod restarts;
mod step_down;
