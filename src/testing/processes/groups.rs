//! Groups of locks that probably protect the same code, such as `order/17` and `order/18`.
//!
//! The id of a group is a part of replay strings, so the way from a name to its id must not change.

use std::fmt;

use crate::node::backend::Mode;

/// Stands for the part of a name that differs within a group.
const ANY: &str = "*";

/// The length of a short Git hash. Shorter runs of hex digits are often words, such as `facade`.
const MIN_HASH_LENGTH: usize = 7;

#[derive(Clone)]
pub(super) struct Group {
    /// Those of the name, and then the mode, because readers and writers run different code.
    pub(super) words: Vec<String>,
    /// One of its locks, for warnings.
    pub(super) example: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupId(u32);

impl Group {
    pub(super) fn new(key: &[u8], mode: Mode, example: String) -> Self {
        let key = String::from_utf8_lossy(key);
        let mode = match mode {
            Mode::Exclusive => "exclusive",
            Mode::Read => "read",
            Mode::Write => "write",
            Mode::Lead => "lead",
        };
        let words = key.split(['/', ':']).flat_map(words_of).chain([mode]);
        Group { words: words.map(str::to_owned).collect(), example }
    }

    /// The FNV-1a hash of the words. The hashes of `std` and `foldhash` can change with their versions.
    pub(super) fn id(&self) -> GroupId {
        let add = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        GroupId(self.words.join(" ").bytes().fold(0x811c_9dc5, add))
    }

    /// Whether its name has a hash, or the first or last word of a UUID, that happens to have only letters.
    /// Such a lock gets a group of its own, although it protects the same code as those with a digit.
    pub(super) fn has_hash_without_digit(&self) -> bool {
        self.words
            .iter()
            .any(|word| word.len() >= MIN_HASH_LENGTH && word.bytes().all(|byte| byte.is_ascii_hexdigit()))
    }
}

/// Replaces the words with a digit. Also those between them, because a word of a UUID can have only letters.
fn words_of(segment: &str) -> Vec<&str> {
    let mut words: Vec<_> =
        segment.split(|letter: char| letter.is_ascii_punctuation() || letter == ' ').collect();
    let has_digit = |word: &&str| word.bytes().any(|byte| byte.is_ascii_digit());
    if let (Some(first), Some(last)) = (words.iter().position(has_digit), words.iter().rposition(has_digit)) {
        words.splice(first..=last, [ANY]);
    }
    words
}

impl GroupId {
    pub(super) fn parse(value: &str) -> Option<Self> {
        u32::from_str_radix(value, 16).ok().map(GroupId)
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: &str, mode: Mode) -> GroupId {
        Group::new(name.as_bytes(), mode, String::new()).id()
    }

    #[test]
    fn names_that_differ_in_numbers_are_one_group() {
        for (one, other) in [
            ("order/17", "order/18"),
            ("shard-3-billing", "shard-12-billing"),
            ("once:report:2026-01-31", "once:report:2026-02-01"),
            ("user/67e55044-10b1-426f-9247-bb680e5fe0c8", "user/a7e55044-fade-426f-beef-bb680e5fe0c8"),
        ] {
            assert_eq!(id(one, Mode::Exclusive), id(other, Mode::Exclusive), "{one}");
        }
    }

    #[test]
    fn other_words_or_modes_are_other_groups() {
        for (one, other) in [("order-17", "user-17"), ("tenant/1/order/2", "tenant/1/user/2"), ("ä", "ö")] {
            assert_ne!(id(one, Mode::Exclusive), id(other, Mode::Exclusive), "{one}");
        }
        assert_ne!(id("catalog", Mode::Read), id("catalog", Mode::Write));
    }
}
