//! Notices a failover behind a fixed address. A proxy or a DNS name leads new connections to the new master,
//! but leaves open ones on the former master, where a holder could renew its lock without end.
//!
//! So a client asks for `INFO` on a fresh connection, the *probe*, and leaves its server if it finds a
//! *successor*: another master that continues a history of this server. Any other result, including a failure,
//! changes nothing. A master that never had replicas has no successor, and gets no probes.
//!
//! **Why two clients never use two masters,** as long as probes work: a client sends no command later than
//! [`LEFT_WITHIN`] after the start of its last probe that found no successor. So the wait of a promoted
//! master [begins](super::takeover) that long after the first client has reached it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::facts::{Replication, ServerFacts};
use super::messages::Output;
use crate::protocol::time::Instant;

/// How often a client probes while it holds a lock or sends commands.
const INTERVAL: Duration = Duration::from_secs(3);

/// How often an idle client probes. A successor without replicas clears its `master_replid2` after an hour,
/// and so does another failover.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

/// After this time without a probe, commands wait for one.
const FRESH_FOR: Duration = Duration::from_secs(4);

/// A slower probe no longer delays commands, but its result still counts.
const MAX_PATIENCE: Duration = Duration::from_secs(1);

/// All clients have left a former master this long after its address has moved.
pub const LEFT_WITHIN: Duration = FRESH_FOR.saturating_add(MAX_PATIENCE);

/// A failover and a few restarts add fewer.
const MAX_HISTORIES: usize = 8;

/// The last histories of a node that a replica may have copied. A server takes a new id when it drops its
/// backlog or restarts, but its successor knows only the old one. Kept across reconnects, because a server
/// that restarts from its append-only file reports no former id.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct SharedHistories(VecDeque<Arc<str>>);

impl SharedHistories {
    /// Must be called after each connect. A promoted replica has replaced the masters of all earlier
    /// histories. If one of those still runs, it must not look like a successor.
    pub(super) fn forget_if_promoted(&mut self, server: &ServerFacts) {
        if server.replication.former_id.is_some() && !server.has_never_replicated {
            self.0.clear();
        }
    }

    pub(super) fn learn(&mut self, server: &Replication) {
        if !server.has_backlog {
            return;
        }
        // After a restart from a snapshot, a promoted replica is another heir of the former history.
        for id in [&server.former_id, &server.id].into_iter().flatten() {
            if !self.0.contains(id) {
                self.0.push_front(id.clone());
                self.0.truncate(MAX_HISTORIES);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a probe has found a successor of the server that the client uses.
    pub(super) fn is_successor(&self, found: &Replication, used: &Replication) -> bool {
        !found.is_replica
            && found.id != used.id
            && found.former_id.as_ref().is_some_and(|id| self.0.contains(id))
    }
}

/// When to probe, for one connection.
#[derive(Clone, Debug, Hash)]
pub(super) struct Probes {
    /// When the last probe or the connection began.
    probed_at: Instant,
    has_sent_since: bool,
    /// `None` while the server can have no successor.
    next_at: Option<Instant>,
    max_patience: Duration,
    /// Commands wait until the last probe ends, or until this time.
    patience_ends_at: Option<Instant>,
}

impl Probes {
    /// The round of a command must have time left after the probe.
    pub(super) fn new(opened_at: Instant, quorum_timeout: Duration) -> Self {
        let max_patience = MAX_PATIENCE.min(quorum_timeout / 2);
        Probes {
            probed_at: opened_at,
            has_sent_since: false,
            next_at: None,
            max_patience,
            patience_ends_at: None,
        }
    }

    /// Must be called when the server may have a successor.
    pub(super) fn enable(&mut self) {
        self.next_at.get_or_insert(self.probed_at + INTERVAL);
    }

    pub(super) fn wake_at(&self) -> Instant {
        self.next_at.into_iter().chain(self.patience_ends_at).min().unwrap_or(Instant::NEVER)
    }

    pub(super) fn delay_commands(&self) -> bool {
        self.patience_ends_at.is_some()
    }

    pub(super) fn before_commands(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.next_at.is_some() {
            self.has_sent_since = true;
            if now >= self.probed_at + INTERVAL {
                self.start(now, out);
            }
        }
    }

    pub(super) fn tick(&mut self, now: Instant, holds_locks: bool, out: &mut Vec<Output>) {
        self.patience_ends_at.take_if(|end| now >= *end);
        if self.next_at.is_none_or(|next_at| now < next_at) {
            return;
        }
        if self.has_sent_since || holds_locks || now >= self.probed_at + IDLE_INTERVAL {
            self.start(now, out);
        } else {
            self.next_at = Some(now + INTERVAL);
        }
    }

    /// A probe from before a pause of the process may have an old reply, so only the last one lets commands
    /// pass.
    pub(super) fn finish(&mut self, began_at: Instant) {
        self.patience_ends_at.take_if(|_| began_at == self.probed_at);
    }

    fn start(&mut self, now: Instant, out: &mut Vec<Output>) {
        if now >= self.probed_at + FRESH_FOR {
            self.patience_ends_at = Some(now + self.max_patience);
        }
        (self.probed_at, self.has_sent_since, self.next_at) = (now, false, Some(now + INTERVAL));
        out.push(Output::Probe);
    }
}
