//! Whether each node can vote for fenced locks and elections, according to its marker.

use std::time::Duration;

use crate::client::Client;
use crate::client::recovery::{WRONG_CLOCK, highest_by_own_clock};
use crate::protocol::fencing::floor::{ClockRule, FencingAfterDataLoss, Floor};
use crate::protocol::fencing::marker::{Nonce, SharedConfig};
use crate::protocol::fencing::recovery::rest_of_wait;
use crate::protocol::round::Round;
use crate::protocol::wire::{Answer, Command, Intent, Key, MarkerReport, NodeIndex, Refusal, Unknown};

const READY: &str = "has ended its wait; the next fenced lock or election readmits it";

#[derive(Clone, Debug)]
pub(crate) enum ElectionState {
    Votes,
    /// Cannot vote now, but in the next attempt of any client.
    Ready,
    /// `ready_in` is `None` unless the wait is under way.
    Waits {
        why: &'static str,
        ready_in: Option<Duration>,
    },
    /// Contains the settings of both sides.
    OtherSettings(String),
    Unavailable(String),
}

impl ElectionState {
    /// Returns the state of each node, or nothing if no reply shows that the namespace is used for fenced
    /// locks. Stores nothing.
    pub(crate) async fn of_all(client: &Client, key: &Key) -> Vec<ElectionState> {
        let round = peek_at_markers(client, key).await;
        let has_marker = |answer: &Answer| {
            answer.has_same_settings() || answer.has_other_settings() || *answer == Answer::Foreign
        };
        if round.count(has_marker) == 0 {
            return Vec::new();
        }
        let state = |(node, answer): (NodeIndex, &Answer)| {
            if is_ready(client, node, &round) {
                ElectionState::Ready
            } else {
                ElectionState::of(client, answer)
            }
        };
        round.answers().flatten().map(|answer| &answer.reply).enumerate().map(state).collect()
    }

    fn of(client: &Client, answer: &Answer) -> ElectionState {
        match answer {
            Answer::CanVote(_) => ElectionState::Votes,
            Answer::CannotVote(report) => ElectionState::waiting(client, report),
            Answer::Unknown(Unknown::Refused(Refusal::OtherRules(theirs))) => {
                let theirs = theirs.as_deref().unwrap_or("other settings");
                let nodes = client.config().nodes.join(", ");
                ElectionState::OtherSettings(format!("other clients use {theirs}; this client uses {nodes}"))
            }
            Answer::Unknown(unknown) => ElectionState::Unavailable(unknown.to_string()),
            _ => ElectionState::Waits {
                why: "is new or has restarted; the next fenced lock or election begins its wait of max_ttl",
                ready_in: None,
            },
        }
    }

    fn waiting(client: &Client, report: &MarkerReport) -> ElectionState {
        let (config, choice) = (client.config(), client.fencing_after_data_loss());
        let rest = rest_of_wait(report.age_ms, config.max_ttl, config.drift, choice);
        let why = match choice {
            _ if report.highest.is_far_above(highest_by_own_clock(&*client.context.clock)) => WRONG_CLOCK,
            FencingAfterDataLoss::WaitForAll => {
                "is new or has restarted; wait_for_all needs a client that runs for max_ttl, and may need all nodes"
            }
            FencingAfterDataLoss::WaitForAnOperator => {
                "is new or has restarted; wait_for_an_operator needs a client that runs for max_ttl, and may need bootstrap, which is safe only while no client holds a lock"
            }
            FencingAfterDataLoss::TrustTheClock if rest.is_zero() => {
                "has ended its wait, but needs replies from enough nodes, right clocks, and no node that has had other settings within max_ttl"
            }
            FencingAfterDataLoss::TrustTheClock => {
                let why = "is new, has restarted or has new settings, and waits for max_ttl";
                return ElectionState::Waits { why, ready_in: Some(rest) };
            }
        };
        ElectionState::Waits { why, ready_in: None }
    }

    pub(super) fn trouble(&self) -> Option<&str> {
        match self {
            ElectionState::Votes => None,
            ElectionState::Ready => Some(READY),
            ElectionState::Waits { why, .. } => Some(why),
            ElectionState::OtherSettings(why) | ElectionState::Unavailable(why) => Some(why),
        }
    }

    pub(super) fn in_words(&self, vote: &str) -> String {
        match self {
            ElectionState::Votes => format!("can {vote}"),
            ElectionState::Ready => format!("cannot {vote} yet: {READY}"),
            ElectionState::Waits { why, ready_in: Some(rest) } => {
                format!("cannot {vote} yet ({rest:.1?} left): {why}")
            }
            ElectionState::Waits { why, ready_in: None } => format!("cannot {vote} yet: {why}"),
            ElectionState::OtherSettings(_) => format!("cannot {vote}: has the settings of other clients"),
            ElectionState::Unavailable(why) => format!("cannot {vote}: {why}"),
        }
    }
}

/// Asks each node for its marker. Stores nothing.
pub(super) async fn peek_at_markers(client: &Client, key: &Key) -> Round {
    let config = client.config();
    let shared_config = SharedConfig::of(&config.nodes, config.quorum, config.max_ttl);
    let peek =
        Command::CheckMarker { key: key.clone(), nonce: Nonce(0), shared_config, intent: Intent::Peek };
    client.context.ask_all(config, &peek).await
}

/// Returns whether a new client that gets these answers would let the node vote at once.
fn is_ready(client: &Client, node: NodeIndex, round: &Round) -> bool {
    let Some(Answer::CannotVote(report)) = round.answer(node).map(|answer| &answer.reply) else {
        return false;
    };
    let config = client.config();
    let choice = client.fencing_after_data_loss();
    let rule = ClockRule { choice, highest_by_own_clock: highest_by_own_clock(&*client.context.clock) };
    let Ok(floor) = Floor::for_node(node, round, config.quorum, rule) else { return false };
    let has_foreign_locks =
        |answer: &Answer| matches!(answer, Answer::CannotVote(other) if other.foreign_locks_ms > 0);
    let is_blocked = floor.is_by_the_clock && round.count(has_foreign_locks) > 0;
    !is_blocked && rest_of_wait(report.age_ms, config.max_ttl, config.drift, choice).is_zero()
}
