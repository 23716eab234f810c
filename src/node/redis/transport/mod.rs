//! One connection to a server.
//!
//! | file | what it does |
//! |---|---|
//! | `connection.rs` | sends and receives bytes, in the wire format of Redis |
//! | `linger.rs` | sends the last releases without a runtime, and lets the server read them before a socket is closed |
//! | `tls.rs` | parses certificates, and encrypts a socket |
//! | `reload.rs` | reads renewed certificates |
//! | `questions.rs` | asks a server, and waits for its replies |
//! | `dial.rs` | opens the socket |
//! | `login.rs` | logs in, and chooses RESP3 or RESP2 |
//! | `handshake.rs` | finds out who the server is, and what it allows |
//! | `link.rs` | the result of the handshake |
//! | `denied_lists.rs` | which wait lists the server has refused since then |

pub(super) mod connection;
mod denied_lists;
mod dial;
pub(super) mod handshake;
pub(super) mod linger;
pub(super) mod link;
pub(super) mod login;
pub(super) mod questions;
#[cfg(feature = "tls-no-provider")]
mod reload;
#[cfg(feature = "tls-no-provider")]
pub(super) mod tls;
