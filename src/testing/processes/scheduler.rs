//! Runs the processes in the order of simulated time, and pauses, crashes and partitions them.
//!
//! The only way to find the next timer of a process is to advance its clock, which cannot be undone. So a
//! process can be ahead of the world, and runs only when the world has caught up. Its timers and the replies
//! to its commands are exact. But if *another* process wakes it meanwhile, it reacts late. Waiters are
//! advanced last, so that they are rarely ahead of a release.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::escapes;
use super::process::Process;
use super::runtime::{Main, SteppedRuntime};
use super::world::{Millis, Pid, ProcessState, World};
use crate::node::memory::{ClientNumber, Partition};
use crate::system::entropy::SeededEntropy;
use crate::testing::MemoryNodes;
use crate::testing::plan::below;

/// How far a process can be ahead. Idle time costs one step for each multiple of this, where tokio's timer
/// wheel stops anyway.
const MAX_STEP: Millis = 64;

/// In real time. After this, a thread probably waits for something that cannot happen.
const THREAD_WARNING: Duration = Duration::from_secs(10);
const THREAD_POLL_INTERVAL: Duration = Duration::from_micros(50);

pub(super) type Program = Rc<dyn Fn(Process) -> Main>;

pub(super) struct Scheduler {
    pub(super) world: Arc<World>,
    pub(super) machines: Vec<Machine>,
    /// A crash runs no destructors, so these are kept until the end.
    crashed: Vec<SteppedRuntime>,
    pub(super) nodes: MemoryNodes,
}

/// Runs one program, in a new process after each restart.
pub(super) struct Machine {
    pub(super) name: String,
    pub(super) pid: Pid,
    pub(super) status: Status,
    pub(super) runtime: SteppedRuntime,
    program: Program,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Running,
    Paused,
    Crashed,
}

impl Scheduler {
    pub(super) fn new(world: Arc<World>, nodes: usize, seed: u64) -> Self {
        let nodes = MemoryNodes::create(nodes, seed, true, Some(world.clone()));
        Scheduler { world, machines: Vec::new(), crashed: Vec::new(), nodes }
    }

    pub(super) fn start(&mut self, name: &str, program: Program) {
        let machine = self.boot(name, program, BTreeMap::new());
        self.machines.push(machine);
    }

    fn boot(&self, name: &str, program: Program, partitions: BTreeMap<usize, Partition>) -> Machine {
        let pid = self.world.state().processes.len();
        self.world.state().processes.push(ProcessState {
            name: name.into(),
            partitions,
            ..ProcessState::default()
        });
        let main = program(Process::new(self.world.clone(), self.nodes.clone(), pid, name.into()));
        let runtime = SteppedRuntime::new(main, &self.world, pid);
        Machine { name: name.into(), pid, status: Status::Running, runtime, program }
    }

    /// Runs the processes until all wait for a later time, and their threads have ended. No fault could stop
    /// a thread.
    pub(super) fn run_until_idle(&mut self) {
        self.run_tasks();
        let mut waits_since = None;
        loop {
            // In this order: a thread wakes tasks before it ends, and these can start the next one.
            let (has_threads, now) = (self.world.state().threads > 0, self.world.time());
            let has_work = self.machines.iter().any(|Machine { status, runtime, .. }| {
                *status == Status::Running && runtime.clock() <= now && runtime.may_have_work()
            });
            if self.world.violation.get().is_some() || !(has_threads || has_work) {
                return;
            }
            if has_work {
                self.run_tasks();
            } else if waits_since.get_or_insert_with(Instant::now).elapsed() > THREAD_WARNING {
                escapes::warn(escapes::ENDLESS_THREAD);
                waits_since = None;
            } else {
                std::thread::sleep(THREAD_POLL_INTERVAL);
            }
        }
    }

    fn run_tasks(&mut self) {
        let (world, now, count) = (&*self.world, self.world.time(), self.machines.len());
        if world.state().alarms.remove(&now) {
            self.nodes.group.nodes.iter().for_each(|node| node.wake());
        }
        let first = below(count, &SeededEntropy::new(!self.nodes.group.seed, now));
        let (mut turn, mut idle) = (first, 0);
        while idle < count && world.violation.get().is_none() {
            let Machine { pid, status, runtime, .. } = &mut self.machines[turn % count];
            if *status == Status::Running && runtime.clock() <= now {
                let mut message = world.receive(*pid);
                if message.is_some() || runtime.clock() < now || runtime.may_have_work() {
                    let mut state = world.state();
                    (state.current, state.processes[*pid].is_running) = (Some(*pid), true);
                    drop(state);
                    runtime.run_until_idle(now, || {
                        while let Some(deliver) = message {
                            deliver();
                            message = world.receive(*pid);
                        }
                    });
                    idle = 0;
                    // A resumed process must notice its losses before another one finds it in a critical
                    // section.
                    continue;
                }
                world.state().processes[*pid].is_running = true;
            }
            (turn, idle) = (turn + 1, idle + 1);
        }
        world.state().current = None;
    }

