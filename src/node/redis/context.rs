//! What all parts of a node share: its handle, its task, and the pipeline of each connection.

use std::sync::{Arc, Mutex};

use tokio::time::Instant as Timer;

use super::address::target::Target;
use super::messages::{Notifications, Watched};
use super::owners::ServerOwners;
use super::timeouts::Timeouts;
use super::transport::linger::Lingering;
use crate::node::backend::SharedVoters;
use crate::protocol::voter::readiness::{Readiness, Use};
use crate::protocol::voter::settings::VoterSettings;
use crate::protocol::voter::wait::Wait;
use crate::protocol::wire::NodeIndex;
use crate::system::clock::{Clock, SystemClock};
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
}

/// Shows other nodes whether a connection works: see `silence.rs`.
#[derive(Clone, Copy)]
pub(super) struct Activity {
    pub(super) connected_at: Timer,
    /// `None` while no reply is missing.
    pub(super) silent_since: Option<Timer>,
}

impl NodeContext {
    pub(super) fn wait(&self, purpose: Use) -> Wait {
        self.all.voters.borrow().wait(self.index, purpose)
    }

    /// Returns what the task of the node has last published.
    pub(super) fn readiness(&self) -> Readiness {
        self.all.voters.borrow().0[self.index].clone()
    }

    pub(super) fn publish(&self, readiness: &Readiness) {
        self.all.voters.publish(self.index, readiness, SystemClock.now());
    }

    pub(super) fn voter_settings(&self) -> VoterSettings {
        *self.all.voters.borrow().0[self.index].settings()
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
