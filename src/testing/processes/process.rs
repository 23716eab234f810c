//! What the code of a simulated process can call.

use std::fmt;
use std::future::poll_fn;
use std::ops::Range;
use std::panic::Location;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::world::{Pid, World};
use crate::api::builder::RedlockBuilder;
use crate::api::redlock::Redlock;
use crate::entropy::SeededEntropy;
use crate::testing::MemoryNodes;

/// A process of a [`Simulation`](super::Simulation), as its own code sees it. Cheap to clone. Do not pass it, or its clients, to another process.
#[derive(Clone)]
pub struct Process(Arc<Inner>);

struct Inner {
    world: Arc<World>,
    nodes: MemoryNodes,
    pid: Pid,
    name: String,
    dice: SeededEntropy,
    redlock: OnceLock<Redlock>,
}

/// The streams of a seed below this one belong to clients.
const FIRST_STREAM: u64 = 1 << 32;

impl Process {
    pub(super) fn new(world: Arc<World>, nodes: MemoryNodes, pid: Pid, name: String) -> Self {
        let dice = SeededEntropy::new(nodes.group.seed, FIRST_STREAM + pid as u64);
        Process(Arc::new(Inner { world, nodes, pid, name, dice, redlock: OnceLock::new() }))
    }

    /// The name in the timeline, and the [holder](RedlockBuilder::holder) name of the clients of this process.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The client of this process, with default settings. Each call returns a clone of the same client.
    pub fn redlock(&self) -> Redlock {
        let connect = || self.builder().connect_lazy().unwrap_or_else(|error| panic!("{error}"));
        self.0.redlock.get_or_init(connect).clone()
    }

    /// Creates a separate client with other settings. The faults of this process apply to it, too.
    pub fn builder(&self) -> RedlockBuilder {
        self.0.nodes.builder().holder(self.name())
    }

    /// Adds a line to the timeline.
    pub fn note(&self, text: impl fmt::Display) {
        self.0.world.record(self.0.pid, format_args!(": {text}"), false);
    }

    /// The time since the start of the simulation. Unlike tokio's `Instant`, it can be compared between processes.
    pub fn elapsed(&self) -> Duration {
        self.0.world.elapsed()
    }

    /// A random number that depends on the seed, so that a failure can be replayed.
    ///
    /// # Panics
    ///
    /// If the range is empty.
    #[track_caller]
    pub fn random(&self, range: Range<u64>) -> u64 {
        assert!(!range.is_empty(), "range is {range:?}, but must not be empty");
        range.start + self.0.dice.below(range.end - range.start)
    }

    /// How many commands the clients of this process have sent since its start, to all nodes together.
    pub fn commands_sent(&self) -> u64 {
        self.0.world.state().processes[self.0.pid].commands
    }

    /// Runs `work`, and fails the history if it overlaps with other work of the same `name`, in any process. This is a check, not a lock.
    ///
    /// Work of a paused or crashed process overlaps only if it *continues* after other work has entered. So it passes if
    /// [`Mutex::run`](crate::Mutex::run) or [`run_until_lost`](crate::Guard::run_until_lost) cancels it. Work that checks
    /// [`is_lost`](crate::Guard::is_lost) between its steps does not pass, because a pause can follow the check.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the work leaves the section.
    #[track_caller]
    pub fn critical_section<F: Future>(
        &self,
        name: &str,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let (world, pid, name, location) =
            (self.0.world.clone(), self.0.pid, name.to_owned(), Location::caller());
        async move {
            let entry = Entry::new(world, pid, name, location);
            let mut work = pin!(work);
            poll_fn(|context| {
                entry.check();
                work.as_mut().poll(context)
            })
            .await
        }
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Process").field(&self.name()).finish()
    }
}

/// One stay in a critical section.
struct Entry {
    world: Arc<World>,
    name: String,
    number: u64,
    location: &'static Location<'static>,
}

impl Entry {
    fn new(world: Arc<World>, pid: Pid, name: String, location: &'static Location<'static>) -> Self {
        let mut state = world.state();
        let section = state.sections.entry(name.clone()).or_default();
        let (inside, number) = (section.is_inside.then_some(section.pid), section.entries + 1);
        (section.entries, section.pid, section.is_inside) = (number, pid, true);
        let other = inside.map(|pid| &state.processes[pid]).filter(|other| other.is_running);
        let other = other.map(|other| other.name.clone());
        drop(state);
        if let Some(other) = other {
            world.fail(
                &format!("overlap: work enters the critical section {name:?} while {other} is inside"),
                Some(location),
            );
        }
        Entry { world, name, number, location }
    }

    fn check(&self) {
        let Entry { world, name, number, location } = self;
        let state = world.state();
        let section = &state.sections[name];
        if section.entries != *number {
            let other = state.processes[section.pid].name.clone();
            drop(state);
            world.fail(
                &format!(
                    "overlap: work continues in the critical section {name:?} after {other} has entered"
                ),
                Some(location),
            );
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(section) = self.world.state().sections.get_mut(&self.name) {
            section.is_inside &= section.entries != self.number;
        }
    }
}
