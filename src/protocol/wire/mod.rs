//! What a client and one node exchange: a [`Command`] with a [`Key`] and a [`Value`], and an [`Answer`],
//! which can be a [`Refusal`].

mod answer;
mod command;
mod key;
mod refusal;
mod value;

pub use self::answer::*;
pub use self::command::*;
pub use self::key::*;
pub use self::refusal::*;
pub use self::value::*;

/// The position of a node in the configured order. All clients of a deployment should use the same order.
pub type NodeIndex = usize;
