//! Checks the pending calls of a client regularly. It runs beside the renewals, so it works while the callers
//! are not polled.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::client::context::ClientContext;
use crate::protocol::time::Instant;
use crate::system::clock::strict_timeout_at;
use crate::system::sync::lock;

const INTERVAL: Duration = Duration::from_millis(250);

pub(crate) trait Watched: Send + Sync {
    /// Returns `true` if the caller was found asleep. It is rarely the only one, so the next check
    /// `is_thorough`: it also wakes the calls that only wait in a local queue.
    fn check(&self, now: Instant, is_thorough: bool) -> bool;
}

#[derive(Default)]
pub(crate) struct Watchdog(Mutex<Calls>);

#[derive(Default)]
struct Calls {
    /// Sorted, so that calls are woken in the order of their arrival.
    by_number: BTreeMap<u64, Arc<dyn Watched>>,
    has_task: bool,
}

impl Watchdog {
    pub(crate) fn insert(self: &Arc<Self>, number: u64, call: Arc<dyn Watched>, context: &ClientContext) {
        let mut calls = lock(&self.0);
        calls.by_number.insert(number, call);
        if std::mem::replace(&mut calls.has_task, true) {
            return;
        }
        drop(calls);
        let (watchdog, clock, mut alive) = (self.clone(), context.clock.clone(), context.alive.subscribe());
        context.runtime.spawn(async move {
            let mut is_thorough = false;
            loop {
                if strict_timeout_at(&*clock, clock.now() + INTERVAL, alive.changed()).await.is_some() {
                    return;
                }
                let (Some(calls), now) = (watchdog.calls(), clock.now()) else { return };
                is_thorough = calls.iter().filter(|call| call.check(now, is_thorough)).count() > 0;
            }
        });
    }

    pub(crate) fn remove(&self, number: u64) {
        let _call = lock(&self.0).by_number.remove(&number);
    }

    /// Returns `None` if there are none. The task then ends.
    fn calls(&self) -> Option<Vec<Arc<dyn Watched>>> {
        let mut calls = lock(&self.0);
        calls.has_task = !calls.by_number.is_empty();
        calls.has_task.then(|| calls.by_number.values().cloned().collect())
    }
}
