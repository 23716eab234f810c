//! The values of lock keys, and what a leader stores next to its lock. They are part of the data format.

use std::fmt;
use std::sync::Arc;

use crate::protocol::fencing::token::FencingToken;
use crate::protocol::text::quoted;

/// Random value of one attempt: a version 4 UUID, or any 128 bits in a simulation or a stored value.
///
/// Each attempt needs a new one. Otherwise, a late roll-back of the first attempt would delete the key of the
/// second.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub u128);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Maximum length of holder and metadata together, in bytes.
pub const LONGEST_SIGNATURE: usize = 512;

/// A node returns at most this many bytes of a value. Other programs may store values of many megabytes.
const LONGEST_SHOWN: usize = 1_024;

// Values of this library are shorter, so nodes always return them completely: 32 digits, two colons, holder
// and metadata.
const _: () = assert!(34 + LONGEST_SIGNATURE < LONGEST_SHOWN);

/// Value of a lock key: `{32 hex digits of the LeaseId}:{holder}[:{metadata}]`.
///
/// Nodes compare the whole value. The text after the digits is only shown to people.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(Arc<[u8]>);

impl Value {
    pub fn new(lease_id: LeaseId, signature: &Signature) -> Self {
        let mut bytes: Arc<[u8]> = Arc::from(&*signature.0);
        let digits = Arc::get_mut(&mut bytes).expect("nobody else has it yet").first_chunk_mut();
        *digits.expect("a signature has room for them") = hex_digits(lease_id);
        Value(bytes)
    }

    /// Creates a value that was read from a node. It can be from another program.
    pub fn from_wire(bytes: &[u8]) -> Self {
        Value(bytes.into())
    }

    /// Returns the part that a node sends to clients that ask for the value.
    pub fn shown(&self) -> Self {
        self.0.get(..LONGEST_SHOWN).map_or_else(|| self.clone(), Value::from_wire)
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the name of the holder. `None` if the value is not from this library.
    pub fn holder(&self) -> Option<&str> {
        self.text().map(|text| text.split_once(':').map_or(text, |(holder, _)| holder))
    }

    /// Returns the metadata that the holder has set.
    pub fn metadata(&self) -> Option<&str> {
        self.text().and_then(|text| text.split_once(':')).map(|(_, metadata)| metadata)
    }

    fn text(&self) -> Option<&str> {
        let (digits, rest) = self.0.split_at_checked(32)?;
        let ours = digits.iter().all(u8::is_ascii_hexdigit) && rest.first() == Some(&b':');
        ours.then(|| std::str::from_utf8(&rest[1..]).ok()).flatten()
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(&self.0))
    }
}

fn hex_digits(lease_id: LeaseId) -> [u8; 32] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    std::array::from_fn(|place| DIGITS[(lease_id.0 >> (124 - 4 * place)) as usize & 0xf])
}

/// The part of a value that is the same for all attempts: `:{holder}[:{metadata}]`. The bytes start with
/// space for the digits of the [`LeaseId`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Signature(Arc<[u8]>);

impl Signature {
    pub fn new(holder: &str, metadata: Option<&str>) -> Self {
        let text = match metadata {
            Some(metadata) => format!("{:032}:{holder}:{metadata}", 0),
            None => format!("{:032}:{holder}", 0),
        };
        Signature(text.into_bytes().into())
    }
}

/// What a leader stores next to its lock: `{32 hex digits of the LeaseId}::{term}:{revision}:{text}`.
///
/// Another client may use the same key for a lock. The value of a lock is different, because the name of its
/// holder follows the first colon, and is never empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Proclamation(Arc<[u8]>);

impl Proclamation {
    /// Creates the proclamation of the holder with this value. Each later proclamation of this holder needs a
    /// larger `revision`.
    pub fn new(value: &Value, term: FencingToken, revision: u64, text: &str) -> Self {
        let said = format!("::{term}:{revision}:{text}");
        Proclamation([lease_id(value), said.as_bytes()].concat().into())
    }

    /// Creates a proclamation that was read from a node. Any client may have written it.
    pub fn from_wire(bytes: &[u8]) -> Self {
        Proclamation(bytes.into())
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the content if the proclamation belongs to the holder with this value.
    pub fn by(&self, value: &Value) -> Option<ProclamationParts<'_>> {
        let said = self.0.strip_prefix(lease_id(value))?.strip_prefix(b"::")?;
        let mut parts = std::str::from_utf8(said).ok()?.splitn(3, ':');
        let (term, revision, text) = (parts.next()?, parts.next()?, parts.next()?);
        Some(ProclamationParts {
            revision: revision.parse().ok()?,
            term: FencingToken::new(term.parse().ok()?),
            text,
        })
    }
}

