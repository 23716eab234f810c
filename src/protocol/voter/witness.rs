//! Detects that a running node has lost keys: in a flush, by eviction, or in a restart that a proxy hides.
//!
//! The *witness* is one key on each node. Its value has a *stamp*, which names the database and the number
//! of evicted keys, and a random part. Its remaining time gives its age. A client that finds it missing, or
//! finds another stamp, writes a new one. It reads the stamp before it writes, so **a node whose witness has
//! the present stamp has lost no key since the witness was written.** The node votes when that was `max_ttl`
//! ago.
//!
//! A client reads the witness *behind* each vote, on the same connection. A read before the vote would not
//! do, because Redis evicts right before it executes a command.
//!
//! # First use
//!
//! A server's statistics can prove that it has lost nothing since its start: see [`Look::lossless_uptime`]. A
//! new witness then costs plain locks no wait. The statistics do not show which keys `DEL` has removed. So
//! a search for keys counts as a loss, and the shortcut never applies to fenced locks, or in a client that
//! has seen another witness.

use std::sync::Arc;
use std::time::Duration;

use super::settings::{Topology, VoterSettings};
use super::wait::Loss;
use crate::protocol::time::{Drift, Instant, Ttl};
use crate::protocol::wire::{LeaseId, Value};

/// The time for which a witness is written. Part of the data format: the age is this minus the remaining
/// time.
pub const WITNESS_LIFE: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);

/// How often a connected client looks at the witness, even without votes. Otherwise, the wait after a loss
/// would begin only with the next attempt, and fail it.
pub const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Two clients can replace a witness at almost the same time, and their replies take different times.
const MAX_ERROR_OF_AGE: Duration = Duration::from_secs(1);

/// Precedes the seconds for which earlier witnesses have excluded an eviction. Part of the data format.
const SINCE_EVICTION: char = '+';

/// What a server reports about itself. A field that it does not report turns off only its own check.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ServerState {
    /// The database of the connection. `SWAPDB` can bring the intact witness of another one.
    pub database: i64,
    pub run_id: Option<Arc<str>>,
    pub evicted_keys: Option<u64>,
    /// `false` only if the settings of the server exclude eviction.
    pub can_evict: bool,
}

impl ServerState {
    /// Returns the value of a witness that replaces none.
    pub fn new_witness(&self, id: LeaseId) -> Value {
        Value::from_wire(format!("{}{id}", self.stamp()).as_bytes())
    }

    /// Part of the data format. A client without `INFO` accepts each stamp of its database.
    fn stamp(&self) -> String {
        let ServerState { database, run_id, .. } = self;
        match self.evicted_keys {
            None => format!("{database} "),
            // Without the process, so that the witness survives a restart with data, and a failover.
            Some(0) => format!("{database} 0 "),
            // Another process can reach the same number.
            Some(count) => format!("{database} {count}@{} ", run_id.as_deref().unwrap_or_default()),
        }
    }

    fn has_evicted(&self) -> bool {
        self.can_evict && self.evicted_keys.is_some_and(|count| count > 0)
    }
}

/// The key, as a client has read it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Witness {
    pub value: Value,
    /// On the clock of the node. `None` if its remaining time is not that of a witness.
    pub age: Option<Duration>,
}

impl Witness {
    /// Returns the time since the last eviction that was noticed, if there was one.
    fn since_eviction(&self) -> Option<Duration> {
        let value = str::from_utf8(self.value.as_bytes()).ok()?;
        let earlier: u32 = match value.rsplit_once(SINCE_EVICTION) {
            Some((_, seconds)) => seconds.parse().ok()?,
            None => value.contains('@').then_some(0)?,
        };
        Some(self.age? + Duration::from_secs(earlier.into()))
    }
}

/// What a client has read from a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Look {
    pub witness: Option<Witness>,
    pub server: ServerState,
    /// The uptime, if the statistics were read behind the witness, and show no sign of a loss.
    pub lossless_uptime: Option<Duration>,
}

impl Look {
    /// Returns the age of the witness, if it has the present stamp.
    pub fn age(&self) -> Option<Duration> {
        let Witness { value, age } = self.witness.as_ref()?;
        age.filter(|_| value.as_bytes().starts_with(self.server.stamp().as_bytes()))
    }

