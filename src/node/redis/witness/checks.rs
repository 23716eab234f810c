//! Holds back the votes of one connection until a check behind them has arrived.
//!
//! | check | commands | written |
//! |---|---|---|
//! | quick | `GET`, and `INFO stats` if the server can evict | behind each batch of votes |
//! | look | `GET`, `PTTL`, `INFO` | instead, if the last look is getting old, or a check has failed |
//! | replacement | `SET`, and a look | after a look that has found no intact witness |
//!
//! Replies keep their order, so a check follows all answers that are held when it arrives.

use std::collections::VecDeque;
use std::time::Duration;

use redis::{Cmd, Value as Wire};

use super::questions;
use crate::node::redis::context::NodeContext;
use crate::node::redis::info::Info;
use crate::node::redis::transport::connection::BadReply;
use crate::node::redis::transport::link::Link;
use crate::protocol::time::Instant;
use crate::protocol::voter::Voter;
use crate::protocol::voter::facts::Missing;
use crate::protocol::voter::witness::Verdict;
use crate::protocol::wire::{Refusal, Value};

/// A quick check counts only if it *arrives* within this time after a look was *sent*. A server does not
/// restart, or begin to evict, in so short a time. The sending of the vote would not do, because a proxy can
/// hold a command through a restart.
const LOOK_LASTS: Duration = Duration::from_millis(10);

const OTHER_PROCESS: BadReply =
    BadReply("no longer reports the same run_id: it may have restarted behind a proxy");

/// The checks of one connection. `T` is an answer.
pub(crate) struct Checks<T> {
    key: Vec<u8>,
    /// The encoded `GET` and `INFO stats`.
    quick_commands: [Vec<u8>; 2],
    expectation: Expectation,
    /// The votes that wait for a check, and the answers behind them.
    held: VecDeque<T>,
    /// The answers whose check has arrived. No reply is read before they are delivered.
    decided: VecDeque<T>,
    /// Each check without its last reply, and when it was sent.
    in_flight: VecDeque<(Check, Instant)>,
    /// The replies to the first of them.
    replies: Vec<Wire>,
    due: Option<Due>,
    last_look_sent: Instant,
    last_round_trip: Duration,
}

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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    Quick { has_stats: bool },
    Look,
    Replacement,
}

/// A check that is written even without new votes.
enum Due {
    Look,
    Replacement(Cmd),
}

/// What a reply to a check means for the held answers.
pub(crate) enum Checked {
    /// The check has further replies.
    Incomplete,
    /// They wait for another check.
    Doubtful,
    /// The voter knows which of them count.
    Decided,
    /// None is a vote, because the server refuses the witness.
    Refused(Refusal),
}

impl<T> Checks<T> {
    pub(crate) fn new(node: &NodeContext) -> Self {
        let key = node.notifications.witness();
        let [get, _] = questions::read(&key);
        Checks {
            key,
            quick_commands: [get.get_packed_command(), redis::cmd("INFO").arg("stats").get_packed_command()],
            expectation: if node.voter_settings().uses_witness() {
                Expectation::Unknown
            } else {
                Expectation::NoWitness
            },
            held: VecDeque::new(),
            decided: VecDeque::new(),
            in_flight: VecDeque::new(),
            replies: Vec::new(),
            due: None,
            last_look_sent: Instant::default(),
            last_round_trip: Duration::ZERO,
        }
    }

