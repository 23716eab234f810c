//! The rules that every history must follow. The [`Checker`] checks them after each step. Two rules are checked in `history.rs`,
//! after all faults have ended: [`Violation::NoProgress`] and [`Violation::LeftBehind`].

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{Hash, Hasher};

use super::world::{ClientIndex, Note, World};
use crate::protocol::claim::Claim;
use crate::protocol::event::{Loss, Notice};
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::once::{JobEnd, JobState};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Command, NodeIndex, Value};

/// What went wrong in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// Two clients believed at the same time that they hold the lock.
    TwoHolders(ClientIndex, ClientIndex),
    /// A reader has changed the key of a writer.
    ReplacedWriter(ClientIndex),
    /// A lock was valid again after its validity had ended.
    Revived(ClientIndex),
    /// A validity ended earlier than announced, without a release or a loss.
    Shortened(ClientIndex),
    /// A lock was reported as lost because its keys are gone, although nothing had deleted them.
    /// [`early_loss`](super::early_loss) has the only exception.
    LostWithoutCause(ClientIndex),
    /// A client extended its lock although another client had held it in between.
    ExtendedOverAnother(ClientIndex),
    /// An extension was sent after the lock had expired or was released.
    ExtendedAfterTheEnd(ClientIndex),
    /// A claim asks to be woken at the same moment again and again.
    WokenInVain(ClientIndex),
    /// A claim misses its deadline, or does not ask to be woken before it. At the deadline, the claim must have given up, or must
    /// have reported that its lock is lost.
    Overdue(ClientIndex),
    /// A fencing token is not larger than the previous one.
    FenceNotAbove(ClientIndex),
    /// Two locks have the same fencing token.
    SameFenceTwice(ClientIndex),
    /// A client needs a third round trip to the same node to win a fenced lock.
    ThirdRoundTrip(ClientIndex),
    /// A client runs a job again after its success. This is allowed only if a majority of the nodes has lost the record of the
    /// job or does not answer.
    RanAgain(ClientIndex),
    /// A client skipped a job that was never successful.
    SkippedWithoutSuccess(ClientIndex),
    /// All faults have ended, but a client does not get the free lock.
    NoProgress(ClientIndex),
    /// All faults have ended and all locks are released, but a key is left.
    LeftBehind(NodeIndex, Value),
}

/// The kind of a [`Violation`], which describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    TwoHolders,
    ReplacedWriter,
    Revived,
    Shortened,
    LostWithoutCause,
    ExtendedOverAnother,
    ExtendedAfterTheEnd,
    WokenInVain,
    Overdue,
    FenceNotAbove,
    SameFenceTwice,
    ThirdRoundTrip,
    RanAgain,
    SkippedWithoutSuccess,
    NoProgress,
    LeftBehind,
}

impl Violation {
    /// Whether both violations are of the same kind.
    pub fn is_like(&self, other: &Violation) -> bool {
        self.rule() == other.rule()
    }

