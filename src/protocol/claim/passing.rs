//! When a holder passes its lease to the next caller of its client.
//!
//! A hand-off deletes the keys and sets them again, so a busy lock is idle for a round trip after each hold.
//! But the nodes cannot tell the callers of one client apart, so the next caller can go on with a copy of the
//! claim: the same value, and the same end of the validity.
//!
//! It is not enough to skip the release. After an operator has deleted the keys, a series of short holds
//! would overlap those of another client, and no holder would learn of it. So the former holder sends a
//! [`Confirm`](crate::protocol::wire::Command::Confirm), and awaits the answers as those to a release. They
//! also show whether other clients wait, so [`Turns`] ends a series of passes like one of hand-offs.
//!
//! Only a young lease is passed, so that each holder begins with about the validity of a new lock, and needs
//! nothing that a renewal or a repair has learned. The former holder and the next one never hold at once:
//! the client ends the first hold before the next caller receives the copy.

use std::time::Duration;

use super::attempt::LockKind;
use super::{Claim, ClaimState, Progress};
use crate::protocol::settings::{LockConfig, Renewal};
use crate::protocol::time::Instant;
use crate::protocol::turns::Turns;
use crate::protocol::wire::Signature;

/// With a paused clock, a lease would never grow old.
const MAX_PASSES: u32 = 64;

/// A series ends with a round trip in which the lock is idle. So that costs about a tenth of the time.
const YOUNG_FOR_ROUND_TRIPS: u32 = 10;

const MIN_YOUTH: Duration = Duration::from_millis(5);

const MAX_YOUTH: Duration = Duration::from_millis(50);

impl Claim {
    /// Decides whether a holder that has finished its work passes its lease to the first local waiter, which
    /// wants a plain mutex with this `signature` and `config`. If so, counts the hand-off in `turns`, and
    /// returns the claim of that waiter. This claim must then get
    /// [`Event::Pass`](crate::protocol::event::Event::Pass) before any other event.
    pub fn pass_to(
        &self,
        signature: &Signature,
        config: &LockConfig,
        turns: &mut Turns,
        now: Instant,
    ) -> Option<Claim> {
        let Progress { kind: LockKind::Plain, state: ClaimState::Held(held), retry, rounds } = &self.progress
        else {
            return None;
        };
        let is_same_mutex = !self.key.is_shared() && self.signature == *signature && *self.config == *config;
        // These settings promise each holder a time that counts from its own acquisition.
        let has_no_times = config.renewal != Renewal::Never
            && config.hold_at_least.is_zero()
            && config.hold_at_most == Duration::MAX;
        let is_young = held.is_as_won(config, now)
            && now.since(held.won_at()) < youth(self.round_trip(), config.usable_time())
            && held.passes() < MAX_PASSES;
        (is_same_mutex && has_no_times && is_young && turns.count_pass(now)).then(|| {
            let state = ClaimState::Held(held.passed_on());
            let progress = Progress { kind: LockKind::Plain, state, retry: retry.clone(), rounds: *rounds };
            Claim {
                key: self.key.clone(),
                signature: signature.clone(),
                config: self.config.clone(),
                progress,
            }
        })
    }
}

/// Returns for how long after its win a lease can be passed on. With round trips of 2 ms, that is 20 ms. But
/// a holder lacks at most a hundredth of the `usable` time, so if that is 1 s, it is 10 ms.
fn youth(round_trip: Duration, usable: Duration) -> Duration {
    round_trip.saturating_mul(YOUNG_FOR_ROUND_TRIPS).clamp(MIN_YOUTH, MAX_YOUTH).min(usable / 100)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::protocol::claim::retry::AcquireDeadline;
    use crate::protocol::event::{Event, RandomNumbers};
    use crate::protocol::round::RoundId;
    use crate::protocol::settings::LockOptions;
    use crate::protocol::wire::{Answer, Key, LeaseId};

    /// The next holder would begin with much less time than a new lock has.
    #[test]
    fn lease_that_was_won_when_its_renewal_was_due_is_not_passed() {
        let options = LockOptions { node_timeout: Some(Duration::from_secs(5)), ..LockOptions::default() };
        let config = Arc::new(options.check(&["n1".into()].into()).expect("valid settings"));
        let (signature, start) = (Signature::new("w", None), Instant::from_nanos(0));
        for (seconds, is_passed) in [(1, true), (4, false)] {
            let mut claim =
                Claim::new(Key::of_lock("", b"k"), signature.clone(), config.clone(), AcquireDeadline::Once);
            let granted = Event::Answer { round: RoundId(0), node: 0, answer: Answer::Granted.into() };
            let now = start + Duration::from_secs(seconds);
            for (time, event) in [(start, Event::Tick), (now, granted)] {
                claim.handle(
                    time,
                    event,
                    &mut || RandomNumbers { lease_id: LeaseId(1), jitter: 0 },
                    &mut Vec::new(),
                );
            }
            assert!(claim.valid_until().is_some());
            assert_eq!(claim.pass_to(&signature, &config, &mut Turns::new(now), now).is_some(), is_passed);
        }
    }
}
