//! A tokio runtime with paused time that runs its tasks and advances its clock in separate steps.
//!
//! tokio does not tell when its next timer is due. But an idle runtime parks, and moves a paused clock to
//! this timer. The hooks before and after the park wake the future of `block_on`, which tokio polls before
//! any task. So `block_on` can return at both points.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::FutureExt;
use futures::task::AtomicWaker;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, advance, sleep_until};

use super::world::{Millis, Pid, World, millis};
use crate::system::sync::lock;

pub(super) type Main = Pin<Box<dyn Future<Output = ()>>>;

pub(super) struct SteppedRuntime {
    /// Not a task, so that it need not be `Send`. `None` when it has returned.
    main: Option<Main>,
    runtime: Runtime,
    signals: Arc<Signals>,
    /// The time of the runtime, in both forms.
    clock: Millis,
    instant: Instant,
    /// Timers may have woken tasks.
    has_advanced: bool,
    main_polls: u64,
}

#[derive(PartialEq, Eq)]
pub(super) struct Progress {
    main_polls: u64,
    tasks: usize,
}

#[derive(Default)]
struct Signals {
    block_on: AtomicWaker,
    main_is_woken: AtomicBool,
    main_is_stalled: AtomicBool,
    /// `None` when the goal is reached.
    goal: Mutex<Option<Goal>>,
}

#[derive(Clone, Copy)]
enum Goal {
    Idle,
    Later(Instant),
}

impl Signals {
    fn main_is_due(&self) -> bool {
        self.main_is_woken.load(Ordering::SeqCst) && !self.main_is_stalled.load(Ordering::SeqCst)
    }

    fn stop_if(&self, is_reached: impl FnOnce(&mut Goal) -> bool) {
        if lock(&self.goal).take_if(is_reached).is_some() {
            self.block_on.wake();
        }
    }
}

impl Wake for Signals {
    fn wake(self: Arc<Self>) {
        self.main_is_woken.store(true, Ordering::SeqCst);
        self.block_on.wake();
    }
}

impl SteppedRuntime {
    pub(super) fn new(main: Main, world: &Arc<World>, pid: Pid) -> Self {
        let signals = Arc::new(Signals { main_is_woken: true.into(), ..Signals::default() });
        let (before, after) = (signals.clone(), signals.clone());
        let (spawned, started, stopped) = (world.clone(), world.clone(), world.clone());
        let runtime = Builder::new_current_thread()
            // Only this hook runs before `spawn_blocking` returns.
            .thread_name_fn(move || {
                spawned.thread_is_spawned(pid);
                "simulated-process".to_owned()
            })
            .on_thread_start(move || started.thread_starts(pid))
            // A thread ends with its work, so the count shows whether any is left.
            .thread_keep_alive(Duration::ZERO)
            .on_thread_stop(move || stopped.state().threads -= 1)
            .enable_time()
            .start_paused(true)
            .on_thread_park(move || before.stop_if(|goal| matches!(goal, Goal::Idle)))
            .on_thread_unpark(move || {
                after.stop_if(|goal| matches!(goal, Goal::Later(start) if Instant::now() > *start));
            })
            .build()
            .expect("a runtime without I/O needs no resources");
        let instant = runtime.block_on(async { Instant::now() });
        SteppedRuntime {
            main: Some(main),
            runtime,
            signals,
            clock: 0,
            instant,
            has_advanced: false,
            main_polls: 0,
        }
    }

    pub(super) fn clock(&self) -> Millis {
        self.clock
    }

    pub(super) fn has_returned(&self) -> bool {
        self.main.is_none()
    }

    pub(super) fn stall_main(&self, is_stalled: bool) {
        self.signals.main_is_stalled.store(is_stalled, Ordering::SeqCst);
    }

    /// Changes when the program continues after an `.await`, or with the number of tasks.
    pub(super) fn progress(&self) -> Progress {
        Progress { main_polls: self.main_polls, tasks: self.runtime.metrics().num_alive_tasks() }
    }

    /// Other processes can wake tasks, too, for example through a channel.
    pub(super) fn may_have_work(&self) -> bool {
        self.has_advanced || self.signals.main_is_due() || self.runtime.metrics().global_queue_depth() > 0
    }

    /// Sets the clock to `now`, calls `first`, and runs all tasks until they wait.
    pub(super) fn run_until_idle(&mut self, now: Millis, first: impl FnOnce()) {
        // After a jump, the overdue timers fire only when the runtime parks. So it must run again.
        self.has_advanced = now > self.clock;
        if self.has_advanced {
            let (_context, jump) = (self.runtime.enter(), Duration::from_millis(now - self.clock));
            advance(jump).now_or_never();
            (self.clock, self.instant) = (now, self.instant + jump);
        }
        let SteppedRuntime { main, runtime, signals, instant, main_polls, .. } = self;
        let mut first = Some(first);
        *lock(&signals.goal) = Some(Goal::Idle);
        runtime.block_on(poll_fn(|context| {
            if lock(&signals.goal).is_none() {
                assert!(
                    Instant::now() == *instant,
                    "a simulated process must not call tokio::time::advance or resume"
                );
                return Poll::Ready(());
            }
            signals.block_on.register(context.waker());
            if let Some(first) = first.take() {
                first();
            }
            if signals.main_is_due() {
                signals.main_is_woken.store(false, Ordering::SeqCst);
                *main_polls += 1;
                let waker = Waker::from(signals.clone());
                main.take_if(|main| main.as_mut().poll(&mut Context::from_waker(&waker)).is_ready());
            }
            Poll::Pending
        }));
    }

    /// Advances the clock of an idle runtime, neither beyond its next timer nor beyond `limit`. The woken
    /// tasks do not run yet.
    pub(super) fn advance(&mut self, limit: Millis) {
        let SteppedRuntime { runtime, signals, clock, instant, .. } = self;
        *lock(&signals.goal) = Some(Goal::Later(*instant));
        let reached = runtime.block_on(async {
            let mut limit = pin!(sleep_until(*instant + Duration::from_millis(limit - *clock)));
            poll_fn(|context| {
                signals.block_on.register(context.waker());
                // A thread that is not of the blocking pool can wake `main`.
                if lock(&signals.goal).is_none() || signals.main_is_due() {
                    return Poll::Ready(());
                }
                limit.as_mut().poll(context)
            })
            .await;
            Instant::now()
        });
        *clock += millis(reached - *instant);
        *instant = reached;
        self.has_advanced = true;
    }
}

impl Drop for SteppedRuntime {
    fn drop(&mut self) {
        // Destructors may spawn tasks.
        let _context = self.runtime.enter();
        self.main = None;
    }
}
