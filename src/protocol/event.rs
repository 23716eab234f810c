//! Everything that goes into the state machine of a [`Claim`](super::claim::Claim), and everything that comes
//! out.
//!
//! ```text
//!   caller, holder ─┐                      ┌─► commands to the nodes
//!   nodes ──────────┼─► Event ─► Action ───┤
//!   timers ─────────┘                      └─► notices to the caller or holder
//! ```

use std::fmt;
use std::ops::Range;

use super::quorum::Quorum;
use super::report::Report;
use super::round::{Round, RoundId};
use super::settings::LockConfig;
use super::time::{Instant, Ttl};
use super::wire::{Answer, Command, Key, LeaseId, NodeAnswer, NodeIndex, Signature, Unknown, Value};

/// Input of a claim. Each event also reports the current time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// Sent by a timer at [`Claim::wake_at`](super::claim::Claim::wake_at). A tick only reports the time, so
    /// additional ticks do no harm.
    Tick,
    /// Sent by the task of a node, once for each [`Action::Send`]: a reply, or the reason why there is none.
    Answer {
        /// As in [`Action::Send`].
        round: RoundId,
        node: NodeIndex,
        answer: NodeAnswer,
    },
    /// Sent by the holder, to extend the lock until `ttl` from now. [`Notice::Extended`] follows.
    Extend {
        /// Returned with the result.
        ticket: Ticket,
        ttl: Ttl,
    },
    /// Sent to a holder by the task of a node, if another client may have changed a key. The claim checks
    /// whether it still has the lock.
    KeyChanged,
    /// Sent to a holder after a node was connected again, because it may have restarted and lost its keys.
    /// Also sent soon after a win in which a node denied its vote. The claim checks all nodes at once, and
    /// sets missing keys again. If the lock is renewed, this is an early renewal.
    RestoreKeys,
    /// A node reports that the lock is free, and that this claim is the next waiter. Both can be wrong, so
    /// the notification is not a vote: the claim tries again, or asks who holds the lock.
    Notified {
        /// The node that sent the notification.
        node: NodeIndex,
    },
    /// Sent to a waiter after a connection was down. A notification may have been lost, or the node may have
    /// lost its wait list, so the claim soon asks again who holds the lock.
    InspectAgain,
    /// Sent by the holder, to release the lock. [`Notice::Released`] follows.
    Release,
    /// Like [`Release`](Event::Release), but another caller of this client goes next. So the nodes notify no
    /// other client.
    HandOff,
    /// Sent by the holder instead of a release, right after
    /// [`Claim::pass_to`](super::claim::Claim::pass_to) has given its lease to another claim. The nodes only
    /// confirm the keys, and [`Notice::Released`] follows.
    Pass,
    /// The caller gives up before it has received the lock. The claim deletes all its keys, even during
    /// `hold_at_least`.
    Abandon,
    /// The library ends the hold, but the holder may still be stopping. The claim stops renewing, and keeps
    /// its keys until the validity ends or the holder releases them.
    Revoke,
}

/// Output of a claim. Commands to one node must be sent in the order of the actions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// The client sends a command to a node. One [`Event::Answer`] follows.
    Send {
        node: NodeIndex,
        /// Returned with the answer.
        round: RoundId,
        command: Command,
    },
    /// The client reports something to the caller or holder.
    Tell(Notice),
}

/// What a claim reports to its caller or holder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// The lock is acquired. It ends with [`Lost`](Notice::Lost), [`Released`](Notice::Released) or
    /// [`Event::Revoke`].
    Won,
    /// The claim gave up, and its keys are rolled back. Nothing follows.
    Failed(AcquireFailure),
    /// Result of [`Event::Extend`].
    Extended(Ticket, Result<(), ExtensionFailure>),
    /// The lock is lost, and never becomes valid again. The holder must stop now, and then release.
    Lost(Loss),
    /// Result of [`Event::Release`]. Nothing follows.
    Released {
        outcome: ReleaseOutcome,
        report: Report,
        /// At least one node has reported that another client is waiting, or was just notified.
        others_wait: bool,
    },
    /// A warning: the lock has been held for ten minutes, and `hold_at_most` is not set. It is sent once.
    HeldLong,
}

/// Summary of the state, for callers outside the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Not acquired yet.
    Claiming,
    Held,
    Lost,
    /// The release was sent, or the claim gave up.
    Over,
}

