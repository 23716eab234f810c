//! The checks of the [witness](super::witness) on one connection. A vote is held until a check behind it has
//! arrived. Replies keep their order, so a check follows all answers that are held when it arrives.
//!
//! | check | asked |
//! |---|---|
//! | quick | behind each batch of votes |
//! | look | instead, if the last look is getting old, or a check has failed. Also every [`LOOK_EVERY`] |
//! | full look | after an answer or a look from a ledger that has no [verdict](super::verdicts) |
//! | replacement, with a full look | after a look that has found no intact witness |

use std::collections::VecDeque;
use std::time::Duration;

use super::messages::{Check, CheckReply, Output};
use super::verdicts::Verdicts;
use super::witness::{LOOK_EVERY, Look, WitnessCheck};
use crate::protocol::ledger::{Doubt, Verdict};
use crate::protocol::quorum::Vote;
use crate::protocol::round::vote;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Command, Key, Value};

/// A quick check counts only if it *arrives* within this time after a look was *sent*. A server does not
/// restart in so short a time. The sending of the vote would not do, because a proxy can
/// hold a command through a restart.
pub const LOOK_LASTS: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, Hash)]
pub(super) struct Checks {
    expectation: Expectation,
    verdicts: Verdicts,
    in_flight: VecDeque<SentCheck>,
    last_look_sent: Instant,
    last_round_trip: Duration,
    /// [`Instant::NEVER`] if the client uses no witness.
    next_look_at: Instant,
}

#[derive(Clone, Debug, PartialEq, Hash)]
enum Expectation {
    /// The client has no protection, or acquires no locks.
    NoWitness,
    /// Only a look can confirm votes.
    Unknown,
    Witness {
        value: Value,
        /// When the look was sent that has found this.
        since: Instant,
    },
    /// Only the replacement can confirm votes.
    Replacement,
}

#[derive(Clone, Copy, Debug, Hash)]
struct SentCheck {
    at: Instant,
    is_full: bool,
    is_replacement: bool,
}

impl Checks {
    /// No vote relies on the look of the handshake, so the first check is a look.
    pub(super) fn new(now: Instant, uses_witness: bool, verdicts: Verdicts) -> Self {
        Checks {
            expectation: if uses_witness { Expectation::Unknown } else { Expectation::NoWitness },
            verdicts,
            in_flight: VecDeque::new(),
            last_look_sent: Instant::default(),
            last_round_trip: Duration::ZERO,
            next_look_at: if uses_witness { now + LOOK_EVERY } else { Instant::NEVER },
        }
    }

    pub(super) fn are_needed(&self) -> bool {
        self.expectation != Expectation::NoWitness || self.verdicts.is_awaited()
    }

    pub(super) fn verdict(&self, doubt: Doubt) -> Verdict {
        self.verdicts.of(doubt)
    }

    pub(super) fn want_verdict(&mut self, now: Instant, key: &Key, doubt: Doubt, out: &mut Vec<Output>) {
        if self.verdicts.want(key, doubt) {
            self.ask_for_statistics(now, out);
        }
    }

    /// A look that is in flight is behind all replies so far.
    fn ask_for_statistics(&mut self, now: Instant, out: &mut Vec<Output>) {
        if !self.in_flight.iter().any(|sent| sent.is_full) {
            self.ask(now, Check::Look { replacement: None, is_full: true }, out);
        }
    }

    pub(super) fn wake_at(&self) -> Instant {
        self.next_look_at
    }

    pub(super) fn tick(&mut self, now: Instant, out: &mut Vec<Output>) {
        if now >= self.next_look_at {
            self.next_look_at = now + LOOK_EVERY;
            if self.in_flight.is_empty() {
                self.ask(now, Check::Look { replacement: None, is_full: false }, out);
            }
            out.push(Output::Sweep);
        }
    }

    /// Asks for the cheapest check that can confirm the votes so far.
    pub(super) fn confirm_votes(&mut self, now: Instant, out: &mut Vec<Output>) {
        // With half of the time left, a check that is a little late still needs no second round trip.
        let is_fresh = now + self.last_round_trip < self.last_look_sent + LOOK_LASTS / 2;
        let check = match &self.expectation {
            Expectation::NoWitness => return,
            Expectation::Witness { .. } if is_fresh => Check::Quick,
            _ => Check::Look { replacement: None, is_full: false },
        };
        self.ask(now, check, out);
    }

    fn ask(&mut self, now: Instant, check: Check, out: &mut Vec<Output>) {
        if let Check::Look { .. } = check {
            self.last_look_sent = now;
        }
        let is_replacement = matches!(check, Check::Look { replacement: Some(_), .. });
        let is_full = matches!(check, Check::Look { is_full: true, .. });
        self.in_flight.push_back(SentCheck { at: now, is_full, is_replacement });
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
        if sent.is_full {
            let look = if let CheckReply::Look { look, .. } = &reply { Some(look) } else { None };
            self.verdicts.receive(look, out);
        }
        match reply {
            CheckReply::Busy(refusal) if self.expectation == Expectation::NoWitness => {
                out.push(Output::Refuse(refusal));
            }
            _ if self.expectation == Expectation::NoWitness => self.deliver(out),
            // It has found what the replacement is about to change.
            _ if self.expectation == Expectation::Replacement && !sent.is_replacement => {}
            CheckReply::Quick(witness) => {
                if self.is_confirmed_by(now, witness.as_ref()) {
                    self.deliver(out);
                } else if self.in_flight.is_empty() {
                    self.confirm_votes(now, out);
                }
            }
            CheckReply::Busy(refusal) | CheckReply::Look { refusal: Some(refusal), .. } => {
                self.expectation = Expectation::Unknown;
                out.push(Output::Refuse(refusal));
            }
            CheckReply::Look { look, .. } => self.receive_look(now, sent, &look, witness, out),
        }
    }

    /// If an answer waits for a verdict, the full look that is in flight delivers all.
    fn deliver(&self, out: &mut Vec<Output>) {
        if !self.verdicts.is_awaited() {
            out.push(Output::Deliver);
        }
    }

    fn is_confirmed_by(&mut self, now: Instant, found: Option<&Value>) -> bool {
        let Expectation::Witness { value, since } = &self.expectation else { return false };
        if found != Some(value) {
            self.expectation = Expectation::Unknown;
            return false;
        }
        now <= *since + LOOK_LASTS
    }

    fn receive_look(
        &mut self,
        now: Instant,
        sent: SentCheck,
        look: &Look,
        witness: &mut WitnessCheck,
        out: &mut Vec<Output>,
    ) {
        self.expectation = match (look.replacement(witness.receive(now, look)), &look.witness) {
            (Some(replacement), _) if !sent.is_replacement => {
                // The held votes do not count, but a refusal of the replacement would be the better error.
                self.expectation = Expectation::Replacement;
                return self.ask(now, Check::Look { replacement: Some(replacement), is_full: true }, out);
            }
            (None, Some(witness)) => Expectation::Witness { value: witness.value.clone(), since: sent.at },
            // The server keeps losing its ledger. The next vote tries again.
            _ => Expectation::Unknown,
        };
        if !sent.is_full && self.verdicts.is_missing_in(look) {
            self.ask_for_statistics(now, out);
        }
        self.deliver(out);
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
