//! Lets nodes vote for the fenced locks and elections of one namespace, if it is new, or if nodes have lost
//! their data. [`recovery`](crate::protocol::fencing::recovery) makes the decisions, and this file sends the
//! commands. It also remembers the largest fencing token that this client has seen.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use self::status::{Status, remedy};
use crate::client::context::ClientContext;
use crate::node::{Listener, ReplySender};
use crate::protocol::claim::attempt::LockKind;
use crate::protocol::event::{AcquireFailure, Action, FailureReason};
use crate::protocol::fencing::floor::{FencingAfterDataLoss, Floor};
use crate::protocol::fencing::marker::{Nonce, SharedConfig};
use crate::protocol::fencing::recovery::MarkerRecovery;
use crate::protocol::fencing::token::{FencingToken, Proposer, highest_by_clock};
use crate::protocol::report::Report;
use crate::protocol::round::{Round, RoundId};
use crate::protocol::settings::LockConfig;
use crate::protocol::time::Instant;
use crate::protocol::voter::readiness::Use;
use crate::protocol::voter::settings::RestartProtection;
use crate::protocol::wire::{Answer, Command, Intent, Key, MarkerReport, NodeAnswer, NodeIndex};
use crate::system::clock::{Clock, strict_timeout_at, timeout_at};
use crate::system::sync::lock;

mod status;

pub(crate) use self::status::WRONG_CLOCK;

/// Why a node cannot vote for fenced locks yet.
const MARKER_IS_MISSING: &str =
    "is new, or may have lost fencing tokens in a restart, flush, failover or slot move";

/// Node recovery for one namespace. It lives as long as the client, but has a task only while nodes wait.
pub(crate) struct NodeRecovery {
    /// Weak, because the context owns this value.
    context: Weak<ClientContext>,
    /// Any key of the namespace. Only used to find the marker of the namespace.
    key: Key,
    shared_config: SharedConfig,
    config: Arc<LockConfig>,
    after_data_loss: FencingAfterDataLoss,
    state: Mutex<RecoveryState>,
    /// Notified after each change of `state`.
    changes: watch::Sender<()>,
    /// The same for callers. `watch` would wake them in a random order, but a seeded test must repeat.
    progress: Notify,
}

struct RecoveryState {
    marker_recovery: MarkerRecovery,
    proposer: Proposer,
    status: Status,
    /// [`ask_regularly`] is running.
    has_task: bool,
}

impl NodeRecovery {
    pub(crate) fn new(
        context: &Arc<ClientContext>,
        namespace: &str,
        config: &Arc<LockConfig>,
        after_data_loss: FencingAfterDataLoss,
        protection: RestartProtection,
    ) -> Arc<Self> {
        let shared_config = SharedConfig::of(&config.nodes, config.quorum, config.max_ttl);
        let key = Key::of_lock(namespace, b"");
        let nonces = context.entropy.draw().lease_id.0;
        let mut marker_recovery =
            MarkerRecovery::new(key.clone(), config, shared_config, after_data_loss, nonces);
        if protection == RestartProtection::Off {
            marker_recovery.forget_use_after_a_flush();
        }
        let proposer = Proposer::new(context.clock.wall_clock_at_origin());
        Arc::new(NodeRecovery {
            context: Arc::downgrade(context),
            key,
            shared_config,
            config: config.clone(),
            after_data_loss,
            state: Mutex::new(RecoveryState {
                marker_recovery,
                proposer,
                status: Status::new(config.quorum),
                has_task: false,
            }),
            changes: watch::Sender::default(),
            progress: Notify::new(),
        })
    }

    /// Returns the kind of a new claim in this namespace.
    pub(crate) fn kind(&self) -> LockKind {
        LockKind::Fenced(self.shared_config, Box::new(lock(&self.state).proposer.clone()))
    }

    /// Records an accepted fencing token. Tokens that are proposed later are larger.
    pub(crate) fn learn_token(&self, now: Instant, fence: FencingToken) {
        lock(&self.state).proposer.learn_token(now, fence);
    }

    /// Checks whether a node can vote. Called after each connect.
    pub(crate) fn ask(self: &Arc<Self>, node: NodeIndex) {
        self.act(|marker_recovery, _, out| marker_recovery.ask(node, out));
    }

    /// Waits while a new namespace is prepared or nodes are readmitted, so that the first acquire finds nodes
    /// that can vote. This takes a few round trips, and at most four node timeouts or one slow round.
    pub(crate) async fn wait_until_prepared(&self, clock: &dyn Clock, deadline: Instant) {
        let deadline =
            deadline.min(clock.now() + self.config.quorum_timeout.max(self.config.node_timeout * 4));
        loop {
            let progress = self.progress.notified();
            if !lock(&self.state).marker_recovery.is_busy() {
                return;
            }
            if strict_timeout_at(clock, deadline, progress).await.is_none() {
                return;
            }
        }
    }

