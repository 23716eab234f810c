//! Tests that the simulated server, [`Store`], behaves like a real one. Random sequences of commands, manual
//! changes and pauses run on a real server and on the store, and must give the same answers. Keys must expire
//! in the same millisecond. All tests that use the store rely on this.
//!
//! The commands use the production code: the task of a node, the scripts by hash or with their text, and the
//! decoder. A failing sequence is shortened and printed with its seed. `PROPTEST_CASES=100000` runs more
//! sequences.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::RedisNode;
use super::address::target::Target;
use super::context::{AllNodes, NodeContext};
use super::messages::{Notifications, Watched};
use super::owners::ServerOwners;
use super::timeouts::Timeouts;
use super::transport::linger::Lingering;
use crate::config::node::NodeConfig;
use crate::node::backend::SharedVoters;
use crate::node::{Listener, Node, NodeEvents, ReplySender};
use crate::protocol::fencing::marker::{Nonce, Process, SharedConfig, VoteCheck};
use crate::protocol::fencing::token::{FURTHEST_AHEAD, FencingToken};
use crate::protocol::ledger::RecordWindow;
use crate::protocol::quorum::Quorum;
use crate::protocol::readers::{READER_AT_GATE, WRITER_AT_GATE};
use crate::protocol::round::RoundId;
use crate::protocol::store::{LONGEST_LIST, Messenger, Precision, Store, WAIT_LIST_TTL};
use crate::protocol::time::{Drift, Instant, Ttl};
use crate::protocol::voter::settings::{RestartProtection, VoterSettings};
use crate::protocol::wire::{
    Answer, Command, Intent, Key, KeyState, LeaseId, MarkerReport, NodeAnswer, NodeIndex, NotifyNext, Place,
    Proclamation, QueueReport, Refusal, Signature, Unknown, Usage, Value, Waiter,
};
use crate::tests::random;
use futures::future::join_all;
use harness::clock::{Clock, TRUE_RATE, time_of};
use harness::{PROMPT, Server, promptly, until};
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use proptest::sample::{select, subsequence};
use proptest::test_runner::TestCaseError;
use redis::aio::MultiplexedConnection;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::oneshot;

/// The server's clock only moves when the test moves it, so every answer can be compared.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn lengthy_server_with_a_set_clock_answers_like_the_store() {
    let clock = Clock::stopped().expect("a clock");
    let runtime = runtime();
    let server = runtime.block_on(Server::start_with_clock(&clock));
    // Redis 8.6 and later would sometimes delete keys a millisecond early. The next test is about this.
    runtime.block_on(server.type_in::<()>("DEBUG SET-ACTIVE-EXPIRE 0"));
    let played = play_all(&runtime, &server, &Time::Set(clock), 256);
    assert_eq!(played.given_up, 0, "with a clock that stands still nothing is in doubt");
    played.assert_all_was_seen();
}

/// `protocol/time.rs` relies on this.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn server_deletes_keys_at_most_a_millisecond_early() {
    let clock = Clock::stopped().expect("a clock");
    runtime().block_on(async {
        let server = Server::start_with_clock(&clock).await;
        server.type_in::<()>("SET short v PX 5").await;
        server.type_in::<()>("SET long v PX 10").await;
        let keys: u64 = server.type_in("DBSIZE").await;
        clock.advance(Duration::from_millis(9));
        // `DBSIZE` counts expired keys until the background task deletes them.
        until("the short key is deleted", async || server.type_in::<u64>("DBSIZE").await < keys).await;
        assert_eq!(server.value("long").await.as_deref(), Some("v"));
    });
}

/// The server uses the clock of the machine. The test reads it before and after each command, and accepts
/// every answer that the store gives for a time in between. This shows that the simulated clock of the first
/// test does not change the results.
#[test]
fn lengthy_server_with_a_running_clock_answers_like_the_store() {
    let runtime = runtime();
    let server = runtime.block_on(Server::start_with(&["--enable-debug-command", "local"]));
    runtime.block_on(server.type_in::<()>("DEBUG SET-ACTIVE-EXPIRE 0"));
    let played = play_all(&runtime, &server, &Time::Runs, 32);
    assert!(played.answers > 0, "every trace was in doubt");
}

/// One client is on the wait list. A hostile client fills the list nearly or completely. Then another client
/// begins to wait. This is not part of the random sequences, because such a long list is slow to compare.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn server_with_a_full_wait_list_answers_like_the_store() {
    let clock = Clock::stopped().expect("a clock");
    let runtime = runtime();
    let server = runtime.block_on(Server::start_with_clock(&clock));
    let time = Time::Set(clock);
    let rig = runtime.block_on(TestClients::of(&server, &time));
    let [key, ..] = keys();
    let ask = |in_full, command| TraceStep::Act(Act::Ask { in_full, command });
    let enlist = |in_full| ask(in_full, Command::JoinWaitList { key: key.clone(), waited: Duration::ZERO });
    let leave = |in_full| ask(in_full, Command::LeaveWaitList { key: key.clone() });
    for (count, since) in [(-2, 0), (-2, 1 << 52), (-1, 0), (-1, 1 << 52), (0, 0), (0, 1 << 52)] {
        let count = LONGEST_LIST.saturating_add_signed(count);
        let forge = TraceStep::Act(Act::ForgeWaiters { key: key.clone(), count, since });
        let wait = TraceStep::Wait { millis: 2_000 };
        let trace = [
            enlist(false),
            wait.clone(),
            forge,
            enlist(true),
            enlist(false),
            wait,
            leave(true),
            leave(false),
        ];
        let played = runtime.block_on(rig.play(&trace, &mut Played::default()));
        played.unwrap_or_else(|error| panic!("{count} since {since}: {error}"));
    }
}

/// The first test relies on this.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn server_uses_the_clock_of_the_test() {
    let clock = Clock::stopped().expect("a clock");
    runtime().block_on(async {
        let server = Server::start_with_clock(&clock).await;
        let mut asked = connect(&server).await;
        let ten = Duration::from_secs(10);
        server.type_in::<()>("SET k v PX 20000").await;
        clock.advance(ten);
        clock.is_seen_by(&mut asked).await;
        assert_eq!(server.expiry("k").await, Some(ten));
        clock.go_back(2 * ten);
        clock.is_seen_by(&mut asked).await;
        assert_eq!(server.expiry("k").await, Some(3 * ten));
        clock.advance(3 * ten + Duration::from_millis(1));
        clock.is_seen_by(&mut asked).await;
        assert_eq!(server.value("k").await, None);

        clock.run_at(2 * TRUE_RATE);
        let (before, started) = (clock.now(), std::time::Instant::now());
        until("it has run for a while", async || started.elapsed() >= Duration::from_millis(100)).await;
        let (early, seen, late) = (clock.now(), time_of(&mut asked).await, clock.now());
        let micro = Duration::from_micros(1);
        assert!(early <= seen + micro && seen <= late, "{early:?}, {seen:?}, {late:?}");
        let took = started.elapsed();
        assert!(clock.now() - before >= 2 * took, "it runs at twice the rate");
    });
}

