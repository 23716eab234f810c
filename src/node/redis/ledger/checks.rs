//! Writes the checks of the [voter](crate::protocol::voter) on one connection, collects their replies, and
//! keeps the answers that wait for them.

use std::collections::VecDeque;

use redis::Value as Wire;

use super::questions;
use crate::node::redis::transport::link::Link;
use crate::protocol::ledger::Judgment;
use crate::protocol::voter::messages::{Check, CheckReply};

/// `T` is an answer.
pub(crate) struct Checks<T> {
    /// The client's own.
    ledger: Vec<u8>,
    /// The encoded quick check, which follows most votes.
    quick_check: Vec<u8>,
    /// The votes that wait for a check, and the answers behind them.
    held: VecDeque<T>,
    /// The answers whose check has arrived. No reply is read before they are delivered.
    decided: VecDeque<T>,
    /// Each check without its last reply, and the number of its commands.
    in_flight: VecDeque<(Check, usize)>,
    /// The replies to the first of them.
    replies: Vec<Wire>,
}

impl<T> Checks<T> {
    pub(crate) fn new(ledger: Vec<u8>) -> Self {
        Checks {
            quick_check: questions::quick_check(&ledger).get_packed_command(),
            ledger,
            held: VecDeque::new(),
            decided: VecDeque::new(),
            in_flight: VecDeque::new(),
            replies: Vec::new(),
        }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Holds an answer, or returns it if it need not wait.
    pub(crate) fn hold(&mut self, answer: T, needs_check: bool) -> Option<T> {
        if self.held.is_empty() && !needs_check {
            return Some(answer);
        }
        self.held.push_back(answer);
        None
    }

    /// Ends the wait of all held answers.
    pub(crate) fn decide(&mut self) {
        self.decided.append(&mut self.held);
    }

    /// Removes the oldest held answer.
    pub(crate) fn next_held(&mut self) -> Option<T> {
        self.next_decided().or_else(|| self.held.pop_front())
    }

    /// Removes the oldest answer whose check has arrived.
    pub(crate) fn next_decided(&mut self) -> Option<T> {
        self.decided.pop_front()
    }

    pub(crate) fn write(&mut self, check: Check, link: &mut Link) {
        let count = if check == Check::Quick {
            link.connection.outgoing().extend_from_slice(&self.quick_check);
            1
        } else {
            let commands = questions::encode(&check, &self.ledger, link);
            link.connection.outgoing().extend(commands.get_packed_pipeline());
            commands.len()
        };
        self.in_flight.push_back((check, count));
    }

    /// Writes a command with one reply, which the caller must ignore.
    pub(crate) fn write_verdict(&self, judgment: &Judgment, link: &mut Link) {
        let command = questions::store(judgment, &self.ledger, link);
        link.connection.outgoing().extend(command.get_packed_command());
    }

    /// Takes a reply to the oldest check. Returns `None` if that has further replies.
    pub(crate) fn receive(&mut self, reply: Wire, link: &Link) -> Option<CheckReply> {
        self.replies.push(reply);
        let (check, _) = self.in_flight.pop_front_if(|(_, count)| *count == self.replies.len())?;
        let reply = questions::decode(&check, &self.replies, &self.ledger, link);
        self.replies.clear();
        Some(reply)
    }
}
