//! Locks while nodes, networks or processes fail.

mod clocks;
mod closed_connections;
mod data_loss;
mod durable_servers;
mod error_replies;
mod evictions;
mod forgotten_connections;
mod holder_process;
mod lost_keys;
mod many_locks;
mod many_waiters;
mod missing_scripts;
mod partitions;
mod pending_releases;
mod progress;
mod random;
mod remote_servers;
mod restart_protection;
mod slow_nodes;
mod unavailable_nodes;
mod witness;