/// Releases wait to be sent in batches. Commands for the same key must keep their order nevertheless.
#[test]
fn commands_for_one_key_are_carried_out_in_the_order_in_which_they_came() {
    let runtime = runtime();
    let server = runtime.block_on(Server::start());
    let rig = runtime.block_on(TestClients::of(&server, &Time::Runs));
    let [one, other, _] = keys();
    let value = |id| Value::new(LeaseId(id), &Signature::new("anna", None));
    let acquire = |key: &Key, id| {
        let ttl = Ttl::from_duration(Duration::from_secs(100));
        Command::Acquire { key: key.clone(), value: value(id), ttl }
    };
    let release = |key: &Key, id| {
        let (linger, retry_for, notify) = (Ttl::ZERO, Duration::ZERO, NotifyNext::Yes);
        Command::Release { key: key.clone(), value: value(id), linger, retry_for, notify }
    };
    let deleted = Answer::Deleted { others_wait: false };
    let story = [
        (acquire(&other, 1), Answer::Granted),
        (acquire(&one, 1), Answer::Granted),
        (release(&other, 1), deleted.clone()),
        (release(&one, 1), deleted.clone()),
        (acquire(&one, 2), Answer::Granted),
        (release(&one, 1), Answer::Foreign),
        (release(&one, 2), deleted),
        (release(&one, 2), Answer::Missing),
        (Command::Inspect { key: one.clone() }, Answer::Seen(None)),
    ];
    for node in [&rig.by_hash, &rig.in_full] {
        let answers = runtime.block_on(join_all(story.iter().map(|(command, _)| ask(node, command))));
        for ((command, expected), answer) in story.iter().zip(answers) {
            assert_eq!(answer.reply, *expected, "{command:?}");
        }
    }
}

/// Connects to a server, like a client that has only one node. The server can vote at once.
fn node_that_can_vote(config: NodeConfig, waiter: Waiter, node_events: Arc<dyn NodeEvents>) -> Arc<dyn Node> {
    let target = Target::all(&[config]).expect("an address").remove(0);
    let timeouts = Timeouts::new(Some(PROMPT), PROMPT, PROMPT);
    let settings = VoterSettings::new(RestartProtection::Off, Ttl::ZERO, Drift::DEFAULT);
    let voters = SharedVoters::new([VoterSettings { topology: target.topology(), ..settings }]);
    let all = Arc::new(AllNodes {
        voters,
        owners: ServerOwners::default(),
        connections: [Mutex::default()].into(),
        lingering: Lingering::default(),
    });
    let notifications = Notifications::new(waiter, 0, node_events, None, "");
    let context = NodeContext {
        index: 0,
        target,
        timeouts,
        notifications,
        watched: Watched::default(),
        awaits_login: tokio::sync::Mutex::default(),
        all,
    };
    RedisNode::start(&Handle::current(), None, context).0
}

async fn connect(server: &Server) -> MultiplexedConnection {
    let client = redis::Client::open(format!("redis://{}", server.address())).expect("an address");
    // The default timeouts are too short for a busy machine.
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(PROMPT))
        .set_response_timeout(Some(PROMPT));
    client.get_multiplexed_async_connection_with_config(&config).await.expect("a server that answers")
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn play_all(runtime: &Runtime, server: &Server, time: &Time, traces: u32) -> Played {
    let rig = runtime.block_on(TestClients::of(server, time));
    let played = RefCell::default();
    let play = |trace: &[TraceStep]| runtime.block_on(rig.play(trace, &mut played.borrow_mut()));
    random::check(traces, &trace(), |trace| match time {
        Time::Set(_) => play(&trace),
        // The store runs a command at one moment, but a script reads the clock several times. If the server
        // stalls in between, their expiry times differ. That is chance, while a real difference repeats.
        Time::Runs => play(&trace).or_else(|_| play(&trace)),
    });
    let played = played.into_inner();
    let version = runtime.block_on(rig.version());
    println!("{version}: {played:?}");
    played
}

/// One step of a test sequence.
#[derive(Clone, Debug)]
enum TraceStep {
    Act(Act),
    /// A pause.
    Wait {
        millis: u64,
    },
    /// A pause until a key expires, or a millisecond before or after. No pause if the key does not exist.
    WaitForTheEnd {
        key: Key,
        earlier: u64,
        later: u64,
    },
}

/// What a client or an operator does at one moment.
#[derive(Clone, Debug)]
enum Act {
    /// A client sends a command.
    Ask { in_full: bool, command: Command },
    /// A client sends commands for different keys or readers at once, so that they are sent in a batch.
    AskAtOnce { in_full: bool, commands: Vec<Command> },
    /// Another program sets a key, with or without an expiry. An operator has deleted its shadow.
    Put { key: Key, value: Value, millis: Option<u64> },
    /// The server evicts a key, if it has an expiry.
    Evict { key: Key },
    /// The server evicts the readers of a lock.
    EvictReaders { key: Key },
    /// The server evicts the ledger of the key's namespace.
    EvictLedger { key: Key },
    /// An operator deletes the marker of the key's namespace.
    DeleteMarker { key: Key },
    /// An operator removes the expiry of a key, and its shadow.
    Persist { key: Key },
    /// An operator deletes all scripts from the server.
    ForgetScripts,
    /// A hostile client adds invented clients to a wait list, before or after all others.
    ForgeWaiters { key: Key, count: usize, since: u64 },
}

/// The result of an [`Act`], on the server or on the store.
#[derive(Clone, Debug, PartialEq)]
enum Said {
    /// One answer, and the notifications that were sent, if their order is known.
    Answer(NodeAnswer, Vec<SentNotification>),
    Answers(Vec<NodeAnswer>, BTreeSet<SentNotification>),
    Changed(bool),
    Done,
}

/// A notified client, and the key.
type SentNotification = (Waiter, Key);

fn trace() -> impl Strategy<Value = Vec<TraceStep>> {
    let wait = prop_oneof![
        2 => millis().prop_map(|millis| TraceStep::Wait { millis }),
        3 => (key(), 0..=1u64, 0..=2u64)
            .prop_map(|(key, earlier, later)| TraceStep::WaitForTheEnd { key, earlier, later }),
    ];
    let step = prop_oneof![2 => wait, 5 => act().prop_map(TraceStep::Act)].prop_map(|step| vec![step]);
    let parts = prop_oneof![
        30 => step, 1 => hand_over(), 1 => marker_recovery(), 2 => releases_at_once(), 2 => writes_at_once(),
        1 => proposals_at_once(), 2 => polls_at_once(), 3 => readers(), 3 => queue(), 2 => attempts_at_once()
    ];
    vec((parts, proptest::bool::weighted(0.2)), 1..40).prop_map(|parts| {
        parts
            .into_iter()
            .flat_map(|(part, evicts)| if evicts { with_evictions(part) } else { part })
            .collect()
    })
}

/// Evicts the key of each single command after it.
fn with_evictions(steps: Vec<TraceStep>) -> Vec<TraceStep> {
    let eviction = |step: &TraceStep| match step {
        TraceStep::Act(Act::Ask { command, .. }) => {
            Some(TraceStep::Act(Act::Evict { key: command.key().clone() }))
        }
        _ => None,
    };
    steps.into_iter().flat_map(|step| [Some(step.clone()), eviction(&step)]).flatten().collect()
}

