//! Fencing tokens, for fenced locks and elections.
//!
//! [`token`] explains why tokens increase. The [`marker`] shows whether a node still has its data, and
//! [`recovery`] lets it vote again after a loss, above a [`floor`].

pub mod floor;
mod foreign;
pub mod marker;
pub mod recovery;
pub mod token;
