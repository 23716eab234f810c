//! Observers: they ask the nodes who leads, and report changes. They ask when a node reports a changed key,
//! and poll in between.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::api::election::name;
use crate::client::Client;
use crate::client::context::ClientContext;
use crate::client::observers::Subscription;
use crate::error::InspectError;
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::leading::Reading;
use crate::protocol::round::Round;
use crate::protocol::settings::LockConfig;
use crate::protocol::text::printable;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Command, Key, Proclamation, Usage, Value};
use crate::system::clock::{sleep_until, strict_timeout_at};

/// Without a leader, the observer first asks after this pause. Each further pause is twice as long, up to the
/// poll interval.
const SOONEST: Duration = Duration::from_millis(10);

/// Limits the rate of requests, even if a node reports changes all the time.
const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// The leader that an [observer](crate::Election::observe) has found. If the leader has died, the observer
/// can still show it until its lease ends.
#[derive(Clone, PartialEq, Eq)]
pub struct Leader {
    value: Value,
    candidate: String,
    proclaimed: Proclamation,
    term: FencingToken,
}

impl Leader {
    fn new(value: Value, proclaimed: Proclamation) -> Self {
        let term = proclaimed.by(&value).expect("what was read as its own").term;
        Leader { candidate: name::unescape(value.holder().unwrap_or_default()), value, proclaimed, term }
    }

    fn revision(&self) -> u64 {
        self.proclaimed.by(&self.value).map_or(0, |said| said.revision)
    }

    /// The name of the candidate, not escaped.
    pub fn candidate(&self) -> &str {
        &self.candidate
    }

    /// Its [term](crate::LeaderHandle::term).
    pub fn term(&self) -> FencingToken {
        self.term
    }

    /// The [text](crate::Election::metadata) that the candidate set before its election, not escaped.
    pub fn metadata(&self) -> Option<&str> {
        self.value.metadata()
    }

    /// The text that the leader [published](crate::LeaderHandle::proclaim), not escaped. Empty if there is
    /// none.
    pub fn proclaimed(&self) -> &str {
        self.proclaimed.by(&self.value).map_or("", |said| said.text)
    }
}

impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, term {}", printable(self.candidate()), self.term)?;
        if self.proclaimed().is_empty() { Ok(()) } else { write!(f, ": {}", printable(self.proclaimed())) }
    }
}

impl fmt::Debug for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut leader = f.debug_struct("Leader");
        leader.field("candidate", &printable(self.candidate())).field("term", &self.term);
        leader.field("metadata", &self.metadata().map(printable));
        leader.field("proclaimed", &printable(self.proclaimed())).finish()
    }
}

/// The new state of an election. Returned by [`Observer::changed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderChange {
    /// This candidate leads now, or the leader has published a string, even the same one again.
    Leader(Leader),
    /// There is no leader whose term the nodes have stored, or too few nodes have answered until the end of
    /// the last known lease. If nodes keep refusing the observer, a warning in the log says why.
    NoLeader,
}

/// Reports leader changes. Created by [`Election::observe`](crate::Election::observe).
///
/// The observers of one election in one client share their polls.
pub struct Observer {
    context: Arc<ClientContext>,
    key: Key,
    config: Arc<LockConfig>,
    poll_interval: Duration,
    subscription: Subscription,
    /// The number of the last question whose answers this observer has read.
    last_read: Option<u64>,
    /// The last reported state. `None` before the first report.
    told: Option<Option<Leader>>,
    /// When the nodes are asked again.
    look_at: Instant,
    /// The earliest time for that after a wake-up.
    not_before: Instant,
    /// The pause after the next question, if no process leads.
    rest: Duration,
    /// When the lease of the last leader ends, if it is not renewed.
    over_at: Instant,
}

impl Observer {
    pub(super) fn new(client: &Client, key: Key, config: Arc<LockConfig>, poll_interval: Duration) -> Self {
        let context = client.context.clone();
        let (now, lease) = (context.clock.now(), config.ttl.as_duration());
        Observer {
            context,
            subscription: client.claims.observers.subscribe(&key),
            key,
            config,
            poll_interval,
            last_read: None,
            told: None,
            look_at: now,
            not_before: now,
            rest: SOONEST,
            // Without answers of a majority, an unknown leader may lead until its lease ends.
            over_at: now + lease,
        }
    }

