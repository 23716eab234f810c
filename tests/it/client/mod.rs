//! What all kinds of locks share: settings, verbs, cancellation, runtimes and monitoring.

#[cfg(all(feature = "blocking", feature = "simulation"))]
mod auto_traits;
mod blocked_logger;
#[cfg(feature = "blocking")]
mod blocking;
mod cancellation;
mod dropped_guards;
mod end_of_hold;
mod errors;
#[cfg(feature = "blocking")]
mod exit_waits;
mod getting_started;
mod input_limits;
mod logging;
mod memory_address;
#[cfg(feature = "metrics")]
mod monitoring;
mod own_thread;
mod own_thread_rollback;
mod panics;
mod program_exit;
#[cfg(feature = "redis-rs")]
mod redis_rs;
mod run_blocking;
mod run_to_end;
mod runtimes;
mod settings;
mod shutdown;
mod spawning;
mod stopped_work;
mod unpolled_calls;
mod verbs;
mod without_thread;
