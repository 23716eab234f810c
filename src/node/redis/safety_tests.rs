//! The safety rules of one node: which replies are votes, the order of commands, and that no release is lost.
//! No simulation runs this code. Each test plays the server, so it decides when a reply arrives.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use harness::PROMPT;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

use super::address::target::Target;
use super::context::{AllNodes, NodeContext};
use super::dispatcher::Dispatcher;
use super::ending::Ending;
use super::mailbox::Mailbox;
use super::messages::{Notifications, Watched};
use super::owners::ServerOwners;
use super::pipeline::NodeRequest;
use super::request::CommandRequest;
use super::timeouts::Timeouts;
use super::transport::connection::{Connection, Reader};
use super::transport::linger::Lingering;
use super::transport::link::Link;
use super::{info, state};
use crate::node::backend::SharedVoters;
use crate::node::{Listener, NodeEvents, ReplySender};
use crate::protocol::fencing::marker::{Nonce, SharedConfig, VoteCheck};
use crate::protocol::quorum::Quorum;
use crate::protocol::round::RoundId;
use crate::protocol::time::{Drift, Ttl};
use crate::protocol::voter::facts::Promotion;
use crate::protocol::voter::messages::{Greeting, Input};
use crate::protocol::voter::settings::{RestartProtection, VoterSettings};
use crate::protocol::wire::{
    Answer, Command, Intent, Key, NodeAnswer, NodeIndex, NotifyNext, Place, Unknown, Usage, Value, Waiter,
};
use crate::system::clock::{Clock, SystemClock};
use crate::system::sync::lock;

const TTL: Ttl = Ttl::from_millis(600_000);
const NOSCRIPT: &str = "-NOSCRIPT No matching script\r\n";

struct NoEvents;

impl NodeEvents for NoEvents {
    fn notify(&self, _: NodeIndex, _: &Key) -> bool {
        true
    }

    fn connected(&self, _: NodeIndex) {}
}

/// The nodes of one client. They have no tasks, so they do not connect.
pub(super) fn nodes(addresses: &[&str], protection: RestartProtection) -> Vec<Arc<NodeContext>> {
    let configs: Vec<_> = addresses.iter().map(|&address| address.into()).collect();
    let targets = Target::all(&configs).expect("valid addresses");
    let settings = VoterSettings::new(protection, TTL, Drift::DEFAULT);
    let settings = targets.iter().map(|target| VoterSettings { topology: target.topology(), ..settings });
    let all = Arc::new(AllNodes {
        voters: SharedVoters::new(settings),
        owners: ServerOwners::default(),
        connections: targets.iter().map(|_| Mutex::default()).collect(),
        lingering: Lingering::default(),
    });
    let node = |(index, target)| NodeContext {
        index,
        target,
        timeouts: Timeouts::new(Some(PROMPT), PROMPT, PROMPT),
        notifications: Notifications::new(Waiter("waiter".into()), index, Arc::new(NoEvents), None, ""),
        watched: Watched::default(),
        awaits_login: tokio::sync::Mutex::default(),
        all: all.clone(),
    };
    targets.into_iter().enumerate().map(node).map(Arc::new).collect()
}

/// Returns a link to a server that has just started, and the server's end of it.
fn link(node: &NodeContext) -> (Link, DuplexStream) {
    let (ours, theirs) = duplex(1 << 20);
    let fields = format!(
        "run_id:a{} master_replid:b role:master second_repl_offset:-1 uptime_in_seconds:0 aof_enabled:0",
        node.index
    );
    (Link::over(Connection::over(ours), node.target.clone(), info::of_fields(&fields)), theirs)
}

/// Removes the complete commands from `bytes`. Returns each as its words, separated by spaces.
pub(super) fn take_commands(bytes: &mut Vec<u8>) -> Vec<String> {
    let mut commands = Vec::new();
    while let Some((command, length)) = Reader::default().read(bytes).expect("a valid command") {
        let words: Vec<String> = redis::from_redis_value_ref(&command).expect("words");
        commands.push(words.join(" "));
        bytes.drain(..length);
    }
    commands
}

#[derive(Default)]
struct Answers(Mutex<Vec<(RoundId, NodeAnswer)>>);

impl Listener for Answers {
    fn receive(self: Arc<Self>, round: RoundId, _: NodeIndex, answer: NodeAnswer) {
        lock(&self.0).push((round, answer));
    }
}

/// A connected dispatcher, which runs only during the calls of the test. Needs paused time.
struct Rig {
    node: Arc<NodeContext>,
    mailbox: Arc<Mailbox>,
    dispatcher: Dispatcher,
    server: DuplexStream,
    answers: Arc<Answers>,
}

