//! Finds the leader of an election. The holder of the lock stores a *proclamation* next to the lock: its
//! term, and a text for observers. The term is the fencing token of the lock.
//!
//! # Why does the leader store its term?
//!
//! Each node remembers the largest fencing token, but observers cannot use it. A node forgets it after an
//! hour, but a leader may lead for months. And a node that lost the key and got it again may have another
//! token. The proclamation contains the random value of the lock, so observers can check on each node that it
//! belongs to the current holder.
//!
//! A client stores a proclamation only after it has learned that it won. So keys of a failed attempt never
//! look like a leader, even if a majority has them.

use std::time::Duration;

use super::quorum::Quorum;
use super::reservation::is_reservation;
use super::round::Round;
use super::wire::{Answer, KeyState, Proclamation, Value};

/// Maximum length of the text, in bytes.
pub const LONGEST_PROCLAMATION: usize = 4_096;

/// Result of a round of [`Follow`](super::wire::Command::Follow).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reading {
    /// Too few answers.
    Open,
    /// There is no leader.
    Nobody,
    /// One client holds the lock on a majority, but no node has shown its proclamation. It may not have
    /// stored one yet, or the nodes may have refused it, for example because they are full.
    WithoutTerm(Value),
    /// One client holds the lock on a majority, and has stored a proclamation.
    Leader {
        value: Value,
        /// The latest proclamation of this holder.
        proclaimed: Proclamation,
        /// The time until fewer than a majority of the nodes have the key, if it is not extended. `None` if
        /// the keys have no expiry.
        ends_in: Option<Duration>,
    },
}

impl Reading {
    /// Evaluates a round. Nodes that cannot vote yet are included, because nothing is granted here.
    pub fn of(round: &Round, quorum: Quorum) -> Reading {
        let answers: Vec<&Answer> = round.answers().flatten().map(|answer| &answer.reply).collect();
        let shown: Vec<_> = answers.iter().filter_map(|answer| shown(answer)).collect();
        let count = |value: &Value| shown.iter().filter(|(seen, _)| seen.value == *value).count();
        let held = shown.iter().map(|(seen, _)| (&seen.value, count(&seen.value))).max_by_key(|held| held.1);
        let most = held.map_or(0, |(_, nodes)| nodes);
        let Some((value, _)) = held.filter(|_| most >= quorum.majority()) else {
            // Silent nodes may also have the most frequent value.
            let answered = answers.iter().filter(|answer| !matches!(answer, Answer::Unknown(_))).count();
            let is_clear = most + quorum.nodes() - answered < quorum.majority();
            return if is_clear { Reading::Nobody } else { Reading::Open };
        };
        let stands: Vec<_> = shown.iter().filter(|(seen, _)| seen.value == *value).collect();
        let said = stands.iter().filter_map(|(_, proclaimed)| *proclaimed);
        let latest = said.filter_map(|said| Some((said.by(value)?.revision, said))).max();
        match latest {
            Some((_, proclaimed)) => {
                let ends_in = last_of_majority(stands.iter().map(|(seen, _)| seen.expires_in), quorum);
                Reading::Leader { value: value.clone(), proclaimed: proclaimed.clone(), ends_in }
            }
            // Another node may have the proclamation.
            None if round.answers().any(|answer| answer.is_none()) => Reading::Open,
            // Other libraries have no terms.
            None if value.holder().is_none() => Reading::Nobody,
            None => Reading::WithoutTerm(value.clone()),
        }
    }
}

/// Returns the time until fewer than a majority of the keys are left.
fn last_of_majority(expiries: impl Iterator<Item = Option<Duration>>, quorum: Quorum) -> Option<Duration> {
    let mut expiries: Vec<Duration> = expiries.map(|left| left.unwrap_or(Duration::MAX)).collect();
    expiries.sort_unstable();
    Some(expiries[expiries.len() - quorum.majority()]).filter(|left| *left < Duration::MAX)
}

