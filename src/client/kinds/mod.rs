//! The algorithms of the kinds of locks.

pub(crate) mod mutex;
pub(crate) mod rwlock;
