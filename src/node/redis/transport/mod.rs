//! One connection to a server.
//!
//! | file | what it does |
//! |---|---|
//! | `connection.rs` | sends and receives bytes, in the wire format of Redis |
//! | `linger.rs` | sends the last releases without a runtime, and lets the server read them before a socket is closed |
//! | `tls.rs` | parses certificates, and encrypts a socket |
//! | `handshake.rs` | connects, logs in, and finds out what the server allows |

pub(super) mod connection;
pub(super) mod handshake;
mod linger;
#[cfg(feature = "tls")]
pub(super) mod tls;
