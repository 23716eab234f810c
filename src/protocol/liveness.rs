//! Whether the holder of a lock is alive, judged only by its keys.
//!
//! The keys of a dead holder look like those of a live one, until they expire. Only a live holder moves their
//! expiry, or deletes them before it. In doubt, the holder does not count as alive: a job would be skipped
//! although nobody runs it.
//!
//! Each comparison of expiries allows for the round trip and for drift. A call in doubt tries the lock again,
//! because the record still prevents a second success.

use std::time::Duration;

use super::claim::holder::HolderStatus;
use super::quorum::Quorum;
use super::reservation::is_reservation;
use super::round::Round;
use super::time::{Drift, Instant, Ttl};
use super::wire::{Answer, KeyState, NodeIndex};

/// A node rounds each of the two expiries that are compared to milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

/// What has become of the keys of the first inspection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Liveness {
    /// Their holder has renewed or released them.
    Alive,
    /// They are unchanged, and will expire.
    Undecided,
    /// They are no longer in the way, and nothing has shown a live holder.
    Gone,
    /// They have no expiry, so no holder will renew them.
    Persistent,
}

/// The answers to an inspection of a [witnessed](super::wire::Usage::Witnessed) key. Each node has read it
/// between the begin of the round and `ended_at`.
#[derive(Clone, Debug)]
pub struct KeySample {
    pub round: Round,
    pub ended_at: Instant,
}

impl KeySample {
    /// Compares this sample with the first one, which can be the same.
    pub fn liveness_since(&self, first: &KeySample, quorum: Quorum, drift: Drift) -> Liveness {
        // A client without a majority deletes its keys in a roll-back, and runs nothing.
        let holder = match HolderStatus::of(&first.round, quorum) {
            HolderStatus::Held { value, .. } => Some(value),
            _ => None,
        };
        let (mut cleared, mut released, mut expiring, mut persistent) = (0, 0, 0, 0);
        for node in 0..quorum.nodes() {
            let Some(present) = self.key_on(node) else { continue };
            let Some(former) = first.key_on(node).flatten() else {
                cleared += 1;
                continue;
            };
            let had_left = former.expires_in.unwrap_or_default();
            let error = drift.allowance(Ttl::from_duration(had_left)) + ROUNDING;
            match present.filter(|key| key.value == former.value).map(|key| key.expires_in) {
                Some(Some(left)) if self.round.asked_at() + left > first.ended_at + had_left + error => {
                    return Liveness::Alive;
                }
                Some(Some(_)) => expiring += 1,
                Some(None) => persistent += 1,
                None => {
                    let is_early = self.ended_at + error < first.round.asked_at() + had_left;
                    released += usize::from(is_early && holder.as_ref() == Some(&former.value));
                    cleared += 1;
                }
            }
        }
        if released >= quorum.majority() {
            Liveness::Alive
        } else if cleared >= quorum.majority() || expiring + persistent == 0 {
            Liveness::Gone
        } else if expiring > 0 {
            Liveness::Undecided
        } else {
            Liveness::Persistent
        }
    }

    /// Returns `None` if the node has not answered, or cannot vote: it may have lost the key.
    fn key_on(&self, node: NodeIndex) -> Option<Option<&KeyState>> {
        match self.round.answer(node)?.eligible()? {
            // A waiter that has a reservation may be dead, and runs nothing yet.
            Answer::Seen(key) => Some(key.as_ref().filter(|key| !is_reservation(&key.value))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::round::RoundId;
    use crate::protocol::wire::{NodeAnswer, Value};

    /// A round of 50 ms, with a word for each node. `a900`: the key has the value `a`, and 900 ms left. `a`:
    /// it has no expiry. `-`: no key. `r`: no key after a restart. `?`: no answer.
    fn sample(asked_at_ms: u64, nodes: &str) -> KeySample {
        let asked_at = Instant::from_nanos(asked_at_ms * 1_000_000);
        let ended_at = asked_at + Duration::from_millis(50);
        let mut round = Round::to_all(RoundId(0), Quorum::of(3), asked_at, Duration::from_millis(200));
        for (node, word) in nodes.split(' ').enumerate() {
            let answer = match word.split_at(1) {
                ("?", _) => continue,
                ("-", _) => Answer::Seen(None).into(),
                ("r", _) => NodeAnswer::from(Answer::Seen(None)).counting_from(asked_at, Instant::NEVER),
                (value, left) => {
                    let expires_in = left.parse().ok().map(Duration::from_millis);
                    let value = Value::from_wire(value.as_bytes());
                    Answer::Seen(Some(KeyState { value, expires_in })).into()
                }
            };
            round.receive(node, answer, ended_at);
        }
        KeySample { round, ended_at }
    }

    #[test]
    fn only_a_renewal_or_an_early_release_shows_a_live_holder() {
        use Liveness::{Alive, Gone, Persistent, Undecided};
        for (case, first, after_ms, second, expected) in [
            ("unchanged", "a900 a900 a900", 500, "a400 a400 a400", Undecided),
            ("renewed", "a900 a900 a900", 500, "a400 a800 a400", Alive),
            ("renewed without a visible majority", "a900 ? -", 500, "a800 ? -", Alive),
            ("the first read was late", "a900 a900 a900", 500, "a450 a450 a450", Undecided),
            ("the nodes' clocks are slow", "a900 a900 a900", 500, "a459 a459 a459", Undecided),
            ("released", "a900 a900 a900", 500, "- - a400", Alive),
            ("released to the next holder", "a900 a900 ?", 500, "b900 b900 ?", Alive),
            ("deleted on one node", "a900 a900 a900", 500, "- a400 a400", Undecided),
            ("lost in a restart", "a900 a900 a900", 500, "r r r", Gone),
            ("rolled back", "a900 b900 c900", 500, "- - -", Gone),
            ("expired", "a900 a900 a2000", 1_000, "- - a1000", Gone),
            ("expired during the round", "a900 a900 a900", 870, "- - -", Gone),
            ("expired by fast clocks", "a900 a900 a900", 842, "- - -", Gone),
            ("expired, and taken", "a900 a900 a900", 1_000, "b900 b900 b900", Gone),
            ("no expiry", "a a -", 500, "a a -", Persistent),
        ] {
            let liveness =
                sample(after_ms, second).liveness_since(&sample(0, first), Quorum::of(3), Drift::DEFAULT);
            assert_eq!(liveness, expected, "{case}");
        }
    }
}
