//! Tells the steps of the work under a lock from those of other futures in its task. Only a simulation needs
//! this, to aim its faults.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use futures::task::AtomicWaker;

#[derive(Default)]
pub(super) struct WorkWaker {
    task: AtomicWaker,
    is_woken: AtomicBool,
}

impl WorkWaker {
    /// Returns whether the work was woken since its last poll.
    pub(super) fn begin_poll(&self, task: &Waker) -> bool {
        self.task.register(task);
        self.is_woken.swap(false, Ordering::SeqCst)
    }
}

impl Wake for WorkWaker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}
