//! Calls the log subscriber on behalf of a client's thread, which renews locks and so must never wait for it.
//! A subscriber blocks if its pipe is full, or if the program holds `stdout().lock()`.
//!
//! Other threads call the subscriber themselves, so their messages keep their spans.
//!
//! The messages go to the subscriber that was current at the connect. So that the log is complete at an exit,
//! `connect`, `shutdown`, and the drop of a client or a lost guard wait for them, for up to 0.1 s.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, dispatcher};

/// The target of all log messages and spans. So the log filters of users do not depend on module names.
pub(crate) const TARGET: &str = "redlock_quorum";

/// Limits the memory while the subscriber blocks.
const MAX_QUEUED: usize = 10_000;

/// How long a caller waits for a subscriber that may block.
const MAX_FLUSH: Duration = Duration::from_millis(100);

/// Most clients log nothing for days, so the thread ends after this time without a message.
const MAX_IDLE: Duration = Duration::from_secs(1);

thread_local! {
    static CURRENT: OnceCell<Arc<Logger>> = const { OnceCell::new() };
}

/// A panic of a subscriber or a recorder would end the task of a node, or that of the renewals, for good. The
/// default subscriber panics if stdout and stderr are a closed pipe. The panic hook still reports the panic.
pub(crate) fn contain_panic(report: impl FnOnce()) {
    let _ = catch_unwind(AssertUnwindSafe(report));
}

pub(crate) struct Logger {
    /// `None` leaves the messages to a later global subscriber, or to the crate `log`. Setting any
    /// subscriber, even an empty one, would turn off that fallback for the whole process.
    subscriber: Option<Dispatch>,
    /// No other mutex is locked under this one, and no report runs or is dropped.
    queue: Mutex<Queue>,
    has_reports: Condvar,
    is_flushed: Condvar,
}

#[derive(Default)]
struct Queue {
    reports: VecDeque<Box<dyn FnOnce() + Send>>,
    /// The reports that are announced, queued or running.
    pending: usize,
    dropped: usize,
    has_thread: bool,
    /// A flush has timed out, and reports have been pending ever since.
    is_stuck: bool,
}

impl Logger {
    /// Creates a logger for the current subscriber.
    pub(crate) fn new() -> Arc<Self> {
        let subscriber =
            dispatcher::get_default(|current| (!current.is::<NoSubscriber>()).then(|| current.clone()));
        let (queue, has_reports, is_flushed) = Default::default();
        Arc::new(Logger { subscriber, queue, has_reports, is_flushed })
    }

    /// From now on, this thread logs through the queue.
    pub(crate) fn serve_this_thread(self: Arc<Self>) {
        CURRENT.with(|current| _ = current.set(self));
    }

    /// Returns `None` if this thread may call the subscriber itself.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.try_with(|current| current.get().cloned()).ok()?
    }

    /// Whether anybody reads the level `debug`. It has several messages for each lock, which are worth
    /// copying only then. This asks the filter of the subscriber, but writes nothing.
    pub(crate) fn shows_debug(&self) -> bool {
        #[cfg(feature = "log")]
        if log::log_enabled!(target: TARGET, log::Level::Debug) {
            return true;
        }
        tracing::level_filters::LevelFilter::current() >= tracing::Level::DEBUG
            && self.with_subscriber(|| tracing::enabled!(target: TARGET, tracing::Level::DEBUG))
    }

    /// Queues a report. Drops it and returns `false` if the queue is full.
    pub(crate) fn try_push(self: &Arc<Self>, report: impl FnOnce() + Send + 'static) -> bool {
        let mut queue = self.queue();
        let has_room = queue.reports.len() < MAX_QUEUED;
        queue.dropped += usize::from(!has_room);
        drop(queue);
        if has_room {
            self.push(report);
        }
        has_room
    }

    /// Queues a report without a limit. For one that owns a span, whose drop would call the subscriber.
    pub(crate) fn push(self: &Arc<Self>, report: impl FnOnce() + Send + 'static) {
        let mut queue = self.queue();
        queue.reports.push_back(Box::new(report));
        queue.pending += 1;
        if queue.has_thread {
            return self.has_reports.notify_one();
        }
        // If the thread cannot start, the next report tries again.
        let (logger, thread) = (self.clone(), thread::Builder::new().name("redlock-log".to_owned()));
        queue.has_thread = thread.spawn(move || logger.write_until_idle()).is_ok();
    }

    /// Makes a [`flush`](Self::flush) wait for the reports that this thread queues until the result is
    /// dropped.
    pub(crate) fn announce(self: Arc<Self>) -> impl Drop {
        self.queue().pending += 1;
        super::sync::OnDrop::new(move || self.finish_one())
    }

    /// Waits briefly until no report is pending. The waits for a subscriber that blocks do not add up.
    pub(crate) fn flush(&self) {
        let is_busy = |queue: &mut Queue| queue.pending > 0 && !queue.is_stuck;
        let waited = self.is_flushed.wait_timeout_while(self.queue(), MAX_FLUSH, is_busy);
        let (mut queue, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        queue.is_stuck |= wait.timed_out();
    }

    fn write_until_idle(&self) {
        loop {
            let waited =
                self.has_reports.wait_timeout_while(self.queue(), MAX_IDLE, |queue| queue.reports.is_empty());
            let (mut queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let Some(report) = queue.reports.pop_front() else {
                queue.has_thread = false;
                return;
            };
            let dropped = if queue.reports.is_empty() { std::mem::take(&mut queue.dropped) } else { 0 };
            drop(queue);
            self.with_subscriber(|| {
                contain_panic(report);
                if dropped > 0 {
                    contain_panic(|| {
                        tracing::warn!(target: TARGET, dropped, "log messages dropped, because the logger was blocked or too slow");
                    });
                }
            });
            self.finish_one();
        }
    }

    fn finish_one(&self) {
        let mut queue = self.queue();
        queue.pending -= 1;
        if queue.pending == 0 {
            queue.is_stuck = false;
            self.is_flushed.notify_all();
        }
    }

    fn with_subscriber<T>(&self, report: impl FnOnce() -> T) -> T {
        match &self.subscriber {
            Some(subscriber) => dispatcher::with_default(subscriber, report),
            None => report(),
        }
    }

    /// Not `sync::lock`, whose guard in tests does not fit a `Condvar`.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn blocked_subscriber_fills_the_queue_and_delays_one_flush() {
        let logger = Logger::new();
        let ((begins, begun), (unblock, blocked)) = (mpsc::channel(), mpsc::channel::<()>());
        logger.push(move || _ = (begins.send(()), blocked.recv()));
        begun.recv().expect("the report runs");
        let (written, lines) = mpsc::channel();
        for line in 0..MAX_QUEUED + 5 {
            let written = written.clone();
            assert_eq!(logger.try_push(move || _ = written.send(line)), line < MAX_QUEUED);
        }
        // Without the limit, this would take a day.
        (0..1_000_000).for_each(|_| logger.flush());
        assert_eq!(logger.queue().dropped, 5);
        drop((unblock, written));
        assert!(lines.iter().eq(0..MAX_QUEUED));
    }

    #[test]
    fn report_that_panics_does_not_end_the_log() {
        let (logger, (written, lines)) = (Logger::new(), mpsc::channel());
        logger.push(|| panic!("a closed pipe"));
        logger.push(move || _ = written.send(()));
        assert_eq!(lines.recv_timeout(Duration::from_secs(60)), Ok(()));
    }
}
