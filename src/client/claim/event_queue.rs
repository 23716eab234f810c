//! Events that arrived while another thread, or an outer call, had locked the `state` of the claim.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::protocol::event::Event;
use crate::sync::lock;

#[derive(Default)]
pub(super) struct EventQueue {
    events: Mutex<VecDeque<Event>>,
    /// The length of `events`. Usually 0, so the mutex is rarely needed.
    ///
    /// [`has_events`](EventQueue::has_events) reads this with a read-modify-write operation, so that no event is
    /// missed. Either the thread that has unlocked `state` sees the event, or the thread that added the event sees
    /// that `state` is unlocked.
    count: AtomicUsize,
}

impl EventQueue {
    pub(super) fn push(&self, event: Event) {
        let mut events = lock(&self.events);
        events.push_back(event);
        self.count.fetch_add(1, Ordering::AcqRel);
    }

    pub(super) fn has_events(&self) -> bool {
        self.count.fetch_add(0, Ordering::AcqRel) > 0
    }

    /// May miss an event that is just being added. The caller checks again after it has unlocked `state`.
    pub(super) fn next(&self) -> Option<Event> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let mut events = lock(&self.events);
        self.count.fetch_sub(1, Ordering::AcqRel);
        events.pop_front()
    }
}
