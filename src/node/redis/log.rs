//! Logs the status of a node when it changes, and keeps its metrics current. A reconnect to the same server
//! repeats no warning.

use std::time::Duration;

use tokio::time::timeout;

use super::context::NodeContext;
use super::state::ConnectionState;
use super::transport::link::Link;
use crate::monitoring;
use crate::node::risks::Risk;
use crate::protocol::voter::readiness::Use;
use crate::protocol::voter::wait::{Wait, WaitCause};
use crate::system::clock::{Clock, SystemClock, timeout_at};

/// Only waits that are longer than this are logged.
pub(super) const LONG_WAIT: Duration = Duration::from_secs(1);

/// Limits the memory if each attempt to connect fails with another reason.
const MAX_REASONS: usize = 16;

/// The status of a node, as the log shows it.
#[derive(Default)]
pub(super) struct NodeLog {
    risks: Vec<Risk>,
    voting: Voting,
    /// The logged reasons since the node was last connected, the newest first. They can alternate: for a
    /// machine that is off, a timeout does so with "No route to host". A rejected login is stored
    /// [`without_ids`].
    reasons: Vec<String>,
}

#[derive(Default)]
enum Voting {
    #[default]
    Unknown,
    /// With the wait that was logged. A server that keeps evicting stays in this state.
    Waits(Wait),
    /// With the wait after the last connect.
    VotesAfter(Wait),
}

impl NodeLog {
    pub(super) fn connection(&mut self, node: &str, before: &ConnectionState, after: &ConnectionState) {
        monitoring::node_connected(node, after.is_up());
        match after {
            ConnectionState::Up(_) => self.reasons.clear(),
            ConnectionState::Down(reason)
            | ConnectionState::LoginRejected(reason)
            | ConnectionState::Unfit(reason)
            | ConnectionState::Replica(reason) => {
                let is_login = matches!(after, ConnectionState::LoginRejected(_));
                let reason = if is_login { without_ids(reason) } else { reason.clone() };
                if self.reasons.contains(&reason) {
                    return;
                }
                self.reasons.insert(0, reason);
                self.reasons.truncate(MAX_REASONS);
            }
            ConnectionState::Connecting(_) => {}
        }
        match (before, after) {
            (ConnectionState::Connecting(_), ConnectionState::Up(_)) => debug!(node, "node connected"),
            (_, ConnectionState::Up(_)) => info!(node, "node connected again"),
            (_, ConnectionState::Down(reason) | ConnectionState::LoginRejected(reason)) => {
                warn!(node, reason, "node is not connected");
            }
            (_, ConnectionState::Unfit(reason) | ConnectionState::Replica(reason)) => {
                error!(node, reason, "node can never vote");
            }
            (_, ConnectionState::Connecting(_)) => {}
        }
    }

    /// Reports the server of a new connection.
    pub(super) fn server(&mut self, node: &str, link: &Link) {
        let risks = Risk::all_of(&link.info.durability, Some(&link.info));
        for risk in risks.iter().filter(|risk| !self.risks.contains(risk)) {
            risk.log(node);
        }
        self.risks = risks;
        if !link.tracks_keys {
            debug!(node, "node does not report changed keys");
        }
        if let Err(reason) = link.notifies {
            debug!(node, reason, "node sends no notifications");
        }
    }

    /// Follows a connected node through its wait, and through each later one after a loss of keys.
    pub(super) async fn voting(&mut self, node: &NodeContext) -> ! {
        let name = node.target.name();
        let mut voters = node.all.voters.subscribe();
        loop {
            if timeout(LONG_WAIT, wait_until_it_can_vote(node)).await.is_err() {
                let wait = node.wait(Use::Plain);
                if !self.has_shown(wait) {
                    log_wait(name, wait);
                    self.voting = Voting::Waits(wait);
                }
            }
            wait_until_it_can_vote(node).await;
            if let Voting::Waits(_) = self.voting {
                info!(node = name, "node can vote now");
            }
            self.voting = Voting::VotesAfter(node.wait(Use::Read));
            monitoring::node_can_vote(name, true);
            let _ =
                voters.wait_for(|voters| SystemClock.now() < voters.wait(node.index, Use::Plain).from).await;
            monitoring::node_can_vote(name, false);
        }
    }

    fn has_shown(&self, wait: Wait) -> bool {
        let is_loss = |wait: Wait| matches!(wait.cause, WaitCause::Witness(_));
        match self.voting {
            Voting::Unknown => false,
            Voting::Waits(shown) if is_loss(shown) => is_loss(wait),
            Voting::Waits(shown) | Voting::VotesAfter(shown) => wait.continues(shown),
        }
    }
}

async fn wait_until_it_can_vote(node: &NodeContext) {
    let mut voters = node.all.voters.subscribe();
    while timeout_at(&SystemClock, node.wait(Use::Plain).from, voters.changed()).await.is_some() {}
}

/// Keeps only the words without a digit. The error of a `credentials` callback often contains the time or a
/// request id, which would make each attempt a new reason.
fn without_ids(reason: &str) -> String {
    let words = reason.split(|letter: char| !letter.is_alphanumeric() && letter != '-');
    words.filter(|word| !word.contains(char::is_numeric)).collect()
}

fn log_wait(node: &str, wait: Wait) {
    const MESSAGE: &str = "node cannot vote yet: it may have lost locks that are still held";
    let (why, ready_in) = (wait.cause.to_string(), format!("{:.1?}", wait.from.since(SystemClock.now())));
    if wait.cause.is_normal() {
        info!(node, why, %ready_in, "{MESSAGE}");
    } else {
        warn!(node, why, %ready_in, "{MESSAGE}");
    }
}
