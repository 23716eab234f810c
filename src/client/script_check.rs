//! Finds out whether the nodes run the scripts that inspect, extend and release a lock.
//!
//! A Redis user who may not load scripts would notice that one of these is missing only after the work has
//! begun. Such a user may not call `SCRIPT EXISTS` either, so the check calls
//! each script in a way that changes nothing.

use std::time::Duration;

use futures::future::join_all;

use crate::client::context::ClientContext;
use crate::protocol::fencing::marker::VoteCheck;
use crate::protocol::round::Round;
use crate::protocol::settings::LockConfig;
use crate::protocol::time::Ttl;
use crate::protocol::wire::{Answer, Command, Key, NodeIndex, NotifyNext, Refusal, Unknown, Usage, Value};

/// The answers of the nodes, in one round for each script. The default has found no problem.
#[derive(Default)]
pub(crate) struct ScriptCheck {
    rounds: Vec<Round>,
    /// How many nodes must run each script.
    needed: usize,
}

impl ScriptCheck {
    /// Calls each script on `key`, which any client may hold. Waits until `needed` nodes have run it, at most
    /// for one round.
    pub(crate) async fn run(context: &ClientContext, config: &LockConfig, key: &Key, needed: usize) -> Self {
        let probes = probes(key);
        let is_enough = |round: &Round| round.is_complete() || executions(round) >= needed;
        let rounds = probes.iter().map(|probe| context.ask_until(config, |_| probe.clone(), is_enough));
        ScriptCheck { rounds: join_all(rounds).await, needed }
    }

    /// Returns the round of a script that a node has refused, and too few others have run.
    pub(crate) fn failure(&self) -> Option<&Round> {
        let is_refused = |round: &Round| round.count_all(|answer| refusal(answer).is_some()) > 0;
        self.rounds.iter().find(|round| is_refused(round) && executions(round) < self.needed)
    }

    /// Returns why a node cannot run one of the scripts.
    pub(crate) fn refusal_of(&self, node: NodeIndex) -> Option<&Refusal> {
        self.rounds.iter().find_map(|round| refusal(&round.answer(node)?.reply))
    }
}

/// No lock has these values. They differ, because an extension is not repeated with the text of its script
/// once its release is sent.
fn probes(key: &Key) -> [Command; 3] {
    [
        Command::Inspect { key: key.clone() },
        Command::Extend {
            key: key.with(Usage::Untracked),
            value: Value::from_wire(b"script-check:extend"),
            ttl: Ttl::from_millis(1),
            restore_missing: false,
            vote_check: VoteCheck::ByClient,
        },
        Command::Release {
            key: key.clone(),
            value: Value::from_wire(b"script-check:release"),
            linger: Ttl::ZERO,
            retry_for: Duration::ZERO,
            notify: NotifyNext::No,
        },
    ]
}

fn executions(round: &Round) -> usize {
    round.count_all(|answer| !matches!(answer, Answer::Unknown(_)))
}

/// A missing script shows as `NOPERM` if the user has lost the permission for `EVAL` since the client
/// connected.
fn refusal(answer: &Answer) -> Option<&Refusal> {
    let Answer::Unknown(Unknown::Refused(refusal)) = answer else { return None };
    matches!(refusal, Refusal::NoScript | Refusal::NoPermission(_)).then_some(refusal)
}