    pub(super) fn rule(&self) -> Rule {
        match self {
            Violation::TwoHolders(..) => Rule::TwoHolders,
            Violation::ReplacedWriter(..) => Rule::ReplacedWriter,
            Violation::Revived(..) => Rule::Revived,
            Violation::Shortened(..) => Rule::Shortened,
            Violation::LostWithoutCause(..) => Rule::LostWithoutCause,
            Violation::ExtendedOverAnother(..) => Rule::ExtendedOverAnother,
            Violation::ExtendedAfterTheEnd(..) => Rule::ExtendedAfterTheEnd,
            Violation::WokenInVain(..) => Rule::WokenInVain,
            Violation::Overdue(..) => Rule::Overdue,
            Violation::FenceNotAbove(..) => Rule::FenceNotAbove,
            Violation::SameFenceTwice(..) => Rule::SameFenceTwice,
            Violation::ThirdRoundTrip(..) => Rule::ThirdRoundTrip,
            Violation::RanAgain(..) => Rule::RanAgain,
            Violation::SkippedWithoutSuccess(..) => Rule::SkippedWithoutSuccess,
            Violation::NoProgress(..) => Rule::NoProgress,
            Violation::LeftBehind(..) => Rule::LeftBehind,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::TwoHolders(one, other) => write!(f, "c{} and c{} hold at once", one + 1, other + 1),
            Violation::ReplacedWriter(client) => write!(f, "c{} changed the key of a writer", client + 1),
            Violation::Revived(client) => {
                write!(f, "the lock of c{} had ended, and is valid again", client + 1)
            }
            Violation::Shortened(client) => write!(f, "the validity of c{} was shortened", client + 1),
            Violation::LostWithoutCause(client) => write!(f, "c{} lost its lock without a cause", client + 1),
            Violation::ExtendedOverAnother(client) => {
                write!(f, "c{} extended its lock although another client had held it", client + 1)
            }
            Violation::ExtendedAfterTheEnd(client) => {
                write!(f, "c{} sent an extension for a lock that had ended", client + 1)
            }
            Violation::WokenInVain(client) => {
                write!(f, "c{} is woken at the same moment again and again", client + 1)
            }
            Violation::Overdue(client) => write!(f, "c{} continues after its deadline", client + 1),
            Violation::FenceNotAbove(client) => {
                write!(f, "the fencing token of c{} is not larger than the previous one", client + 1)
            }
            Violation::SameFenceTwice(client) => {
                write!(f, "the fencing token of c{} was already used", client + 1)
            }
            Violation::ThirdRoundTrip(client) => {
                write!(f, "c{} asks a node a third time to win one lock", client + 1)
            }
            Violation::RanAgain(client) => write!(f, "c{} runs a job that is done", client + 1),
            Violation::SkippedWithoutSuccess(client) => {
                write!(f, "c{} skipped a job that was never successful", client + 1)
            }
            Violation::NoProgress(client) => write!(f, "c{} does not get the free lock", client + 1),
            Violation::LeftBehind(node, value) => write!(f, "the key {value:?} is left on n{}", node + 1),
        }
    }
}

/// Checks a world after every step. Remembers earlier steps, because some rules compare them with the current step.
#[derive(Clone, Debug, Default, Hash)]
pub struct Checker {
    seen: Vec<Seen>,
    /// The token of the last lock.
    fence: FencingToken,
    /// The tokens of all locks, if the scope allows two holders at the same time. Even then, their tokens must differ.
    fences: BTreeSet<FencingToken>,
    /// Whether a client has begun to record the job while it held the lock.
    job_may_be_recorded: bool,
    /// Whether the job must not run again.
    job_is_done: bool,
}

/// How often a claim can be woken at one moment. If it is woken more often, it is in an endless loop.
const MOST_WAKES: u32 = 8;

/// What the checker knows about a client's current claim.
#[derive(Clone, Debug, Default, Hash)]
struct Seen {
    claim: u32,
    valid_until: Option<Instant>,
    /// The loss was reported.
    lost: bool,
    /// The value in the last release.
    released: Option<Value>,
    /// The client held the lock, and does not hold it any more.
    over: bool,
    /// When the claim was last woken, and how often at that moment.
    woken: (Instant, u32),
    /// When another client won the lock after this one, on this client's clock.
    another_won_at: Option<Instant>,
    /// The nodes at which the current attempt has raised its fencing token.
    raised_at: Vec<NodeIndex>,
}

impl Checker {
    /// Checks the world after a step.
    ///
    /// # Errors
    ///
    /// The violation that was found.
    pub fn look(&mut self, world: &World) -> Result<(), Violation> {
        self.look_excusing(world, None)
    }

