//! What the library needs from the machine: time, random numbers, mutexes, threads, files and DNS.

pub(crate) mod calls;
pub(crate) mod clock;
pub(crate) mod entropy;
pub(crate) mod logger;
pub(crate) mod runtime;
pub(crate) mod sync;
pub(crate) mod thread;
