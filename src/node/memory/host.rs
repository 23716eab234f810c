//! What nodes in memory need from simulated processes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::node::backend::{LockObserver, Observed};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Command, NodeIndex};
use crate::system::clock::Clock;

/// The number of a client, in the order in which the clients connected.
pub(crate) type ClientNumber = usize;

/// How a client is cut off from a node: see
/// [`MemoryNodes::partition`](crate::testing::MemoryNodes::partition).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Partition {
    /// Commands do not reach the node.
    CommandsLost,
    /// The node executes commands, but its answers are lost.
    AnswersLost,
    /// Commands are held back. They reach the node, in order, when the partition ends.
    CommandsHeld,
}

impl Partition {
    pub(crate) fn effect(self) -> &'static str {
        match self {
            Partition::CommandsLost => "commands are lost",
            Partition::AnswersLost => "answers are lost",
            Partition::CommandsHeld => "commands are held back",
        }
    }
}

/// Runs clients in simulated processes. It owns the time, and carries all messages to the clients, because a
/// paused process must not react to them.
pub(crate) trait Host: Clock {
    /// The running process creates a client. Returns the partitions of this process.
    fn connects(&self, client: ClientNumber) -> BTreeMap<NodeIndex, Partition>;

    fn sends_command(&self, client: ClientNumber, command: &Command);

    fn observe(&self, client: ClientNumber, event: Observed<'_>);

    /// Calls `message` in the process of the client.
    fn deliver(&self, client: ClientNumber, message: Box<dyn FnOnce() + Send>);

    /// Asks for a call of `MemoryNode::wake`.
    fn wake_nodes_at(&self, moment: Instant);

    /// Adds the start or the end of a fault to the timeline.
    fn record_fault(&self, what: fmt::Arguments<'_>);
}

/// Passes the events of one client to its host.
pub(super) fn observer(host: Arc<dyn Host>, client: ClientNumber) -> Box<dyn LockObserver> {
    struct Forward(Arc<dyn Host>, ClientNumber);

    impl LockObserver for Forward {
        fn observe(&self, event: Observed<'_>) {
            self.0.observe(self.1, event);
        }
    }

    Box::new(Forward(host, client))
}