impl Rig {
    fn new() -> Self {
        let node = nodes(&["a"], RestartProtection::Off).remove(0);
        let mailbox = Arc::new(Mailbox::new());
        let (_, state) = state::channels(node.target.progress().clone());
        let mut dispatcher = Dispatcher::new(node.clone(), mailbox.clone(), state.connection);
        let (link, server) = link(&node);
        dispatcher.voter.handle(SystemClock.now(), Input::Connected(Box::default()), &mut Vec::new());
        dispatcher.begin_connection(link, None, false);
        Rig { node, mailbox, dispatcher, server, answers: Arc::default() }
    }

    fn reconnect(&mut self, ending: Ending, shared_master: Option<&str>) {
        self.dispatcher.end_connection(ending);
        let (link, server) = link(&self.node);
        self.dispatcher.voter.handle(SystemClock.now(), Input::Connected(Box::default()), &mut Vec::new());
        self.dispatcher.begin_connection(link, shared_master.map(Into::into), true);
        self.server = server;
    }

    /// The round of each command is its index.
    fn submit(&self, commands: &[Command]) {
        for (command, round) in commands.iter().zip(0..) {
            submit(&self.mailbox, command.clone(), ReplySender::new(self.answers.clone(), RoundId(round), 0));
        }
    }

    /// Returns `None` if the connection stays open.
    async fn run_for(&mut self, time: Duration) -> Option<Ending> {
        timeout(time, self.dispatcher.send_and_receive()).await.ok()?.ok()
    }

    /// Returns the calls that the server has received since the last time.
    async fn calls(&mut self) -> Vec<String> {
        assert!(self.run_for(Duration::from_millis(1)).await.is_none());
        let mut bytes = Vec::with_capacity(1 << 20);
        self.server.read_buf(&mut bytes).now_or_never();
        take_commands(&mut bytes)
    }

    async fn send(&mut self, commands: &[Command]) -> Vec<String> {
        self.submit(commands);
        self.calls().await
    }

    async fn reply(&mut self, replies: &str) -> Option<Ending> {
        self.server.write_all(replies.as_bytes()).await.expect("an open connection");
        self.run_for(Duration::from_millis(1)).await
    }

    fn answers(&self) -> Vec<NodeAnswer> {
        lock(&self.answers.0).drain(..).map(|(_, answer)| answer).collect()
    }
}

fn submit(mailbox: &Mailbox, command: Command, reply: ReplySender) {
    mailbox.submit(NodeRequest::Command(CommandRequest::new(command, reply))).run();
}

fn key(name: &str) -> Key {
    Key::of_lock("redlock", name.as_bytes())
}

fn acquire(name: &str) -> Command {
    Command::Acquire { key: key(name), value: Value::from_wire(name.as_bytes()), ttl: TTL }
}

fn extend(name: &str, ttl: Ttl) -> Command {
    let value = Value::from_wire(name.as_bytes());
    Command::Extend { key: key(name), value, ttl, restore_missing: true, vote_check: VoteCheck::ByClient }
}

fn check_marker() -> Command {
    let shared_config = SharedConfig::of(&["a".into()], Quorum::of(1), TTL);
    Command::CheckMarker { key: key("marker"), nonce: Nonce(1), shared_config, intent: Intent::Peek }
}

/// Only releases with [`NotifyNext::Yes`] are sent in batches.
fn release(name: &str, notify: NotifyNext) -> Command {
    let value = Value::from_wire(name.as_bytes());
    Command::Release { key: key(name), value, linger: Ttl::ZERO, retry_for: TTL.as_duration(), notify }
}

#[tokio::test(start_paused = true)]
async fn command_sent_during_the_restart_wait_gets_no_vote() {
    let batch = vec![extend("a", TTL), extend("b", TTL)];
    for (commands, reply) in [(vec![acquire("a")], ":1\r\n"), (batch, ":2\r\n")] {
        let mut rig = Rig::new();
        rig.send(&commands).await;
        let end_of_wait = SystemClock.now() + Duration::from_micros(1);
        rig.dispatcher.voter.handle(end_of_wait, Input::Connected(Box::default()), &mut Vec::new());
        while SystemClock.now() < end_of_wait {}
        rig.reply(reply).await;
        assert_eq!(rig.answers()[0].votes_from, Some(end_of_wait), "{commands:?}");

        rig.send(&commands).await;
        rig.reply(reply).await;
        assert_eq!(rig.answers()[0].votes_from, None, "a later command gets a vote");
    }
}