/// The random numbers of one attempt. The client provides them when the attempt begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RandomNumbers {
    /// Unique to this attempt, and written into its keys.
    pub lease_id: LeaseId,
    /// Varies the next pause, and the renewal times of the lock.
    pub jitter: u64,
}

/// Connects an [`Event::Extend`] with its [`Notice::Extended`]. The holder chooses a new number for each
/// extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Why [`Event::Extend`] failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ExtensionFailure {
    Lost,
    /// Too few nodes confirmed the extension. The lock stays valid until its old end.
    NoQuorum(Report),
    /// The lock is already extended to the end of `hold_at_most`.
    Capped,
}

/// Why a holder lost its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// No majority confirmed a renewal in time.
    Expired,
    /// The lock was held for as long as `hold_at_most` allows.
    HoldAtMost,
    /// Too many nodes have lost the key, or have the key of another client: no majority is left.
    KeysGone,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Loss::Expired => "no renewal was confirmed in time",
            Loss::HoldAtMost => "it was held for as long as hold_at_most allows",
            Loss::KeysGone => "its keys were deleted, or too many nodes have lost them",
        })
    }
}

/// Why a claim gave up, and the answers that show it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AcquireFailure {
    pub reason: FailureReason,
    pub report: Report,
}

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FailureReason {
    /// Another client holds the lock, or the votes were split until the end.
    Held {
        /// Value of the holder's keys, if a majority has it.
        by: Option<Value>,
    },
    /// Fewer than a majority of the nodes voted.
    NoQuorum,
    /// No majority is possible until an operator changes something, because too many nodes refuse the
    /// commands.
    Refused,
    /// Too few nodes can vote now. There will be enough when the restarted nodes can vote again.
    NotReady {
        /// When enough nodes can vote.
        at: Instant,
    },
    /// A majority was won, but too late: the validity had ended.
    TooLate,
}

impl FailureReason {
    /// Finds the reason in the answers of one round. `by` is the value of the holder, if a majority has it.
    ///
    /// If a majority of the nodes voted, the reason is `Held`.
    pub fn of(round: &Round, config: &LockConfig, by: Option<Value>) -> FailureReason {
        let quorum = config.quorum;
        if round.count_missing_votes() <= quorum.tolerated_failures() {
            return FailureReason::Held { by };
        }
        if round.count(|answer| is_refused_permanently(answer, config)) > quorum.tolerated_failures() {
            return FailureReason::Refused;
        }
        round.ready_at(quorum).map_or(FailureReason::NoQuorum, |at| FailureReason::NotReady { at })
    }

    /// Returns whether a missing answer can still change `NoQuorum` into a more helpful reason.
    pub fn may_change(round: &Round, config: &LockConfig) -> bool {
        !round.is_complete()
            && FailureReason::of(round, config, None) == FailureReason::NoQuorum
            && (round.answers().flatten().any(|answer| answer.votes_from.is_some())
                || round.eligible().any(|answer| is_refused_permanently(answer, config)))
    }
}

fn is_refused_permanently(answer: &Answer, config: &LockConfig) -> bool {
    if answer.has_other_settings() {
        return !config.waits_for_reconfigure;
    }
    matches!(answer, Answer::Unknown(Unknown::Refused(refusal)) if refusal.is_permanent())
}

/// The result of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ReleaseOutcome {
    /// A majority of the nodes had the key until now, and deleted it, or kept it for the next local holder.
    Released,
    /// The lock had already ended: the keys had expired or were deleted.
    Expired,
    /// The lock had already ended, and another client now holds it.
    TakenOver,
    /// Too few nodes answered, so it is not known whether a majority had the key. Remaining keys expire after
    /// their `ttl`.
    Unknown,
}

impl fmt::Display for ReleaseOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReleaseOutcome::Released => "released",
            ReleaseOutcome::Expired => "had expired before the release",
            ReleaseOutcome::TakenOver => "had been taken over before the release",
            ReleaseOutcome::Unknown => "not confirmed by a majority",
        })
    }
}

