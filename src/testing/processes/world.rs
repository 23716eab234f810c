//! What the processes and the nodes of one history share. Never call the client or the code of a user while the state is locked: both
//! call back.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Once, OnceLock};
use std::time::Duration;
use std::{fmt, panic};

use super::timeline::Timeline;
use crate::clock::{Clock, RuntimeClock};
use crate::node::backend::HoldObserver;
use crate::node::memory::{ClientNumber, Host, Partition};
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::settings::LockConfig;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Command, Key, NodeIndex};
use crate::sync::{MutexGuard, lock};

/// Simulated time, or a duration, in the resolution of tokio's timers.
pub(super) type Millis = u64;

/// Identifies a process. A restarted process has a new one.
pub(super) type Pid = usize;

type Message = Box<dyn FnOnce() + Send>;

/// From a node to a client. Without it, no fault or cancellation could fall between a command and its reply.
const LATENCY: Millis = 1;

/// Rounds up.
pub(super) fn millis(duration: Duration) -> Millis {
    duration.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(Millis::MAX)
}

#[derive(Default)]
pub(super) struct World {
    now: AtomicU64,
    state: Mutex<State>,
    /// The first one ends the history.
    pub(super) violation: OnceLock<Violation>,
    /// Panics are not printed. An exploration causes many while it shrinks a failure.
    is_quiet: bool,
}

/// A panic or a failed check.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) message: String,
    /// In the source code. Violations with the same location count as the same bug.
    pub(super) location: String,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) processes: Vec<ProcessState>,
    /// The process whose code is being executed.
    pub(super) current: Option<Pid>,
    /// By client.
    pub(super) owners: Vec<Pid>,
    /// When nodes have delayed answers to send.
    pub(super) alarms: BTreeSet<Millis>,
    pub(super) holds: Vec<Hold>,
    pub(super) lost_locks: usize,
    pub(super) sections: BTreeMap<String, Section>,
    pub(super) timeline: Timeline,
    is_over: bool,
}

#[derive(Default)]
pub(super) struct ProcessState {
    pub(super) name: String,
    /// Neither paused nor crashed.
    pub(super) is_running: bool,
    /// With their times of arrival.
    pub(super) inbox: VecDeque<(Millis, Message)>,
    pub(super) partitions: BTreeMap<NodeIndex, Partition>,
    pub(super) commands: u64,
    pub(super) waits_for: BTreeSet<Key>,
}

/// A lock that a process has acquired, and neither released nor found lost.
#[derive(Clone)]
pub(super) struct Hold {
    id: usize,
    key: Key,
    pub(super) pid: Pid,
    pub(super) ttl: Duration,
    /// How long the client ignores a restarted node.
    pub(super) restart_wait: Duration,
}

/// The last entry into a critical section.
#[derive(Default)]
pub(super) struct Section {
    pub(super) entries: u64,
    pub(super) pid: Pid,
    pub(super) is_inside: bool,
}

impl State {
    pub(super) fn running_holds(&self) -> impl Iterator<Item = &Hold> {
        self.holds.iter().filter(|hold| self.processes[hold.pid].is_running)
    }
}

impl World {
    pub(super) fn new(is_quiet: bool) -> Arc<Self> {
        Arc::new(World { is_quiet, ..World::default() })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) fn time(&self) -> Millis {
        self.now.load(Ordering::Relaxed)
    }

    pub(super) fn set_time(&self, now: Millis) {
        self.now.store(now, Ordering::Relaxed);
    }

    pub(super) fn elapsed(&self) -> Duration {
        Duration::from_millis(self.time())
    }

    /// Adds a line to the timeline, after the name of a process.
    pub(super) fn record(&self, pid: Pid, what: impl fmt::Display, is_important: bool) {
        let name = self.state().processes[pid].name.clone();
        self.push(format!("{name}{what}"), is_important);
    }

    fn push(&self, text: String, is_important: bool) {
        if self.violation.get().is_none() {
            self.state().timeline.push(self.elapsed(), text, is_important);
        }
    }

    pub(super) fn fail(&self, message: &str, location: Option<&panic::Location<'_>>) {
        // The state is locked if this library itself has panicked.
        let state = self.state.try_lock().ok();
        let process = state.and_then(|state| Some(format!(" in {}", state.processes[state.current?].name)));
        let message = format!("after {:?}{}: {message}", self.elapsed(), process.unwrap_or_default());
        let location = location.map_or_else(|| "an unknown location".to_owned(), ToString::to_string);
        let _ = self.violation.set(Violation { message, location });
    }

