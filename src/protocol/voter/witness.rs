//! Detects that a running node has lost keys: in a flush, by the eviction of the client's ledger, or in a restart
//! that a proxy hides.
//!
//! The *witness* is a value in the header of the [ledger](crate::protocol::ledger) of the client's own namespace.
//! It has a *stamp*, which names the database, and a random part. Its age is that of the ledger. A client that
//! finds it missing, or finds another stamp, writes a new one, and the ledger begins again. So **a database whose
//! witness has the right stamp was not emptied since the witness was written.** The node votes when that was
//! `max_ttl` ago.
//!
//! A client reads the witness *behind* each vote, on the same connection. A read before the vote would miss a
//! loss between the two.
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
use crate::protocol::ledger::{Doubt, LedgerId, Verdict};
use crate::protocol::time::{Drift, Instant, Ttl};
use crate::protocol::wire::{LeaseId, Value};

/// How often a connected client looks at the witness, even without votes. Otherwise, the wait after a loss
/// would begin only with the next attempt, and fail it.
pub const LOOK_EVERY: Duration = Duration::from_secs(5);

/// Two clients can replace a witness at almost the same time, and their replies take different times.
const MAX_ERROR_OF_AGE: Duration = Duration::from_secs(1);

/// The witness, as a client has read it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Witness {
    pub value: Value,
    /// On the clock of the node. `None` if its ledger has no beginning, or one in the future.
    pub age: Option<Duration>,
}

/// What a client has read from a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Look {
    pub witness: Option<Witness>,
    /// About the ledger of the witness.
    pub doubt: Option<Doubt>,
    /// The database of the connection. `SWAPDB` can bring the intact witness of another one.
    pub database: i64,
    pub run_id: Option<Arc<str>>,
    /// The uptime, if the statistics were read behind the witness, and show no sign of a loss.
    pub lossless_uptime: Option<Duration>,
    /// The verdict for a ledger that has none, if the statistics were read.
    pub present_verdict: Option<Verdict>,
}

impl Look {
    /// Returns the age of the witness, if it has the right stamp.
    pub fn age(&self) -> Option<Duration> {
        let Witness { value, age } = self.witness.as_ref()?;
        age.filter(|_| value.as_bytes().starts_with(stamp(self.database).as_bytes()))
    }

    /// Returns the ledger, if it has begun, and has no verdict.
    pub(super) fn unjudged(&self) -> Option<LedgerId> {
        self.doubt.filter(|doubt| !doubt.is_judged)?.id
    }

    /// Returns what the client must write.
    pub(super) fn replacement(&self, state: WitnessState) -> Option<Replacement> {
        (state != WitnessState::Intact)
            .then_some(Replacement { database: self.database, overwrites: state == WitnessState::Outdated })
    }
}

/// Part of the data format.
fn stamp(database: i64) -> String {
    format!("{database} ")
}

/// A witness that a client writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Replacement {
    pub database: i64,
    /// `false` if the witness was missing, so that clients that start together see the same.
    pub overwrites: bool,
}

impl Replacement {
    pub fn value(self, id: LeaseId) -> Value {
        Value::from_wire(format!("{}{id}", stamp(self.database)).as_bytes())
    }
}

/// What a client does after a [`Look`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum WitnessState {
    /// Nothing. Later votes count while the value and the server stay the same.
    Intact,
    /// It writes a witness, unless another client is faster.
    Missing,
    /// It overwrites the witness.
    Outdated,
}

/// Which answers of a node the witness lets count. They count if their command was sent at the given time or
/// later, and a look behind the command was [intact](WitnessState::Intact).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WitnessWaits {
    pub plain: Instant,
    pub fenced: Instant,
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
    /// A later look has not confirmed it. If `SWAPDB` brings it back, it lacks the locks of the time between.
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
        self.may_be_first_use() && is_young
    }

    /// Returns what [`receive`](Self::receive) would.
    pub fn judge(&self, now: Instant, look: &Look) -> WitnessState {
        let Some(witness) = &look.witness else { return WitnessState::Missing };
        let Some(age) = self.certain_age(look) else { return WitnessState::Outdated };
        let is_stale = self.known.as_ref().is_some_and(|known| {
            if known.value == witness.value {
                return known.is_refuted;
            }
            // A second `SWAPDB` brings back an earlier witness, without the locks of the later one.
            let known_age = known.age.at(now);
            !self.is_young(known_age) && age > known_age + MAX_ERROR_OF_AGE
        });
        if is_stale { WitnessState::Outdated } else { WitnessState::Intact }
    }

    /// Processes a look whose replies have arrived by `now`.
    pub fn receive(&mut self, now: Instant, look: &Look) -> WitnessState {
        let state = self.judge(now, look);
        let intact = look.witness.as_ref().filter(|_| state == WitnessState::Intact);
        // Otherwise, a new witness is about to be written.
        let age = Age { at: now, age: intact.and(self.certain_age(look)).unwrap_or_default() };
        let old_from = age.reaches(self.settings.wait());
        let is_known = intact.zip(self.known.as_ref()).is_some_and(|(new, known)| new.value == known.value);
        if is_known {
            self.waits.fenced = self.waits.fenced.min(old_from);
            self.waits.plain = self.waits.plain.min(old_from);
        } else {
            // Several clients can replace the witness after one loss.
            if self.known.is_some() && now >= self.waits.fenced {
                self.loss = Loss::Seen;
            }
            self.waits.fenced = old_from;
            self.waits.plain = old_from.min(now + self.settings.wait() - self.lossless_for(look));
        }
        if let Some(witness) = intact {
            self.known = Some(KnownWitness { value: witness.value.clone(), age, is_refuted: false });
        } else if let Some(known) = &mut self.known {
            known.is_refuted = true;
        }
        state
    }

    /// Returns this check with a wait until the next regular look.
    pub(super) fn refused_at(&self, now: Instant) -> Self {
        let waits = WitnessWaits { plain: now + LOOK_EVERY, fenced: now + LOOK_EVERY };
        WitnessCheck { waits, ..self.clone() }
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
            Some(_) => self.settings.wait(),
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