    /// The same, but accepts an [early loss](super::early_loss) of one client. An exhaustive search accepts
    /// none, so that it need not tell worlds apart by the history of their keys.
    pub(super) fn look_excusing(
        &mut self,
        world: &World,
        excused: Option<ClientIndex>,
    ) -> Result<(), Violation> {
        let clients = world.scope().clients;
        self.seen.resize(clients, Seen::default());
        if let Some(reader) = world.intruder {
            return Err(Violation::ReplacedWriter(reader));
        }
        for note in world.notes() {
            self.check(world, note, excused)?;
        }
        for client in 0..clients {
            let holds_until = world.holds_until(client);
            let is_rival = |other: &usize| {
                !world.scope().are_readers(*other, client) && world.holds_until(*other).is_some()
            };
            let other = holds_until.and_then(|_| (0..client).rfind(is_rival));
            if let Some(other) = other.filter(|_| world.scope().forbids_two_holders) {
                return Err(Violation::TwoHolders(other, client));
            }
            self.follow(world, client, holds_until)?;
            let wakes_at = world.claim(client).map_or(Instant::NEVER, Claim::wake_at);
            if world.ends_by(client).is_some_and(|end| wakes_at > end) {
                return Err(Violation::Overdue(client));
            }
        }
        Ok(())
    }

    /// The token of the last lock.
    pub(super) fn fencing_token(&self) -> FencingToken {
        self.fence
    }

    /// Hashes what the checker knows about a client's claim, without the name of the client. A claim with one attempt has only
    /// one value, so only the fact that it was released is hashed.
    pub(super) fn hash_of(&self, client: ClientIndex, hasher: &mut impl Hasher) {
        let Some(seen) = self.seen.get(client) else { return };
        let Seen { claim, valid_until, lost, released, over, woken, another_won_at, .. } = seen;
        (claim, valid_until, lost, released.is_some(), over, woken, another_won_at).hash(hasher);
    }

    /// The nodes at which a client's current attempt has raised its fencing token.
    pub(super) fn raised_at(&self, client: ClientIndex) -> &[NodeIndex] {
        self.seen.get(client).map_or(&[], |seen| &seen.raised_at)
    }

    /// Checks that a validity only grows, and does not start again after its end.
    fn follow(
        &mut self,
        world: &World,
        client: ClientIndex,
        holds_until: Option<Instant>,
    ) -> Result<(), Violation> {
        let seen = &mut self.seen[client];
        if seen.claim != world.begun(client) {
            *seen = Seen { claim: world.begun(client), ..Seen::default() };
        }
        if seen.over && holds_until.is_some() {
            return Err(Violation::Revived(client));
        }
        seen.over |= seen.valid_until.is_some() && holds_until.is_none();
        let Some(until) = holds_until else { return Ok(()) };
        if seen.valid_until.is_some_and(|before| until < before) {
            return Err(Violation::Shortened(client));
        }
        if seen.valid_until.is_some_and(|before| until > before) {
            let scope = world.scope();
            let certain = scope.max_ttl().as_duration() - scope.drift().allowance(scope.max_ttl());
            let asked_at = until - certain;
            if scope.answers_come_back() && seen.another_won_at.is_some_and(|won_at| asked_at > won_at) {
                return Err(Violation::ExtendedOverAnother(client));
            }
        }
        seen.valid_until = Some(until);
        Ok(())
    }

