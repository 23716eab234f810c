//! The state that only fenced locks need: what a client knows about fencing tokens, and which nodes can vote.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use super::client::{Client, Life};
use super::{ClientIndex, Note, World};
use crate::mutant::Mutant;
use crate::protocol::claim::attempt::LockKind;
use crate::protocol::event::{Action, Event};
use crate::protocol::fencing::floor::FencingAfterDataLoss;
use crate::protocol::fencing::marker::{Nonce, SharedConfig};
use crate::protocol::fencing::recovery::MarkerRecovery;
use crate::protocol::fencing::token::{FencingToken, Proposer};
use crate::protocol::time::Instant;
use crate::protocol::voter::readiness::Voters;
use crate::protocol::wire::{Answer, Command, Intent, NodeAnswer, NodeIndex};
use crate::scope::{Scope, Sort};

/// Used instead of the number of a claim, for commands that let a node vote again.
pub(super) const MARKER_ROUND: u32 = u32::MAX;

#[derive(Clone, Hash)]
pub(super) struct Fencing {
    shared_config: SharedConfig,
    proposer: Proposer,
    marker_recovery: MarkerRecovery,
    /// Whether an operator has allowed the client to trust the wall clock.
    by_wall_clock: bool,
    /// How much too early a planted mistake lets a node vote.
    hurry: Duration,
    /// For a planted mistake, and for each node: the largest fencing token of the other nodes when the client found that this
    /// node cannot vote.
    early_seeds: Vec<Option<FencingToken>>,
}

impl Fencing {
    pub(super) fn new(scope: &Scope, client: ClientIndex) -> Option<Self> {
        let Sort::Fenced { wall_clocks, .. } = &scope.sort else { return None };
        let (config, shared_config) = (scope.config_of(client, 0), scope.shared_config(client));
        let nonces = (client as u128 + 1) << 64;
        let mut marker_recovery =
            MarkerRecovery::new(World::key(), &config, shared_config, scope.after_data_loss, nonces);
        if !scope.voter_settings().is_protected() {
            marker_recovery.forget_use_after_a_flush();
        }
        if scope.must_reach_all {
            // A client with a wrong list that reaches no refusing node can open its own majority, as the guarantees say. If each clock
            // seems wrong, it must reach all.
            marker_recovery.expect_at_most(FencingToken::NONE);
        }
        Some(Fencing {
            shared_config,
            proposer: Proposer::new(wall_clocks[client]),
            marker_recovery,
            by_wall_clock: false,
            hurry: scope.mutant.map_or(Duration::ZERO, |mutant| mutant.hurry(scope)),
            early_seeds: vec![None; scope.nodes],
        })
    }

    /// Hashes the state without the names of clients and nodes, like
    /// [`Claim::hash_by_node`](crate::protocol::claim::Claim::hash_by_node).
    pub(super) fn hash_by_node<H: Hasher>(&self, all: &mut H, each: &mut [H]) {
        let Fencing { shared_config, proposer, marker_recovery, by_wall_clock, hurry, early_seeds } = self;
        (shared_config, proposer, by_wall_clock, hurry).hash(all);
        marker_recovery.hash_by_node(all, each);
        early_seeds.iter().zip(each).for_each(|(seed, node)| seed.hash(node));
    }

    pub(super) fn kind(&self) -> LockKind {
        LockKind::Fenced(self.shared_config, Box::new(self.proposer.clone()))
    }

    /// Remembers the fencing tokens that a claim has seen, for the next claim of this client.
    pub(super) fn learn(&mut self, scope: &Scope, kind: &LockKind) {
        if let (Sort::Fenced { remembers: true, .. }, LockKind::Fenced(_, proposer)) = (&scope.sort, kind) {
            self.proposer = (**proposer).clone();
        }
    }
}

impl Client {
    /// When the client has to do something about a node that cannot vote.
    pub(super) fn marker_check_at(&self) -> Instant {
        self.fencing.as_ref().map_or(Instant::NEVER, |fencing| match fencing.marker_recovery.wake_at() {
            Instant::NEVER => Instant::NEVER,
            due => due - fencing.hurry,
        })
    }
}

impl World {
    /// The fencing token of a lock that a claim has just won, as its caller sees it.
    pub(super) fn fence_of(&self, client: ClientIndex, number: u32) -> Option<FencingToken> {
        let Client { wish, quirk, .. } = &*self.clients[client];
        let told = wish.as_ref().filter(|wish| wish.number == number)?.claim.fencing_token();
        match self.scope.mutant {
            Some(mutant) => mutant.believed_fence(told, quirk),
            None => told,
        }
    }

    /// Runs one operation of the [`MarkerRecovery`], and executes the resulting actions.
    pub(super) fn run_marker_recovery(
        &mut self,
        client: ClientIndex,
        act: impl FnOnce(&mut MarkerRecovery, Instant, &mut Vec<Action>),
    ) {
        let now = self.local(client);
        let mut actions = Vec::new();
        let links = self.clients[client].links.iter();
        let new_from =
            Voters(links.map(|link| link.voter.readiness().clone()).collect()).new_namespaces_from();
        let Some(fencing) = self.clients[client].fencing.as_mut() else { return };
        fencing.marker_recovery.allow_new_from(new_from);
        act(&mut fencing.marker_recovery, now, &mut actions);
        if self.scope.mutant == Some(Mutant::NewNamespaceAskedOnce) {
            fencing.marker_recovery.ask_only_once(&mut actions);
        }
        for action in actions {
            let Action::Send { node: place, round, mut command } = action else { continue };
            let node = self.scope.node_at(client, place);
            self.distort_marker_command(client, node, &mut command);
            self.notes.push(Note::Sent { client, node, command: command.clone() });
            if let Some(answer) = self.send(client, node, command, Some((MARKER_ROUND, round))) {
                self.handle_marker_event(client, &Event::Answer { round, node: place, answer });
            }
        }
    }

