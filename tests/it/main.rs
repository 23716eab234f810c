//! The integration tests: one folder for each subject. The first line of its `mod.rs` says what belongs there.
//!
//! They are one program, so that the library is linked only once. A test that measures its own process, or reads the log of the
//! whole process, is a separate program in the parent folder.

mod client;
#[cfg(all(feature = "cli", target_os = "linux"))]
mod command;
mod common;
mod elections;
mod faults;
mod jobs;
mod locks;
mod repository;
mod servers;
mod stored_data;
mod test_kit;
