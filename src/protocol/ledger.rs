//! The *ledger* lets locks and jobs work on a server that evicts keys. It is one hash for each namespace,
//! without an expiry, and holds a *shadow* of each lock, record and leader's text: its value and its end.
//!
//! 1. A command that sets, extends or deletes such a key does the same to its shadow.
//! 2. A missing key has the value of its shadow, until that ends. A renewal sets the key again.
//! 3. Wait lists, reservations and counters of tokens have no shadow. Their loss costs only order or a poll.
//!
//! The policies `volatile-*` evict only keys that expire, and so never a ledger. `allkeys-*` evicts all of it
//! or nothing. So **a ledger has lost nothing since it began,** and its age says what its answers prove.
//!
//! # Young ledgers
//!
//! A ledger is *clean* if no earlier one can have been evicted. The first client that reads `INFO` behind a new
//! ledger stores this [`Verdict`], because a restart or a failover resets the server's counter, but brings back
//! no record. Only `bootstrap` changes a verdict.
//!
//! Unless it is clean, each vote and each read of a record returns a [`Doubt`]. A vote then counts if the ledger
//! is `max_ttl` old, and a missing record if the ledger is older than the record could be. A flush leaves a
//! clean ledger behind, so votes also need the [witness](super::voter::witness).
//!
//! # Design
//!
//! * Locks keep their keys, for other clients and for key tracking.
//! * Fields do not expire, so some new shadows sample a few fields, and sweep further if one has ended. So do
//!   clients every 5 s, which keeps their ledger and marker recently used.
//! * A record begins with a plain `SET`, which survives a restart even if the user `default` lacks
//!   permissions.

use std::time::Duration;

use super::time::Instant;
use super::wire::Key;

/// Both ways out if a ledger is not clean.
pub const DOUBT_REMEDIES: &str = "for now, call bootstrap (redlock bootstrap) while no lock is held: finished \
    jobs whose records were evicted then run again. For the future, set a maxmemory-policy volatile-*";

/// For a client that only reads, and so stores no verdict.
pub const STORE_THE_DOUBT: &str = "take a lock (redlock run check -- true) before you change the policy or \
    restart the server: otherwise, the loss is forgotten, and finished jobs run again";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    Clean,
    /// An earlier ledger may have been evicted.
    Unclean,
}

/// Tells a ledger from the earlier ones of its namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LedgerId(pub u64);

/// What a reply says about a ledger that has no verdict, or is not clean.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Doubt {
    /// On the clock of the node.
    pub age: Duration,
    /// `None` if the ledger has not begun.
    pub id: Option<LedgerId>,
    /// It has the verdict [`Verdict::Unclean`].
    pub is_judged: bool,
}

impl Doubt {
    /// Returns `None` for a clean ledger.
    pub fn of(age: Duration, id: Option<LedgerId>, verdict: Option<Verdict>) -> Option<Self> {
        (verdict != Some(Verdict::Clean)).then_some(Doubt { age, id, is_judged: verdict.is_some() })
    }
}

/// A verdict that a server stores, if it still has this ledger, and no verdict for it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Judgment {
    /// A key of the namespace. `None` for that of the client's settings.
    pub namespace: Option<Key>,
    pub ledger: LedgerId,
    pub verdict: Verdict,
}

/// When the record of a job can have been written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RecordWindow {
    pub called_at: Instant,
    /// How long before the call it begins. That can precede the origin of an [`Instant`].
    pub length: Duration,
}

impl RecordWindow {
    /// For a ledger that has this age at `now`, or had it earlier. If the window begins before the ledger,
    /// returns from when that of a new call does not.
    ///
    /// This needs no allowance for drift: the life of a record is measured on the same clock as the age, and the
    /// window of a period allows for different clocks.
    pub fn is_covered_from(self, now: Instant, age: Duration) -> Option<Instant> {
        (age < self.length + now.since(self.called_at)).then(|| now + self.length.saturating_sub(age))
    }
}
