//! The back end of the address `memory://`: one [`Store`] that all clients of this process share.
//!
//! A command is executed when it is submitted, so a release needs no runtime. Its answer goes through a task
//! of the client, like the reply of a server. So each call yields to other tasks, and no thread runs a claim
//! of another client.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::in_flight::{InFlight, hold_paused_clock};
use super::sweeper::Sweeper;
use crate::config::address::MEMORY;
use crate::config::client::ClientConfig;
use crate::error::ConnectError;
use crate::node::backend::{Backend, Environment, SharedVoters, Started, holder_of, runtime_of};
use crate::node::{Deliveries, Node, NodeEvents, ReplySender, ScanFuture, ScanTarget, Watcher};
use crate::protocol::store::{Messenger, Store};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Command, Key, Refusal, Value, Waiter};
use crate::system::clock::{Clock, SystemClock};
use crate::system::entropy::SystemEntropy;
use crate::system::entropy::unique;
use crate::system::sync::lock;
use crate::system::thread::ProcessId;

static SHARED: LazyLock<Mutex<Shared>> = LazyLock::new(|| {
    Mutex::new(Shared {
        origin: Duration::from_micros(SystemClock.wall_clock_at_origin()),
        store: Store::default(),
        sweeper: Sweeper::default(),
        clients: BTreeMap::new(),
        watchers: BTreeMap::new(),
    })
});

#[derive(Debug)]
pub(crate) struct ProcessMemory;

impl Backend for ProcessMemory {
    fn start(&self, settings: &ClientConfig, events: Arc<dyn NodeEvents>) -> Result<Started, ConnectError> {
        let holder = holder_of(settings)?;
        settings.check_memory_address()?;
        let config = settings.options.check(&Arc::from([Arc::from(MEMORY)]))?;
        settings.check_connect_timeout()?;
        let (runtime, own_thread) = runtime_of(settings)?;
        let name = Waiter(unique().to_string().into());
        let (channel, messages) = unbounded_channel();
        let sender = Sender { channel, has_own_thread: own_thread.is_some() };
        lock(&SHARED)
            .clients
            .insert(name.clone(), Client { sender: sender.clone(), events: Arc::downgrade(&events) });
        runtime.spawn(deliver(messages, name.clone(), events));
        let process = own_thread.as_ref().map(|thread| thread.process);
        let environment = Environment {
            nodes: Box::new([Arc::new(ProcessNode { name, sender, process })]),
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            voters: SharedVoters::default(),
            runtime,
            own_thread,
            lock_observer: None,
        };
        Ok(Started { environment, config, holder, ready: Box::pin(std::future::ready(Ok(()))) })
    }
}

struct Shared {
    /// The wall clock at the origin of [`SystemClock`]. Read only once, so that keys do not expire when the
    /// wall clock jumps.
    origin: Duration,
    store: Store,
    sweeper: Sweeper,
    clients: BTreeMap<Waiter, Client>,
    /// The holder of each key, and the client that runs it.
    watchers: BTreeMap<Key, (Weak<dyn Watcher>, Sender)>,
}

struct Client {
    sender: Sender,
    events: Weak<dyn NodeEvents>,
}

/// What the store sends to a client. Sent under the lock, so that a notification never overtakes an answer.
enum Message {
    Answer(ReplySender, Answer),
    LockIsFree(Key),
    KeyChanged(Weak<dyn Watcher>),
}

#[derive(Clone)]
struct Sender {
    channel: UnboundedSender<(Message, Option<InFlight>)>,
    has_own_thread: bool,
}

impl Sender {
    /// Returns the message if the runtime of the client has ended.
    fn send(&self, message: Message) -> Result<(), Message> {
        // Nobody may drive the runtime of a client without a thread, so its messages could count forever.
        self.channel.send((message, self.has_own_thread.then(InFlight::new))).map_err(|unsent| unsent.0.0)
    }
}

impl Shared {
    fn now(&self) -> Instant {
        SystemClock.now() + self.origin
    }

    fn execute(&mut self, caller: &Waiter, command: &Command) -> Answer {
        let (now, key) = (self.now(), command.key());
        let messenger = &mut Clients { caller, all: &self.clients };
        let answer = self.store.apply_without_marker(now, command, messenger);
        if matches!(answer, Answer::Removed(_))
            && let Some((watcher, client)) = self.watchers.remove(key)
        {
            let _ = client.send(Message::KeyChanged(watcher));
        }
        self.sweeper.count_command(&mut self.store, now);
        answer
    }

