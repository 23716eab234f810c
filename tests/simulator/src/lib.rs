//! Runs the lock protocol in a simulated world, to find histories in which two clients hold the same lock, a key is left behind, or a
//! call hangs.
//!
//! A [`World`](world::World) has a few clients that want one resource, a few nodes, their clocks, and the connections between
//! them. It lists the steps that can happen next. A [`Chooser`](choose::Chooser) picks one, at random from a seed or from a
//! recorded history. An exhaustive [`search`] takes each of them. A [`Checker`](check::Checker) checks the world after each step.
//!
//! [`fault`] lists what can go wrong. Some faults break an [assumption](fault::Assumption) of the protocol. The tests show that
//! two clients can then hold the lock. [`mutant`] plants mistakes in the protocol, and the tests check that the simulator finds
//! each one.
//!
//! The protocol is [compiled](protocol) from the library's source. The library's `Store` simulates a server. A test of the
//! library compares it with real servers.
//!
//! ```text
//! cargo run -p simulator -- --help
//! ```

#[macro_use]
mod access;
pub mod batch;
pub mod check;
pub mod choose;
pub mod clock;
pub mod early_loss;
#[allow(dead_code)]
#[path = "../../../src/system/entropy.rs"]
mod entropy;
pub mod fault;
pub mod history;
pub mod mutant;
mod part;
#[allow(dead_code, unexpected_cfgs)]
#[path = "../../../src/protocol/mod.rs"]
pub mod protocol;
pub mod scope;
pub mod search;
pub mod world;

#[cfg(test)]
#[path = "../../../src/tests"]
mod tests {
    pub(crate) mod random;
}
