//! What the code of a simulated process can call.

use std::collections::BTreeSet;
use std::fmt;
use std::future::poll_fn;
use std::ops::Range;
use std::panic::Location;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::escapes;
use super::sections::Admission;
use super::world::{Pid, State, World};
use crate::api::builder::RedlockBuilder;
use crate::api::redlock::Redlock;
use crate::system::entropy::SeededEntropy;
use crate::testing::MemoryNodes;

/// A process of a [`Simulation`](super::Simulation), as its own code sees it. Cheap to clone. Do not pass it,
/// or its clients, to another process.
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

    /// The name in the timeline, and the [holder](RedlockBuilder::holder) name of the clients of this
    /// process.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The client of this process, with default settings. Each call returns a clone of the same client.
    ///
    /// # Panics
    ///
    /// If the [name](Self::name) is no valid holder name, for example if it is empty or contains `:`.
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

    /// The time since the start of the simulation. Unlike tokio's `Instant`, it can be compared between
    /// processes.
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

    /// How many commands the clients of this process have sent since its start, to all nodes together. The
    /// scans of `list` do not count.
    pub fn commands_sent(&self) -> u64 {
        self.0.world.state().processes[self.0.pid].commands
    }

    /// Runs `work`, and fails the history if it overlaps with other work of the same `name`, in any process.
    /// This is a check, not a lock. Unlike a counter of your own, it knows that a crash runs no destructors.
    ///
    /// Work of a paused or crashed process overlaps only if it *continues* after other work has entered. So
    /// it passes if [`Mutex::run`](crate::Mutex::run) or [`run_until_lost`](crate::Guard::run_until_lost)
    /// cancels it. Work that checks [`is_lost`](crate::Guard::is_lost) between its steps can fail, because a
    /// pause can follow the check.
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
        self.section(name, Admission::Holders(1), work)
    }

    /// Like [`critical_section`](Self::critical_section), for work under a [semaphore](crate::Semaphore): up
    /// to `limit` can be inside.
    ///
    /// # Panics
    ///
    /// If `limit` is zero.
    #[track_caller]
    pub fn limited_section<F: Future>(
        &self,
        name: &str,
        limit: usize,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        assert!(limit > 0, "limit is 0, but must be at least 1");
        self.section(name, Admission::Holders(limit), work)
    }

    /// Like [`critical_section`](Self::critical_section), for the work of a [reader](crate::RwLock::read): it
    /// can overlap with other readers, but not with a [`write_section`](Self::write_section) of the same
    /// `name`.
    #[track_caller]
    pub fn read_section<F: Future>(&self, name: &str, work: F) -> impl Future<Output = F::Output> + use<F> {
        self.section(name, Admission::Reader, work)
    }

    /// Like [`critical_section`](Self::critical_section), for the work of a [writer](crate::RwLock::write):
    /// it can overlap neither with another writer, nor with a [`read_section`](Self::read_section) of the
    /// same `name`.
    #[track_caller]
    pub fn write_section<F: Future>(&self, name: &str, work: F) -> impl Future<Output = F::Output> + use<F> {
        self.section(name, Admission::Writer, work)
    }

    #[track_caller]
    fn section<F: Future>(
        &self,
        name: &str,
        admission: Admission,
        work: F,
    ) -> impl Future<Output = F::Output> + use<F> {
        let (world, pid, name, location) =
            (self.0.world.clone(), self.0.pid, name.to_owned(), Location::caller());
        async move {
            let mut stay = Stay::begin(world, pid, name, admission, location);
            let mut work = pin!(work);
            let output = poll_fn(|context| {
                stay.check();
                work.as_mut().poll(context)
            })
            .await;
            stay.is_finished = true;
            output
        }
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Process").field(&self.name()).finish()
    }
}

/// One stay in a critical section.
struct Stay {
    world: Arc<World>,
    pid: Pid,
    name: String,
    admission: Admission,
    number: u64,
    is_finished: bool,
    location: &'static Location<'static>,
}

impl Stay {
    fn begin(
        world: Arc<World>,
        pid: Pid,
        name: String,
        admission: Admission,
        location: &'static Location<'static>,
    ) -> Self {
        let mut state = world.state();
        let State { sections, processes, locks, unguarded_entry, .. } = &mut *state;
        if !locks.holds.iter().any(|hold| hold.pid == pid) {
            unguarded_entry.get_or_insert_with(|| escapes::section_without_lock(&processes[pid].name, &name));
        }
        locks.count_write(pid);
        let (number, inside) =
            sections.entry(name.clone()).or_default().enter(pid, admission, |pid| processes[pid].is_active());
        drop(state);
        let stay = Stay { world, pid, name, admission, number, is_finished: false, location };
        stay.record("enters");
        if !inside.is_empty() {
            stay.fail("enters", "while", &inside, if inside.len() == 1 { "is inside" } else { "are inside" });
        }
        stay
    }

    fn check(&self) {
        let entered =
            self.world.state().sections.get_mut(&self.name).and_then(|section| section.resume(self.number));
        if let Some(entered) = entered {
            self.fail(
                "continues in",
                "after",
                &entered,
                if entered.len() == 1 { "has entered" } else { "have entered" },
            );
        }
    }

    fn record(&self, verb: &str) {
        self.world.record(
            self.pid,
            format_args!(" {verb} the section {:?}{}", self.name, self.admission),
            false,
        );
    }

    fn fail(&self, verb: &str, conjunction: &str, others: &[Pid], others_verb: &str) {
        let (Stay { world, pid, name, admission, location, .. }, state) = (self, self.world.state());
        let names: Vec<_> = others.iter().map(|pid| &*state.processes[*pid].name).collect();
        let mut message = format!(
            "overlap: work {verb} the critical section {name:?}{admission} {conjunction} {} {others_verb}",
            names.join(" and ")
        );
        let inside = others.iter().filter(|other| state.sections[name].contains(**other));
        for pid in BTreeSet::from_iter(inside.chain([pid])) {
            message += &format!("\n  {} {}", state.processes[*pid].name, state.locks.summary(*pid));
        }
        drop(state);
        world.overlap(&message, location);
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        self.record(if self.is_finished { "leaves" } else { "is cancelled in" });
        if let Some(section) = self.world.state().sections.get_mut(&self.name) {
            section.leave(self.number);
        }
    }
}