/// Several plain locks are attempted at once.
fn attempts_at_once() -> impl Strategy<Value = Vec<TraceStep>> {
    (subsequence(keys().to_vec(), 2..=3), our_value(), ttl(), any::<bool>()).prop_map(
        |(keys, value, ttl, in_full)| {
            let commands =
                keys.into_iter().map(|key| Command::Acquire { key, value: value.clone(), ttl }).collect();
            vec![TraceStep::Act(Act::AskAtOnce { in_full, commands })]
        },
    )
}

/// Two clients queue for one lock, beside a reader and waiters that are only notified.
fn queue() -> impl Strategy<Value = Vec<TraceStep>> {
    (key(), our_value()).prop_flat_map(|(key, value)| {
        let lock = || Just(key.clone());
        let place = || {
            (0..4u64, select(vec![1, 33, 9_000])).prop_map(|(ticket, millis)| Place {
                waited: Duration::ZERO,
                ticket: Some(ticket * 100),
                window: Duration::from_millis(millis),
            })
        };
        let in_turn = || (lock(), place()).prop_map(|(key, place)| key.with(Usage::InTurn(place)));
        let (value, linger, retry_for) = (|| Just(value.clone()), Ttl::ZERO, Duration::ZERO);
        let command = prop_oneof![
            8 => (lock(), place()).prop_map(|(key, place)| Command::Enqueue { key, place }),
            4 => (in_turn(), value(), ttl()).prop_map(|(key, value, ttl)| Command::Acquire { key, value, ttl }),
            3 => (in_turn(), value(), ttl(), fence(), shared_config())
                .prop_map(|(key, value, ttl, fence, shared_config)| Command::Propose { key, value, ttl, fence, shared_config }),
            5 => (lock(), value(), notify())
                .prop_map(move |(key, value, notify)| Command::Release { key, value, linger, retry_for, notify }),
            3 => (lock(), value()).prop_map(|(key, value)| Command::Confirm { key, value }),
            2 => lock().prop_map(|key| Command::LeaveWaitList { key }),
            1 => lock().prop_map(|key| Command::JoinWaitList { key, waited: Duration::ZERO }),
            1 => (Just(key.with(Usage::Admitted)), value(), ttl()).prop_map(|(key, value, ttl)| Command::Acquire { key, value, ttl }),
        ];
        let step = prop_oneof![
            12 => (any::<bool>(), command).prop_map(|(in_full, command)| TraceStep::Act(Act::Ask { in_full, command })),
            1 => lock().prop_map(|key| TraceStep::Act(Act::Evict { key })),
            1 => (lock(), 0..=1u64).prop_map(|(key, later)| TraceStep::WaitForTheEnd { key, earlier: 0, later }),
            2 => select(vec![1_000, 2_000, 2_001]).prop_map(|millis| TraceStep::Wait { millis }),
        ];
        vec(step, 1..20)
    })
}

/// Readers share one lock, while writers, waiters and an operator get in their way.
fn readers() -> impl Strategy<Value = Vec<TraceStep>> {
    key().prop_flat_map(|key| {
        let (lock, shared) = (|| Just(key.clone()), || select(vec![key.with(Usage::Shared), key.with(Usage::Admitted)]));
        let (linger, retry_for, vote_check) = (Ttl::ZERO, Duration::ZERO, VoteCheck::ByClient);
        let at_gate = |metadata| Value::new(LeaseId(4), &Signature::new("anna", Some(metadata)));
        let gates = select([READER_AT_GATE, WRITER_AT_GATE].map(at_gate).to_vec());
        let command = prop_oneof![
            8 => (shared(), our_value(), ttl()).prop_map(|(key, value, ttl)| Command::Acquire { key, value, ttl }),
            6 => (shared(), our_value(), ttl(), any::<bool>()).prop_map(move |(key, value, ttl, restore_missing)| {
                Command::Extend { key, value, ttl, restore_missing, vote_check }
            }),
            6 => (shared(), our_value(), notify())
                .prop_map(move |(key, value, notify)| Command::Release { key, value, linger, retry_for, notify }),
            1 => (lock(), our_value(), ttl()).prop_map(|(key, value, ttl)| Command::Acquire { key, value, ttl }),
            1 => (Just(key.gate()), gates, ttl()).prop_map(|(key, value, ttl)| Command::Acquire { key, value, ttl }),
            2 => lock().prop_map(|key| Command::JoinWaitList { key, waited: Duration::ZERO }),
            2 => lock().prop_map(|key| Command::Remove { key }),
            4 => lock().prop_map(|key| Command::Inspect { key }),
        ];
        let at_once = (shared(), subsequence(our_values(), 2..=3).prop_shuffle(), ttl(), 0..4).prop_map(move |(key, values, ttl, action)| {
            let command = |(key, value)| match action {
                0 => Command::Acquire { key, value, ttl },
                1 => Command::Release { key, value, linger, retry_for, notify: NotifyNext::Yes },
                _ => Command::Extend { key, value, ttl, restore_missing: action == 2, vote_check },
            };
            std::iter::repeat(key).zip(values).map(command).collect()
        });
        let step = prop_oneof![
            8 => (any::<bool>(), command).prop_map(|(in_full, command)| TraceStep::Act(Act::Ask { in_full, command })),
            4 => (any::<bool>(), at_once).prop_map(|(in_full, commands)| TraceStep::Act(Act::AskAtOnce { in_full, commands })),
            1 => lock().prop_map(|key| TraceStep::Act(Act::EvictReaders { key })),
            1 => select(vec![key.clone(), key.gate()]).prop_map(|key| TraceStep::Act(Act::Evict { key })),
            1 => (1..=6u64).prop_map(|millis| TraceStep::Wait { millis }),
            1 => (lock(), 0..=1u64).prop_map(|(key, earlier)| TraceStep::WaitForTheEnd { key, earlier, later: 0 }),
        ];
        vec(step, 1..20)
    })
}

/// Several locks are held, some with waiters, and are released at once.
fn releases_at_once() -> impl Strategy<Value = Vec<TraceStep>> {
    let lingers = prop_oneof![9 => Just(Ttl::ZERO), 1 => ttl()];
    let of_each =
        (value(), ttl(), lingers, proptest::bool::weighted(0.9), proptest::bool::weighted(0.2), notify());
    let together = (subsequence(keys().to_vec(), 2..=3), vec(of_each, 3), any::<bool>());
    together.prop_map(|(keys, of_each, in_full)| {
        let (mut steps, mut releases) = (Vec::new(), Vec::new());
        for (key, (value, ttl, linger, is_held, is_awaited, notify)) in keys.into_iter().zip(of_each) {
            if is_held {
                let command = Command::Acquire { key: key.clone(), value: value.clone(), ttl };
                steps.push(TraceStep::Act(Act::Ask { in_full, command }));
            }
            if is_awaited {
                let command = Command::JoinWaitList { key: key.clone(), waited: Duration::ZERO };
                steps.push(TraceStep::Act(Act::Ask { in_full: !in_full, command }));
            }
            // Most releases must be able to share a batch.
            let notify = if is_awaited { notify } else { NotifyNext::Yes };
            let retry_for = Duration::ZERO;
            releases.push(Command::Release { key, value, linger, retry_for, notify });
        }
        steps.push(TraceStep::Act(Act::AskAtOnce { in_full, commands: releases }));
        steps
    })
}

