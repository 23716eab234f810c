//! The unit tests of the simulator. Cargo.toml says why they are not beside their code.

mod batch;
mod choose;
mod clock;
mod early_loss;
