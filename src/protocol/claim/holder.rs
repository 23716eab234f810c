//! Who holds a lock, according to the answers of the nodes.

use std::time::Duration;

use crate::protocol::quorum::Quorum;
use crate::protocol::round::Round;
use crate::protocol::wire::{Answer, KeyState, Value};

/// Result of a round of [`Inspect`](crate::protocol::wire::Command::Inspect),
/// [`JoinWaitList`](crate::protocol::wire::Command::JoinWaitList),
/// [`Enqueue`](crate::protocol::wire::Command::Enqueue) or
/// [`Remove`](crate::protocol::wire::Command::Remove).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HolderStatus {
    Pending,
    /// One client has its value on a majority, so it holds the lock. Or the value is a reservation.
    Held {
        value: Value,
        /// The time until the lock is free on a majority of the nodes, if it is not extended. `None` if the
        /// keys have no expiry.
        free_in: Option<Duration>,
    },
    /// No client has a majority. Several clients have split the votes, or the nodes are free.
    Split,
    /// Too many nodes did not answer.
    Unknown,
}

impl HolderStatus {
    /// Evaluates a round. The result is `Pending` while missing answers can still change it.
    pub fn of(round: &Round, quorum: Quorum) -> HolderStatus {
        let silent = round.count_missing_votes();
        let seen: Vec<Option<&KeyState>> = round.eligible().filter_map(Answer::sighting).collect();
        let pending = quorum.nodes() - silent - seen.len();
        let (leader, votes) = most_frequent(&seen);
        if let Some(value) = leader.filter(|_| votes >= quorum.majority()) {
            return HolderStatus::Held { value: value.clone(), free_in: free_in(&seen, quorum) };
        }
        if silent > quorum.tolerated_failures() {
            HolderStatus::Unknown
        } else if votes + pending < quorum.majority() && seen.len() >= quorum.majority() {
            HolderStatus::Split
        } else {
            HolderStatus::Pending
        }
    }
}

/// Returns the most frequent value, and the number of nodes that have it.
fn most_frequent<'a>(seen: &[Option<&'a KeyState>]) -> (Option<&'a Value>, usize) {
    let count = |value: &Value| seen.iter().flatten().filter(|other| other.value == *value).count();
    let counted = seen.iter().flatten().map(|sighting| (&sighting.value, count(&sighting.value)));
    match counted.max_by_key(|(_, votes)| *votes) {
        Some((value, votes)) => (Some(value), votes),
        None => (None, 0),
    }
}

fn free_in(seen: &[Option<&KeyState>], quorum: Quorum) -> Option<Duration> {
    let mut waits: Vec<Duration> = seen
        .iter()
        .map(|sighting| sighting.map_or(Some(Duration::ZERO), |key| key.expires_in))
        .map(|wait| wait.unwrap_or(Duration::MAX))
        .collect();
    waits.sort_unstable();
    waits.get(quorum.majority() - 1).copied().filter(|wait| *wait < Duration::MAX)
}

#[cfg(test)]
mod tests {
    use std::mem::discriminant;

    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::{Just, Strategy, any, prop_assert, prop_assert_eq, prop_oneof};

    use super::*;
    use crate::protocol::round::RoundId;
    use crate::protocol::time::Instant;
    use crate::protocol::wire::Unknown;
    use crate::tests::random;

    /// Evaluates the answers of the nodes, one character for each. A letter is the value of a key that
    /// expires after as many seconds as the node's position. `-`: free, `?`: timed out, `.`: no answer yet.
    fn status(nodes: &str) -> String {
        let quorum = Quorum::of(nodes.len());
        let start = Instant::from_nanos(0);
        let mut round = Round::to_all(RoundId(1), quorum, start, Duration::from_millis(200));
        for (node, letter) in nodes.chars().enumerate() {
            let answer = match letter {
                '.' => continue,
                '?' => Answer::Unknown(Unknown::Timeout),
                '-' => Answer::Seen(None),
                letter => Answer::Seen(Some(KeyState {
                    value: Value::from_wire(letter.to_string().as_bytes()),
                    expires_in: (letter != 'z').then(|| Duration::from_secs(node as u64 + 1)),
                })),
            };
            round.receive(node, answer, start);
        }
        match HolderStatus::of(&round, quorum) {
            HolderStatus::Pending => "pending".to_owned(),
            HolderStatus::Split => "split".to_owned(),
            HolderStatus::Unknown => "unknown".to_owned(),
            HolderStatus::Held { value, free_in } => format!("{value:?} {free_in:?}"),
        }
    }

    #[test]
    fn holder_is_known_when_missing_answers_cannot_change_it() {
        for (nodes, expected) in [
            ("a", "\"a\" Some(1s)"),
            ("-", "split"),
            ("?", "unknown"),
            (".", "pending"),
            ("aa.", "\"a\" Some(2s)"),
            ("a-.", "pending"),
            ("ab.", "pending"),
            ("ab-", "split"),
            ("abc", "split"),
            ("a?.", "pending"),
            ("-?.", "pending"), // split or unknown, depending on the last node
            ("a?-", "split"),
            ("a??", "unknown"),
            ("---", "split"),
            ("--.", "split"),
            ("ab.aa", "\"a\" Some(4s)"),
            ("aaa-?", "\"a\" Some(2s)"), // three nodes are free after 2 s: the free one and the first two
            ("zzz", "\"z\" None"),       // keys without an expiry
            ("aab-", "split"),           // with an even number of nodes, half of them are not enough
        ] {
            assert_eq!(status(nodes), expected, "{nodes}");
        }
    }

    fn any_answer() -> impl Strategy<Value = Answer> {
        let sighting = (0..3u8, option::weighted(0.8, 0..5u64)).prop_map(|(value, seconds)| KeyState {
            value: Value::from_wire(&[value]),
            expires_in: seconds.map(Duration::from_secs),
        });
        let seen = (option::weighted(0.7, sighting), any::<bool>())
            .prop_map(|(seen, gone)| if gone { Answer::Removed(seen) } else { Answer::Seen(seen) });
        prop_oneof![3 => seen, 1 => Just(Answer::Unknown(Unknown::Timeout))]
    }

    #[test]
    fn early_result_is_not_changed_by_later_answers() {
        random::check(4096, &vec(any_answer(), 1..8), |answers| {
            let quorum = Quorum::of(answers.len());
            let start = Instant::from_nanos(0);
            let mut round = Round::to_all(RoundId(1), quorum, start, Duration::from_millis(200));
            let mut statuses = vec![HolderStatus::of(&round, quorum)];
            for (node, answer) in answers.into_iter().enumerate() {
                round.receive(node, answer, start);
                statuses.push(HolderStatus::of(&round, quorum));
            }
            let by_all = statuses.last().expect("one for the start");
            prop_assert!(*by_all != HolderStatus::Pending);
            for early in statuses.iter().filter(|status| **status != HolderStatus::Pending) {
                prop_assert_eq!(discriminant(early), discriminant(by_all), "{:?}", &statuses);
                if let (
                    HolderStatus::Held { value, free_in },
                    HolderStatus::Held { value: last, free_in: sooner },
                ) = (early, by_all)
                {
                    prop_assert_eq!(value, last);
                    // A later answer can come from a node that is free earlier.
                    let wait = |free_in: &Option<Duration>| free_in.unwrap_or(Duration::MAX);
                    prop_assert!(wait(sooner) <= wait(free_in), "{:?}", statuses);
                }
            }
            Ok(())
        });
    }
}
