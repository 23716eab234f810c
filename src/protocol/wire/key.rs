//! The names of keys. They are part of the data format: all versions must agree on them.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::ledger::RecordWindow;
use crate::protocol::text::quoted;

/// Separates the namespace and the resource in the name of a wait list.
const LIST_MARK: &[u8] = b"#wait:";

/// The same for the times at which its waiters have last polled.
const POLLS_MARK: &[u8] = b"#polls:";

/// The same for the largest fencing token.
const FENCE_MARK: &[u8] = b"#fence:";

/// The same for the proclamation of a leader.
const LEADER_MARK: &[u8] = b"#leader:";

/// The same for the readers of a lock.
const READERS_MARK: &[u8] = b"#readers:";

/// Precedes the resource in the name of a gate.
const GATE: &[u8] = b"rwlock:";

/// The same for the record of a job that is done.
const DONE_MARK: &[u8] = b"#done:";

/// Follows the namespace in the name of its [marker](crate::protocol::fencing::marker).
const MARKER: &[u8] = b"#node";

/// The same for its [ledger](crate::protocol::ledger).
const LEDGER: &[u8] = b"#held";

/// Name of a Redis key. It can contain any bytes.
#[derive(Clone)]
pub struct Key(Arc<Name>);

struct Name {
    bytes: Box<[u8]>,
    /// Length of the namespace in bytes.
    namespace: usize,
    usage: Usage,
}

/// How a client uses a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    Exclusive,
    /// By a waiter, so that its attempt keeps the [order](crate::protocol::reservation). It tells its place again,
    /// because a release may have removed it from the wait list.
    InTurn(Place),
    /// As one of its [readers](crate::protocol::readers).
    Shared,
    /// As a reader whose turn it is. It goes before writers that wait.
    Admitted,
    /// As the record of a job, for a read. A call of the job `adopts` a record without a shadow: it writes one.
    Record {
        window: RecordWindow,
        adopts: bool,
    },
    /// As the lock of another client, whose release must not be confused with a flush or an eviction.
    Witnessed,
    /// As the record of a job, for a write. It is not tracked either.
    WrittenRecord,
    /// The same for a job that has run. A server sets it even if it is out of memory.
    ForcedRecord,
    /// Nobody waits for a change of the key, so the server need not track it. It would remember the name
    /// until the key changes, which a missing one may never do.
    Untracked,
}

/// Where a waiter belongs in a wait list, and which [reservation](crate::protocol::reservation) it asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Place {
    /// Without a `ticket`, the node subtracts this from its own time.
    pub waited: Duration,
    /// When the client began to wait, in microseconds on the clock that all clients use.
    pub ticket: Option<u64>,
    /// For how long the key is reserved.
    pub window: Duration,
}

impl Key {
    /// Returns the lock key of a resource: `{namespace}:{resource}`. With an empty namespace, it is only the
    /// resource.
    pub fn of_lock(namespace: &str, resource: &[u8]) -> Self {
        if namespace.is_empty() {
            return Key::from_wire(resource);
        }
        Key::named([namespace.as_bytes(), b":", resource].concat().into(), namespace.len())
    }

    /// Returns the key of the record that a job is done: `{namespace}#done:{job}`.
    pub fn of_record(namespace: &str, job: &[u8]) -> Self {
        Key::named([namespace.as_bytes(), DONE_MARK, job].concat().into(), namespace.len())
    }

    /// Creates a lock key that was read from a node. Its namespace is unknown.
    pub fn from_wire(bytes: &[u8]) -> Self {
        Key::named(bytes.into(), 0)
    }

    fn named(bytes: Box<[u8]>, namespace: usize) -> Self {
        Key(Arc::new(Name { bytes, namespace, usage: Usage::Exclusive }))
    }

    /// Returns the same lock key for another usage. Both keys are equal, so their commands keep their order.
    #[must_use]
    pub fn with(&self, usage: Usage) -> Self {
        Key(Arc::new(Name { bytes: self.0.bytes.clone(), usage, ..*self.0 }))
    }