/// Several locks are extended or proposed at once. Some of them are held.
fn writes_at_once() -> impl Strategy<Value = Vec<TraceStep>> {
    let of_each = (our_value(), our_value(), fence(), proptest::bool::weighted(0.7));
    let shared = (ttl(), any::<bool>(), vote_check(), shared_config());
    let together = (subsequence(keys().to_vec(), 2..=3), vec(of_each, 3), shared, any::<[bool; 2]>());
    together.prop_map(|(keys, of_each, shared, [in_full, extends])| {
        let (ttl, restore_missing, vote_check, shared_config) = shared;
        let (mut steps, mut commands) = (Vec::new(), Vec::new());
        for (key, (holder, value, fence, is_held)) in keys.into_iter().zip(of_each) {
            // Most extensions find their lock.
            let holder = if extends { value.clone() } else { holder };
            if is_held == extends {
                let command = Command::Acquire { key: key.clone(), value: holder, ttl };
                steps.push(TraceStep::Act(Act::Ask { in_full, command }));
            }
            commands.push(if extends {
                Command::Extend { key, value, ttl, restore_missing, vote_check }
            } else {
                Command::Propose { key, value, ttl, fence, shared_config }
            });
        }
        steps.push(TraceStep::Act(Act::AskAtOnce { in_full, commands }));
        steps
    })
}

/// A semaphore looks for a free permit, joins the wait lists, and leaves them. Another client waits for one
/// of the locks.
fn polls_at_once() -> impl Strategy<Value = Vec<TraceStep>> {
    (vec((value(), ttl(), any::<bool>(), 0..4u64), 3), key(), any::<[bool; 2]>()).prop_map(
        |(of_each, awaited, [in_full, stays])| {
            let (mut acts, mut polls) = (Vec::new(), [const { Vec::new() }; 3]);
            for (key, (value, ttl, is_held, millis)) in keys().into_iter().zip(of_each) {
                let command = Command::Acquire { key: key.clone(), value, ttl };
                acts.extend(is_held.then_some(Act::Ask { in_full: !in_full, command }));
                polls[0].push(Command::Exists { key: key.clone() });
                polls[1]
                    .push(Command::JoinWaitList { key: key.clone(), waited: Duration::from_millis(millis) });
                polls[2].push(Command::LeaveWaitList { key });
            }
            let command = Command::JoinWaitList { key: awaited, waited: Duration::from_millis(2) };
            acts.push(Act::Ask { in_full: !in_full, command });
            acts.extend(polls.map(|commands| Act::AskAtOnce { in_full, commands }));
            acts.truncate(acts.len() - usize::from(stays));
            acts.into_iter().map(TraceStep::Act).collect()
        },
    )
}

/// Two free locks of one namespace are proposed at once, to a server that can vote. Random single steps
/// rarely do this.
fn proposals_at_once() -> impl Strategy<Value = Vec<TraceStep>> {
    let of = (our_value(), ttl(), nonce(), fence(), shared_config(), any::<bool>());
    of.prop_map(|(value, ttl, nonce, floor, shared_config, in_full)| {
        let ([_, key, other], next_nonce) = (keys(), Nonce(nonce.0.wrapping_add(1)));
        let prepare = [
            Command::CheckMarker { key: key.clone(), nonce, shared_config, intent: Intent::Overrule },
            Command::AllowVoting { key: key.clone(), nonce, next_nonce, floor, shared_config },
            Command::Remove { key: key.clone() },
            Command::Remove { key: other.clone() },
        ];
        let propose =
            |key| Command::Propose { key, value: value.clone(), ttl, fence: floor.next(), shared_config };
        let at_once = Act::AskAtOnce { in_full, commands: vec![propose(key), propose(other)] };
        let acts = prepare.into_iter().map(|command| Act::Ask { in_full, command });
        acts.chain([at_once]).map(TraceStep::Act).collect()
    })
}

/// A server becomes able to vote for fenced locks, grants one, and stores a text of its holder. Random single
/// steps rarely do this.
fn marker_recovery() -> impl Strategy<Value = Vec<TraceStep>> {
    let of = (key(), our_value(), ttl(), nonce());
    (of, fence(), shared_config(), any::<bool>()).prop_map(
        |((key, value, ttl, nonce), floor, shared_config, in_full)| {
            let observe =
                Command::CheckMarker { key: key.clone(), nonce, shared_config, intent: Intent::Overrule };
            let next_nonce = Nonce(nonce.0.wrapping_add(1));
            let allow = Command::AllowVoting { key: key.clone(), nonce, next_nonce, floor, shared_config };
            let fence = floor.next();
            let propose =
                Command::Propose { key: key.clone(), value: value.clone(), ttl, fence, shared_config };
            let raise =
                Command::Raise { key: key.clone(), value: value.clone(), fence: fence.next(), shared_config };
            let vote_check = VoteCheck::ByMarker(shared_config);
            let extend = Command::Extend {
                key: key.clone(),
                value: value.clone(),
                ttl,
                restore_missing: false,
                vote_check,
            };
            let said = Proclamation::new(&value, fence, 0, "here");
            let proclaim = Command::Proclaim { key: key.clone(), value, said, ttl };
            let follow = Command::Follow { key };
            let commands = [observe, allow, propose, raise, extend, proclaim, follow];
            commands.map(|command| TraceStep::Act(Act::Ask { in_full, command })).to_vec()
        },
    )
}