impl fmt::Debug for Proclamation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(&self.0))
    }
}

fn lease_id(value: &Value) -> &[u8] {
    let bytes = value.as_bytes();
    &bytes[..bytes.len().min(32)]
}

/// Content of a proclamation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProclamationParts<'a> {
    /// Increases with each proclamation of the same holder.
    pub revision: u64,
    /// Fencing token of the lock.
    pub term: FencingToken,
    pub text: &'a str,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, prop_oneof};
    use proptest::{collection, option};

    use super::*;
    use crate::tests::random;

    const ID: LeaseId = LeaseId(0x0123_4567_89ab_cdef_0011_2233_4455_6677);

    #[test]
    fn value_contains_lease_id_holder_and_metadata() {
        let plain = Value::new(ID, &Signature::new("worker-7", None));
        assert_eq!(plain.as_bytes(), b"0123456789abcdef0011223344556677:worker-7");
        assert_eq!((plain.holder(), plain.metadata()), (Some("worker-7"), None));

        let with = Value::new(ID, &Signature::new("worker-7", Some("pid 12: nightly")));
        assert_eq!((with.holder(), with.metadata()), (Some("worker-7"), Some("pid 12: nightly")));
        assert_eq!(format!("{ID}"), "0123456789abcdef0011223344556677");
    }

    #[test]
    fn value_of_another_library_has_no_holder() {
        for foreign in [
            &b""[..],
            b"1",
            b"0123456789abcdef0011223344556677",
            b"0123456789abcdef0011223344556677worker",
            b"not-hex-not-hex-not-hex-not-hex-:worker",
            b"0123456789abcdef0011223344556677:\xff\xfe",
        ] {
            assert_eq!(Value::from_wire(foreign).holder(), None, "{foreign:?}");
        }
    }

    /// Random parts of a value. The settings allow no colon in the holder.
    fn of_ours() -> impl Strategy<Value = (u128, String, Option<String>)> {
        (any::<u128>(), "[^:]{0,20}", option::of("(?s).{0,20}"))
    }

    #[test]
    fn value_can_be_read_back() {
        random::check(256, &of_ours(), |(id, holder, metadata)| {
            let value = Value::new(LeaseId(id), &Signature::new(&holder, metadata.as_deref()));
            let read = Value::from_wire(value.as_bytes());
            prop_assert_eq!(&read, &value);
            prop_assert_eq!((read.holder(), read.metadata()), (Some(&*holder), metadata.as_deref()));
            prop_assert!(value.as_bytes().starts_with(LeaseId(id).to_string().as_bytes()));
            Ok(())
        });
    }

    /// Random bytes, and values of this library with a random change.
    fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
        let ours = of_ours().prop_map(|(id, holder, metadata)| {
            Value::new(LeaseId(id), &Signature::new(&holder, metadata.as_deref())).as_bytes().to_vec()
        });
        let damage = (any::<proptest::sample::Index>(), 0..3usize, collection::vec(any::<u8>(), 0..3));
        let damaged = (ours, damage).prop_map(|(mut bytes, (place, less, more))| {
            let start = place.index(bytes.len());
            bytes.splice(start..(start + less).min(bytes.len()), more);
            bytes
        });
        prop_oneof![collection::vec(any::<u8>(), 0..80), damaged]
    }

    #[test]
    fn value_in_another_format_is_not_ours() {
        random::check(1024, &any_bytes(), |bytes| {
            let value = Value::from_wire(&bytes);
            prop_assert_eq!(value.as_bytes(), &*bytes);
            let (id, rest) = bytes.split_at(bytes.len().min(32));
            let has_our_form = id.len() == 32
                && id.iter().all(u8::is_ascii_hexdigit)
                && rest.starts_with(b":")
                && std::str::from_utf8(rest).is_ok();
            prop_assert_eq!(value.holder().is_some(), has_our_form);
            // The text is complete and unchanged.
            let signature = value.holder().map(|holder| Signature::new(holder, value.metadata()));
            prop_assert!(signature.is_none_or(|signature| signature.0[32..] == *rest));
            prop_assert!(value.holder().is_none_or(|holder| !holder.contains(':')));
            prop_assert!(value.holder().is_some() || value.metadata().is_none());
            Ok(())
        });
    }
}