    /// Returns the value that replaces the witness.
    pub fn new_witness(&self, id: LeaseId) -> Value {
        let new = self.server.new_witness(id);
        let Some(time) = self.since_forgotten_eviction() else { return new };
        Value::from_wire(&[new.as_bytes(), format!("{SINCE_EVICTION}{}", time.as_secs()).as_bytes()].concat())
    }

    /// Returns what the client must write after this verdict.
    pub(super) fn replacement(&self, verdict: Verdict) -> Option<Box<Replacement>> {
        matches!(verdict, Verdict::Missing | Verdict::Outdated)
            .then(|| Box::new(Replacement { found: self.clone(), overwrites: verdict == Verdict::Outdated }))
    }

    /// A restart or a failover resets the server's counter, but brings back no evicted record. So each
    /// witness passes this time on to the next.
    fn since_forgotten_eviction(&self) -> Option<Duration> {
        self.witness.as_ref().filter(|_| self.server.evicted_keys == Some(0))?.since_eviction()
    }
}

/// A witness that a client writes: the [new one](Look::new_witness) for what it has found.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Replacement {
    pub found: Look,
    /// `false` if the witness was missing, so that clients that start together see the same.
    pub overwrites: bool,
}

/// What a client does after a [`Look`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// Nothing. Later votes count while the value and the [`ServerState`] stay the same.
    Intact,
    /// It writes a witness, unless another client is faster.
    Missing,
    /// It overwrites the witness.
    Outdated,
    /// Nothing: the client accepts the losses of this node.
    Unused,
}

/// Which answers of a node the witness lets count. They count if their command was sent at the given time or
/// later, and a look behind the command was [intact](Verdict::Intact).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WitnessWaits {
    pub plain: Instant,
    pub fenced: Instant,
    /// Set if the node may have evicted the records of jobs before its witness was written.
    evictions_ended: Option<Age>,
}

impl WitnessWaits {
    /// Returns from when a missing record proves that none was written within `span`.
    pub fn records_from(&self, span: Duration) -> Instant {
        self.evictions_ended.map_or(Instant::default(), |age| age.reaches(span))
    }
}

/// An age on our clock. The beginning cannot be an [`Instant`], because it can precede the origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Age {
    at: Instant,
    age: Duration,
}

impl Age {
    fn at(self, now: Instant) -> Duration {
        self.age + now.since(self.at)
    }

    fn reaches(self, age: Duration) -> Instant {
        self.at + age - self.age
    }
}

/// What a client knows about the witness of one node. It is kept when the client reconnects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WitnessCheck {
    settings: VoterSettings,
    known: Option<KnownWitness>,
    waits: WitnessWaits,
    loss: Loss,
}

/// The last witness that was intact.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct KnownWitness {
    value: Value,
    age: Age,
    evicted_keys: Option<u64>,
    /// A later look has not confirmed it. A reset of the counter must not make this witness intact again.
    is_refuted: bool,
}

impl WitnessCheck {
    pub(super) fn new(settings: VoterSettings) -> Self {
        WitnessCheck { settings, known: None, waits: WitnessWaits::default(), loss: Loss::Unknown }
    }

    pub(super) fn settings(&self) -> &VoterSettings {
        &self.settings
    }

    /// Returns whether data of this age is too young for votes.
    pub(super) fn is_young(&self, age: Duration) -> bool {
        age < self.settings.wait()
    }

    pub fn waits(&self) -> WitnessWaits {
        self.waits
    }

    /// Returns the cause of the last wait.
    pub fn loss(&self) -> Loss {
        self.loss
    }

    /// Returns whether [`Look::lossless_uptime`] could shorten the wait after this look.
    pub fn could_skip_wait(&self, look: &Look) -> bool {
        let is_young = self.is_young(self.certain_age(look).unwrap_or_default());
        self.may_be_first_use() && look.server.evicted_keys == Some(0) && is_young
    }

