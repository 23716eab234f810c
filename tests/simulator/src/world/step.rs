//! The steps that can happen in a world, and their results, as values and as text.

use std::fmt;
use std::time::Duration;

use super::super::fault::Fault;
use crate::protocol::event::Notice;
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::once::JobState;
use crate::protocol::round::RoundId;
use crate::protocol::wire::{Command, NodeIndex};

/// The number of a client.
pub type ClientIndex = usize;

/// A possible next step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Step {
    /// Time passes.
    Pass(Span),
    /// A client begins an acquire call.
    Begin {
        /// The client.
        client: ClientIndex,
        /// The index of the call in [`Scope::options`](crate::scope::Scope::options).
        wish: usize,
    },
    /// The client wakes its claim, at the time that the claim asked for, or later.
    Tick {
        /// The client.
        client: ClientIndex,
    },
    /// The client wakes its voter for a node, if the scope [has such timers](crate::scope::Scope::wakes_voters).
    WakeVoter {
        /// The client.
        client: ClientIndex,
        /// The node.
        node: NodeIndex,
    },
    /// The oldest probe of a client for a node ends.
    EndProbe {
        /// The client.
        client: ClientIndex,
        /// The node.
        node: NodeIndex,
    },
    /// The caller receives the lock. Until this step, the claim has won the lock, but the task of the caller has not run.
    Take {
        /// The client.
        client: ClientIndex,
    },
    /// The job of the holder ends successfully.
    EndJob {
        /// The client.
        client: ClientIndex,
    },
    /// The holder extends its lock itself.
    Extend {
        /// The client.
        client: ClientIndex,
    },
    /// A node tells the holder that its key may have changed. This is not always true.
    Alarm {
        /// The client.
        client: ClientIndex,
    },
    /// All clients look at the witness, as they do every few seconds. Only after the faults have ended.
    Look,
    /// The holder releases.
    Release {
        /// The client.
        client: ClientIndex,
    },
    /// The holder releases, and another caller of the same client acquires right after it.
    HandOff {
        /// The client.
        client: ClientIndex,
    },
    /// The same, but the holder passes its lease to that caller if the rule allows it.
    PassLease {
        /// The client.
        client: ClientIndex,
    },
    /// The future of an acquire call is dropped before it completes.
    Abandon {
        /// The client.
        client: ClientIndex,
    },
    /// A client opens a connection.
    Connect {
        /// The client.
        client: ClientIndex,
        /// The node.
        node: NodeIndex,
    },
    /// A connection breaks for its client. Commands that are in flight can still arrive.
    Break {
        /// The client.
        client: ClientIndex,
        /// The node.
        node: NodeIndex,
    },
    /// The oldest command on a connection arrives at its node, which executes it.
    Arrive(WireId),
    /// The client receives the oldest answer or notification on a connection.
    Hear(WireId),
    /// The commands that are in flight on a broken connection are lost.
    Lose(WireId),
    /// A fault begins or ends.
    Fault(Fault),
}

/// How much time passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Span {
    /// Until the next event: a timer of a claim, or the end of a validity or a key.
    UntilDue,
    /// This number of microseconds.
    Micros(u32),
    /// The longest ttl.
    Ttl,
}

/// Identifies a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WireId {
    /// The client.
    pub client: ClientIndex,
    /// The node.
    pub node: NodeIndex,
    /// The number of the connection between these two, counted from 0.
    pub number: u32,
}

/// A result of a step, for the checker.
#[derive(Clone, Debug)]
pub enum Note {
    /// A client sent a command.
    Sent {
        /// The client.
        client: ClientIndex,
        /// The node.
        node: NodeIndex,
        /// The command.
        command: Command,
    },
    /// A claim received an event.
    Fed {
        /// The client.
        client: ClientIndex,
        /// The state of the claim before the event.
        state: &'static str,
        /// The event.
        event: &'static str,
    },
    /// A claim was woken.
    Woken {
        /// The client.
        client: ClientIndex,
    },
    /// A holder received a reply to an extension, and the node really lacked its key.
    Lacked {
        /// The client.
        client: ClientIndex,
        /// The node.
        node: NodeIndex,
        /// The round of the extension.
        round: RoundId,
        /// Whether the node had no key at all, and did not set it again.
        is_missing: bool,
    },
    /// An answer extended the validity of a lock.
    Renewed {
        /// The client.
        client: ClientIndex,
        /// The round of the answer.
        round: RoundId,
        /// Whether the holder had already begun another round.
        is_late: bool,
    },
    /// A client won a lock with a fencing token.
    Granted {
        /// The client.
        client: ClientIndex,
        /// The fencing token.
        fence: FencingToken,
    },
    /// A client with a [job](crate::protocol::once) has made a decision.
    Job {
        /// The client.
        client: ClientIndex,
        /// What it did before.
        before: JobState,
        /// What it does now.
        state: JobState,
        /// Whether it held the lock when it decided. A later answer in the same step can end the lock.
        is_locked: bool,
        /// The number of nodes that did not answer its last command, or may have evicted the record.
        silent: usize,
        /// The number of nodes that had the record, but answered that they do not have it.
        lost: usize,
    },
    /// A claim reported something to its caller.
    Told {
        /// The client.
        client: ClientIndex,
        /// The report.
        notice: Notice,
    },
}

