//! Runs the code of users, and the real client, in simulated processes on
//! [`MemoryNodes`](super::MemoryNodes).
//!
//! Each process has its own tokio runtime, so that tasks of a plain `tokio::spawn` pause and crash with it.
//! All runtimes take turns on the thread of the test. turmoil also has one runtime per host, but advances
//! them in fixed ticks. madsim replaces tokio in the whole build.
//!
//! | file | what it does |
//! |---|---|
//! | `timeline.rs` | what has happened, as text |
//! | `groups.rs` | which locks count as one |
//! | `targets.rs` | what random faults aim at, and the share of each target |
//! | `locks.rs` | who holds which lock, and who waits for one |
//! | `deadlocks.rs`, `sections.rs` | the checks: cycles of waits, and overlapping work |
//! | `escapes.rs` | what a user reads whose code leaves the simulation |
//! | `world.rs` | what the processes and nodes share: time, messages, locks, the first failure |
//! | `process.rs`, `store.rs` | what the code of a process can call |
//! | `runtime.rs` | a tokio runtime that runs its tasks and advances its clock in separate steps |
//! | `scheduler.rs` | runs, pauses, crashes and partitions the processes |
//! | `slow.rs` | slow nodes, and futures that are not polled |
//! | `outages.rs` | outages of all nodes: their length, and what fails in them |
//! | `reach.rs` | which locks the faults have reached, and the warnings about the others |
//! | `injector.rs` | begins and ends random faults and outages |
//! | `replay.rs` | what determines a history, and the value that replays it |
//! | `simulation.rs` | one history |
//! | `exploration.rs` | many histories. Shrinks and replays a failure |

mod deadlocks;
mod escapes;
mod exploration;
mod groups;
mod injector;
mod locks;
mod outages;
mod process;
mod reach;
mod replay;
mod runtime;
mod scheduler;
mod sections;
mod simulation;
mod slow;
mod store;
mod targets;
mod timeline;
mod world;

pub use self::exploration::{Coverage, Exploration, Failure};
pub use self::outages::Outages;
pub use self::process::Process;
pub use self::simulation::Simulation;
pub use self::slow::{Slowness, with_stalls};
pub use self::store::{FencedStore, StaleToken};
pub(crate) use self::world::refuse_servers_in_a_process;
