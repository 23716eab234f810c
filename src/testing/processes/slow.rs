//! Faults that break nothing, but take time: slow nodes, and futures that are not polled.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::testing::MemoryNodes;

/// How long a node runs between two stalls.
const BREAK: Duration = Duration::from_millis(250);

/// Stalls begin and end at multiples of this.
const STEP: Duration = Duration::from_millis(50);

/// How all nodes are slow in [`run_with_slow_quorum`](super::Simulation::run_with_slow_quorum).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Slowness {
    /// Each reply is delayed by this, as from distant servers.
    RoundTrip(Duration),
    /// Each node [hangs](MemoryNodes::stall) again and again, and runs for 250 ms in between, like a server
    /// with long scripts.
    Stalls {
        /// Of each stall, in steps of 50 ms.
        length: Duration,
        /// By how much each node is ahead of the previous one. With zero, all hang together.
        shift: Duration,
    },
}

impl Slowness {
    /// Changes the nodes for the time since the start. Returns after which time it must be called again.
    pub(super) fn apply(self, nodes: &MemoryNodes, elapsed: Duration) -> Duration {
        match self {
            Slowness::RoundTrip(delay) => {
                (0..nodes.len()).for_each(|node| nodes.delay(node, delay));
                Duration::MAX
            }
            Slowness::Stalls { length, shift } => {
                for node in 0..nodes.len() {
                    let stalls_at = |time: Duration| {
                        let time = time.as_millis() + shift.as_millis() * node as u128;
                        time % (length.as_millis() + BREAK.as_millis()) < length.as_millis()
                    };
                    match (elapsed.checked_sub(STEP).is_some_and(stalls_at), stalls_at(elapsed)) {
                        (false, true) => nodes.stall(node),
                        (true, false) => nodes.start(node),
                        _ => {}
                    }
                }
                STEP
            }
        }
    }
}

/// Runs `call` like a task that stalls. Each time that it is pending, `stall` says for how long it is not
/// polled, even if it is woken. Needs the feature `simulation`, but works on any tokio runtime with timers.
///
/// A [critical section](super::Process::critical_section) does not know of these stalls, so work that stalls
/// in one counts as running.
///
/// # Cancel safety
///
/// If the future is dropped, `call` is dropped.
pub async fn with_stalls<F: Future>(call: F, mut stall: impl FnMut() -> Option<Duration>) -> F::Output {
    let (mut call, mut timer) = (pin!(call), pin!(None));
    poll_fn(|context| {
        loop {
            if timer
                .as_mut()
                .as_pin_mut()
                .is_some_and(|timer: Pin<&mut Sleep>| timer.poll(context).is_pending())
            {
                return Poll::Pending;
            }
            if let Poll::Ready(output) = call.as_mut().poll(context) {
                return Poll::Ready(output);
            }
            timer.set(stall().map(sleep));
            if timer.is_none() {
                return Poll::Pending;
            }
        }
    })
    .await
}
