//! Leaders, candidates and observers.

mod failover;
mod leadership;
mod observers;
mod publication;
mod reconfigure;
mod restarts;
mod step_down;
