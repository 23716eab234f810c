//! The state of a candidate, for monitoring.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use crate::api::lock::handle::LockHandle;
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::text::printable;
use crate::protocol::time::Instant;
use crate::system::clock::Clock;
use crate::system::sync::lock;

/// The state of a candidate, for example for a health endpoint. Returned by
/// [`Election::status`](crate::Election::status).
///
/// `{}` prints one line. With the feature `serde`, it is serialized as a map with `election`, `candidate`,
/// `role`, `term`, `since_ms`, `remaining_ms` and `last_error`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let redlock = redlock_quorum::testing::MemoryNodes::new(3).redlock();
/// let election = redlock.election("scheduler");
/// let leadership = election.campaign().await?;
/// assert!(election.status().is_leader());
///
/// drop(leadership);
/// println!("{}", election.status());
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct ElectionStatus {
    election: String,
    candidate: String,
    role: Role,
    since: Duration,
    term: Option<FencingToken>,
    remaining: Duration,
    last_error: Option<String>,
}

/// The role of a candidate at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// It does not take part in the election.
    Idle,
    /// It waits to be elected.
    Candidate,
    /// It leads.
    Leader,
    /// It lost the leadership, and has not stopped yet: the [`Leadership`](crate::Leadership) still exists.
    Lost,
}

impl Role {
    fn word(self) -> &'static str {
        match self {
            Role::Idle => "idle",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
            Role::Lost => "lost",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl ElectionStatus {
    /// The name of the election.
    pub fn election(&self) -> &str {
        &self.election
    }

    /// The name of the candidate.
    pub fn candidate(&self) -> &str {
        &self.candidate
    }

    /// The role of the candidate.
    pub fn role(&self) -> Role {
        self.role
    }

    /// Whether the candidate leads now.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// How long the candidate has been in this role. For [`Role::Lost`], the time since its election. For
    /// [`Role::Candidate`], overlapping campaigns of clones count as one, including a leadership in between.
    pub fn since(&self) -> Duration {
        self.since
    }

    /// The term of the candidate, if its role is [`Role::Leader`] or [`Role::Lost`].
    pub fn term(&self) -> Option<FencingToken> {
        self.term
    }

    /// The time until the leadership is lost, if it is not renewed. If it gets short, renewals fail or are
    /// late, or `hold_at_most` ends.
    pub fn remaining(&self) -> Duration {
        self.remaining
    }

    /// Why the last attempt of a campaign failed, unless that ended the campaign. An attempt takes up to
    /// about 10 s. `None` if it found another leader.
    pub fn last_error(&self) -> Option<&str> {
        self.last_error.as_deref()
    }
}

impl fmt::Display for ElectionStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ElectionStatus { since, remaining, .. } = self;
        let (election, candidate) = (printable(&self.election), printable(&self.candidate));
        let term = self.term.unwrap_or_default();
        match self.role {
            Role::Idle => write!(f, "{candidate} is not a candidate for {election}")?,
            Role::Candidate => write!(f, "{candidate} has been a candidate for {election} for {since:.1?}")?,
            Role::Leader => write!(
                f,
                "{candidate} has led {election} for {since:.1?}, term {term}; lost in {remaining:.1?} if not renewed"
            )?,
            Role::Lost => write!(f, "{candidate} has lost the leadership of {election}, term {term}")?,
        }
        self.last_error.as_ref().map_or(Ok(()), |error| write!(f, "; {error}"))
    }
}

impl fmt::Debug for ElectionStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for ElectionStatus {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let mut fields = serializer.serialize_struct("ElectionStatus", 7)?;
        fields.serialize_field("election", self.election())?;
        fields.serialize_field("candidate", self.candidate())?;
        fields.serialize_field("role", self.role.word())?;
        fields.serialize_field("term", &self.term)?;
        fields.serialize_field("since_ms", &millis(self.since))?;
        fields.serialize_field("remaining_ms", &millis(self.remaining))?;
        fields.serialize_field("last_error", &self.last_error())?;
        fields.end()
    }
}

/// The state of the candidate, shared by an [`Election`](super::Election) and its clones. Several of them can
/// campaign at once.
pub(super) struct CandidateState {
    /// When the candidate began to campaign, or became idle.
    since: Instant,
    campaigns: usize,
    pub(super) has_campaigned: bool,
    leadership: Option<Elected>,
    pub(super) last_error: Option<String>,
}

struct Elected {
    at: Instant,
    term: FencingToken,
    lock: LockHandle,
}

impl CandidateState {
    pub(super) fn idle(now: Instant) -> Self {
        CandidateState { since: now, campaigns: 0, has_campaigned: false, leadership: None, last_error: None }
    }

    pub(super) fn leads(&mut self, now: Instant, term: FencingToken, lock: LockHandle) {
        (self.leadership, self.last_error) = (Some(Elected { at: now, term, lock }), None);
    }

    /// Ends the leadership with this term, unless a later one has begun.
    pub(super) fn ends(&mut self, now: Instant, term: FencingToken) {
        if self.leadership.take_if(|elected| elected.term == term).is_some() && self.campaigns == 0 {
            self.since = now;
        }
    }

    pub(super) fn status(&self, election: String, candidate: String, now: Instant) -> ElectionStatus {
        let remaining = self.leadership.as_ref().map_or(Duration::ZERO, |elected| elected.lock.remaining());
        let (role, since, term) = match &self.leadership {
            Some(elected) if !remaining.is_zero() => (Role::Leader, elected.at, Some(elected.term)),
            _ if self.campaigns > 0 => (Role::Candidate, self.since, None),
            Some(elected) => (Role::Lost, elected.at, Some(elected.term)),
            None => (Role::Idle, self.since, None),
        };
        let last_error = self.last_error.clone().filter(|_| role != Role::Leader);
        ElectionStatus { election, candidate, role, since: now.since(since), term, remaining, last_error }
    }
}

/// Counts as a running campaign until it is dropped.
pub(super) struct Campaign<'a> {
    state: &'a Mutex<CandidateState>,
    clock: &'a dyn Clock,
}

impl<'a> Campaign<'a> {
    pub(super) fn begin(state: &'a Mutex<CandidateState>, clock: &'a dyn Clock) -> Self {
        let mut locked = lock(state);
        if locked.campaigns == 0 {
            (locked.since, locked.last_error) = (clock.now(), None);
        }
        locked.campaigns += 1;
        Campaign { state, clock }
    }
}

impl Drop for Campaign<'_> {
    fn drop(&mut self) {
        let mut state = lock(self.state);
        state.campaigns -= 1;
        if state.campaigns == 0 {
            state.since = self.clock.now();
        }
    }
}
