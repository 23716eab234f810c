//! The status of the recovery of a namespace, in words. It is logged when it changes, and decides nothing.

use std::time::Duration;

use crate::protocol::event::Action;
use crate::protocol::fencing::floor::Obstacle;
use crate::protocol::fencing::recovery::MarkerRecovery;
use crate::protocol::quorum::Quorum;
use crate::protocol::settings::{LONGEST_TTL, LockConfig};
use crate::protocol::text::quoted;
use crate::protocol::time::Instant;
use crate::protocol::wire::NodeIndex;

pub(crate) const WRONG_CLOCK: &str = "the clocks of the servers and this client differ by more than 10 minutes, or have done so: correct them, and start all servers";

/// Only waits that are longer than this are logged.
const LONG_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq)]
pub(super) struct Status {
    nodes: Box<[NodeStatus]>,
    /// While no majority can vote: the first estimate of the wait that was long.
    long_wait: Option<Duration>,
    /// The current recovery derives new tokens from the clocks.
    uses_clock: bool,
    /// Since a majority could last vote, the nodes with other settings have left none.
    was_refused: bool,
}

/// While a node is asked again, its status stays.
#[derive(Clone, Copy, PartialEq)]
enum NodeStatus {
    CanVote,
    Waits,
    /// It still cannot vote after its wait.
    Blocked(Obstacle),
}

impl Status {
    pub(super) fn new(quorum: Quorum) -> Self {
        Status {
            nodes: vec![NodeStatus::Waits; quorum.nodes()].into(),
            long_wait: None,
            uses_clock: false,
            was_refused: false,
        }
    }

    /// Returns the status after a step of the recovery that has produced `actions`.
    pub(super) fn next(&self, recovery: &MarkerRecovery, actions: &[Action], now: Instant) -> Status {
        let quorum = Quorum::of(self.nodes.len());
        let nodes: Box<[_]> = (0..quorum.nodes()).map(|node| self.nodes[node].next(recovery, node)).collect();
        let uses_clock = actions.iter().any(|action| match action {
            Action::Send { node, .. } => recovery.uses_clock_for_tokens(*node),
            _ => false,
        });
        let voting = nodes.iter().filter(|node| **node == NodeStatus::CanVote).count();
        let refusing = (0..quorum.nodes()).filter(|node| recovery.has_refused(*node)).count();
        let is_refused = refusing > quorum.tolerated_failures();
        if voting >= quorum.majority() && !is_refused {
            return Status { nodes, long_wait: None, uses_clock, was_refused: false };
        }
        Status {
            nodes,
            long_wait: self.long_wait.or_else(|| long_wait(recovery, quorum, now)),
            uses_clock: uses_clock || self.uses_clock,
            was_refused: is_refused || self.was_refused,
        }
    }

    pub(super) fn log_changes(&self, before: &Status, namespace: &[u8], config: &LockConfig) {
        if self == before {
            return;
        }
        let namespace = quoted(namespace);
        let waits_for_reconfigure = self.was_refused && config.waits_for_reconfigure;
        if waits_for_reconfigure && !before.was_refused {
            warn!(
                %namespace,
                "fenced locks and elections wait for reconfigure: the nodes have another list of nodes or another max_ttl, which redlock status shows"
            );
        }
        for (node, status) in self.nodes.iter().enumerate() {
            if waits_for_reconfigure && matches!(status, NodeStatus::Blocked(Obstacle::OtherSettings(_))) {
                continue;
            }
            status.log_change(before.nodes[node], &config.nodes[node], &namespace, config);
        }
        if self.uses_clock && !before.uses_clock {
            info!(%namespace, "too few nodes know the last fencing token: new tokens start ten minutes ahead of the clocks of the nodes");
        }
        match (before.long_wait, self.long_wait) {
            (None, Some(ready_in)) => {
                info!(%namespace, ?ready_in, "fenced locks and elections are not available yet: the nodes are new, or have restarted");
            }
            (Some(_), None) => info!(%namespace, "fenced locks and elections are available"),
            _ => {}
        }
    }
}

impl NodeStatus {
    fn next(self, recovery: &MarkerRecovery, node: NodeIndex) -> NodeStatus {
        if recovery.can_vote(node) {
            return NodeStatus::CanVote;
        }
        if !recovery.is_waiting(node) {
            return self;
        }
        match recovery.obstacle(node) {
            Some(obstacle) if obstacle != Obstacle::Silence => NodeStatus::Blocked(obstacle),
            _ if self == NodeStatus::CanVote => NodeStatus::Waits,
            _ => self,
        }
    }

    fn log_change(self, before: NodeStatus, node: &str, namespace: &str, config: &LockConfig) {
        if self == before {
            return;
        }
        if before == NodeStatus::CanVote {
            warn!(%node, %namespace, "node cannot grant fenced locks: it may have lost fencing tokens");
        }
        match self {
            NodeStatus::Blocked(Obstacle::WrongToken(other)) => error!(
                node = %config.nodes[other],
                %namespace,
                "the largest fencing token of this node is far ahead of the clocks, so other nodes cannot use it: correct the clocks of all servers, then delete the key NAMESPACE#node on this node"
            ),
            NodeStatus::Blocked(obstacle) => warn!(
                %node,
                %namespace,
                reason = remedy(obstacle, config).as_deref(),
                "node cannot grant fenced locks: too few other nodes know the last fencing token (see fencing_after_data_loss)"
            ),
            NodeStatus::CanVote | NodeStatus::Waits => {}
        }
    }
}

/// Returns the time until a majority can vote, if it is long and known.
fn long_wait(recovery: &MarkerRecovery, quorum: Quorum, now: Instant) -> Option<Duration> {
    let votes_from = |node| if recovery.can_vote(node) { now } else { recovery.votes_from(node) };
    let wait = quorum.completed_at(0, (0..quorum.nodes()).map(votes_from))?.since(now);
    (LONG_WAIT..LONGEST_TTL * 2).contains(&wait).then_some(wait)
}

/// Returns `None` if only the answers of nodes are missing.
pub(super) fn remedy(obstacle: Obstacle, config: &LockConfig) -> Option<String> {
    let name = |node: NodeIndex| &config.nodes[node];
    match obstacle {
        Obstacle::Silence | Obstacle::TooFewNodes => None,
        Obstacle::WrongClock => Some(WRONG_CLOCK.to_owned()),
        Obstacle::WrongToken(node) => Some(format!(
            "the fencing token of {} is far ahead of the clocks: correct the clocks of all servers, then delete the key NAMESPACE#node on that server",
            name(node)
        )),
        Obstacle::OtherSettings(node) => Some(format!(
            "cannot grant fenced locks while {} has the settings of other clients: use the same settings in all clients, wait until every process with the old ones has ended, then call reconfigure (see docs/operations.md#changing-the-servers)",
            name(node)
        )),
    }
}