    /// Waits for the next change. The first call returns the current state. If too few nodes answer, it waits
    /// for about one lease, and then returns [`NoLeader`](LeaderChange::NoLeader).
    ///
    /// The nodes report changes, so a new leader is seen within a few round trips. Without `CLIENT TRACKING`,
    /// for example with RESP2 or without its ACL permissions, it takes up to one
    /// [poll interval](crate::Election::poll_interval). A hand-over can show as
    /// [`NoLeader`](LeaderChange::NoLeader) for a moment. A term can be missed if it is very short, or begins
    /// and ends between two calls. While no majority of the nodes answers, the last leader is assumed to lead
    /// until its lease ends.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. No change is lost.
    #[doc(alias = "next")]
    pub async fn changed(&mut self) -> LeaderChange {
        loop {
            self.wait_until_due().await;
            // All times count from the answers, so observers that have read the same ones are due together.
            let (reading, read_at) = self.look().await;
            let seen = match reading {
                Reading::Leader { value, proclaimed, ends_in } => {
                    let ends_in = ends_in.unwrap_or(Duration::MAX);
                    (self.over_at, self.rest) = (read_at + ends_in, SOONEST);
                    self.look_at = read_at + self.poll_interval.min(ends_in.saturating_add(SOONEST));
                    Some(Leader::new(value, proclaimed))
                }
                Reading::Nobody | Reading::WithoutTerm(_) => {
                    self.look_at = read_at + self.rest;
                    self.rest = self.rest.saturating_mul(2).max(SOONEST).min(self.poll_interval);
                    self.over_at = Instant::NEVER;
                    None
                }
                Reading::Open if read_at < self.over_at => {
                    self.look_at = read_at + self.poll_interval;
                    continue;
                }
                Reading::Open => {
                    (self.look_at, self.over_at) = (read_at + self.poll_interval, Instant::NEVER);
                    None
                }
            };
            if self.is_news(&seen) {
                self.told = Some(seen.clone());
                return seen.map_or(LeaderChange::NoLeader, LeaderChange::Leader);
            }
        }
    }

    async fn wait_until_due(&mut self) {
        let clock = &*self.context.clock;
        let due_at = self.look_at.min(self.over_at);
        if strict_timeout_at(clock, due_at, self.subscription.changed()).await.is_some() {
            // Stored, because the caller may drop this future before the nodes have answered.
            self.look_at = self.not_before;
            sleep_until(clock, self.look_at).await;
        }
        self.not_before = clock.now() + MIN_INTERVAL;
    }

    /// While a published text spreads over the nodes, an older one can be read again. Only a newer one is
    /// reported.
    fn is_news(&self, seen: &Option<Leader>) -> bool {
        match (&self.told, seen) {
            (Some(Some(told)), Some(seen)) if told.value == seen.value => seen.revision() > told.revision(),
            (told, seen) => told.as_ref() != Some(seen),
        }
    }

    /// Also returns when the nodes have answered. That can be before this call, if another observer has asked.
    async fn look(&mut self) -> (Reading, Instant) {
        let (context, config) = (&self.context, &self.config);
        context.wait_for_reconnects(Instant::NEVER).await;
        let question = self.subscription.question(context, config, self.last_read, self.poll_interval);
        let round = context.wait_for_answers(&question.answers, |round| is_read(round, config)).await;
        self.last_read = Some(question.number);
        let reading = Reading::of(&round, config.quorum);
        let answered_at = match round.slowest_answer() {
            Some(delay) if reading != Reading::Open => round.asked_at() + delay,
            _ => round.deadline().min(context.clock.now()),
        };
        (reading, answered_at)
    }
}

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").field("key", &self.key).field("told", &self.told).finish()
    }
}

/// Asks who leads now.
///
/// A winner stores its term one round after its keys. So a holder without a term gets the time of a round
/// before this is an error.
pub(super) async fn look_once(
    context: &ClientContext,
    key: &Key,
    config: &LockConfig,
) -> Result<Option<Leader>, InspectError> {
    let clock = &*context.clock;
    let question = Command::Follow { key: key.with(Usage::Untracked) };
    let deadline = clock.now() + config.quorum_timeout;
    let (mut first_holder, mut pause) = (None, MIN_INTERVAL);
    loop {
        let round = context.ask_until(config, |_| question.clone(), |round| is_read(round, config)).await;
        let report = || Box::new(round.report(config).about(key));
        let holder = match Reading::of(&round, config.quorum) {
            Reading::Leader { value, proclaimed, .. } => return Ok(Some(Leader::new(value, proclaimed))),
            Reading::Nobody => return Ok(None),
            Reading::Open => return Err(InspectError::NoQuorum(report())),
            Reading::WithoutTerm(holder) => holder,
        };
        // The lock has changed hands during this call, so there was a moment without a leader.
        if *first_holder.get_or_insert_with(|| holder.clone()) != holder {
            return Ok(None);
        }
        if clock.now() >= deadline {
            return Err(InspectError::TermMissing(report()));
        }
        sleep_until(clock, deadline.min(clock.now() + pause)).await;
        pause *= 2;
    }
}

/// Returns whether further answers are not needed.
fn is_read(round: &Round, config: &LockConfig) -> bool {
    round.is_complete() || Reading::of(round, config.quorum) != Reading::Open
}
