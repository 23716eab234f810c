//! Test code that belongs to no single module, and needs the inside of the crate.

pub(crate) mod pauses;
pub(crate) mod random;
#[cfg(unix)]
mod threads;
