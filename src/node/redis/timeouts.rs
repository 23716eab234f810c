//! How long a node may take to connect and to reply.

use std::time::Duration;

use super::address::target::Target;

/// The timeouts of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    pub(crate) connect: Duration,
    pub(crate) node: Duration,
}

impl Timeouts {
    /// Returns the timeouts for one node, which can have its own connect timeout.
    pub(crate) fn at(self, target: &Target) -> Self {
        Timeouts { connect: target.connect_timeout().unwrap_or(self.connect), ..self }
    }

    /// After three node timeouts without a reply, the connection is replaced. It may be half open.
    pub(super) fn longest_silence(self) -> Duration {
        self.node * 3
    }
}
