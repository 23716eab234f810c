//! Notices a failover behind a fixed address. A proxy or a DNS name leads new connections to the new master,
//! but leaves open ones on the former master, where a holder could renew its lock without end.
//!
//! So a client asks for `INFO` on a fresh connection, the *probe*, and leaves its server if it finds a
//! *successor*: a master whose `master_replid2` is this server's `master_replid`, or another heir of the same
//! history, if this server has restarted from its snapshot. Any other result, including a failure, changes
//! nothing. A master that never had replicas has no successor, and gets no probes.
//!
//! **Why two clients never use two masters,** as long as probes work: a client sends no command later than
//! [`LEFT_WITHIN`] after the start of its last probe that found no successor. So the wait of a promoted
//! master begins that long after the first client has reached it. Renewals would pass that wait, while the
//! lock's key expires on the former master, and a client there takes it. So a former replica also renews
//! nothing until then. A master that has restarted from its own snapshot does: its former process is gone.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use futures::stream::{FuturesUnordered, StreamExt};
use redis::Value as Wire;
use tokio::time::{Sleep, sleep};

use crate::node::redis::address::target::Target;
use crate::node::redis::context::NodeContext;
use crate::node::redis::info::Info;
use crate::node::redis::transport::link::Link;
use crate::node::redis::transport::login::info_on_new_connection;
use crate::protocol::time::Instant;
use crate::protocol::voter::facts::Replication;
use crate::system::clock::{Clock, SystemClock};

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
const LEFT_WITHIN: Duration = FRESH_FOR.saturating_add(MAX_PATIENCE);

/// If a server with a fixed address was promoted, counts its promotion from when all clients have left the
/// former master.
pub(super) fn allow_for_former_master(link: &mut Link) {
    if link.info.facts.replication.former_id.is_none() {
        return;
    }
    let age = link.promotion.map_or(Duration::ZERO, |promotion| promotion.age);
    link.former_left_at = Some(SystemClock.now() + LEFT_WITHIN.saturating_sub(age));
    link.settled_at = link.former_left_at.filter(|_| !link.info.facts.has_never_replicated);
    if let Some(promotion) = &mut link.promotion {
        promotion.age = age.saturating_sub(LEFT_WITHIN);
    }
}

/// The probes for one connection.
pub(crate) struct SuccessorWatch {
    node: Arc<NodeContext>,
    server: Target,
    /// The last `master_replid` that a replica may have copied. It is kept when the server drops its backlog
    /// and takes a new id, because the successor knows only the old one.
    shared_history: Option<Arc<str>>,
    /// The `master_replid2` of the server, if it was promoted or has restarted from a snapshot.
    inherited_history: Option<Arc<str>>,
    /// When the last probe or the connection began. Unlike a timer, this clock counts a suspend.
    probed_at: Instant,
    has_sent_since: bool,
    /// Each returns when it began, and whether it has found a successor. A slow probe continues until its
    /// timeout, beside later ones: the successor may be slow, or the address may have moved again.
    probes: FuturesUnordered<BoxFuture<'static, (Instant, bool)>>,
    next_probe: Option<Pin<Box<Sleep>>>,
    /// Commands wait until the last probe or this timer ends.
    patience: Option<Pin<Box<Sleep>>>,
}

impl SuccessorWatch {
    pub(crate) fn new(node: Arc<NodeContext>, link: &Link) -> Self {
        let mut watch = SuccessorWatch {
            node,
            server: link.target.clone(),
            shared_history: None,
            inherited_history: link.info.facts.replication.former_id.clone(),
            probed_at: link.opened_at,
            has_sent_since: false,
            probes: FuturesUnordered::new(),
            next_probe: None,
            patience: None,
        };
        watch.learn(&link.info.facts.replication);
        watch
    }

    /// Takes each reply to a check of the witness. One with `INFO` can show that the master has got its first
    /// replica.
    pub(crate) fn read_check(&mut self, reply: &Wire) {
        self.learn(&Info::of(reply).replication());
    }

    /// Otherwise, Sentinels or the members of a cluster name the master.
    fn has_fixed_address(&self) -> bool {
        self.node.target.directory().is_none()
    }

    fn learn(&mut self, info: &Replication) {
        if self.has_fixed_address() && info.has_backlog && !info.is_replica && info.id.is_some() {
            self.shared_history.clone_from(&info.id);
            let due_in = (self.probed_at + INTERVAL).since(SystemClock.now());
            self.next_probe.get_or_insert_with(|| Box::pin(sleep(due_in)));
        }
    }

    /// Must be called before commands are sent. If this returns `false`, ask again after
    /// [`finds_successor`](Self::finds_successor).
    pub(crate) fn allows_commands(&mut self, now: Instant) -> bool {
        if self.shared_history.is_none() {
            return true;
        }
        self.has_sent_since = true;
        if now >= self.probed_at + INTERVAL {
            self.start_probe(now);
        }
        self.patience.is_none()
    }

    /// Runs the probes, and returns after each step. Cancel safe.
    pub(crate) async fn finds_successor(&mut self) -> bool {
        tokio::select! {
            biased;
            Some((began_at, has_found)) = self.probes.next() => {
                // A probe from before a pause of the process may have an old reply.
                self.patience.take_if(|_| began_at == self.probed_at);
                return has_found;
            }
            Some(()) = OptionFuture::from(self.patience.as_mut()) => self.patience = None,
            Some(()) = OptionFuture::from(self.next_probe.as_mut()) => self.probe_if_needed(),
            else => std::future::pending().await,
        }
        false
    }

    fn probe_if_needed(&mut self) {
        let now = SystemClock.now();
        let is_in_use = self.has_sent_since || self.node.notifications.holds_locks();
        if is_in_use || now >= self.probed_at + IDLE_INTERVAL {
            self.start_probe(now);
        } else {
            self.next_probe = Some(Box::pin(sleep(INTERVAL)));
        }
    }

    fn start_probe(&mut self, now: Instant) {
        if now >= self.probed_at + FRESH_FOR {
            // The round must have time left for the commands themselves.
            self.patience = Some(Box::pin(sleep(MAX_PATIENCE.min(self.node.timeouts.quorum / 2))));
        }
        self.probed_at = now;
        self.has_sent_since = false;
        self.next_probe = Some(Box::pin(sleep(INTERVAL)));
        let (node, server, history) = (self.node.clone(), self.server.clone(), self.shared_history.clone());
        let inherited = self.inherited_history.clone();
        self.probes.push(Box::pin(async move {
            let master = info_on_new_connection(&node, &server).await.filter(|info| !info.is_replica);
            let is_successor = |master: Replication| {
                let is_other_heir =
                    inherited.is_some() && master.former_id == inherited && master.id != history;
                master.former_id == history || is_other_heir
            };
            (now, master.is_some_and(is_successor))
        }));
    }
}
