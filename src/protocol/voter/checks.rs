//! The checks of the [witness](super::witness) on one connection. A vote is held until a check behind it has
//! arrived. Replies keep their order, so a check follows all answers that are held when it arrives.
//!
//! | check | asked |
//! |---|---|
//! | quick | behind each batch of votes |
//! | look | instead, if the last look is getting old, or a check has failed. Also every [`LOOK_EVERY`] |
//! | replacement, with a look | after a look that has found no intact witness |

use std::collections::VecDeque;
use std::time::Duration;

use super::messages::{Check, CheckReply, Output};
use super::witness::{LOOK_EVERY, Look, Verdict, WitnessCheck};
use crate::protocol::quorum::Vote;
use crate::protocol::round::vote;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Command, Refusal, Value};

/// A quick check counts only if it *arrives* within this time after a look was *sent*. A server does not
/// restart, or begin to evict, in so short a time. The sending of the vote would not do, because a proxy can
/// hold a command through a restart.
pub const LOOK_LASTS: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, Hash)]
pub(super) struct Checks {
    expectation: Expectation,
    in_flight: VecDeque<SentCheck>,
    last_look_sent: Instant,
    last_round_trip: Duration,
    /// [`Instant::NEVER`] if the client uses no witness.
    next_look_at: Instant,
}

#[derive(Clone, Debug, PartialEq, Hash)]
enum Expectation {
    /// The client has no protection, acquires no locks, or accepts the evictions of this server.
    NoWitness,
    /// Only a look can confirm votes.
    Unknown,
    Witness {
        value: Value,
        /// `None` unless the server can evict, and reports this number.
        evicted_keys: Option<u64>,
        /// When the look was sent that has found this.
        since: Instant,
    },
    /// Only the replacement can confirm votes.
    Replacement,
}

#[derive(Clone, Copy, Debug, Hash)]
struct SentCheck {
    at: Instant,
    is_replacement: bool,
}

impl Checks {
    /// No vote relies on the look of the handshake, so the first check is a look.
    pub(super) fn new(now: Instant, uses_witness: bool) -> Self {
        Checks {
            expectation: if uses_witness { Expectation::Unknown } else { Expectation::NoWitness },
            in_flight: VecDeque::new(),
            last_look_sent: Instant::default(),
            last_round_trip: Duration::ZERO,
            next_look_at: if uses_witness { now + LOOK_EVERY } else { Instant::NEVER },
        }
    }

    pub(super) fn are_needed(&self) -> bool {
        !matches!(self.expectation, Expectation::NoWitness)
    }

    pub(super) fn wake_at(&self) -> Instant {
        self.next_look_at
    }

    pub(super) fn tick(&mut self, now: Instant, out: &mut Vec<Output>) {
        if now >= self.next_look_at {
            self.next_look_at = now + LOOK_EVERY;
            if self.in_flight.is_empty() {
                self.ask(now, Check::Look { replacement: None, has_statistics: false }, out);
            }
        }
    }

    /// Asks for the cheapest check that can confirm the votes so far.
    pub(super) fn confirm_votes(&mut self, now: Instant, out: &mut Vec<Output>) {
        // With half of the time left, a check that is a little late still needs no second round trip.
        let is_fresh = now + self.last_round_trip < self.last_look_sent + LOOK_LASTS / 2;
        let check = match &self.expectation {
            Expectation::NoWitness => return,
            Expectation::Witness { evicted_keys, .. } if is_fresh => {
                Check::Quick { has_evictions: evicted_keys.is_some() }
            }
            _ => Check::Look { replacement: None, has_statistics: false },
        };
        self.ask(now, check, out);
    }

    fn ask(&mut self, now: Instant, check: Check, out: &mut Vec<Output>) {
        if let Check::Look { .. } = check {
            self.last_look_sent = now;
        }
        let is_replacement = matches!(check, Check::Look { replacement: Some(_), .. });
        self.in_flight.push_back(SentCheck { at: now, is_replacement });
        out.push(Output::Ask(check));
    }

    /// Processes the reply to the oldest check. It has arrived by `now`.
    pub(super) fn receive(
        &mut self,
        now: Instant,
        reply: CheckReply,
        witness: &mut WitnessCheck,
        out: &mut Vec<Output>,
    ) {
        let sent = self.in_flight.pop_front().expect("each reply has its check");
        self.last_round_trip = now.since(sent.at);
        match reply {
            // It has found what the replacement is about to change.
            _ if self.expectation == Expectation::Replacement && !sent.is_replacement => {}
            CheckReply::Quick { witness, evicted_keys } => {
                if !self.are_needed() || self.is_confirmed_by(now, witness.as_ref(), evicted_keys) {
                    out.push(Output::Deliver);
                } else if self.in_flight.is_empty() {
                    self.confirm_votes(now, out);
                }
            }
            CheckReply::Busy(refusal) => self.refuse(now, refusal, out),
            CheckReply::Look { look, refusal: Some(refusal), .. }
                if witness.judge(now, &look) != Verdict::Unused =>
            {
                self.refuse(now, refusal, out);
            }
            CheckReply::Look { look, .. } => self.receive_look(now, sent, &look, witness, out),
        }
    }

    fn is_confirmed_by(&mut self, now: Instant, found: Option<&Value>, evictions: Option<u64>) -> bool {
        let Expectation::Witness { value, evicted_keys, since } = &self.expectation else { return false };
        if found != Some(value) || evictions != *evicted_keys {
            self.expectation = Expectation::Unknown;
            return false;
        }
        now <= *since + LOOK_LASTS
    }

    fn refuse(&mut self, now: Instant, refusal: Refusal, out: &mut Vec<Output>) {
        out.push(Output::Refuse(refusal));
        self.expect(now, Expectation::Unknown, out);
    }

    fn receive_look(
        &mut self,
        now: Instant,
        sent: SentCheck,
        look: &Look,
        witness: &mut WitnessCheck,
        out: &mut Vec<Output>,
    ) {
        let verdict = witness.receive(now, look);
        let expectation = match (look.replacement(verdict), &look.witness) {
            (Some(replacement), _) if !sent.is_replacement => {
                // The held votes do not count, but a refusal of the replacement would be the better error.
                self.expectation = Expectation::Replacement;
                return self.ask(
                    now,
                    Check::Look { replacement: Some(replacement), has_statistics: false },
                    out,
                );
            }
            (None, Some(witness)) if verdict == Verdict::Intact => {
                let evicted_keys = look.server.evicted_keys.filter(|_| look.server.can_evict);
                Expectation::Witness { value: witness.value.clone(), evicted_keys, since: sent.at }
            }
            (None, _) => Expectation::NoWitness,
            // The server keeps losing keys. The next vote tries again.
            (Some(_), _) => Expectation::Unknown,
        };
        out.push(Output::Deliver);
        self.expect(now, expectation, out);
    }

    fn expect(&mut self, now: Instant, expectation: Expectation, out: &mut Vec<Output>) {
        // The votes in flight have no check behind them, and will be held from now on.
        if std::mem::replace(&mut self.expectation, expectation) == Expectation::NoWitness {
            self.confirm_votes(now, out);
        }
    }
}

/// Returns whether a loss of keys could make this answer harmful. It cannot if the answer is a denial.
pub fn rests_on_intact_data(command: &Command, answer: &Answer) -> bool {
    command.needs_witness()
        && match answer {
            // A lock with another value looks released, too.
            Answer::Seen(Some(_)) => command.key().is_witnessed(),
            Answer::Seen(None) => true,
            _ => vote(answer) == Vote::Granted,
        }
}

open_to_simulator!("checks.rs");