/// A client waits while another one holds the lock. Random single steps rarely do this.
fn hand_over() -> impl Strategy<Value = Vec<TraceStep>> {
    (key(), value(), ttl(), any::<bool>(), notify()).prop_map(|(key, value, ttl, in_full, notify)| {
        let (linger, retry_for) = (Ttl::ZERO, Duration::ZERO);
        let commands = [
            Command::Acquire { key: key.clone(), value: value.clone(), ttl },
            Command::JoinWaitList { key: key.clone(), waited: Duration::ZERO },
            Command::Confirm { key: key.clone(), value: value.clone() },
            Command::Release { key, value, linger, retry_for, notify },
        ];
        // The holder and the waiter must be different clients.
        let asked_by = [!in_full, in_full, !in_full, !in_full];
        let acts = asked_by.into_iter().zip(commands).map(|(in_full, command)| Act::Ask { in_full, command });
        acts.map(TraceStep::Act).collect()
    })
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        20 => (any::<bool>(), command()).prop_map(|(in_full, command)| Act::Ask { in_full, command }),
        2 => (key(), value(), proptest::option::of(millis()))
            .prop_map(|(key, value, millis)| Act::Put { key, value, millis }),
        4 => key().prop_map(|key| Act::Evict { key }),
        1 => key().prop_map(|key| Act::EvictLedger { key }),
        1 => key().prop_map(|key| Act::DeleteMarker { key }),
        1 => key().prop_map(|key| Act::Persist { key }),
        1 => Just(Act::ForgetScripts),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        4 => (key(), value(), ttl()).prop_map(|(key, value, ttl)| Command::Acquire { key, value, ttl }),
        4 => (key(), value(), ttl(), any::<bool>(), vote_check())
            .prop_map(|(key, value, ttl, restore_missing, vote_check)| Command::Extend { key, value, ttl, restore_missing, vote_check }),
        3 => (key(), value(), linger(), notify()).prop_map(|(key, value, linger, notify)| {
            let retry_for = Duration::ZERO;
            Command::Release { key, value, linger, retry_for, notify }
        }),
        6 => (key(), value(), ttl(), fence(), shared_config())
            .prop_map(|(key, value, ttl, fence, shared_config)| Command::Propose { key, value, ttl, fence, shared_config }),
        4 => (key(), value(), fence(), shared_config())
            .prop_map(|(key, value, fence, shared_config)| Command::Raise { key, value, fence, shared_config }),
        2 => (key(), nonce(), shared_config(), intent())
            .prop_map(|(key, nonce, shared_config, intent)| Command::CheckMarker { key, nonce, shared_config, intent }),
        2 => (key(), nonce(), nonce(), fence(), shared_config())
            .prop_map(|(key, nonce, next_nonce, floor, shared_config)| Command::AllowVoting { key, nonce, next_nonce, floor, shared_config }),
        8 => (key(), 0..4u64).prop_map(|(key, millis)| {
            Command::JoinWaitList { key, waited: Duration::from_millis(millis) }
        }),
        2 => (key(), value()).prop_map(|(key, value)| Command::Confirm { key, value }),
        1 => key().prop_map(|key| Command::LeaveWaitList { key }),
        3 => key().prop_map(|key| Command::Inspect { key }),
        2 => (key(), any::<bool>()).prop_map(|(key, adopts)| {
            let window = RecordWindow { called_at: Instant::default(), length: Duration::ZERO };
            Command::Inspect { key: key.with(Usage::Record { window, adopts }) }
        }),
        1 => key().prop_map(|key| Command::Exists { key }),
        1 => key().prop_map(|key| Command::Remove { key }),
        3 => (key(), our_value(), ttl(), 0..2u64).prop_map(|(key, value, ttl, revision)| {
            let said = Proclamation::new(&value, FencingToken::new(7), revision, "\0 \r\n: all");
            Command::Proclaim { key, value, said, ttl }
        }),
        3 => key().prop_map(|key| Command::Follow { key }),
    ]
}

fn vote_check() -> impl Strategy<Value = VoteCheck> {
    prop_oneof![1 => Just(VoteCheck::ByClient), 1 => shared_config().prop_map(VoteCheck::ByMarker)]
}

/// Three settings. One differs in the nodes, and one in `max_ttl`.
fn shared_config() -> impl Strategy<Value = SharedConfig> {
    let shared_config =
        |node: &str, max_ttl| SharedConfig::of(&[node.into()], Quorum::of(1), Ttl::from_millis(max_ttl));
    prop_oneof![3 => Just(shared_config("a", 10)), 1 => Just(shared_config("b", 10)), 1 => Just(shared_config("a", 1_000_000))]
}

fn intent() -> impl Strategy<Value = Intent> {
    select(vec![
        Intent::Read,
        Intent::Read,
        Intent::MarkInUse,
        Intent::Overrule,
        Intent::Outvote,
        Intent::Peek,
    ])
}

fn nonce() -> impl Strategy<Value = Nonce> {
    select(vec![Nonce(1), Nonce(2), Nonce(u128::MAX)])
}

/// A few small tokens, and tokens near the largest one that the server accepts.
fn fence() -> impl Strategy<Value = FencingToken> {
    let bound = (START + FURTHEST_AHEAD).as_micros() as u64;
    let numbers = prop_oneof![
        6 => 0..6u64,
        1 => (0..3u64).prop_map(move |micros| bound + micros),
        2 => (0..30u64).prop_map(move |millis| bound + millis * 1_000),
        1 => Just((1 << 53) - 1),
    ];
    numbers.prop_map(FencingToken::new)
}

fn notify() -> impl Strategy<Value = NotifyNext> {
    select(vec![NotifyNext::Yes, NotifyNext::Yes, NotifyNext::ReportOnly, NotifyNext::No])
}

fn key() -> impl Strategy<Value = Key> {
    select(keys().to_vec())
}

/// Only a few, so that clients compete for them.
fn keys() -> [Key; 3] {
    [Key::of_lock("redlock", b"a"), Key::of_lock("", b"\0 \r\n\xff{b}"), Key::of_lock("", b"")]
}

/// Inspects all keys, to compare the state of the server and the store.
fn look_at_all() -> impl Iterator<Item = TraceStep> {
    keys()
        .into_iter()
        .map(|key| TraceStep::Act(Act::Ask { in_full: false, command: Command::Inspect { key } }))
}

/// Draws a value of this library, or one of another program.
fn value() -> impl Strategy<Value = Value> {
    // Nodes return only the first part of a long value.
    let theirs = [&b""[..], b"1", b"\xff\0\r\n", &[b'x'; 1_023], &[b'x'; 1_024], &[b'x'; 1_025]];
    prop_oneof![8 => our_value(), 1 => select(theirs.map(Value::from_wire).to_vec())]
}

/// Draws one of three values. Two of them are from the same client: each attempt has its own value.
fn our_value() -> impl Strategy<Value = Value> {
    select(our_values())
}

fn our_values() -> Vec<Value> {
    let ours = |id, holder, metadata| Value::new(LeaseId(id), &Signature::new(holder, metadata));
    vec![ours(1, "anna", None), ours(2, "bert", Some("r\u{e9}sum\u{e9}: 1")), ours(3, "anna", None)]
}

/// Usually short, so that keys expire during the test.
fn millis() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 1..=12u64, 1 => 1..=1_000_000u64]
}

/// Up to the longest ttl that the settings allow.
fn ttl() -> impl Strategy<Value = Ttl> {
    let millis = prop_oneof![30 => millis(), 1 => Just(365 * 24 * 3_600_000)];
    millis.prop_map(|millis| Ttl::from_duration(Duration::from_millis(millis)))
}

fn linger() -> impl Strategy<Value = Ttl> {
    prop_oneof![Just(Ttl::ZERO), ttl()]
}

/// The clock of the server.
enum Time {
    Set(Clock),
    Runs,
}

/// The start time of every test sequence, so that earlier ones have no influence.
const START: Duration = Duration::from_secs(2_000_000_000);

impl Time {
    /// Returns `true` if the server and the store sort waiters in the same way. The server sorts them by
    /// microseconds, but the store knows only milliseconds.
    fn keeps_order(&self) -> bool {
        matches!(self, Time::Set(_))
    }
}

/// Returns the name of a client on wait lists.
fn waiter(in_full: bool) -> Waiter {
    Waiter(if in_full { "anna" } else { "bert" }.into())
}

/// The notifications that the server has sent to the clients.
#[derive(Default)]
struct Messages(Mutex<Vec<SentNotification>>);

/// One client that receives notifications.
struct NotificationRecorder {
    waiter: Waiter,
    messages: Arc<Messages>,
}

