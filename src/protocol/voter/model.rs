//! How a server keeps the headers of its ledgers, and answers a [`Check`]. The nodes in memory and the simulator use this instead of Redis.

use super::checks::rests_on_intact_data;
use super::facts::ServerFacts;
use super::messages::{Check, CheckReply};
use super::witness::{Look, Replacement, Witness};
use crate::protocol::ledger::{Doubt, Judgment, LedgerId, Verdict};
use crate::protocol::store::{Header, Store};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Command, Key, LeaseId};

/// What a server process has counted since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Statistics {
    pub evicted_keys: u64,
    pub was_flushed: bool,
}

/// What a server can evict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Policy {
    /// Only keys that expire.
    #[default]
    Volatile,
    AllKeys,
}

/// A server at one moment, as the clients of one namespace see it.
pub struct ServerModel<'a> {
    pub store: &'a mut Store,
    pub namespace: &'a str,
    /// On the clock of the server.
    pub time: Instant,
    pub facts: ServerFacts,
    pub statistics: Statistics,
    pub policy: Policy,
}

impl ServerModel<'_> {
    pub fn look(&self) -> Look {
        let header = self.store.header(self.namespace.as_bytes());
        let witness = header.and_then(|header| {
            let age = (self.time >= header.since).then(|| self.time.since(header.since));
            Some(Witness { value: header.witness.clone()?, age })
        });
        let (doubt, run_id) = (Header::doubt(header, self.time), self.facts.run_id.clone());
        Look { witness, doubt, run_id, ..Look::default() }
    }

    /// Writes a witness whose age begins at `written_at`.
    pub fn replace(&mut self, replacement: Replacement, id: LeaseId, written_at: Instant) {
        let namespace = self.namespace.as_bytes();
        if replacement.overwrites || self.look().witness.is_none() {
            let header = Header { witness: Some(replacement.value(id)), ..self.new_header(namespace) };
            self.store.set_header(namespace, Header { since: written_at, ..header });
        }
    }

    /// Like `dated.lua`, for a command that has just been executed.
    pub fn date(&mut self, command: &Command, answer: &Answer) -> Option<Doubt> {
        if !rests_on_intact_data(command, answer) {
            return None;
        }
        let namespace = command.key().namespace();
        let has_begun = self
            .store
            .header(namespace)
            .is_some_and(|header| header.since <= self.time || header.verdict == Some(Verdict::Clean));
        if command.asks_for_vote() && !has_begun {
            self.store.set_header(namespace, self.new_header(namespace));
        }
        Header::doubt(self.store.header(namespace), self.time)
    }

    pub fn store_verdict(&mut self, judgment: &Judgment) {
        let namespace = judgment.namespace.as_ref().map_or(self.namespace.as_bytes(), Key::namespace);
        let is_meant = |header: &&Header| header.id == judgment.ledger && header.verdict.is_none();
        if let Some(header) = self.store.header(namespace).filter(is_meant) {
            self.store.set_header(namespace, Header { verdict: Some(judgment.verdict), ..header.clone() });
        }
    }

    /// Stores that the ledger of a namespace is clean, as `bootstrap` does.
    pub fn declare_clean(&mut self, namespace: &[u8]) {
        let header = self.store.header(namespace).cloned().unwrap_or_else(|| self.new_header(namespace));
        self.store.set_header(namespace, Header { verdict: Some(Verdict::Clean), ..header });
    }

    /// Returns the header of a ledger that begins now. It keeps its witness and its verdict.
    fn new_header(&self, namespace: &[u8]) -> Header {
        let former = self.store.header(namespace);
        Header {
            since: self.time,
            // On a real server, time passes between a ledger and the next.
            id: LedgerId(self.time.as_nanos() + self.statistics.evicted_keys),
            verdict: former.and_then(|header| header.verdict),
            witness: former.and_then(|header| header.witness.clone()),
        }
    }

    /// Executes the reads of a check. The caller has written its replacement.
    pub fn read(&self, check: &Check) -> CheckReply {
        let mut look = self.look();
        let Check::Look { is_full, .. } = *check else {
            return CheckReply::Quick(look.witness.map(|witness| witness.value));
        };
        if is_full {
            let is_clean = self.statistics.evicted_keys == 0 || self.policy == Policy::Volatile;
            look.present_verdict = Some(if is_clean { Verdict::Clean } else { Verdict::Unclean });
            look.lossless_uptime = self.facts.uptime.filter(|_| self.statistics == Statistics::default());
        }
        CheckReply::Look { look, replication: self.facts.replication.clone(), refusal: None }
    }
}
