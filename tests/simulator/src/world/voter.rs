//! Drives the [voter](crate::protocol::voter) of each connection, as the task of a Redis node does: sends its questions, and
//! holds answers until it lets them pass.

use super::client::LinkState;
use super::network::{Reply, Request, Sent};
use super::server::Server;
use super::{ClientIndex, WireId, World};
use crate::mutant::Mutant;
use crate::protocol::ledger::Judgment;
use crate::protocol::time::Instant;
use crate::protocol::voter::facts::Promotion;
use crate::protocol::voter::messages::{Check, Greeting, Input, Output};
use crate::protocol::voter::model::ServerModel;
use crate::protocol::voter::witness::Replacement;
use crate::protocol::wire::{LeaseId, NodeIndex};

/// A command of a voter.
#[derive(Clone, Hash)]
pub(super) enum Question {
    /// The first command of a check with a replacement. Its reply tells a client nothing.
    Replace(Replacement, LeaseId),
    Read(Check),
    Store(Judgment),
    DateMaster,
}

impl Server {
    pub(super) fn model(&mut self, time: Instant) -> ServerModel<'_> {
        let Server { statistics, policy, own_namespace, .. } = *self;
        let facts = self.facts(time);
        ServerModel { store: &mut self.store, namespace: own_namespace, time, facts, statistics, policy }
    }

    pub(super) fn greeting(&mut self, time: Instant, has_look: bool, opened_at: Instant) -> Greeting {
        let look = has_look.then(|| self.model(time).look());
        Greeting {
            server: self.facts(time),
            look,
            promotion: self.promotion(time),
            opened_at,
            is_only_master: false,
        }
    }

    pub(super) fn answer(&mut self, time: Instant, question: Question) -> Option<Reply> {
        match question {
            Question::Replace(replacement, id) => {
                self.model(time).replace(replacement, id, time);
                None
            }
            Question::Read(check) => Some(Reply::Checked(self.model(time).read(&check))),
            Question::Store(judgment) => {
                self.model(time).store_verdict(&judgment);
                None
            }
            Question::DateMaster => Some(Reply::Dated(self.date(time))),
        }
    }

    /// Like `master_since.lua`.
    fn date(&mut self, time: Instant) -> Option<Promotion> {
        let identity = self.facts(time).identity()?;
        self.dated.take_if(|(known, since)| *known != identity || time < *since);
        let (_, since) = *self.dated.get_or_insert((identity, time));
        Some(Promotion { age: time.since(since), epoch: since.as_nanos() / 1_000_000 })
    }
}

impl World {
    /// Passes an input to the voter of a connection, and executes its outputs.
    pub(super) fn tell_voter(&mut self, id: WireId, mut input: Input) {
        let (mut now, mut outputs) = (self.local(id.client), Vec::new());
        let voter = &mut self.clients[id.client].links[id.node].voter;
        if let Some(mutant) = self.scope.mutant {
            mutant.distort_input(&mut input, &mut now, voter);
        }
        voter.handle(now, input, &mut outputs);
        // Checks come first, because a claim sends further commands when it gets its answer.
        let (questions, others): (Vec<_>, _) =
            outputs.into_iter().partition(|output| matches!(output, Output::Ask(_) | Output::Store(_)));
        for output in questions.into_iter().chain(others) {
            self.execute_output(id, output);
        }
        let link = &self.clients[id.client].links[id.node];
        if link.state == LinkState::Dialling(id) && link.voter.is_open() {
            self.meet(id);
        } else if !link.delayed.is_empty() && !link.voter.delays_commands() {
            let since = self.local(id.client);
            for sent in std::mem::take(&mut self.clients[id.client].links[id.node].delayed) {
                self.write(id, Sent { since, ..sent });
            }
        }
    }

    fn execute_output(&mut self, id: WireId, output: Output) {
        match output {
            Output::Ask(check) => {
                if let Check::Look { replacement: Some(replacement), .. } = &check {
                    let link = &mut self.clients[id.client].links[id.node];
                    link.witnesses += 1;
                    let random = LeaseId((id.client as u128 + 1) << 32 | u128::from(link.witnesses));
                    self.ask(id, Question::Replace(*replacement, random));
                }
                self.ask(id, Question::Read(check));
            }
            Output::Store(judgment) => self.ask(id, Question::Store(judgment)),
            // A simulated store has no ended shadows.
            Output::Sweep => {}
            Output::DateMaster => self.ask(id, Question::DateMaster),
            Output::Probe => self.start_probe(id),
            Output::Deliver => {
                for answer in self.wire_mut(id).map(|wire| std::mem::take(&mut wire.held)).unwrap_or_default()
                {
                    self.receive_answer(id, answer);
                }
            }
            Output::Refuse(_) => unreachable!("no simulated server refuses the witness"),
            Output::Leave(_) => self.break_link(id.client, id.node),
        }
    }

    fn ask(&mut self, id: WireId, question: Question) {
        if let Some(wire) = self.wire_mut(id) {
            wire.requests.push_back(Request::Question(question));
        }
    }

    pub(super) fn wake_voter(&mut self, client: ClientIndex, node: NodeIndex) {
        if let LinkState::Up(id) = self.clients[client].links[node].state {
            self.tell_voter(id, Input::Tick { holds_locks: self.holds_until(client).is_some() });
        }
    }

    /// Takes the place of the regular look of an idle client.
    pub(super) fn check_all_witnesses(&mut self) {
        for (client, node) in self.pairs() {
            if let LinkState::Up(id) = self.clients[client].links[node].state {
                self.tell_voter(id, Input::VotesSent);
                // A promoted master has refused this question at the connect. In production, the next lock repeats it.
                if self.scope.moves_addresses() {
                    self.ask_for_marker(client, node);
                }
            }
        }
    }

    /// Whether a client checks the witness behind the commands that need it.
    pub(super) fn looks_behind_votes(&self) -> bool {
        self.scope.uses_witness
            && !matches!(self.scope.mutant, Some(Mutant::NoLookBehindVote | Mutant::LookBeforeVote))
    }
}