    /// Advances the time to the next moment at which something may happen, at most to `limit`.
    pub(super) fn advance(&mut self, limit: Millis) {
        let (now, state) = (self.world.time(), self.world.state());
        let mut next =
            limit.min((now / MAX_STEP + 1) * MAX_STEP).min(*state.alarms.first().unwrap_or(&limit));
        let mut due = Vec::new();
        for machine in self.machines.iter_mut().filter(|machine| machine.status == Status::Running) {
            if machine.runtime.clock() > now {
                next = next.min(machine.runtime.clock());
                continue;
            }
            if let Some((arrives, _)) = state.processes[machine.pid].inbox.front() {
                next = next.min(*arrives);
            }
            let is_holder = state.locks.holds.iter().any(|hold| hold.pid == machine.pid);
            let is_waiter = !state.processes[machine.pid].waits_for.is_empty();
            due.push(((is_waiter, !is_holder), machine));
        }
        drop(state);
        due.sort_by_key(|(rank, _)| *rank);
        for (_, machine) in due {
            self.world.state().current = Some(machine.pid);
            machine.runtime.advance(next);
            next = machine.runtime.clock();
        }
        self.world.state().current = None;
        self.world.set_time(next);
    }

    pub(super) fn pause(&mut self, machine: usize) {
        if self.machines[machine].status == Status::Running {
            self.set_status(machine, Status::Paused, " is paused");
        }
    }

    pub(super) fn resume(&mut self, machine: usize) {
        if self.machines[machine].status == Status::Paused {
            self.set_status(machine, Status::Running, " resumes");
        }
    }

    pub(super) fn set_stalled(&self, machine: usize, is_stalled: bool) {
        let Machine { pid, status, runtime, .. } = &self.machines[machine];
        let mut state = self.world.state();
        let process = &mut state.processes[*pid];
        if *status != Status::Crashed && process.is_stalled != is_stalled {
            // Until its next turn.
            (process.is_stalled, process.is_running) = (is_stalled, false);
            drop(state);
            runtime.stall_main(is_stalled);
            let what = if is_stalled {
                " stalls: only its spawned tasks and renewals run"
            } else {
                " no longer stalls"
            };
            self.world.record(*pid, what, true);
        }
    }

    pub(super) fn crash(&mut self, machine: usize) {
        if self.machines[machine].status == Status::Crashed {
            return;
        }
        self.set_status(machine, Status::Crashed, " crashes");
        let pid = self.machines[machine].pid;
        for client in self.clients(pid) {
            self.nodes.group.nodes.iter().for_each(|node| node.close(client));
        }
        let mut state = self.world.state();
        state.locks.crash(pid);
        state.sections.values_mut().for_each(|section| section.crash(pid));
    }

    /// Does nothing unless the process has crashed.
    pub(super) fn restart(&mut self, machine: usize) {
        let Machine { name, pid, program, status: Status::Crashed, .. } = &self.machines[machine] else {
            return;
        };
        let partitions = self.world.state().processes[*pid].partitions.clone();
        let restarted = self.boot(name, program.clone(), partitions);
        self.crashed.push(std::mem::replace(&mut self.machines[machine], restarted).runtime);
        self.set_status(machine, Status::Running, " restarts");
    }

    fn set_status(&mut self, machine: usize, status: Status, what: &str) {
        let machine = &mut self.machines[machine];
        machine.status = status;
        // Until its next turn.
        self.world.state().processes[machine.pid].is_running = false;
        self.world.record(machine.pid, what, true);
    }

    #[track_caller]
    pub(super) fn partition(&self, machine: usize, nodes: &[usize], partition: Partition) {
        let Machine { pid, status, .. } = self.machines[machine];
        for &index in nodes {
            let node = self.nodes.node(index);
            self.world.state().processes[pid].partitions.insert(index, partition);
            if status != Status::Crashed {
                self.clients(pid).into_iter().for_each(|client| node.cut(client, partition));
            }
        }
        self.world.record(
            pid,
            format_args!(" is partitioned from the nodes {nodes:?}: {}", partition.effect()),
            true,
        );
    }

    pub(super) fn reconnect(&self, machine: usize) {
        let pid = self.machines[machine].pid;
        let partitions = std::mem::take(&mut self.world.state().processes[pid].partitions);
        for client in self.clients(pid) {
            partitions.keys().for_each(|node| self.nodes.node(*node).reconnect(client));
        }
        if !partitions.is_empty() {
            self.world.record(pid, " is reconnected", true);
        }
    }

    fn clients(&self, pid: Pid) -> Vec<ClientNumber> {
        let owners = &self.world.state().owners;
        (0..owners.len()).filter(|client| owners[*client] == pid).collect()
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        self.machines.clear();
        self.crashed.clear();
        self.world.end();
    }
}
