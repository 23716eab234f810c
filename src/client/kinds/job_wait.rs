//! Ends the wait of a periodic job that is blocked. Its scheduler starts a call in each period, so without an
//! end, the calls behind a hung run would pile up in silence, and then all run.
//!
//! A run of the call's own slot does not block it. If that run fails, however late, the call gets new time to
//! take over.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::client::call::Call;
use crate::client::claim::CheckedLock;
use crate::client::kinds::job_warnings::JobWarnings;
use crate::error::{AcquireError, Held};
use crate::protocol::claim::holder::HolderStatus;
use crate::protocol::reservation::is_reservation;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Command, Usage};
use crate::system::clock::{sleep_until, sleep_within, wall_clock};

/// Even with a short period, a call outwaits a dead holder and a restart. This time begins again after a sleep of
/// the caller, which says nothing about the nodes.
const MIN_WAIT: Duration = Duration::from_secs(30);

/// How often a call that is overdue looks at what it waits for.
const POLL: Duration = Duration::from_secs(1);

pub(crate) struct WaitLimit {
    times: ScheduledTimes,
    warnings: JobWarnings,
    /// Outlives the algorithm, which starts again after a sleep of the caller.
    has_warned: AtomicBool,
}

/// The time of a slot and two later ones, since 1970.
pub(crate) struct ScheduledTimes {
    pub(crate) own: Duration,
    pub(crate) next: Duration,
    pub(crate) third: Duration,
}

/// What a call waits for.
enum Obstacle {
    RunOfOwnSlot,
    /// Also if the lock of its slot belongs to another call that waits for this run.
    RunOfOtherSlot(AcquireError),
    Nodes(AcquireError),
    /// The nodes have not answered yet.
    Unknown,
}

impl WaitLimit {
    pub(crate) fn new(times: ScheduledTimes, warnings: JobWarnings) -> Self {
        WaitLimit { times, warnings, has_warned: AtomicBool::new(false) }
    }

    /// Completes when the call must give up, with its error. `shared` is the lock that all slots share, and
    /// `has_slot` says whether the call has that of its slot.
    pub(super) async fn expire(
        &self,
        call: &Call,
        shared: Option<&CheckedLock>,
        has_slot: &AtomicBool,
    ) -> AcquireError {
        let clock = &*call.request.client.context.clock;
        let ScheduledTimes { own, next, third } = self.times;
        let mut min_end = clock.now() + MIN_WAIT;
        // If the run of its slot fails, a later slot can go first. Until this time, the call outwaits that, too.
        let mut takeover_end = Instant::default();
        sleep_within(clock, Duration::ZERO..next).await;
        loop {
            let error = match obstacle(call, shared, has_slot.load(Ordering::Relaxed)).await {
                Obstacle::RunOfOwnSlot => {
                    (min_end, takeover_end) = (clock.now() + MIN_WAIT, clock.now() + (third - own));
                    None
                }
                Obstacle::RunOfOtherSlot(error) => {
                    self.warn_once("another run has not ended", &error);
                    if clock.now() < takeover_end {
                        min_end = clock.now() + MIN_WAIT;
                    }
                    Some(error)
                }
                Obstacle::Nodes(error) => {
                    self.warn_once("the nodes give no lock", &error);
                    Some(error)
                }
                Obstacle::Unknown => None,
            };
            if wall_clock(clock) >= third && clock.now() >= min_end {
                return error.unwrap_or_else(|| call.no_answer());
            }
            sleep_until(clock, clock.now() + POLL).await;
        }
    }

    fn warn_once(&self, reason: &str, error: &AcquireError) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            self.warnings.warn(format_args!(
                "still waits at its next scheduled time, and gives up at the third, because {reason}: {error}"
            ));
        }
    }
}

async fn obstacle(call: &Call, shared: Option<&CheckedLock>, has_slot: bool) -> Obstacle {
    let (client, error_of) = (&call.request.client, |key| call.request.local_error(key));
    let of_slot = match error_of(&call.lock.key) {
        Some(AcquireError::Held(held)) => held,
        Some(error) => return Obstacle::Nodes(error),
        None => return Obstacle::Unknown,
    };
    let Some(shared) = shared else {
        return if has_slot { Obstacle::Unknown } else { Obstacle::RunOfOwnSlot };
    };
    if has_slot {
        return match error_of(&shared.key) {
            Some(error @ AcquireError::Held(_)) => Obstacle::RunOfOtherSlot(error),
            Some(error) => Obstacle::Nodes(error),
            None => Obstacle::Unknown,
        };
    }
    // If both holders have the same name, this can mistake a waiter for a run. That waiter gives up, too, and
    // this call then gets the lock of the slot.
    let holder = if of_slot.is_local() { Some(&*client.settings.holder) } else { of_slot.holder() };
    let (inspect, config) = (Command::Inspect { key: shared.key.with(Usage::Untracked) }, client.config());
    let round = client.context.ask_all(config, &inspect).await;
    match HolderStatus::of(&round, config.quorum) {
        HolderStatus::Held { value, .. } if value.holder() != holder && !is_reservation(&value) => {
            let held = Held::remotely(Some(value), round.report(config).about(&shared.key));
            Obstacle::RunOfOtherSlot(AcquireError::Held(Box::new(held)))
        }
        _ => Obstacle::RunOfOwnSlot,
    }
}