    /// Returns what [`receive`](Self::receive) would.
    pub fn judge(&self, now: Instant, look: &Look) -> Verdict {
        if !self.settings.is_protected() || self.settings.allows_eviction && look.server.can_evict {
            return Verdict::Unused;
        }
        let Some(witness) = &look.witness else { return Verdict::Missing };
        let Some(age) = self.certain_age(look) else { return Verdict::Outdated };
        let is_stale = self.known.as_ref().is_some_and(|known| {
            if known.value == witness.value {
                return known.is_refuted;
            }
            // A second `SWAPDB` brings back an earlier witness, without the locks of the later one.
            let known_age = known.age.at(now);
            !self.is_young(known_age) && age > known_age + MAX_ERROR_OF_AGE
        });
        if is_stale { Verdict::Outdated } else { Verdict::Intact }
    }

    /// Processes a look whose replies have arrived by `now`.
    pub fn receive(&mut self, now: Instant, look: &Look) -> Verdict {
        let verdict = self.judge(now, look);
        if verdict == Verdict::Unused {
            self.waits = WitnessWaits::default();
            self.refute_known();
            return verdict;
        }
        let intact = look.witness.as_ref().filter(|_| verdict == Verdict::Intact);
        // Otherwise, a new witness is about to be written.
        let age = Age { at: now, age: intact.and(self.certain_age(look)).unwrap_or_default() };
        let old_from = age.reaches(self.settings.wait());
        let is_known = intact.zip(self.known.as_ref()).is_some_and(|(new, known)| new.value == known.value);
        if is_known {
            self.waits.fenced = self.waits.fenced.min(old_from);
            self.waits.plain = self.waits.plain.min(old_from);
        } else {
            self.loss = self.cause_of_loss(now, &look.server);
            self.waits.fenced = old_from;
            self.waits.plain = old_from.min(now + self.settings.wait() - self.lossless_for(look));
        }
        let forgotten = look.since_forgotten_eviction().filter(|_| look.server.can_evict);
        let forgotten = forgotten.map(|time| Age { at: now, age: self.settings.certain_age(time) });
        self.waits.evictions_ended = look.server.has_evicted().then_some(age).or(forgotten);
        if let Some(witness) = intact {
            let (value, evicted_keys) = (witness.value.clone(), look.server.evicted_keys);
            self.known = Some(KnownWitness { value, age, evicted_keys, is_refuted: false });
        } else {
            self.refute_known();
        }
        verdict
    }

    /// Returns this check with a wait until the next regular look.
    pub(super) fn refused_at(&self, now: Instant) -> Self {
        let waits = WitnessWaits { plain: now + LOOK_EVERY, fenced: now + LOOK_EVERY, ..self.waits };
        WitnessCheck { waits, ..self.clone() }
    }

    fn refute_known(&mut self) {
        if let Some(known) = &mut self.known {
            known.is_refuted = true;
        }
    }

    fn certain_age(&self, look: &Look) -> Option<Duration> {
        look.age().map(|age| self.settings.certain_age(age))
    }

    /// A hash slot can come from a flushed master, which the statistics of this one do not show.
    fn may_be_first_use(&self) -> bool {
        self.known.is_none() && self.settings.topology != Topology::Cluster
    }

    /// Returns for how long the statistics exclude a loss.
    fn lossless_for(&self, look: &Look) -> Duration {
        match look.lossless_uptime.filter(|_| self.may_be_first_use()) {
            None => Duration::ZERO,
            // They do not show a flush just before a restart, after which this node votes at once.
            Some(uptime) if self.settings.is_durable => self.settings.certain_uptime(uptime),
            // The node waits for its restart anyway, with less rounding.
            Some(_) => WITNESS_LIFE,
        }
    }

    fn cause_of_loss(&self, now: Instant, server: &ServerState) -> Loss {
        let has_same_count =
            self.known.as_ref().is_some_and(|known| known.evicted_keys == server.evicted_keys);
        if has_same_count && now < self.waits.fenced {
            // Several clients can replace the witness after one loss.
            self.loss
        } else if server.has_evicted() && !has_same_count {
            Loss::Eviction
        } else if self.known.is_some() {
            Loss::Flush
        } else {
            Loss::Unknown
        }
    }
}

/// Returns the age for which `bootstrap` writes a witness, so that the node can vote at once.
pub fn bootstrap_age(max_ttl: Ttl, drift: Drift) -> Duration {
    // One allowance is a part of the wait, and a client subtracts a slightly larger one from the age.
    max_ttl.as_duration() + drift.allowance(max_ttl) * 3
}

open_to_simulator!("witness.rs");

#[cfg(test)]
#[path = "witness_tests.rs"]
mod tests;