    pub(super) fn ask_all_nodes(self: &Arc<Self>) {
        (0..self.config.quorum.nodes()).for_each(|node| self.ask(node));
    }

    /// If the node cannot vote yet because of its marker, sets `votes_from` to the time from which it
    /// probably can. The node itself does not know this time, and says [`Instant::NEVER`].
    pub(crate) fn receive_vote(self: &Arc<Self>, node: NodeIndex, answer: NodeAnswer) -> NodeAnswer {
        if let Some(Answer::GrantedWithToken | Answer::GrantedWithoutToken(_) | Answer::DeniedWithToken(_)) =
            answer.eligible()
        {
            lock(&self.state).marker_recovery.record_vote(node);
        }
        if answer.reply.has_other_settings() {
            self.act(|marker_recovery, _, out| marker_recovery.notice_refusal(node, out));
        }
        if answer.votes_from != Some(Instant::NEVER) {
            return answer;
        }
        self.act(|marker_recovery, _, out| marker_recovery.notice(node, out));
        let votes_from = lock(&self.state).marker_recovery.votes_from(node);
        NodeAnswer { votes_from: Some(votes_from), ..answer }
    }

    /// Adds to the failure of a fenced lock why nodes cannot vote. It stays `NotReady` only if waiting helps.
    pub(crate) fn explain(&self, failure: &mut AcquireFailure, now: Instant) {
        failure.report.explain_waits(|node, from| self.why_it_waits(node, from, now));
        if !matches!(failure.reason, FailureReason::NotReady { .. } | FailureReason::NoQuorum) {
            return;
        }
        if let Some(why) = self.why_waiting_does_not_help(&failure.report) {
            failure.reason = FailureReason::NoQuorum;
            failure.report.explain_endless_waits(&why.into());
        } else if let FailureReason::NotReady { at } = &mut failure.reason {
            // One more request allows the nodes to vote.
            *at = now.max(*at) + self.config.node_timeout;
        }
    }

    fn why_it_waits(&self, node: NodeIndex, from: Instant, now: Instant) -> Arc<str> {
        let has_marker = lock(&self.state).marker_recovery.can_vote(node);
        match self.context.upgrade().filter(|_| has_marker && now < from && from < Instant::NEVER) {
            Some(context) => context.why_it_waits(node, Use::Fenced, from),
            None => MARKER_IS_MISSING.into(),
        }
    }

    /// After its wait, a node must learn the largest token. Returns the remedy if the nodes that answer
    /// cannot provide it.
    fn why_waiting_does_not_help(&self, report: &Report) -> Option<String> {
        const BOOTSTRAP: &str = "call bootstrap if no client holds a lock";
        let marker_recovery = &lock(&self.state).marker_recovery;
        let obstacles: Vec<_> =
            (0..self.config.quorum.nodes()).filter_map(|node| marker_recovery.obstacle(node)).collect();
        if let Some(remedy) = obstacles.iter().find_map(|obstacle| remedy(*obstacle, &self.config)) {
            return Some(remedy);
        }
        let has_asked_in_vain = !obstacles.is_empty();
        let (mut missing, mut voting) = (Vec::new(), 0);
        for (node, reply) in report.nodes().iter().enumerate() {
            // An attempt does not wait for the last node, which may only be slower than the others.
            let is_known =
                marker_recovery.can_vote(node) || marker_recovery.votes_from(node) < Instant::NEVER;
            if reply.has_failed() || (reply.after().is_none() && (has_asked_in_vain || !is_known)) {
                missing.push(reply.address());
            } else {
                voting += usize::from(marker_recovery.can_vote(node));
            }
        }
        match self.after_data_loss {
            _ if voting > self.config.quorum.tolerated_failures() => None,
            FencingAfterDataLoss::WaitForAll if !missing.is_empty() => Some(format!(
                "needs all nodes to learn the largest fencing token: start {}, or {BOOTSTRAP}",
                missing.join(" and ")
            )),
            FencingAfterDataLoss::WaitForAll | FencingAfterDataLoss::TrustTheClock => None,
            FencingAfterDataLoss::WaitForAnOperator => {
                Some(format!("waits for an operator, because of fencing_after_data_loss: {BOOTSTRAP}"))
            }
        }
    }

