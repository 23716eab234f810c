//! What users call.

#[cfg(feature = "blocking")]
pub mod blocking;
pub(crate) mod builder;
mod connect;
pub(crate) mod diagnose;
pub(crate) mod election;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod internal;
pub(crate) mod lock;
pub(crate) mod once;
pub(crate) mod redlock;
mod setters;
mod verbs;
