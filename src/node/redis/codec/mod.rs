//! Translates between the protocol and Redis.

pub(super) mod decode;
pub(super) mod encode;
pub(super) mod errors;
#[cfg(test)]
#[path = "codec_tests.rs"]
pub(super) mod tests;
