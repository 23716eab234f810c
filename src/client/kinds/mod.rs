//! The algorithms of the kinds of locks. A [`Call`](super::call::Call) runs them, ends their waits, and gives
//! back their locks.
//!
//! `mutex.rs` acquires one lock. The others, and elections, consist of such locks.

pub(crate) mod job;
pub(crate) mod job_wait;
pub(crate) mod job_warnings;
pub(crate) mod mutex;
pub(crate) mod rwlock;
pub(crate) mod semaphore;
pub(crate) mod set;