impl NodeEvents for NotificationRecorder {
    fn notify(&self, _: NodeIndex, key: &Key) -> bool {
        self.messages.0.lock().expect("whole").push((self.waiter.clone(), key.clone()));
        true
    }

    fn connected(&self, _: NodeIndex) {}
}

/// The notifications that the store sends.
struct StoreMessenger<'a> {
    caller: Waiter,
    process: &'a Process,
    sent: Vec<SentNotification>,
}

impl Messenger for StoreMessenger<'_> {
    fn caller(&self) -> Option<&Waiter> {
        Some(&self.caller)
    }

    fn process(&self) -> Option<&Process> {
        Some(self.process)
    }

    fn notify(&mut self, waiter: &Waiter, key: &Key) -> bool {
        let exists = !waiter.0.starts_with(FORGED);
        if exists {
            self.sent.push((waiter.clone(), key.clone()));
        }
        exists
    }
}

/// The names of clients that do not exist begin with this.
const FORGED: &str = "forged";

/// A server, and its clients.
struct TestClients<'a> {
    time: &'a Time,
    /// Calls scripts by their hashes.
    by_hash: Arc<dyn Node>,
    /// Sends the text of scripts, because its user may not call them by hash.
    in_full: Arc<dyn Node>,
    operator: MultiplexedConnection,
    messages: Arc<Messages>,
    process: Process,
}

/// Statistics of all test sequences.
#[derive(Debug, Default)]
struct Played {
    traces: usize,
    /// The number of compared answers.
    answers: usize,
    /// Sequences that were stopped early, because the right answer was unknown: too much time had passed
    /// between two readings of the clock.
    given_up: usize,
    seen: BTreeSet<&'static str>,
}

impl Played {
    /// Checks that rare answers occurred, too. Only with enough test sequences.
    fn assert_all_was_seen(&self) {
        const ALL: [&str; 53] = [
            "all granted at once",
            "some granted at once",
            "queued",
            "queued, and reserved",
            "reader granted",
            "reader denied",
            "reader present",
            "reader restored",
            "reader missing",
            "reader foreign",
            "reader released",
            "reader released, and a writer notified",
            "all extended at once",
            "some extended at once",
            "all accepted at once",
            "some accepted at once",
            "all deleted at once",
            "some deleted at once",
            "deleted at once, and others wait",
            "enlisted at once",
            "delisted at once",
            "accepted",
            "accepted, and does not count",
            "busy",
            "does not count",
            "can vote",
            "observed",
            "other vote_check",
            "raised",
            "voted",
            "delisted",
            "denied",
            "deleted",
            "deleted, and others wait",
            "enlisted",
            "enlisted behind a holder",
            "foreign",
            "free",
            "granted",
            "healed",
            "in its last millisecond",
            "kept",
            "kept, and others wait",
            "missing",
            "nothing to remove",
            "present",
            "present, by strict vote_check",
            "removed",
            "proclaimed",
            "stands, and nothing is proclaimed",
            "stands, and something is proclaimed",
            "stands",
            "stands for ever",
        ];
        let missing: Vec<_> = ALL.iter().filter(|kind| !self.seen.contains(*kind)).collect();
        assert!(
            self.traces < 200 || missing.is_empty(),
            "never answered in {} traces: {missing:?}",
            self.traces
        );
    }
}

/// The stores that agree with all answers of the server so far. They differ in the exact times at which
/// commands ran.
type Possible = Vec<Store>;

/// If more stores are possible, the test sequence is stopped.
const MOST_POSSIBLE: usize = 256;

impl<'a> TestClients<'a> {
    async fn of(server: &Server, time: &'a Time) -> Self {
        let user = "ACL SETUSER unloaded on >secret ~* &* +@all -evalsha";
        server.type_in::<()>(user).await;
        let address = || NodeConfig::new(server.address());
        let messages = Arc::new(Messages::default());
        let node = |config, waiter| {
            let node_events = Arc::new(NotificationRecorder { waiter, messages: messages.clone() });
            node_that_can_vote(config, node_events.waiter.clone(), node_events)
        };
        let mut operator = connect(server).await;
        let info: redis::InfoDict =
            redis::cmd("INFO").arg("server").query_async(&mut operator).await.expect("a server that answers");
        TestClients {
            time,
            by_hash: node(address(), waiter(false)),
            in_full: node(address().username("unloaded").password("secret"), waiter(true)),
            operator,
            messages,
            process: Process { run_id: info.get::<String>("run_id").expect("a name").into(), epoch: 0 },
        }
    }

    async fn version(&self) -> String {
        let info: redis::InfoDict = self.operate(redis::cmd("INFO").arg("server")).await;
        let version = |name: &str| info.get::<String>(name).map(|version| format!("{name} {version}"));
        version("valkey_version").or_else(|| version("redis_version")).expect("a version")
    }