#[tokio::test(start_paused = true)]
async fn second_vote_on_a_master_grants_and_renews_nothing() {
    for (command, reply) in [(acquire("a"), "+OK\r\n"), (extend("a", TTL), ":1\r\n")] {
        let mut rig = Rig::new();
        rig.reconnect(Ending::Lost, Some("shared"));
        rig.send(&[command]).await;
        rig.reply(reply).await;
        assert_eq!(rig.answers()[0].reply, Answer::Unknown(Unknown::SharedMaster("shared".into())));
    }
}

/// Only this number shows that a master with the same `run_id` was replaced in between.
#[tokio::test(start_paused = true)]
async fn check_of_a_marker_names_the_last_failover() {
    let mut rig = Rig::new();
    let greeting =
        Greeting { promotion: Some(Promotion { age: Duration::ZERO, epoch: 4711 }), ..Greeting::default() };
    let (link, server) = link(&rig.node);
    rig.dispatcher.voter.handle(SystemClock.now(), Input::Connected(Box::new(greeting)), &mut Vec::new());
    rig.dispatcher.begin_connection(link, None, true);
    rig.server = server;
    let calls = rig.send(&[check_marker()]).await;
    assert!(calls[0].split(' ').any(|word| word == "4711"), "{calls:?}");
}

#[tokio::test(start_paused = true)]
async fn surplus_reply_closes_the_connection() {
    let mut rig = Rig::new();
    rig.send(&[acquire("a")]).await;
    assert!(rig.reply("+OK\r\n").await.is_none());
    assert!(matches!(rig.reply("+OK\r\n").await, Some(Ending::Unusable(_))));
}

#[tokio::test(start_paused = true)]
async fn reply_of_a_former_master_closes_the_connection() {
    for reply in ["-READONLY replica\r\n", "-MOVED 1 b:1\r\n"] {
        let mut rig = Rig::new();
        rig.send(&[acquire("a")]).await;
        assert!(matches!(rig.reply(reply).await, Some(Ending::Unusable(_))), "{reply}");
    }
}