fn shown(answer: &Answer) -> Option<(&KeyState, Option<&Proclamation>)> {
    match answer {
        Answer::Followed(sighting, _) if is_reservation(&sighting.value) => None,
        Answer::Followed(sighting, proclaimed) => Some((sighting, proclaimed.as_ref())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq};

    use super::*;
    use crate::protocol::fencing::token::FencingToken;
    use crate::protocol::round::RoundId;
    use crate::protocol::time::Instant;
    use crate::protocol::wire::{LeaseId, NodeAnswer, ProclamationParts, Signature, Unknown};
    use crate::tests::random;

    fn value(letter: char) -> Value {
        Value::new(LeaseId(letter as u128), &Signature::new("host", None))
    }

    /// One word per node. A letter is the value of a key that expires after as many seconds as the node's
    /// position. A digit after it is the revision of the proclamation. `-`: free, `?`: timed out, `.`: no
    /// answer yet. `~` before a word: the node cannot vote yet.
    fn reading(nodes: &str) -> String {
        let words: Vec<&str> = nodes.split(' ').collect();
        let quorum = Quorum::of(words.len());
        let start = Instant::from_nanos(0);
        let mut round = Round::to_all(RoundId(1), quorum, start, Duration::from_millis(200));
        for (node, word) in words.iter().enumerate() {
            let waits = word.starts_with('~');
            let mut letters = word.trim_start_matches('~').chars();
            let answer = match letters.next().expect("a letter") {
                '.' => continue,
                '?' => Answer::Unknown(Unknown::Timeout),
                '-' => Answer::Seen(None),
                letter => {
                    let said = letters.next().and_then(|digit| digit.to_digit(10));
                    let proclaimed = said.map(|revision| {
                        Proclamation::new(&value(letter), FencingToken::new(7), revision.into(), "hello: all")
                    });
                    let expires_in = Some(Duration::from_secs(node as u64 + 1));
                    Answer::Followed(KeyState { value: value(letter), expires_in }, proclaimed)
                }
            };
            let votes_from = if waits { Instant::NEVER } else { start };
            round.receive(node, NodeAnswer::from(answer).counting_from(start, votes_from), start);
        }
        match Reading::of(&round, quorum) {
            Reading::Open => "open".to_owned(),
            Reading::Nobody => "nobody".to_owned(),
            Reading::WithoutTerm(_) => "no term".to_owned(),
            Reading::Leader { value, proclaimed, ends_in } => {
                let said = proclaimed.by(&value).expect("its own");
                let letter = char::from(value.as_bytes()[31]);
                format!("{letter} {} {} {:?}", said.revision, said.term, ends_in.unwrap_or(Duration::MAX))
            }
        }
    }

    #[test]
    fn leader_needs_a_majority_and_a_proclamation() {
        // Each expected text starts with the last hex digit of the holder's letter: 1 for `a`, 2 for `b`.
        for (nodes, expected) in [
            ("a1 a1 .", "1 1 7 1s"),
            ("a1 a1 a1", "1 1 7 2s"),
            ("a a2 a1", "1 2 7 2s"),
            ("a1 a1 b2 b2 b2", "2 2 7 3s"),
            ("a1", "1 1 7 1s"),
            // One of three is not enough.
            ("a1 . .", "open"),
            ("a1 - .", "open"),
            ("a1 - -", "nobody"),
            ("a1 ? ?", "open"),
            ("a1 ? -", "open"),
            ("- ? -", "nobody"),
            ("a1 b1 -", "nobody"),
            ("a1 b1 .", "open"),
            ("- - .", "nobody"),
            ("- . .", "open"),
            ("? ? ?", "open"),
            // The holder has not stored a proclamation: it may not know yet that it has won.
            ("a a .", "open"),
            ("a a a", "no term"),
            ("a a -", "no term"),
            ("a a a1", "1 1 7 2s"),
            // Nodes that cannot vote yet are included.
            ("~a1 ~a1 -", "1 1 7 1s"),
            ("~a ~a ~a", "no term"),
        ] {
            assert_eq!(reading(nodes), expected, "{nodes}");
        }
    }

    #[test]
    fn proclamation_of_a_former_holder_is_ignored() {
        let (ours, theirs) = (value('a'), value('b'));
        let said = Proclamation::new(&theirs, FencingToken::new(3), 0, "");
        assert_eq!(said.by(&ours), None);
        for damaged in [&b""[..], b"1", &said.as_bytes()[..33], b"\xff\xfe"] {
            assert_eq!(Proclamation::from_wire(damaged).by(&theirs), None);
        }
    }

    #[test]
    fn proclamation_can_be_read_back() {
        random::check(256, &(any::<u64>(), any::<u64>(), "(?s).{0,40}"), |(term, revision, text)| {
            let said = Proclamation::new(&value('a'), FencingToken::new(term), revision, &text);
            let read = Proclamation::from_wire(said.as_bytes());
            prop_assert_eq!(
                read.by(&value('a')),
                Some(ProclamationParts { revision, term: FencingToken::new(term), text: &text })
            );
            Ok(())
        });
    }
}
