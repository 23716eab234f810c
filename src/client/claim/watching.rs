//! While a lock is held, the nodes report changes of its keys by other clients. So the holder notices a
//! deletion at once.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::node::{Deliveries, Node, Watcher};
use crate::protocol::claim::{Claim, WakeTime};
use crate::protocol::event::Phase;
use crate::protocol::time::Instant;
use crate::protocol::wire::Key;

/// For a lock that is released earlier, the extra commands are not worth it.
const WATCH_AFTER: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub(super) enum Watching {
    No,
    /// Starts at this time.
    At(Instant),
    Yes,
}

impl Watching {
    pub(super) fn soon(now: Instant) -> Self {
        Watching::At(now + WATCH_AFTER)
    }

    /// When the claim must be woken: at its own time, or earlier to start watching.
    pub(super) fn due(self, claim: &Claim) -> WakeTime {
        let time = claim.wake_time();
        match self {
            Watching::At(start) if start < time.due => WakeTime::exactly(start),
            _ => time,
        }
    }

    /// Starts and stops watching the keys, depending on the state of the claim. Returns `Some` if it has just
    /// started.
    pub(super) fn update(
        &mut self,
        claim: &Claim,
        key: &Key,
        now: Instant,
        nodes: &[Arc<dyn Node>],
        watcher: impl Fn() -> Weak<dyn Watcher>,
    ) -> Option<Deliveries> {
        // Each reader changes the key, and a node has only one watcher for it.
        let nodes = if key.is_shared() { &[] } else { nodes };
        match (claim.phase(), *self) {
            (Phase::Held, Watching::At(due)) if now >= due => {
                *self = Watching::Yes;
                let value = claim.value().expect("a claim that holds has a value");
                let mut deliveries = Deliveries::default();
                nodes.iter().for_each(|node| deliveries.append(node.watch(key, value, watcher())));
                return Some(deliveries);
            }
            (Phase::Held | Phase::Claiming, _) | (_, Watching::No) => {}
            (Phase::Lost | Phase::Over, Watching::At(_)) => *self = Watching::No,
            (Phase::Lost | Phase::Over, Watching::Yes) => {
                *self = Watching::No;
                nodes.iter().for_each(|node| node.unwatch(key, &watcher()));
            }
        }
        None
    }
}
