//! One connection to a server.
//!
//! | file | what it does |
//! |---|---|
//! | `connection.rs` | sends and receives bytes, in the wire format of Redis |
//! | `tls.rs` | parses certificates, and encrypts a socket |
//! | `handshake.rs` | connects, logs in, and finds out what the server allows |

pub(super) mod connection;
pub(super) mod handshake;
#[cfg(feature = "tls")]
pub(super) mod tls;
