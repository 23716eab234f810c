//! What all parts of a node share: its handle, its task, and the pipeline of each connection.

use std::sync::{Arc, Mutex};

use tokio::sync::watch;
use tokio::time::Instant as Timer;

use super::address::target::Target;
use super::messages::{Notifications, Watched};
use super::owners::ServerOwners;
use super::timeouts::Timeouts;
use super::transport::linger::Lingering;
use crate::protocol::restart_check::{NodeWaits, Voters};
use crate::protocol::time::Instant;
use crate::protocol::wire::NodeIndex;
use crate::protocol::witness::{Look, Verdict};
use crate::system::sync::lock;

/// One node. Kept over reconnects.
pub(super) struct NodeContext {
    pub(super) index: NodeIndex,
    pub(super) target: Target,
    pub(super) timeouts: Timeouts,
    pub(super) notifications: Notifications,
    pub(super) watched: Watched,
    /// Locked while an attempt to connect or a probe waits for its login.
    pub(super) awaits_login: tokio::sync::Mutex<()>,
    pub(super) all: Arc<AllNodes>,
}

/// What the nodes of one client have in common.
pub(super) struct AllNodes {
    pub(super) voters: SharedVoters,
    pub(super) owners: ServerOwners,
    /// One for each node. `None` while it is disconnected.
    pub(super) connections: Box<[Mutex<Option<Activity>>]>,
    pub(super) lingering: Lingering,
    /// The client acquires no locks, so it must not store a number of votes, or a witness.
    pub(super) is_read_only: bool,
}

/// The time from which each node of a client can vote.
pub(super) type SharedVoters = Arc<watch::Sender<Voters>>;

/// Shows other nodes whether a connection works: see `silence.rs`.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    pub(super) connected_at: Timer,
    /// `None` while no reply is missing.
    pub(super) silent_since: Option<Timer>,
}

impl NodeContext {
    /// Returns the time from which the node can vote for plain locks.
    pub(super) fn votes_from(&self) -> Instant {
        self.all.voters.borrow().votes_from(self.index)
    }

    pub(super) fn waits(&self) -> NodeWaits {
        self.all.voters.borrow().waits(self.index)
    }

    pub(super) fn uses_witness(&self) -> bool {
        !self.all.is_read_only && self.all.voters.borrow().witness(self.index).is_on()
    }

    /// Passes a look to the voters. A busy client looks hundreds of times per second, so only a change of a
    /// present wait wakes their subscribers.
    pub(super) fn receive_look(&self, now: Instant, look: &Look) -> Verdict {
        let mut verdict = Verdict::Unused;
        self.all.voters.send_if_modified(|voters| {
            let before = voters.votes_from(self.index).max(now);
            verdict = voters.receive_look(self.index, now, look);
            voters.votes_from(self.index).max(now) != before
        });
        verdict
    }

    /// Returns whether to start another attempt or probe beside a slow one, whose connection may be half
    /// open. Only a holder must find that out soon. A slow login has its own retries, which more attempts
    /// would multiply.
    pub(super) fn needs_parallel_attempt(&self) -> bool {
        self.notifications.holds_locks() && self.awaits_login.try_lock().is_ok()
    }

    /// Awaits `login`. Meanwhile, no [parallel attempt](Self::needs_parallel_attempt) starts.
    pub(super) async fn wait_for_login<T>(&self, login: impl Future<Output = T>) -> T {
        let _waiting = self.awaits_login.lock().await;
        login.await
    }

    pub(super) fn is_only_node(&self) -> bool {
        self.all.connections.len() == 1
    }

    pub(super) fn set_activity(&self, activity: Option<Activity>) {
        *lock(&self.all.connections[self.index]) = activity;
    }
}