    async fn play(&self, trace: &[TraceStep], played: &mut Played) -> Result<(), TestCaseError> {
        if let Time::Set(clock) = self.time {
            clock.show(START);
            clock.is_seen_by(&mut self.operator.clone()).await;
        }
        self.operate::<()>(&redis::cmd("FLUSHALL")).await;
        played.traces += 1;
        let mut possible = vec![Store::with_precision(Precision::Milliseconds)];
        for step in trace.iter().cloned().chain(look_at_all()) {
            match &step {
                TraceStep::Wait { millis } => self.wait(*millis).await,
                TraceStep::WaitForTheEnd { key, earlier, later } => {
                    let now = self.now().await;
                    if let Some(seen) = possible[0].key_state(at(now), key)
                        && let Some(left) = seen.expires_in
                    {
                        self.wait((whole_millis(left) + later).saturating_sub(*earlier)).await;
                    }
                }
                // With a running clock, it is unknown when each command ran.
                TraceStep::Act(Act::AskAtOnce { .. }) if matches!(self.time, Time::Runs) => {}
                TraceStep::Act(act) => {
                    if !self.compare(act, &mut possible, played).await? {
                        played.given_up += 1;
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    /// Keeps the stores that give the same answer as the server. Returns `false` if the right answer cannot
    /// be known.
    async fn compare(
        &self,
        act: &Act,
        possible: &mut Possible,
        played: &mut Played,
    ) -> Result<bool, TestCaseError> {
        let before = self.now().await;
        let said = self.act(act).await;
        let moments = before..=self.now().await;
        let mut agree = Possible::new();
        let mut others = Vec::new();
        'stores: for store in &*possible {
            for moment in moments.clone() {
                let mut store = store.clone();
                let expected = self.say(&mut store, at(moment), act);
                if expected != reported_at(moment, &moments, said.clone()) {
                    others.push(expected);
                } else if !agree.contains(&store) {
                    agree.push(store);
                }
                // The sequence ends here anyway. After a late reply, the rest of the search could take
                // minutes.
                if agree.len() > MOST_POSSIBLE {
                    break 'stores;
                }
            }
        }
        if agree.is_empty() && !ends_within(possible, act, &moments) {
            let reason = format!("{act:?} at {moments:?} ms:\nserver {said:?}\nstore  {others:?}");
            return Err(TestCaseError::fail(reason));
        }
        played.answers += 1;
        played.seen.extend(kind(act, &said));
        let in_doubt = agree.is_empty() || agree.len() > MOST_POSSIBLE;
        *possible = agree;
        Ok(!in_doubt)
    }

    /// Returns the time of the server's clock in milliseconds.
    async fn now(&self) -> u64 {
        whole_millis(match self.time {
            Time::Set(clock) => clock.now(),
            Time::Runs => time_of(&mut self.operator.clone()).await,
        })
    }

    /// Waits until the server's clock has advanced by `millis`.
    async fn wait(&self, millis: u64) {
        match self.time {
            Time::Set(clock) => {
                clock.advance(Duration::from_millis(millis));
                clock.is_seen_by(&mut self.operator.clone()).await;
            }
            // Limited, because only keys with a short ttl matter.
            Time::Runs => {
                let until = self.now().await + millis.min(20);
                while self.now().await < until {}
            }
        }
    }

    async fn act(&self, act: &Act) -> Said {
        let changed = |reply: i64| Said::Changed(reply == 1);
        match act {
            Act::Ask { in_full, command } => {
                let node = if *in_full { &self.in_full } else { &self.by_hash };
                let answer = as_the_store_knows(ask(node, command).await);
                Said::Answer(answer, self.messages_so_far().await)
            }
            Act::AskAtOnce { in_full, commands } => {
                let node = if *in_full { &self.in_full } else { &self.by_hash };
                let answers = join_all(commands.iter().map(|command| ask(node, command))).await;
                let answers = answers.into_iter().map(as_the_store_knows).collect();
                Said::Answers(answers, self.messages_so_far().await.into_iter().collect())
            }
            Act::Put { key, value, millis } => {
                let mut set = redis::cmd("SET");
                set.arg(key.as_bytes()).arg(value.as_bytes());
                millis.iter().for_each(|millis| {
                    set.arg("PX").arg(*millis);
                });
                self.operate::<()>(&set).await;
                self.delete_shadow(key).await;
                Said::Done
            }
            Act::Evict { key } => {
                let evict = "if redis.call('PTTL', KEYS[1]) >= 0 then redis.call('DEL', KEYS[1]) end";
                self.operate::<()>(redis::cmd("EVAL").arg(evict).arg(1).arg(key.as_bytes())).await;
                Said::Done
            }
            Act::EvictReaders { key } => {
                self.operate::<()>(redis::cmd("DEL").arg(key.readers().concat())).await;
                Said::Done
            }
            Act::EvictLedger { key } => {
                self.operate::<()>(redis::cmd("DEL").arg(key.ledger().concat())).await;
                Said::Done
            }
            Act::DeleteMarker { key } => {
                changed(self.operate(redis::cmd("DEL").arg(key.marker().concat())).await)
            }
            Act::Persist { key } => {
                let had_expiry = self.operate(redis::cmd("PERSIST").arg(key.as_bytes())).await;
                if had_expiry {
                    self.delete_shadow(key).await;
                }
                Said::Changed(had_expiry)
            }
            Act::ForgetScripts => {
                self.operate::<()>(redis::cmd("SCRIPT").arg("FLUSH")).await;
                Said::Done
            }
            Act::ForgeWaiters { key, count, since } => {
                let list = key.wait_list().concat();
                let mut add = redis::cmd("ZADD");
                add.arg(&list);
                forged(*count, *since).for_each(|(since, waiter)| {
                    add.arg(since).arg(&*waiter.0);
                });
                self.operate::<()>(&add).await;
                let expire = redis::cmd("PEXPIRE").arg(&list).arg(WAIT_LIST_TTL.as_millis() as u64).clone();
                Said::Changed(self.operate(&expire).await)
            }
        }
    }

    /// Runs an act on the store.
    fn say(&self, store: &mut Store, now: Instant, act: &Act) -> Said {
        match act {
            Act::Ask { command, in_full } => {
                let mut post =
                    StoreMessenger { caller: waiter(*in_full), process: &self.process, sent: Vec::new() };
                let answer = as_the_store_knows(store.apply(now, command, &mut post));
                Said::Answer(answer, if self.time.keeps_order() { post.sent } else { Vec::new() })
            }
            Act::AskAtOnce { commands, in_full } => {
                let mut post =
                    StoreMessenger { caller: waiter(*in_full), process: &self.process, sent: Vec::new() };
                let answers = commands.iter().map(|command| store.apply(now, command, &mut post));
                let answers = answers.map(as_the_store_knows).collect();
                Said::Answers(answers, post.sent.into_iter().collect())
            }
            Act::Put { key, value, millis } => {
                store.put(now, key, value, millis.map_or(Duration::MAX, Duration::from_millis));
                Said::Done
            }
            Act::Evict { key } => {
                if has_expiry(store, now, key) {
                    store.evict(key);
                }
                Said::Done
            }
            Act::EvictReaders { key } => {
                store.evict_readers(key);
                Said::Done
            }
            Act::EvictLedger { key } => {
                store.evict_ledger(key.namespace());
                Said::Done
            }
            Act::DeleteMarker { key } => Said::Changed(store.forget_marker(key)),
            Act::Persist { key } => {
                let has_expiry = has_expiry(store, now, key);
                let value = store.keys(now).find(|(other, _)| *other == key).map(|(_, value)| value.clone());
                if let Some(value) = value.filter(|_| has_expiry) {
                    store.put(now, key, &value, Duration::MAX);
                }
                Said::Changed(has_expiry)
            }
            Act::ForgetScripts => Said::Done,
            Act::ForgeWaiters { key, count, since } => {
                store.forge_waiters(now, key, forged(*count, *since));
                Said::Changed(true)
            }
        }
    }

    /// Returns the notifications so far. On one connection, a notification arrives before the answer to any
    /// later command.
    async fn messages_so_far(&self) -> Vec<SentNotification> {
        let nothing = Command::Inspect { key: Key::of_lock("", b"nothing") };
        for node in [&self.by_hash, &self.in_full] {
            ask(node, &nothing).await;
        }
        let messages = std::mem::take(&mut *self.messages.0.lock().expect("whole"));
        if self.time.keeps_order() { messages } else { Vec::new() }
    }

    async fn delete_shadow(&self, key: &Key) {
        self.operate::<()>(
            redis::cmd("HDEL").arg(key.ledger().concat()).arg([b"=", key.as_bytes()].concat()),
        )
        .await;
    }

    async fn operate<T: redis::FromRedisValue>(&self, command: &redis::Cmd) -> T {
        let mut operator = self.operator.clone();
        promptly(command.query_async(&mut operator)).await.expect("an operator may do all")
    }
}

fn has_expiry(store: &mut Store, now: Instant, key: &Key) -> bool {
    store.has_key(now, key) && store.key_state(now, key).is_some_and(|seen| seen.expires_in.is_some())
}

/// A script reads the clock once for the remaining time of a key, and again for the time that it reports. So
/// a reported time within `moments` counts as `moment`.
fn reported_at(moment: u64, moments: &RangeInclusive<u64>, mut said: Said) -> Said {
    if let Said::Answer(NodeAnswer { reply: Answer::Queued(report), .. }, _) = &mut said
        && moments.contains(&(report.time / 1_000))
    {
        report.time = moment * 1_000;
    }
    said
}

/// Returns `true` if the key expires between two readings of the clock. A script may then have seen the key,
/// but not its remaining time.
fn ends_within(possible: &Possible, act: &Act, moments: &RangeInclusive<u64>) -> bool {
    let stands = |store: &Store, moment: u64, key: &Key| store.clone().key_state(at(moment), key).is_some();
    let (first, last) = (*moments.start(), *moments.end());
    key_of(act).is_some_and(|key| {
        possible.iter().any(|store| stands(store, first, key) && !stands(store, last, key))
    })
}

fn key_of(act: &Act) -> Option<&Key> {
    match act {
        Act::Ask { command, .. } => Some(command.key()),
        Act::Put { key, .. } | Act::Evict { key } | Act::EvictReaders { key } | Act::Persist { key } => {
            Some(key)
        }
        Act::AskAtOnce { .. }
        | Act::EvictLedger { .. }
        | Act::DeleteMarker { .. }
        | Act::ForgetScripts
        | Act::ForgeWaiters { .. } => None,
    }
}

/// Clients that do not exist. On the wait list, `since` is the start of their wait.
fn forged(count: usize, since: u64) -> impl Iterator<Item = (u64, Waiter)> {
    (0..count).map(move |number| (since, Waiter(format!("{FORGED}{number}").into())))
}

fn kind(act: &Act, said: &Said) -> Option<&'static str> {
    let is_strict = match act {
        Act::Ask { command, .. } => command.vote_check() != VoteCheck::ByClient,
        _ => false,
    };
    let answer = match said {
        Said::Answer(answer, _) => answer,
        Said::Answers(answers, _) => return kind_of_all(answers),
        Said::Changed(_) | Said::Done => return None,
    };
    if key_of(act).is_some_and(Key::is_shared) {
        return Some(match answer.reply {
            Answer::Granted => "reader granted",
            Answer::Denied => "reader denied",
            Answer::Present => "reader present",
            Answer::Restored => "reader restored",
            Answer::Missing => "reader missing",
            Answer::Foreign => "reader foreign",
            Answer::Deleted { others_wait: false } => "reader released",
            Answer::Deleted { others_wait: true } => "reader released, and a writer notified",
            _ => return None,
        });
    }
    if answer.votes_from.is_some() {
        let is_accepted = answer.reply == Answer::GrantedWithToken;
        return Some(if is_accepted { "accepted, and does not count" } else { "does not count" });
    }
    Some(match &answer.reply {
        Answer::Granted => "granted",
        Answer::Denied => "denied",
        Answer::Present if is_strict => "present, by strict vote_check",
        Answer::Present => "present",
        Answer::Restored => "healed",
        Answer::Missing => "missing",
        Answer::Foreign => "foreign",
        Answer::Deleted { others_wait: false } => "deleted",
        Answer::Deleted { others_wait: true } => "deleted, and others wait",
        Answer::Kept { others_wait: false } => "kept",
        Answer::Kept { others_wait: true } => "kept, and others wait",
        Answer::OnWaitList(None) => "enlisted",
        Answer::OnWaitList(Some(_)) => "enlisted behind a holder",
        Answer::Queued(report) if report.is_reserved => "queued, and reserved",
        Answer::Queued(_) => "queued",
        Answer::LeftWaitList => "delisted",
        Answer::Seen(None) => "free",
        Answer::Seen(Some(KeyState { expires_in: None, .. })) => "stands for ever",
        Answer::Seen(Some(KeyState { expires_in: Some(Duration::ZERO), .. })) => "in its last millisecond",
        Answer::Seen(Some(_)) => "stands",
        Answer::Followed(_, None) => "stands, and nothing is proclaimed",
        Answer::Followed(_, Some(_)) => "stands, and something is proclaimed",
        Answer::Proclaimed => "proclaimed",
        Answer::Removed(None) => "nothing to remove",
        Answer::Removed(Some(_)) => "removed",
        Answer::GrantedWithToken => "accepted",
        Answer::GrantedWithoutToken(_) => "voted",
        Answer::DeniedWithToken(_) => "busy",
        Answer::TokenRaised => "raised",
        Answer::CanVote(_) => "can vote",
        Answer::CannotVote(_) => "observed",
        Answer::Unknown(Unknown::Refused(Refusal::OtherRules(_))) => "other vote_check",
        Answer::Unknown(_) | Answer::MayBeEvicted { .. } => return None,
    })
}

fn kind_of_all(answers: &[NodeAnswer]) -> Option<&'static str> {
    let count = |reply: &Answer| answers.iter().filter(|answer| answer.reply == *reply).count();
    let deleted = count(&Answer::Deleted { others_wait: false });
    if count(&Answer::Deleted { others_wait: true }) > 0 {
        return Some("deleted at once, and others wait");
    }
    match answers[0].reply {
        Answer::OnWaitList(_) => return Some("enlisted at once"),
        Answer::LeftWaitList => return Some("delisted at once"),
        _ => {}
    }
    let kinds = [
        (deleted, "all deleted at once", "some deleted at once"),
        (count(&Answer::Granted), "all granted at once", "some granted at once"),
        (count(&Answer::Present), "all extended at once", "some extended at once"),
        (count(&Answer::GrantedWithToken), "all accepted at once", "some accepted at once"),
    ];
    let (seen, all, some) = kinds.into_iter().find(|(seen, ..)| *seen > 0)?;
    Some(if seen == answers.len() { all } else { some })
}

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn whole_millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).expect("this century")
}

