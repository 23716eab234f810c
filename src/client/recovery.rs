//! Lets nodes vote for the fenced locks and elections of one namespace, if it is new, or if nodes have lost their
//! data. [`recovery`](crate::protocol::fencing::recovery) makes the decisions, and this file sends the commands.
//! It also remembers the largest fencing token that this client has seen.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::{Notify, watch};

use crate::client::context::ClientContext;
use crate::clock::{Clock, sleep_until};
use crate::node::{Listener, ReplySender};
use crate::protocol::claim::attempt::LockKind;
use crate::protocol::event::Action;
use crate::protocol::fencing::marker::{Nonce, SharedConfig};
use crate::protocol::fencing::recovery::{FencingAfterDataLoss, MarkerRecovery, learn_floor};
use crate::protocol::fencing::token::{FencingToken, Proposer};
use crate::protocol::round::{Round, RoundId};
use crate::protocol::settings::{LONGEST_TTL, LockConfig};
use crate::protocol::text::printable;
use crate::protocol::time::Instant;
use crate::protocol::wire::{
    Answer, Command, Intent, Key, MarkerReport, NodeAnswer, NodeIndex, Refusal, Unknown,
};
use crate::sync::lock;

/// Node recovery for one namespace.
pub(crate) struct NodeRecovery {
    /// Weak, because the context owns this value.
    context: Weak<ClientContext>,
    /// Any key of the namespace. Only used to find the marker of the namespace.
    key: Key,
    shared_config: SharedConfig,
    config: Arc<LockConfig>,
    state: Mutex<RecoveryState>,
    /// Notified after each change of `state`.
    changes: watch::Sender<()>,
    /// The same for callers. `watch` would wake them in a random order, but a seeded test must repeat.
    progress: Notify,
}

struct RecoveryState {
    marker_recovery: MarkerRecovery,
    proposer: Proposer,
    /// What was logged for each node.
    logged: Box<[LoggedState]>,
    /// It was logged that a majority cannot vote yet.
    wait_is_logged: bool,
    /// It was logged that new tokens are derived from the clocks.
    clock_is_logged: bool,
}

/// Only waits that are longer than this are logged.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// The last state of a node, and its problems since it could last vote. While the node is asked again, nothing changes.
#[derive(Clone, Copy, Debug, Default)]
struct LoggedState {
    is_ready: bool,
    lacks_others: bool,
    /// Another node has a fencing token that is too large.
    wrong_node: Option<NodeIndex>,
}

#[derive(Clone, Copy)]
enum RecoveryMessage {
    /// The fencing token of this node is too large.
    WrongToken(NodeIndex),
    /// This node cannot vote, because too few other nodes know the last fencing token.
    LacksOthers(NodeIndex),
    /// This node cannot vote any more.
    LostTokens(NodeIndex),
    ContinuesFromClock,
    Available,
    NotAvailable {
        ready_in: Duration,
    },
}

impl NodeRecovery {
    pub(crate) fn new(
        context: &Arc<ClientContext>,
        namespace: &str,
        config: &Arc<LockConfig>,
        after_data_loss: FencingAfterDataLoss,
    ) -> Arc<Self> {
        let shared_config = SharedConfig::of(&config.nodes, config.quorum, config.max_ttl);
        let key = Key::of_lock(namespace, b"");
        let nonces = context.entropy.draw().lease_id.0;
        let marker_recovery =
            MarkerRecovery::new(key.clone(), config, shared_config, after_data_loss, nonces);
        let proposer = Proposer::new(context.clock.wall_clock_at_origin());
        let logged = vec![LoggedState::default(); config.quorum.nodes()].into();
        Arc::new(NodeRecovery {
            context: Arc::downgrade(context),
            key,
            shared_config,
            config: config.clone(),
            state: Mutex::new(RecoveryState {
                marker_recovery,
                proposer,
                logged,
                wait_is_logged: false,
                clock_is_logged: false,
            }),
            changes: watch::Sender::default(),
            progress: Notify::new(),
        })
    }