    /// Processes the timeouts of the [`MarkerRecovery`].
    pub(super) fn see_to_what_is_due(&mut self, client: ClientIndex) {
        let Some(hurry) = self.clients[client].fencing.as_ref().map(|fencing| fencing.hurry) else { return };
        self.run_marker_recovery(client, |marker_recovery, now, out| {
            marker_recovery.handle_timeouts(now + hurry, out);
        });
    }

    pub(super) fn handle_marker_event(&mut self, client: ClientIndex, event: &Event) {
        let Event::Answer { round, node, answer } = event else { return };
        if let (Answer::CanVote(_), Some(fencing)) = (&answer.reply, self.clients[client].fencing.as_mut()) {
            fencing.early_seeds[*node] = None;
        }
        let mut reply = answer.reply.clone();
        if let (Some(mutant), Answer::CannotVote(report)) = (self.scope.mutant, &mut reply) {
            mutant.distort_report(report);
        }
        self.run_marker_recovery(client, |marker_recovery, now, out| {
            marker_recovery.receive(now, *round, *node, &reply, out);
        });
    }

    /// Handles an answer to a command of a fenced lock. If the node reports that it cannot vote yet, the client adds the time
    /// from which the node can vote.
    pub(super) fn receive_fenced(
        &mut self,
        client: ClientIndex,
        node: NodeIndex,
        answer: NodeAnswer,
    ) -> NodeAnswer {
        let node = self.scope.place_of(client, node).expect("the client has asked it");
        if answer.reply.has_other_settings() {
            self.run_marker_recovery(client, |recovery, _, out| recovery.notice_refusal(node, out));
        }
        if answer.votes_from != Some(Instant::NEVER) {
            return answer;
        }
        self.run_marker_recovery(client, |marker_recovery, _, out| marker_recovery.notice(node, out));
        let fencing = self.clients[client].fencing.as_ref();
        let votes_from = fencing.map_or(Instant::NEVER, |fencing| fencing.marker_recovery.votes_from(node));
        NodeAnswer { votes_from: Some(votes_from), ..answer }
    }

    /// Checks all nodes again. If too few of them can vote, the client trusts the wall clock.
    pub(super) fn look_at_all(&mut self, client: ClientIndex) {
        if self.clients[client].life == Life::Dead {
            return;
        }
        if let Some(fencing) = self.clients[client].fencing.as_mut() {
            fencing.by_wall_clock = true;
            fencing.marker_recovery.after_data_loss(FencingAfterDataLoss::TrustTheClock);
        }
        for node in 0..self.servers.len() {
            self.ask_for_marker(client, node);
        }
    }

    /// Does nothing unless the client lists the node.
    pub(super) fn ask_for_marker(&mut self, client: ClientIndex, node: NodeIndex) {
        if let Some(place) = self.scope.place_of(client, node) {
            self.run_marker_recovery(client, |marker_recovery, _, out| marker_recovery.ask(place, out));
        }
    }

    /// Like all commands, these can arrive late or never.
    pub(super) fn reconfigure(&mut self, client: ClientIndex) {
        let shared_config = self.scope.shared_config(client);
        let nonce = Nonce(self.faults.into());
        let overrule =
            Command::CheckMarker { key: World::key(), nonce, shared_config, intent: Intent::Overrule };
        for node in 0..self.servers.len() {
            if self.scope.place_of(client, node).is_some() {
                self.send(client, node, overrule.clone(), None);
                self.ask_for_marker(client, node);
            }
        }
    }

    fn distort_marker_command(&mut self, client: ClientIndex, node: NodeIndex, command: &mut Command) {
        if self.scope.mutant == Some(Mutant::SeededBeforeTheWait) {
            self.seed_early(client, node);
        }
        let (Command::AllowVoting { nonce, next_nonce, floor, .. }, Some(fencing)) =
            (command, &self.clients[client].fencing)
        else {
            return;
        };
        match self.scope.mutant {
            Some(Mutant::ForgottenNonceComesBack) => *next_nonce = *nonce,
            _ if fencing.by_wall_clock => {}
            Some(Mutant::VotesWithoutLargestToken) => *floor = FencingToken::NONE,
            Some(Mutant::SeededBeforeTheWait) => *floor = fencing.early_seeds[node].unwrap_or(*floor),
            _ => {}
        }
    }

    /// Reads the largest fencing token of the other nodes too early: before the wait, not after it.
    fn seed_early(&mut self, client: ClientIndex, node: NodeIndex) {
        let others = (0..self.servers.len()).filter(|other| *other != node);
        let others: Vec<_> = others.filter(|other| self.is_up(*other)).collect();
        let seeds = others.into_iter().map(|other| self.servers[other].store.high_water(&World::key()));
        let seed = seeds.fold(FencingToken::NONE, FencingToken::max);
        if let Some(fencing) = self.clients[client].fencing.as_mut() {
            fencing.early_seeds[node].get_or_insert(seed);
        }
    }
}
