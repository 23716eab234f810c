//! The repository itself: its layers and links, the code in the manual, the examples, and the judge of the harness.

mod choice_of_server;
mod examples;
mod judge;
mod manual;
mod recipes;
pub(crate) mod tidy;