/// For example, an extension that a release has overtaken would restore the key.
#[tokio::test(start_paused = true)]
async fn batches_keep_the_order_of_the_commands_for_one_lock() {
    let commands = [
        acquire("a"),
        extend("a", TTL),
        release("a", NotifyNext::Yes),
        release("a", NotifyNext::No),
        Command::Exists { key: key("a") },
        Command::Inspect { key: key("a") },
    ];
    for first in &commands {
        for second in &commands {
            let mut rig = Rig::new();
            rig.send(&[first.clone(), second.clone()]).await;
            rig.reply(":1\r\n:1\r\n").await;
            let order: Vec<_> = lock(&rig.answers.0).iter().map(|(round, _)| round.0).collect();
            assert_eq!(order, [0, 1], "{first:?}, {second:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn check_of_a_marker_overtakes_no_batch() {
    let calls = Rig::new().send(&[extend("a", TTL), check_marker()]).await;
    assert_eq!(calls[1..], Rig::new().send(&[check_marker()]).await);
}

/// A batch has only one `ttl`, and checks only one marker.
#[tokio::test(start_paused = true)]
async fn extensions_in_a_batch_have_the_same_ttl_and_namespace() {
    let mut elsewhere = extend("b", TTL);
    *elsewhere.key_mut() = Key::of_lock("other", b"b");
    for (second, calls) in [(extend("b", TTL), 1), (extend("b", Ttl::from_millis(1)), 2), (elsewhere, 2)] {
        let commands = [extend("a", TTL), second];
        assert_eq!(Rig::new().send(&commands).await.len(), calls, "{commands:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn refused_batch_is_not_repeated_after_its_releases() {
    let mut rig = Rig::new();
    rig.send(&[extend("a", TTL), extend("b", TTL)]).await;
    rig.send(&[release("a", NotifyNext::Yes), release("b", NotifyNext::Yes)]).await;
    rig.reply(NOSCRIPT).await;
    assert_eq!(rig.calls().await, [""; 0]);
}

fn confirm(name: &str) -> Command {
    Command::Confirm { key: key(name), value: Value::from_wire(name.as_bytes()) }
}

/// Behind the release, it would find no key.
#[tokio::test(start_paused = true)]
async fn refused_confirmation_gets_the_answer_of_the_release_that_overtook_it() {
    for (reply, expected) in [(":1\r\n", Answer::Deleted { others_wait: false }), (":0\r\n", Answer::Missing)]
    {
        let mut rig = Rig::new();
        rig.send(&[confirm("a"), release("b", NotifyNext::No), release("a", NotifyNext::No)]).await;
        rig.reply(&format!("{NOSCRIPT}:-1\r\n")).await;
        assert_eq!(rig.answers(), [Answer::Foreign.into()], "the release of another lock");
        rig.reply(reply).await;
        assert_eq!(rig.calls().await, [""; 0]);
        assert_eq!(rig.answers(), [expected.clone().into(), expected.into()]);
    }
}

#[tokio::test(start_paused = true)]
async fn overtaken_confirmation_fails_with_its_connection() {
    let mut rig = Rig::new();
    rig.send(&[confirm("a"), release("a", NotifyNext::No)]).await;
    rig.reply(NOSCRIPT).await;
    rig.reconnect(Ending::Lost, None);
    assert_eq!(rig.answers(), vec![Answer::Unknown(Unknown::ConnectionLost).into(); 2]);
}

#[tokio::test(start_paused = true)]
async fn refused_confirmation_is_repeated_before_a_waiting_release() {
    let mut rig = Rig::new();
    // A refusal is the simplest way to let the release wait.
    rig.send(&[release("a", NotifyNext::No), confirm("a")]).await;
    rig.server.write_all(NOSCRIPT.repeat(2).as_bytes()).await.expect("an open connection");
    let calls = rig.calls().await;
    assert!(calls.len() == 2 && calls[0].ends_with(" keep"), "{calls:?}");
}

/// The client repeats it without the wait list. After its release, that would leave a key that nobody holds.
#[tokio::test(start_paused = true)]
async fn refused_attempt_in_turn_is_repeated_only_before_its_release() {
    let mut in_turn = acquire("a");
    *in_turn.key_mut() = key("a").with(Usage::InTurn(Place::default()));
    for (releases, repeated) in [(&[][..], 1), (&[release("a", NotifyNext::No)], 0)] {
        let mut rig = Rig::new();
        rig.send(std::slice::from_ref(&in_turn)).await;
        rig.send(releases).await;
        rig.server.write_all(b"-NOPERM no permission\r\n").await.expect("an open connection");
        let calls = rig.calls().await;
        let attempts = calls.iter().filter(|call| call.ends_with(" 2 redlock:a redlock#held 600000 a"));
        assert_eq!(attempts.count(), repeated, "{calls:?}");
    }
}

/// Without `+mget`, each batch of renewals is refused, although each single one succeeds.
#[tokio::test(start_paused = true)]
async fn only_a_refusal_of_a_single_command_can_cause_a_warning() {
    for names in [&["a", "b"][..], &["a"]] {
        let mut rig = Rig::new();
        rig.send(&names.iter().map(|name| extend(name, TTL)).collect::<Vec<_>>()).await;
        rig.send(&[release("a", NotifyNext::Yes)]).await;
        rig.reply("-NOPERM no permission\r\n").await;
        assert_eq!(rig.answers().len(), 1);
        assert_eq!(rig.dispatcher.refusals.is_empty(), names.len() > 1, "{names:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_releases_are_sent_first_after_a_reconnect() {
    for notify in [NotifyNext::Yes, NotifyNext::No] {
        for is_in_flight in [true, false] {
            let mut rig = Rig::new();
            let releases = rig.send(&[release("a", notify), release("b", notify)]).await;
            if !is_in_flight {
                // The releases wait to be sent again when a surplus reply ends the connection.
                rig.reply(&NOSCRIPT.repeat(releases.len() + 1)).await;
            }
            rig.reconnect(Ending::Lost, None);
            assert_eq!(rig.calls().await, releases, "{notify:?}, in flight: {is_in_flight}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn roll_back_on_a_silent_connection_is_repeated_on_the_next() {
    struct Attempt(Arc<Mailbox>);

    impl Listener for Attempt {
        fn receive(self: Arc<Self>, _: RoundId, _: NodeIndex, _: NodeAnswer) {
            submit(&self.0, release("a", NotifyNext::No), ReplySender::ignored());
        }
    }

    let mut rig = Rig::new();
    submit(
        &rig.mailbox,
        acquire("a"),
        ReplySender::new(Arc::new(Attempt(rig.mailbox.clone())), RoundId(0), 0),
    );
    let ending = rig.run_for(rig.node.timeouts.longest_silence() * 2).await.expect("closed");
    rig.reconnect(ending, None);
    assert_eq!(rig.calls().await, Rig::new().send(&[release("a", NotifyNext::No)]).await);
}

/// A paused server discards the commands of a client that has left.
#[tokio::test(start_paused = true)]
async fn connection_with_an_unanswered_release_outlives_its_task() {
    for is_in_flight in [true, false] {
        let mut rig = Rig::new();
        rig.submit(&[release("a", NotifyNext::Yes)]);
        if is_in_flight {
            rig.calls().await;
        }
        drop(rig.dispatcher);
        drop(rig.mailbox);
        assert!(rig.server.write_all(b":1\r\n").await.is_ok(), "in flight: {is_in_flight}");
    }
}