impl Note {
    /// The client that the note is about.
    pub fn client(&self) -> ClientIndex {
        match *self {
            Note::Sent { client, .. }
            | Note::Fed { client, .. }
            | Note::Woken { client }
            | Note::Lacked { client, .. }
            | Note::Renewed { client, .. }
            | Note::Granted { client, .. }
            | Note::Job { client, .. }
            | Note::Told { client, .. } => client,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Pass(Span::UntilDue) => f.write_str("until something is due"),
            Step::Pass(Span::Ttl) => f.write_str("a ttl passes"),
            Step::Pass(Span::Micros(micros)) => {
                write!(f, "{:?} pass", Duration::from_micros((*micros).into()))
            }
            Step::Begin { client, .. } => write!(f, "c{} wants the lock", client + 1),
            Step::Tick { client } => write!(f, "c{} is woken", client + 1),
            Step::WakeVoter { client, node } => {
                write!(f, "the voter of c{} for n{} is woken", client + 1, node + 1)
            }
            Step::EndProbe { client, node } => write!(f, "a probe of c{} for n{} ends", client + 1, node + 1),
            Step::Take { client } => write!(f, "c{} takes the lock in hand", client + 1),
            Step::EndJob { client } => write!(f, "the job of c{} ends", client + 1),
            Step::Extend { client } => write!(f, "c{} extends by hand", client + 1),
            Step::Alarm { client } => write!(f, "c{} hears that its key may have changed", client + 1),
            Step::Look => f.write_str("all clients look at the witness"),
            Step::Release { client } => write!(f, "c{} releases", client + 1),
            Step::HandOff { client } => write!(f, "c{} hands off to another caller of its own", client + 1),
            Step::PassLease { client } => {
                write!(f, "c{} offers its lease to another caller of its own", client + 1)
            }
            Step::Abandon { client } => write!(f, "c{} gives up wanting", client + 1),
            Step::Connect { client, node } => write!(f, "c{} connects to n{}", client + 1, node + 1),
            Step::Break { client, node } => {
                write!(f, "c{} loses its connection to n{}", client + 1, node + 1)
            }
            Step::Arrive(id) => write!(f, "a command of {id} arrives"),
            Step::Hear(id) => write!(f, "an answer or a message is heard, {id}"),
            Step::Lose(id) => write!(f, "the rest of {id} is lost"),
            Step::Fault(fault) => fault.fmt(f),
        }
    }
}

impl fmt::Display for WireId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}-n{}", self.client + 1, self.node + 1)?;
        if self.number > 0 { write!(f, " (connection {})", self.number + 1) } else { Ok(()) }
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Note::Sent { client, node, command } => {
                let (what, value) = match command {
                    Command::Acquire { value, .. } => ("SET", Some(value)),
                    Command::Propose { value, fence, .. } => {
                        return write!(f, "c{} to n{}: PROPOSE {fence} {value:?}", client + 1, node + 1);
                    }
                    Command::Raise { value, fence, .. } => {
                        return write!(f, "c{} to n{}: RAISE {fence} {value:?}", client + 1, node + 1);
                    }
                    Command::AllowVoting { floor, .. } => {
                        return write!(f, "c{} to n{}: ALLOW VOTING above {floor}", client + 1, node + 1);
                    }
                    Command::CheckMarker { .. } => ("CHECK MARKER", None),
                    Command::Extend { value, .. } => ("EXTEND", Some(value)),
                    Command::Release { value, .. } => ("RELEASE", Some(value)),
                    Command::Confirm { value, .. } => ("CONFIRM", Some(value)),
                    Command::JoinWaitList { .. } => ("JOIN WAIT LIST", None),
                    Command::Enqueue { .. } => ("ENQUEUE", None),
                    Command::LeaveWaitList { .. } => ("LEAVE WAIT LIST", None),
                    Command::Inspect { .. } => ("INSPECT", None),
                    Command::Exists { .. } => ("EXISTS", None),
                    Command::Proclaim { value, .. } => ("PROCLAIM", Some(value)),
                    Command::Follow { .. } => ("FOLLOW", None),
                    Command::Remove { .. } => ("REMOVE", None),
                };
                let turn = if command.key().is_in_turn() { " IN TURN" } else { "" };
                write!(f, "c{} to n{}: {what}{turn}", client + 1, node + 1)?;
                value.map_or(Ok(()), |value| write!(f, " {value:?}"))
            }
            Note::Fed { client, state, event } => write!(f, "c{}: {event} while {state}", client + 1),
            Note::Woken { .. } => f.write_str("woken"),
            Note::Lacked { client, node, .. } => write!(f, "c{}: n{} lacked the key", client + 1, node + 1),
            Note::Renewed { client, is_late, .. } => {
                write!(f, "c{}: renewed{}", client + 1, if *is_late { " by late answers" } else { "" })
            }
            Note::Granted { client, fence } => write!(f, "c{}: fence {fence}", client + 1),
            Note::Job { client, state, .. } => write!(f, "c{}: {}", client + 1, first_word(state)),
            Note::Told { client, notice } => {
                write!(f, "c{}: {}", client + 1, first_word(notice))
            }
        }
    }
}

/// The name of a variant, without its fields.
fn first_word(value: &impl fmt::Debug) -> String {
    format!("{value:?}").split([' ', '{']).next().unwrap_or_default().to_owned()
}
