//! Drives the [voter](crate::protocol::voter) of one client on a node in memory.
//!
//! Its questions take no time, and a connected client checks the witness at the moment of each loss, and not
//! behind each vote. So no answer that follows a loss can count, no answer is held, and an idle client needs
//! no timer.

use std::collections::VecDeque;
use std::time::Duration;

use crate::node::backend::SharedVoters;
use crate::protocol::time::Instant;
use crate::protocol::voter::Voter;
use crate::protocol::voter::messages::{Check, Greeting, Input, Output};
use crate::protocol::voter::model::ServerModel;
use crate::protocol::voter::readiness::Readiness;
use crate::protocol::voter::witness::Replacement;
use crate::protocol::wire::{Command, Key, LeaseId, NodeAnswer, NodeIndex};

/// What outlasts the processes of a node.
#[derive(Default)]
pub(super) struct Past {
    /// In an empty restart, a flush or the eviction of a ledger.
    pub(super) has_lost_data: bool,
    written_witnesses: u128,
}

/// A node at one moment.
pub(super) struct NodeView<'a> {
    pub(super) server: ServerModel<'a>,
    pub(super) past: &'a mut Past,
}

impl NodeView<'_> {
    /// See [`Node::bootstrap_ledger`](crate::node::Node::bootstrap_ledger).
    pub(super) fn bootstrap_ledger(mut self, lock: &Key, age: Duration) {
        self.server.declare_clean(lock.namespace());
        let (found, is_own) = (self.server.look(), lock.namespace() == self.server.namespace.as_bytes());
        if is_own && found.age().is_none_or(|present| present < age) {
            self.replace(Replacement { database: found.database, overwrites: true }, self.server.time - age);
        }
    }

    fn replace(&mut self, replacement: Replacement, written_at: Instant) {
        // Not from the entropy of a client, which would change the history of each seed.
        self.past.written_witnesses += 1;
        self.server.replace(replacement, LeaseId(self.past.written_witnesses), written_at);
    }

    fn answer(&mut self, output: Output) -> Option<Input> {
        match output {
            Output::Ask(check) => {
                if let Check::Look { replacement: Some(replacement), .. } = check {
                    // Without a loss, it is as old as the node, so that a test does not wait for its first
                    // lock.
                    self.replace(
                        replacement,
                        if self.past.has_lost_data { self.server.time } else { Instant::default() },
                    );
                }
                Some(Input::Checked(self.server.read(&check)))
            }
            Output::DateMaster => Some(Input::Dated(None)),
            Output::Store(judgment) => {
                self.server.store_verdict(&judgment);
                None
            }
            Output::Deliver | Output::Sweep => None,
            Output::Probe | Output::Refuse(_) | Output::Leave(_) => {
                unreachable!("the node refuses nothing, has no replica, and outlives its connections")
            }
        }
    }
}

pub(super) struct MemoryVoter {
    voter: Voter,
    node: NodeIndex,
    published: SharedVoters,
}

impl MemoryVoter {
    pub(super) fn new(node: NodeIndex, published: SharedVoters) -> Self {
        let settings = *published.borrow().0[node].settings();
        MemoryVoter { voter: Voter::new(settings), node, published }
    }

    pub(super) fn readiness(&self) -> &Readiness {
        self.voter.readiness()
    }

    pub(super) fn connect(&mut self, view: NodeView<'_>, now: Instant) {
        let look = self.readiness().settings().uses_witness().then(|| view.server.look());
        let greeting = Greeting { server: view.server.facts.clone(), look, ..Greeting::default() };
        self.drive(Input::Connected(Box::new(greeting)), view, now);
    }

    /// Must be called after each change that a look at the witness could show.
    pub(super) fn check(&mut self, view: NodeView<'_>, now: Instant) {
        self.drive(Input::VotesSent, view, now);
    }

    /// Marks an answer that the age of its ledger does not cover. The command has just been executed.
    pub(super) fn weigh(
        &mut self,
        mut view: NodeView<'_>,
        now: Instant,
        command: &Command,
        answer: NodeAnswer,
    ) -> NodeAnswer {
        let Some(doubt) = view.server.date(command, &answer.reply) else { return answer };
        self.drive(Input::Doubted(command.key().clone(), doubt), view, now);
        self.voter.weigh(now, command, answer, doubt)
    }

    fn drive(&mut self, input: Input, mut view: NodeView<'_>, now: Instant) {
        let (mut inputs, mut outputs) = (VecDeque::from([input]), Vec::new());
        while let Some(input) = inputs.pop_front() {
            self.voter.handle(now, input, &mut outputs);
            inputs.extend(outputs.drain(..).filter_map(|output| view.answer(output)));
        }
        self.voter.set_never_lost_data(!view.past.has_lost_data);
        self.published.publish(self.node, self.voter.readiness(), now);
    }
}