    fn act(self: &Arc<Self>, act: impl FnOnce(&mut MarkerRecovery, Instant, &mut Vec<Action>)) {
        let Some(context) = self.context.upgrade() else { return };
        let mut actions = Vec::new();
        let (before, after, needs_task) = {
            let mut state = lock(&self.state);
            state.marker_recovery.allow_new_from(context.voters.borrow().new_namespaces_from());
            state.marker_recovery.expect_at_most(highest_by_own_clock(&*context.clock));
            act(&mut state.marker_recovery, context.clock.now(), &mut actions);
            let is_due = state.marker_recovery.wake_at() < Instant::NEVER;
            let needs_task = is_due && !std::mem::replace(&mut state.has_task, true);
            let status = state.status.next(&state.marker_recovery, &actions, context.clock.now());
            (std::mem::replace(&mut state.status, status.clone()), status, needs_task)
        };
        if needs_task {
            context.runtime.spawn(ask_regularly(Arc::downgrade(self), context.clock.clone()));
        }
        self.changes.send_replace(());
        self.progress.notify_waiters();
        // Not under the lock: a log subscriber may block, and an answer may arrive at once.
        after.log_changes(&before, self.key.namespace(), &self.config);
        for action in actions {
            if let Action::Send { node, round, command } = action {
                context.nodes[node].submit(command, ReplySender::new(self.clone(), round, node)).run();
            }
        }
    }

    /// Lets all nodes vote at once. Only safe because an operator has confirmed that no lock is held in this
    /// namespace.
    pub(crate) async fn bootstrap(self: &Arc<Self>, context: &ClientContext) -> Round {
        let (key, shared_config, quorum) = (self.key.clone(), self.shared_config, self.config.quorum);
        let nonce = Nonce(context.entropy.draw().lease_id.0);
        let observe =
            Command::CheckMarker { key: key.clone(), nonce, shared_config, intent: Intent::MarkInUse };
        let observed = context.ask_all(&self.config, &observe).await;
        if !is_answered(&observed, &self.config) {
            return observed;
        }
        let floor = Floor::of(&observed, quorum).token;
        let next_nonce = Nonce(context.entropy.draw().lease_id.0);
        let allow = |node| match observed.answer(node).and_then(NodeAnswer::eligible) {
            Some(Answer::CannotVote(MarkerReport { nonce, .. })) => {
                Command::AllowVoting { key: key.clone(), nonce: *nonce, next_nonce, floor, shared_config }
            }
            _ => observe.clone(),
        };
        let allowed = context.ask_until(&self.config, allow, Round::is_complete).await;
        self.ask_all_nodes();
        allowed
    }

    /// Replaces the settings that the nodes store for this namespace (the list of nodes, the quorum and
    /// `max_ttl`). Requested by an operator.
    pub(crate) async fn reconfigure(self: &Arc<Self>, context: &ClientContext) -> Round {
        let (key, nonce) = (self.key.clone(), Nonce(context.entropy.draw().lease_id.0));
        let overrule =
            Command::CheckMarker { key, nonce, shared_config: self.shared_config, intent: Intent::Overrule };
        let round = context.ask_all(&self.config, &overrule).await;
        self.ask_all_nodes();
        round
    }
}

/// Returns what a node with the wall clock of this client would report as its highest token.
pub(crate) fn highest_by_own_clock(clock: &dyn Clock) -> FencingToken {
    highest_by_clock(clock.now() + Duration::from_micros(clock.wall_clock_at_origin()))
}

/// Returns `true` if a majority has answered, and no node has stored other settings.
pub(crate) fn is_answered(round: &Round, config: &LockConfig) -> bool {
    let answered = round.count(Answer::has_same_settings);
    answered >= config.quorum.majority() && !is_refused(round)
}

/// Returns `true` if a node has stored other settings.
pub(crate) fn is_refused(round: &Round) -> bool {
    round.count(Answer::has_other_settings) > 0
}

impl Listener for NodeRecovery {
    fn receive(self: Arc<Self>, round: RoundId, node: NodeIndex, answer: NodeAnswer) {
        self.act(|marker_recovery, now, out| marker_recovery.receive(now, round, node, &answer.reply, out));
    }
}

/// Checks the nodes whenever a check is due. Ends when no check is left, or the client is dropped.
async fn ask_regularly(recovery: Weak<NodeRecovery>, clock: Arc<dyn Clock>) {
    let Some(mut changes) = recovery.upgrade().map(|recovery| recovery.changes.subscribe()) else {
        return;
    };
    loop {
        changes.mark_unchanged();
        let wake_at = match recovery.upgrade() {
            Some(recovery) if recovery.context.strong_count() > 0 => {
                let mut state = lock(&recovery.state);
                let wake_at = state.marker_recovery.wake_at();
                if wake_at == Instant::NEVER {
                    state.has_task = false;
                    return;
                }
                wake_at
            }
            _ => return,
        };
        if timeout_at(&*clock, wake_at, changes.changed()).await.is_none()
            && let Some(recovery) = recovery.upgrade()
        {
            recovery.act(|marker_recovery, now, out| marker_recovery.handle_timeouts(now, out));
        }
    }
}