    /// Returns the next message that has arrived at a process.
    pub(super) fn receive(&self, pid: Pid) -> Option<Message> {
        let inbox = &mut self.state().processes[pid].inbox;
        inbox.front().filter(|(arrives, _)| *arrives <= self.time())?;
        inbox.pop_front().map(|(_, message)| message)
    }

    /// Drops all messages, also future ones. They refer to their clients, which refer to this world.
    pub(super) fn end(&self) {
        let mut state = self.state();
        state.is_over = true;
        let inboxes: Vec<_> =
            state.processes.iter_mut().map(|process| std::mem::take(&mut process.inbox)).collect();
        drop(state);
        drop(inboxes);
    }

    /// Until the result is dropped, each panic on this thread fails the history. Only a hook can see the panic of a spawned task,
    /// because tokio catches it.
    pub(super) fn enter(self: &Arc<Self>) -> Entered {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let previous = panic::take_hook();
            panic::set_hook(Box::new(move |panic| {
                let world = World::current();
                if let Some(world) = &world {
                    world.fail(panic_message(panic.payload()), panic.location());
                }
                if !world.is_some_and(|world| world.is_quiet) {
                    previous(panic);
                }
            }));
        });
        Entered(CURRENT.replace(Some(self.clone())))
    }

    pub(super) fn current() -> Option<Arc<World>> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }
}

pub(super) fn panic_message(payload: &dyn std::any::Any) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref().copied()).unwrap_or("a panic without a message")
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<World>>> = const { RefCell::new(None) };
}

/// Restores the previous world of the thread.
pub(super) struct Entered(Option<Arc<World>>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

impl Clock for World {
    fn now(&self) -> Instant {
        Instant::from_nanos(self.time() * 1_000_000)
    }

    fn max_timer_sleep(&self) -> Duration {
        Duration::MAX
    }

    fn wall_clock_at_origin(&self) -> u64 {
        RuntimeClock::BEGIN.as_nanos() / 1_000
    }
}

impl Host for World {
    fn connects(&self, client: ClientNumber) -> BTreeMap<NodeIndex, Partition> {
        let mut state = self.state();
        let pid = state.current.expect("a client of a simulation must be created in one of its processes");
        state.owners.insert(client, pid);
        state.processes[pid].partitions.clone()
    }

    fn sends_command(&self, client: ClientNumber, command: &Command) {
        let mut state = self.state();
        let pid = state.owners[client];
        let process = &mut state.processes[pid];
        process.commands += 1;
        match command {
            Command::JoinWaitList { key, .. } => _ = process.waits_for.insert(key.clone()),
            Command::LeaveWaitList { key } => _ = process.waits_for.remove(key),
            _ => {}
        }
    }

    fn deliver(&self, client: ClientNumber, message: Message) {
        let mut state = self.state();
        if !state.is_over {
            let pid = state.owners[client];
            state.processes[pid].inbox.push_back((self.time() + LATENCY, message));
        }
    }

    fn wake_nodes_at(&self, moment: Instant) {
        self.state().alarms.insert(moment.as_nanos().div_ceil(1_000_000));
    }

    fn record_fault(&self, what: fmt::Arguments<'_>) {
        self.push(what.to_string(), true);
    }
}

impl HoldObserver for World {
    fn hold_begins(&self, id: usize, key: &Key, config: &LockConfig, token: Option<FencingToken>) {
        let Some(pid) = self.state().current else { return };
        let (ttl, restart_wait) = (config.ttl.as_duration(), config.longest_life(config.max_ttl));
        self.state().processes[pid].waits_for.remove(key);
        self.state().holds.push(Hold { id, key: key.clone(), pid, ttl, restart_wait });
        let token = token.map(|token| format!(" with token {token}")).unwrap_or_default();
        self.record(pid, format_args!(" acquires {key:?}{token}"), false);
    }

    fn hold_ends(&self, id: usize, is_lost: bool) {
        let mut state = self.state();
        let Some(index) = state.holds.iter().position(|hold| hold.id == id) else { return };
        let Hold { pid, key, .. } = state.holds.remove(index);
        state.lost_locks += usize::from(is_lost);
        drop(state);
        self.record(pid, format_args!(" {} {key:?}", if is_lost { "has lost" } else { "releases" }), is_lost);
    }
}