    fn check(&mut self, world: &World, note: &Note, excused: Option<ClientIndex>) -> Result<(), Violation> {
        match note {
            Note::Sent { client, command: Command::Extend { value, .. }, .. } => {
                let seen = &self.seen[*client];
                let over = seen.valid_until.is_none_or(|until| world.local(*client) >= until);
                if over || seen.lost || seen.released.as_ref() == Some(value) {
                    return Err(Violation::ExtendedAfterTheEnd(*client));
                }
            }
            Note::Sent { client, command: Command::Release { value, .. }, .. } => {
                self.seen[*client].released = Some(value.clone());
            }
            Note::Sent { client, command: Command::Propose { .. }, .. } => {
                self.seen[*client].raised_at.clear();
            }
            Note::Sent { client, node, command: Command::Raise { .. } } => {
                let raised_at = &mut self.seen[*client].raised_at;
                if raised_at.contains(node) {
                    return Err(Violation::ThirdRoundTrip(*client));
                }
                raised_at.push(*node);
            }
            Note::Granted { client, fence } => {
                let before = std::mem::replace(&mut self.fence, *fence);
                if world.scope().forbids_two_holders {
                    return if *fence > before { Ok(()) } else { Err(Violation::FenceNotAbove(*client)) };
                }
                if !self.fences.insert(*fence) {
                    return Err(Violation::SameFenceTwice(*client));
                }
            }
            Note::Told { client, notice: Notice::Won } => {
                let seen = &mut self.seen[*client];
                (seen.released, seen.valid_until) = (None, world.holds_until(*client));
                // Votes can be deleted before their answers arrive. Such a late winner takes the lock from nobody.
                if !world.scope().forbids_two_holders && !world.is_on_a_majority(*client) {
                    return Ok(());
                }
                for (other, seen) in self.seen.iter_mut().enumerate() {
                    if other != *client
                        && !world.scope().are_readers(other, *client)
                        && seen.valid_until.is_some()
                    {
                        seen.another_won_at.get_or_insert(world.local(other));
                    }
                }
            }
            Note::Told { client, notice: Notice::Lost(loss) } => {
                let seen = &mut self.seen[*client];
                seen.lost = true;
                let in_time = seen.valid_until.is_some_and(|until| world.local(*client) < until);
                if *loss == Loss::KeysGone && in_time && !world.memory_changed() && excused != Some(*client) {
                    return Err(Violation::LostWithoutCause(*client));
                }
            }
            Note::Job { client, before, state, is_locked, silent, lost } => {
                self.job_may_be_recorded |= *is_locked && matches!(state, JobState::Recording { .. });
                return self.check_job(world, *client, (*before, *state), (*silent, *lost));
            }
            Note::Woken { client } => {
                let (now, seen) = (world.local(*client), &mut self.seen[*client]);
                let due = world.claim(*client).map_or(Instant::NEVER, |claim| claim.wake_at());
                let times = if seen.woken.0 == now && due <= now { seen.woken.1 + 1 } else { 1 };
                seen.woken = (now, times);
                if times > MOST_WAKES {
                    return Err(Violation::WokenInVain(*client));
                }
                if world.ends_by(*client).is_some_and(|end| now >= end) {
                    return Err(Violation::Overdue(*client));
                }
            }
            Note::Fed { .. }
            | Note::Lacked { .. }
            | Note::Renewed { .. }
            | Note::Sent { .. }
            | Note::Told { .. } => {}
        }
        Ok(())
    }

    /// Checks a decision of a client that wants to run the job. A job that is done may run again only if a node has lost the
    /// record, and a majority of the nodes has lost it or does not answer.
    fn check_job(
        &mut self,
        world: &World,
        client: ClientIndex,
        (before, state): (JobState, JobState),
        (silent, lost): (usize, usize),
    ) -> Result<(), Violation> {
        let is_reading = before == JobState::Reading;
        let is_recording = matches!(state, JobState::Recording { .. });
        let may_run_again = lost > 0 && lost + silent > world.scope().nodes / 2;
        if is_reading && (state == JobState::Running || is_recording) && self.job_is_done && !may_run_again {
            return Err(Violation::RanAgain(client));
        }
        if state == JobState::Extending && !self.job_may_be_recorded {
            return Err(Violation::SkippedWithoutSuccess(client));
        }
        // A job that is recorded before it starts must not start again.
        let has_started = !is_reading && state == JobState::Running;
        self.job_is_done |= has_started || state == JobState::Ended(JobEnd::Ran);
        Ok(())
    }
}
