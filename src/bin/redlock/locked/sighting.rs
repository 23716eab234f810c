//! For `--if-unreachable run`: remembers that the servers have shown a holder, so that the program does not
//! start beside it when they fail.
//!
//! The error of a call shows only its last attempt. So this module inspects the lock while the call waits.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::future::join;
use redlock_quorum::internal::READERS_AS_HOLDER;
use redlock_quorum::{Inspection, Redlock};
use tokio::time::sleep;

use crate::gate::Gate;
use crate::locked::kind::KindOptions;

/// The pause between two inspections doubles from the minimum, because a lock can have a new holder right
/// after the first one.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// When a holder was last seen, and the expiry of its lock at that time.
#[derive(Default)]
pub(crate) struct Sighting(Cell<Option<(Instant, Duration)>>);

impl Sighting {
    /// The holder may have renewed its lock before the next inspection. It does so when two thirds of its ttl
    /// are left.
    pub(crate) fn may_be_valid(&self) -> bool {
        self.0
            .get()
            .is_some_and(|(at, left)| at.elapsed().saturating_sub(MAX_PAUSE) < left.saturating_add(left / 2))
    }

    /// A free lock does not end an earlier sighting: it may be on its way to the next waiter.
    fn record(&self, expires_in: Option<Duration>) {
        if let Some(expires_in) = expires_in {
            let earlier = self.0.get().map(|(at, left)| left.saturating_sub(at.elapsed()));
            self.0.set(Some((Instant::now(), expires_in.max(earlier.unwrap_or_default()))));
        }
    }

    /// Inspects the lock of `redlock run` until the program has started.
    pub(crate) async fn watch(
        &self,
        redlock: &Redlock,
        name: &str,
        kind: &KindOptions,
        has_started: impl Fn() -> bool,
    ) {
        let mut pause = MIN_PAUSE;
        while !has_started() {
            self.record(conflict(redlock, name, kind).await);
            sleep(pause).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }

    /// Inspects a lock of a job. Must be polled before the job, which could otherwise see its own lock. A job
    /// that does not wait is skipped at the holder's first renewal, so one inspection is enough.
    pub(crate) async fn look(&self, redlock: &Redlock, lock: &str) {
        self.record(redlock.mutex(lock).inspect().await.ok().as_ref().and_then(held_for));
    }
}

/// Returns when the lock of the holder that keeps out this command expires. `None` if there is none, or if
/// the servers do not answer.
async fn conflict(redlock: &Redlock, name: &str, kind: &KindOptions) -> Option<Duration> {
    let lock = kind.lock(redlock, name);
    if !kind.read {
        // For a semaphore, this is the permit that expires first. A free one has the smallest value, `None`.
        return lock.inspect().await.ok()?.iter().map(held_for).min()?;
    }
    let (states, gate) = join(lock.inspect(), Gate::find(redlock, name.as_bytes())).await;
    let writer = states.iter().flatten().filter(|state| state.holder() != Some(READERS_AS_HOLDER));
    writer.chain(gate.as_ref().and_then(Gate::writer)).filter_map(held_for).max()
}

fn held_for(state: &Inspection) -> Option<Duration> {
    state.by_majority().then(|| state.expires_in().unwrap_or(Duration::MAX))
}