/// Removes what the store does not know: the microseconds of the server's clock, and the names of the nodes.
fn as_the_store_knows(answer: NodeAnswer) -> NodeAnswer {
    let reply = match answer.reply {
        Answer::CannotVote(report) => {
            let highest = FencingToken::new(report.highest.as_u64() / 1_000 * 1_000);
            Answer::CannotVote(MarkerReport { highest, ..report })
        }
        Answer::Queued(report) => {
            Answer::Queued(Box::new(QueueReport { time: report.time / 1_000 * 1_000, ..*report }))
        }
        Answer::Unknown(Unknown::Refused(Refusal::OtherRules(_))) => {
            Answer::Unknown(Unknown::Refused(Refusal::OtherRules(None)))
        }
        reply => reply,
    };
    NodeAnswer { reply, ..answer }
}

async fn ask(node: &Arc<dyn Node>, command: &Command) -> NodeAnswer {
    let (answered, answer) = oneshot::channel();
    let ear = Arc::new(SingleAnswer(Mutex::new(Some(answered))));
    node.submit(command.clone(), ReplySender::new(ear, RoundId(1), 0)).run();
    promptly(answer).await.expect("a node answers every command")
}

/// Receives one answer.
struct SingleAnswer(Mutex<Option<oneshot::Sender<NodeAnswer>>>);

impl Listener for SingleAnswer {
    fn receive(self: Arc<Self>, _: RoundId, _: NodeIndex, answer: NodeAnswer) {
        let answered = self.0.lock().expect("whole").take().expect("one answer");
        // If no receiver is left, the test has already failed.
        let _ = answered.send(answer);
    }
}