    /// Wakes the observers of an election that a command has changed. Not with a [`Message`], which would
    /// pile up in an idle runtime.
    fn wake_observers(&mut self, key: &Key, answer: &Answer) -> Deliveries {
        let is_changed = matches!(answer, Answer::Proclaimed | Answer::Deleted { .. } | Answer::Removed(_));
        if !is_changed || self.store.proclaimed(self.now(), key).is_none() {
            return Deliveries::default();
        }
        let clients: Vec<_> = self.clients.values().map(|client| client.events.clone()).collect();
        let key = key.clone();
        Deliveries::of(move || {
            clients.iter().filter_map(Weak::upgrade).for_each(|events| events.changed(&key));
        })
    }
}

struct Clients<'a> {
    caller: &'a Waiter,
    all: &'a BTreeMap<Waiter, Client>,
}

impl Messenger for Clients<'_> {
    fn caller(&self) -> Option<&Waiter> {
        Some(self.caller)
    }

    fn notify(&mut self, waiter: &Waiter, key: &Key) -> bool {
        self.all
            .get(waiter)
            .is_some_and(|client| client.sender.send(Message::LockIsFree(key.clone())).is_ok())
    }
}

/// The task of a client. It ends when the [`ProcessNode`] is dropped.
async fn deliver(
    mut messages: UnboundedReceiver<(Message, Option<InFlight>)>,
    name: Waiter,
    events: Arc<dyn NodeEvents>,
) {
    while let Some((message, _in_flight)) = messages.recv().await {
        match message {
            Message::Answer(reply, answer) => reply.answer(answer),
            Message::LockIsFree(key) => {
                if !events.notify(0, &key) {
                    // No claim of this client waits any more. This notifies the next client.
                    lock(&SHARED).execute(&name, &Command::LeaveWaitList { key });
                }
            }
            Message::KeyChanged(watcher) => watcher.upgrade().into_iter().for_each(Watcher::changed),
        }
    }
}

/// The only node of one client.
struct ProcessNode {
    name: Waiter,
    /// Closed when the runtime of the client has ended.
    sender: Sender,
    /// The process that has the client's own thread.
    process: Option<ProcessId>,
}

impl Node for ProcessNode {
    fn submit(&self, command: Command, reply: ReplySender) -> Deliveries {
        if self.process.is_some_and(|process| !process.is_current()) {
            return reply.refuse(Refusal::Forked);
        }
        // Without its runtime, the client could not renew a new lock.
        if self.sender.channel.is_closed() && !matches!(command, Command::Release { .. }) {
            return reply.refuse(Refusal::RuntimeEnded);
        }
        let mut shared = lock(&SHARED);
        let answer = shared.execute(&self.name, &command);
        let mut deliveries = shared.wake_observers(command.key(), &answer);
        if let Err(unsent) = self.sender.send(Message::Answer(reply, answer)) {
            // The drop reports that the answer is missing.
            deliveries.append(Deliveries::of(|| drop(unsent)));
        }
        drop(shared);
        hold_paused_clock();
        deliveries
    }

    fn watch(&self, key: &Key, value: &Value, watcher: Weak<dyn Watcher>) -> Deliveries {
        let mut shared = lock(&SHARED);
        let now = shared.now();
        if shared.store.key_state(now, key).is_some_and(|seen| seen.value == value.shown()) {
            shared.watchers.insert(key.clone(), (watcher, self.sender.clone()));
        } else {
            let _ = self.sender.send(Message::KeyChanged(watcher));
        }
        Deliveries::default()
    }

    fn unwatch(&self, key: &Key, watcher: &Weak<dyn Watcher>) {
        let watchers = &mut lock(&SHARED).watchers;
        if watchers.get(key).is_some_and(|(known, _)| known.ptr_eq(watcher)) {
            watchers.remove(key);
        }
    }

    fn sends_last_releases(&self) -> bool {
        self.sender.channel.is_closed()
    }

    fn scan(&self, _: ScanTarget, prefix: &Key, limit: usize) -> ScanFuture {
        let shared = lock(&SHARED);
        let names = shared.store.names_after(shared.now(), prefix).take(limit.saturating_add(1));
        Box::pin(std::future::ready(Ok(names.collect())))
    }
}

impl Drop for ProcessNode {
    fn drop(&mut self) {
        let mut shared = lock(&SHARED);
        shared.clients.remove(&self.name);
        shared.watchers.retain(|_, (_, client)| !client.channel.same_channel(&self.sender.channel));
    }
}