impl ReleaseOutcome {
    /// Evaluates a round of releases. Returns `None` while missing answers can still change the result.
    pub fn of(round: &Round, quorum: Quorum) -> Option<ReleaseOutcome> {
        let found = round.count(|answer| matches!(answer, Answer::Deleted { .. } | Answer::Kept { .. }));
        let foreign = round.count(|answer| matches!(answer, Answer::Foreign));
        let silent = round.count_missing_votes();

        if found >= quorum.majority() {
            Some(ReleaseOutcome::Released)
        } else if foreign > quorum.tolerated_failures() {
            Some(ReleaseOutcome::TakenOver)
        } else if !round.is_complete() {
            None
        } else if found + silent >= quorum.majority() || silent > quorum.tolerated_failures() {
            // A silent node may have had the key.
            Some(ReleaseOutcome::Unknown)
        } else {
            Some(ReleaseOutcome::Expired)
        }
    }
}

/// The time of the event, the settings of the claim, and the list of its actions.
pub struct Context<'a> {
    pub now: Instant,
    pub key: &'a Key,
    /// Becomes a part of the value of each key.
    pub signature: &'a Signature,
    pub config: &'a LockConfig,
    /// Returns new random numbers.
    pub draw: &'a mut dyn FnMut() -> RandomNumbers,
    pub actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    /// Sends a command to a node. The answer contains `round`.
    pub fn send(&mut self, node: NodeIndex, round: RoundId, command: Command) {
        self.actions.push(Action::Send { node, round, command });
    }

    /// Reports to the caller or holder.
    pub fn tell(&mut self, notice: Notice) {
        self.actions.push(Action::Tell(notice));
    }

    /// Returns all nodes.
    pub fn nodes(&self) -> Range<NodeIndex> {
        0..self.config.quorum.nodes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::collection::vec;
    use proptest::prelude::{prop_assert, prop_assert_eq};
    use proptest::sample::select;

    use super::*;
    use crate::tests::random;

    /// One letter per node: `d`eleted, `m`issing, `f`oreign, `?` silent, `.` pending.
    fn outcome(nodes: &str) -> Option<ReleaseOutcome> {
        let quorum = Quorum::of(nodes.len());
        let start = Instant::from_nanos(0);
        let mut round = Round::to_all(RoundId(1), quorum, start, Duration::from_millis(200));
        for (node, letter) in nodes.chars().enumerate() {
            let answer = match letter {
                'd' => Answer::Deleted { others_wait: false },
                'm' => Answer::Missing,
                'f' => Answer::Foreign,
                '?' => Answer::Unknown(Unknown::Timeout),
                _ => continue,
            };
            round.receive(node, answer, start);
        }
        ReleaseOutcome::of(&round, quorum)
    }

    #[test]
    fn release_result_is_known_when_missing_answers_cannot_change_it() {
        use ReleaseOutcome::*;
        for (nodes, expected) in [
            ("d", Some(Released)),
            ("m", Some(Expired)),
            ("f", Some(TakenOver)),
            ("?", Some(Unknown)),
            (".", None),
            ("dd.", Some(Released)),
            ("d?.", None),
            ("d??", Some(Unknown)),
            ("d?m", Some(Unknown)), // two nodes may have had the key
            ("m?m", Some(Expired)),
            ("dd?ff", Some(Unknown)),
            ("d?mm.", None), // if the last node deletes the key, three may have had it
            ("?mm..", None),
            ("?mmm.", None),
            ("dm.", None),
            ("mm.", None),
            ("mmd", Some(Expired)),
            ("ff.", Some(TakenOver)),
            ("fm.", None), // a second foreign key would make it taken over
            ("fmd", Some(Expired)),
            ("mmm..", None),
            ("mmf..", None),
            ("ddf?.", None),
            ("ddff", Some(TakenOver)), // with an even number of nodes, half of them are enough to exclude us
            ("ddd?", Some(Released)),
            ("??..", None), // the two missing answers can both be foreign
            ("??f.", None),
            ("??d.", None),
            ("??ff", Some(TakenOver)),
        ] {
            assert_eq!(outcome(nodes), expected, "{nodes}");
        }
    }

    #[test]
    fn early_release_result_is_not_changed_by_later_answers() {
        random::check(4096, &vec(select(vec!["d", "m", "f", "?"]), 1..8), |answers| {
            let by_all = outcome(&answers.concat());
            prop_assert!(by_all.is_some());
            for heard in 0..answers.len() {
                let nodes = answers[..heard].concat() + &".".repeat(answers.len() - heard);
                prop_assert_eq!(outcome(&nodes).or(by_all), by_all, "{}", nodes);
            }
            Ok(())
        });
    }
}
