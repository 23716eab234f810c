//! The readers of a reader-writer lock. **A writer holds the ordinary lock, and all readers together look
//! like one ordinary holder.**
//!
//! | key | content |
//! |---|---|
//! | `NAMESPACE:NAME` | the value of the writer, or [`READERS`], which lives until the latest end of a reader |
//! | `NAMESPACE#readers:NAME` | the value of each reader, and its end on the node's clock |
//! | `NAMESPACE:rwlock:NAME` | the *gate*: an ordinary lock that only decides the order. See `client/kinds/rwlock.rs` |
//!
//! A reader is an ordinary claim with a [shared key](super::wire::Usage::Shared). Only the nodes treat it
//! differently:
//!
//! 1. If the lock key has another value than [`READERS`], the reader changes nothing.
//! 2. A *new* reader is also denied while a writer has the gate, or the lock has a wait list, unless it is
//!    [admitted](super::wire::Usage::Admitted).
//! 3. If the lock key and its [shadow](super::ledger) are missing, all former readers are forgotten: a writer
//!    may have held the lock since then.
//! 4. The end of a reader never moves back.
//! 5. The release of the last reader deletes the lock key, and notifies a waiter. That one stays in the wait
//!    list, so a reader in a tight loop does not overtake it.
//! 6. If the readers were evicted, a [stand-in](STAND_IN) holds the lock until the end of its shadow. Meanwhile,
//!    the renewal or release of any reader counts as found. A writer waits for up to a `ttl`.
//!
//! # Why do a reader and a writer never hold the lock together?
//!
//! Each needs a majority, so they have a node in common. There, the lock key has only one value, and outlives
//! each reader that the node has confirmed. A reader's `ttl` is at most `max_ttl`, so the
//! [wait after a restart](super::voter::restart) covers it. The gate and rule 2 only affect the order.

use std::collections::BTreeMap;

use super::time::Instant;
use super::wire::Value;

/// The value of a lock key that readers hold. All versions show it as the holder `readers`. No attempt has
/// this `LeaseId`.
pub const READERS: &[u8] = b"00000000000000000000000000000000:readers";

/// The reader that stands for all evicted ones.
pub const STAND_IN: &[u8] = b"evicted";

/// The holder in `READERS`.
pub const READERS_AS_HOLDER: &str = "readers";

/// The metadata of a gate that a writer has.
pub const WRITER_AT_GATE: &str = "write";

/// The same for a reader.
pub const READER_AT_GATE: &str = "read";

/// The readers of one lock on one node, and their ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Readers(BTreeMap<Value, Instant>);

impl Readers {
    /// Unlike a key, a reader does not last through the millisecond of its end: see `Precision::Early`.
    pub fn remove_expired(&mut self, now: Instant) {
        self.0.retain(|_, end| now < *end);
    }

    /// Returns whether the reader or the stand-in is here.
    pub fn may_contain(&self, reader: &Value) -> bool {
        self.0.contains_key(reader) || self.0.contains_key(&Value::from_wire(STAND_IN))
    }

    /// Adds a reader, or moves its end forward.
    pub fn keep_until(&mut self, reader: &Value, until: Instant) {
        let end = self.0.entry(reader.clone()).or_insert(until);
        *end = until.max(*end);
    }

    pub fn remove(&mut self, reader: &Value) {
        self.0.remove(reader);
    }

    pub fn latest_end(&self) -> Option<Instant> {
        self.0.values().max().copied()
    }
}

open_to_simulator!("readers.rs");