    /// Returns whether votes need a check.
    pub(crate) fn are_needed(&self) -> bool {
        !matches!(self.expectation, Expectation::NoWitness)
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Holds an answer, or returns it if it need not wait.
    pub(crate) fn hold(&mut self, answer: T, is_vote: bool) -> Option<T> {
        if self.held.is_empty() && !(is_vote && self.are_needed()) {
            return Some(answer);
        }
        self.held.push_back(answer);
        None
    }

    /// Removes the oldest held answer.
    pub(crate) fn next_held(&mut self) -> Option<T> {
        self.next_decided().or_else(|| self.held.pop_front())
    }

    /// Removes the oldest answer whose check has arrived.
    pub(crate) fn next_decided(&mut self) -> Option<T> {
        self.decided.pop_front()
    }

    /// Requests the regular look of a client that may be idle.
    pub(crate) fn request_look(&mut self) {
        if self.in_flight.is_empty() {
            self.due.get_or_insert(Due::Look);
        }
    }

    /// Returns whether a check must be written even without new votes.
    pub(crate) fn is_due(&self) -> bool {
        self.due.is_some() || !self.held.is_empty() && self.in_flight.is_empty()
    }

    /// Writes one check.
    pub(crate) fn write(&mut self, link: &mut Link, now: Instant) {
        let has_info = has_info(link);
        let out = link.connection.outgoing();
        // With half of the time left, a check that is a little late still needs no second round trip.
        let is_fresh = now + self.last_round_trip < self.last_look_sent + LOOK_LASTS / 2;
        let check = match (self.due.take(), &self.expectation) {
            (Some(Due::Replacement(command)), _) => {
                out.extend(command.get_packed_command());
                Check::Replacement
            }
            (None, Expectation::Witness { evicted_keys, .. }) if is_fresh => {
                Check::Quick { has_stats: evicted_keys.is_some() }
            }
            _ => Check::Look,
        };
        if let Check::Quick { has_stats } = check {
            for command in &self.quick_commands[..=usize::from(has_stats)] {
                out.extend_from_slice(command);
            }
        } else {
            for command in questions::read(&self.key).into_iter().chain(has_info.then(|| redis::cmd("INFO")))
            {
                out.extend(command.get_packed_command());
            }
            self.last_look_sent = now;
        }
        self.in_flight.push_back((check, now));
    }

    /// Processes a reply to the oldest check. It has arrived by `now`.
    ///
    /// # Errors
    ///
    /// If the server may be another process. Only a reconnect can decide when that one votes.
    pub(crate) fn receive(
        &mut self,
        reply: Wire,
        node: &NodeContext,
        voter: &mut Voter,
        link: &Link,
        now: Instant,
    ) -> Result<Checked, BadReply> {
        let (check, sent_at) = self.in_flight[0];
        self.replies.push(reply);
        let expected_replies = match check {
            Check::Quick { has_stats } => 1 + usize::from(has_stats),
            Check::Look => 2 + usize::from(has_info(link)),
            Check::Replacement => 3 + usize::from(has_info(link)),
        };
        if self.replies.len() < expected_replies {
            return Ok(Checked::Incomplete);
        }
        self.in_flight.pop_front();
        self.last_round_trip = now.since(sent_at);
        let checked = match (check, &self.expectation) {
            (Check::Quick { .. }, _) => Ok(self.evaluate_quick_check(now)),
            // It has found what the replacement is about to change.
            (Check::Look, Expectation::Replacement) => Ok(Checked::Doubtful),
            (Check::Look | Check::Replacement, _) => {
                self.evaluate_look(check, sent_at, node, voter, link, now)
            }
        };
        self.replies.clear();
        if matches!(checked, Ok(Checked::Decided)) {
            self.decided.append(&mut self.held);
        }
        checked
    }

    fn evaluate_quick_check(&mut self, now: Instant) -> Checked {
        let Expectation::Witness { value, evicted_keys, since } = &self.expectation else {
            return Checked::Doubtful;
        };
        let is_same = matches!(&self.replies[0], Wire::BulkString(found) if found == value.as_bytes());
        let found_evictions = self.replies.get(1).and_then(|stats| Info::of(stats).evicted_keys());
        if !is_same || found_evictions != *evicted_keys {
            self.expectation = Expectation::Unknown;
            return Checked::Doubtful;
        }
        if now <= *since + LOOK_LASTS { Checked::Decided } else { Checked::Doubtful }
    }

    fn evaluate_look(
        &mut self,
        check: Check,
        sent_at: Instant,
        node: &NodeContext,
        voter: &mut Voter,
        link: &Link,
        now: Instant,
    ) -> Result<Checked, BadReply> {
        self.expectation = Expectation::Unknown;
        let (about_witness, rest) = self.replies.split_at(self.replies.len() - usize::from(has_info(link)));
        let [.., value, remaining] = about_witness else { unreachable!("`receive` counts them") };
        let info = rest.first().unwrap_or(&Wire::Nil);
        if let Some(refusal) =
            questions::refusal_in([info], &self.key, &link.target).filter(Refusal::is_passing)
        {
            return Ok(Checked::Refused(refusal));
        }
        let look = questions::look(value, remaining, info, &link.target);
        if link.info.facts.run_id.as_deref().is_some_and(|known| look.server.run_id.as_deref() != Some(known))
        {
            return Err(OTHER_PROCESS);
        }
        if let Some(refusal) = questions::refusal_in(about_witness, &self.key, &link.target)
            && voter.readiness().witness().judge(now, &look) != Verdict::Unused
        {
            return Ok(Checked::Refused(refusal));
        }

        let verdict = voter.receive_look(now, &look);
        node.publish(voter.readiness());
        match (verdict, &look.witness) {
            (Verdict::Unused, _) => self.expectation = Expectation::NoWitness,
            (Verdict::Intact, Some(witness)) => {
                let evicted_keys = look.server.evicted_keys.filter(|_| look.server.can_evict);
                self.expectation =
                    Expectation::Witness { value: witness.value.clone(), evicted_keys, since: sent_at };
            }
            // The server keeps losing keys. The next vote tries again.
            _ if check == Check::Replacement => {}
            _ => {
                self.due =
                    Some(Due::Replacement(questions::write(&self.key, &look, verdict, Duration::ZERO)));
                self.expectation = Expectation::Replacement;
                // The votes do not count, but a refusal of the replacement would be the better error.
                return Ok(Checked::Doubtful);
            }
        }
        Ok(Checked::Decided)
    }
}

/// A denied `INFO` is not asked again: it would fill the server's `ACL LOG`.
fn has_info(link: &Link) -> bool {
    link.info.facts.missing != Some(Missing::Info)
}