    pub fn is_shared(&self) -> bool {
        matches!(self.0.usage, Usage::Shared | Usage::Admitted)
    }

    /// Returns whether a command that renews or follows this key asks the server to report its next change.
    /// Each reader changes a shared key.
    pub fn is_tracked(&self) -> bool {
        self.0.usage == Usage::Exclusive
    }

    /// See [`Usage::Record`].
    pub fn record_window(&self) -> Option<RecordWindow> {
        match self.0.usage {
            Usage::Record { window, .. } => Some(window),
            _ => None,
        }
    }

    /// See [`Usage::Record`].
    pub fn adopts(&self) -> bool {
        matches!(self.0.usage, Usage::Record { adopts: true, .. })
    }

    pub fn is_witnessed(&self) -> bool {
        self.0.usage == Usage::Witnessed
    }

    pub fn is_written_record(&self) -> bool {
        matches!(self.0.usage, Usage::WrittenRecord | Usage::ForcedRecord)
    }

    pub fn is_forced(&self) -> bool {
        self.0.usage == Usage::ForcedRecord
    }

    pub fn is_in_turn(&self) -> bool {
        self.place().is_some()
    }

    /// See [`Usage::InTurn`].
    pub fn place(&self) -> Option<Place> {
        match self.0.usage {
            Usage::InTurn(place) => Some(place),
            _ => None,
        }
    }

    pub fn is_admitted(&self) -> bool {
        self.0.usage == Usage::Admitted
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0.bytes
    }

    pub fn namespace(&self) -> &[u8] {
        &self.0.bytes[..self.0.namespace]
    }

    /// Returns the name of the wait list, in parts: `{namespace}#wait:{resource}`.
    pub fn wait_list(&self) -> [&[u8]; 3] {
        [self.namespace(), LIST_MARK, self.resource()]
    }

    /// Returns the name of the key with the waiters' last polls, in parts: `{namespace}#polls:{resource}`.
    pub fn last_polls(&self) -> [&[u8]; 3] {
        [self.namespace(), POLLS_MARK, self.resource()]
    }

    /// Returns the name of the key with the largest fencing token, in parts: `{namespace}#fence:{resource}`.
    pub fn fence_counter(&self) -> [&[u8]; 3] {
        [self.namespace(), FENCE_MARK, self.resource()]
    }

    /// Returns the name of the key with the proclamation, in parts: `{namespace}#leader:{resource}`.
    pub fn proclamation_key(&self) -> [&[u8]; 3] {
        [self.namespace(), LEADER_MARK, self.resource()]
    }

    /// Returns the name of the key with the readers, in parts: `{namespace}#readers:{resource}`.
    pub fn readers(&self) -> [&[u8]; 3] {
        [self.namespace(), READERS_MARK, self.resource()]
    }

    /// Returns the lock that orders the readers and writers of this one: `{namespace}:rwlock:{resource}`.
    pub fn gate(&self) -> Self {
        let (start, resource) = self.0.bytes.split_at(self.0.bytes.len() - self.resource().len());
        Key::named([start, GATE, resource].concat().into(), self.0.namespace)
    }

    /// Returns whether a lock with this name has the key of a [gate](Key::gate).
    pub fn is_gate_name(resource: &[u8]) -> bool {
        resource.strip_prefix(GATE).is_some_and(|lock| !lock.is_empty())
    }

    /// Returns the name of the marker, in parts: `{namespace}#node`.
    pub fn marker(&self) -> [&[u8]; 2] {
        Key::marker_of(self.namespace())
    }

    pub fn marker_of(namespace: &[u8]) -> [&[u8]; 2] {
        [namespace, MARKER]
    }

    /// Returns the name of the ledger, in parts: `{namespace}#held`.
    pub fn ledger(&self) -> [&[u8]; 2] {
        Key::ledger_of(self.namespace())
    }

    pub fn ledger_of(namespace: &[u8]) -> [&[u8]; 2] {
        [namespace, LEDGER]
    }