    /// Starts the recovery task, and checks all nodes.
    pub(crate) fn begin(self: &Arc<Self>, context: &ClientContext) {
        context.runtime.spawn(ask_regularly(Arc::downgrade(self), context.clock.clone()));
        self.ask_all_nodes();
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

    /// Waits while a new namespace is prepared, so that the first acquire finds nodes that can vote. This takes a few
    /// round trips, and at most four node timeouts.
    pub(crate) async fn wait_until_prepared(&self, clock: &dyn Clock, deadline: Instant) {
        let deadline = deadline.min(clock.now() + self.config.node_timeout * 4);
        loop {
            let progress = self.progress.notified();
            if !lock(&self.state).marker_recovery.is_busy() {
                return;
            }
            tokio::select! {
                biased;
                () = sleep_until(clock, deadline) => return,
                () = progress => {}
            }
        }
    }

    fn ask_all_nodes(self: &Arc<Self>) {
        (0..self.config.quorum.nodes()).for_each(|node| self.ask(node));
    }

    /// If the node cannot vote yet because of its marker, sets `votes_from` to the time from which it probably can. The node
    /// itself does not know this time, and says [`Instant::NEVER`].
    pub(crate) fn receive_vote(self: &Arc<Self>, node: NodeIndex, answer: NodeAnswer) -> NodeAnswer {
        if let Some(Answer::GrantedWithToken | Answer::GrantedWithoutToken(_) | Answer::DeniedWithToken(_)) =
            answer.eligible()
        {
            lock(&self.state).marker_recovery.record_use();
        }
        if answer.votes_from != Some(Instant::NEVER) {
            return answer;
        }
        self.act(|marker_recovery, _, out| marker_recovery.notice(node, out));
        let votes_from = lock(&self.state).marker_recovery.votes_from(node);
        NodeAnswer { votes_from: Some(votes_from), ..answer }
    }

    fn act(self: &Arc<Self>, act: impl FnOnce(&mut MarkerRecovery, Instant, &mut Vec<Action>)) {
        let Some(context) = self.context.upgrade() else { return };
        let mut actions = Vec::new();
        let messages = {
            let mut state = lock(&self.state);
            state.marker_recovery.allow_new_from(context.voters.borrow().new_namespaces_from());
            act(&mut state.marker_recovery, context.clock.now(), &mut actions);
            self.new_log_messages(context.clock.now(), &mut state, &actions)
        };
        self.changes.send_replace(());
        self.progress.notify_waiters();
        // Not under the lock: a log subscriber may block, and a node may answer from within `submit`.
        messages.into_iter().for_each(|message| self.log(message));
        for action in actions {
            if let Action::Send { node, round, command } = action {
                context.nodes[node].submit(command, ReplySender::new(self.clone(), round, node));
            }
        }
    }

    /// Returns the log messages for what has changed since the last call.
    fn new_log_messages(
        &self,
        now: Instant,
        state: &mut RecoveryState,
        actions: &[Action],
    ) -> Vec<RecoveryMessage> {
        let RecoveryState { marker_recovery, logged, wait_is_logged, clock_is_logged, .. } = state;
        let mut messages = Vec::new();
        for (node, logged) in logged.iter_mut().enumerate() {
            let was = *logged;
            if marker_recovery.can_vote(node) {
                *logged = LoggedState { is_ready: true, ..LoggedState::default() };
            } else if marker_recovery.is_waiting(node) {
                logged.is_ready = false;
                logged.lacks_others |= marker_recovery.lacks_others(node);
                logged.wrong_node = was.wrong_node.or(marker_recovery.wrong_node(node));
            }
            if let Some(wrong) = logged.wrong_node.filter(|_| was.wrong_node.is_none()) {
                messages.push(RecoveryMessage::WrongToken(wrong));
            } else if logged.lacks_others && !was.lacks_others {
                messages.push(RecoveryMessage::LacksOthers(node));
            }
            if was.is_ready && !logged.is_ready {
                messages.push(RecoveryMessage::LostTokens(node));
            }
        }
        let by_the_clock = |action: &Action| matches!(action, Action::Send { node, .. } if marker_recovery.uses_clock_for_tokens(*node));
        if actions.iter().any(by_the_clock) && !std::mem::replace(clock_is_logged, true) {
            messages.push(RecoveryMessage::ContinuesFromClock);
        }

        let majority = self.config.quorum.majority();
        let mut ready_in: Vec<Duration> = (0..self.config.quorum.nodes())
            .map(|node| {
                if marker_recovery.can_vote(node) { now } else { marker_recovery.votes_from(node) }.since(now)
            })
            .collect();
        ready_in.sort_unstable();
        let ready_in = ready_in[majority - 1];
        let is_ready = logged.iter().filter(|logged| logged.is_ready).count() >= majority;
        *clock_is_logged &= !is_ready;
        if is_ready && std::mem::take(wait_is_logged) {
            messages.push(RecoveryMessage::Available);
        } else if !is_ready && !*wait_is_logged && (LONG_WAIT..LONGEST_TTL * 2).contains(&ready_in) {
            *wait_is_logged = true;
            messages.push(RecoveryMessage::NotAvailable { ready_in });
        }
        messages
    }

    fn log(&self, message: RecoveryMessage) {
        let namespace = printable(&String::from_utf8_lossy(self.key.namespace()));
        let name = |node: NodeIndex| &self.config.nodes[node];
        match message {
            RecoveryMessage::WrongToken(node) => error!(
                node = %name(node),
                %namespace,
                "the largest fencing token of this node is far ahead of the clocks, so other nodes cannot use it: see docs/operations.md"
            ),
            RecoveryMessage::LacksOthers(node) => warn!(
                node = %name(node),
                %namespace,
                "node cannot vote for fenced locks: too few other nodes know the last fencing token (see fencing_after_data_loss)"
            ),
            RecoveryMessage::LostTokens(node) => {
                warn!(node = %name(node), %namespace, "node cannot vote for fenced locks: it may have lost fencing tokens");
            }
            RecoveryMessage::ContinuesFromClock => {
                info!(%namespace, "too few nodes know the last fencing token: new tokens start ten minutes ahead of the clocks of the nodes");
            }
            RecoveryMessage::Available => info!(%namespace, "fenced locks and elections are available"),
            RecoveryMessage::NotAvailable { ready_in } => {
                info!(%namespace, ?ready_in, "fenced locks and elections are not available yet: the nodes are new, or have restarted");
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
        let (floor, _) = learn_floor(&observed, None, quorum);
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

    /// Replaces the settings that the nodes store for this namespace (the list of nodes, the quorum and `max_ttl`).
    /// Requested by an operator.
    pub(crate) async fn reconfigure(self: &Arc<Self>, context: &ClientContext) -> Round {
        let (key, nonce) = (self.key.clone(), Nonce(context.entropy.draw().lease_id.0));
        let overrule =
            Command::CheckMarker { key, nonce, shared_config: self.shared_config, intent: Intent::Overrule };
        let round = context.ask_all(&self.config, &overrule).await;
        self.ask_all_nodes();
        round
    }
}

/// Returns `true` if a majority has answered, and no node has stored other settings.
pub(crate) fn is_answered(round: &Round, config: &LockConfig) -> bool {
    let answered = round.count(|answer| matches!(answer, Answer::CanVote(_) | Answer::CannotVote(_)));
    answered >= config.quorum.majority() && !is_refused(round)
}

/// Returns `true` if a node has stored other settings.
pub(crate) fn is_refused(round: &Round) -> bool {
    round.count(|answer| matches!(answer, Answer::Unknown(Unknown::Refused(Refusal::OtherRules(_))))) > 0
}

impl Listener for NodeRecovery {
    fn receive(self: Arc<Self>, round: RoundId, node: NodeIndex, answer: NodeAnswer) {
        self.act(|marker_recovery, now, out| marker_recovery.receive(now, round, node, &answer.reply, out));
    }
}

/// Checks the nodes whenever a check is due. Ends when the client is dropped.
async fn ask_regularly(recovery: Weak<NodeRecovery>, clock: Arc<dyn Clock>) {
    let Some(mut changes) = recovery.upgrade().map(|recovery| recovery.changes.subscribe()) else {
        return;
    };
    loop {
        changes.mark_unchanged();
        let wake_at = match recovery.upgrade() {
            Some(recovery) if recovery.context.strong_count() > 0 => {
                lock(&recovery.state).marker_recovery.wake_at()
            }
            _ => return,
        };
        tokio::select! {
            biased;
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep_until(&*clock, wake_at) => {
                if let Some(recovery) = recovery.upgrade() {
                    recovery.act(|marker_recovery, now, out| marker_recovery.handle_timeouts(now, out));
                }
            }
        }
    }
}