    /// Returns the key with a hash tag. The tag becomes a part of the namespace.
    pub fn tagged(&self, tag: &HashTag) -> Self {
        let tag = tag.0.as_bytes();
        // With an empty namespace, the name of the lock follows the tag.
        let separator: &[u8] = if self.0.namespace == 0 { b":" } else { b"" };
        let bytes = [tag, separator, self.as_bytes()].concat().into();
        Key(Arc::new(Name { bytes, namespace: tag.len() + self.0.namespace, usage: self.0.usage }))
    }

    fn resource(&self) -> &[u8] {
        let behind = if self.0.namespace == 0 { 0 } else { self.0.namespace + 1 };
        &self.0.bytes[behind..]
    }

    /// Returns the lock key that belongs to a wait list. This is unique, because a namespace cannot contain
    /// `#`.
    pub fn of_wait_list(list: &[u8]) -> Option<Self> {
        let (namespace, rest) = list.split_at(list.iter().position(|byte| *byte == b'#')?);
        let resource = rest.strip_prefix(LIST_MARK)?;
        Some(Key::of_lock(std::str::from_utf8(namespace).ok()?, resource))
    }
}

/// The beginning of all keys of a node in a Redis Cluster, for example `{redlock}`. Keys with the same tag
/// are on the same server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashTag(Arc<str>);

impl HashTag {
    /// Creates a tag from the text in its braces.
    pub fn new(text: &str) -> Self {
        HashTag(format!("{{{text}}}").into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the hash slot of all keys with this tag: the CRC-16 of the text in the braces, modulo 16384.
    pub fn slot(&self) -> u16 {
        let text = self.0.trim_start_matches('{').trim_end_matches('}');
        let crc = text.bytes().fold(0_u16, |crc, byte| {
            (0..8).fold(crc ^ (u16::from(byte) << 8), |crc, _| {
                if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 }
            })
        });
        crc % 16_384
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.bytes == other.0.bytes
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.bytes.cmp(&other.0.bytes)
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.0.bytes.hash(hasher);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(&self.0.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tagged_key_belongs_to_the_same_lock() {
        let tag = HashTag::new("redlock");
        for (namespace, lock, list, marker) in [
            ("billing", "{redlock}billing:a", "{redlock}billing#wait:a", "{redlock}billing#node"),
            ("", "{redlock}:a", "{redlock}#wait:a", "{redlock}#node"),
        ] {
            let key = Key::of_lock(namespace, b"a").tagged(&tag);
            assert_eq!(key.as_bytes(), lock.as_bytes());
            assert_eq!(key.wait_list().concat(), list.as_bytes());
            assert_eq!(key.marker().concat(), marker.as_bytes());
            let shared = Key::of_lock(namespace, b"a").with(Usage::Shared).tagged(&tag);
            assert!(shared.is_shared() && shared == key && !shared.gate().is_shared());
            assert!(!shared.is_admitted() && key.with(Usage::Admitted).tagged(&tag).is_admitted());
            assert_eq!(shared.gate(), Key::of_lock(namespace, b"rwlock:a").tagged(&tag));
            let without_tag = &key.wait_list().concat()[tag.as_str().len()..];
            assert_eq!(Key::of_wait_list(without_tag), Some(Key::of_lock(namespace, b"a")));
        }
        let records = ["billing", ""].map(|namespace| Key::of_record(namespace, b"a").tagged(&tag));
        assert_eq!(
            records.map(|key| key.as_bytes().to_vec()),
            [&b"{redlock}billing#done:a"[..], b"{redlock}:#done:a"]
        );
    }

    #[test]
    fn hash_slot_is_that_of_redis() {
        for (tag, slot) in [
            ("redlock", 2639),
            ("redlock1", 252),
            ("redlock2", 12_447),
            ("redlock3", 8382),
            ("123456789", 12_739),
        ] {
            assert_eq!(HashTag::new(tag).slot(), slot, "{tag}");
        }
    }

    #[test]
    fn empty_namespace_adds_no_prefix() {
        assert_eq!(Key::of_lock("redlock", b"a").as_bytes(), b"redlock:a");
        assert_eq!(Key::of_lock("", b"a").as_bytes(), b"a");
    }
}
