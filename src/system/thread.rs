//! A thread with its own tokio runtime, which keeps a client's connections and renews its locks.
//!
//! A forked child inherits the client, but not the thread. So each wait for the thread first checks the
//! process.

use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, JoinHandle};

use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;

use crate::system::logger::Logger;
use crate::system::sync::{OnDrop, lock};

/// The thread ends when this is dropped.
pub(crate) struct BackgroundThread {
    pub(crate) runtime: Handle,
    logger: Arc<Logger>,
    pub(crate) process: ProcessId,
    /// No other mutex is locked under this one, and no task is spawned.
    exits: Mutex<HashMap<runtime::Id, DelayedExit>>,
    /// Dropped to stop the thread.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// A runtime of callers, which has a task that [waits in its drop](BackgroundThread::wait_at_exit). One task
/// serves all futures, because waking one for each would slow down every dropped guard.
struct DelayedExit {
    /// Each running future has a clone.
    running: mpsc::Sender<()>,
    /// Its drop ends the task.
    _life: oneshot::Sender<()>,
}

impl BackgroundThread {
    pub(crate) fn start() -> io::Result<Self> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let (handle, logger) = (runtime.handle().clone(), Logger::new());
        let (stop, stopped) = oneshot::channel::<()>();
        // If the thread cannot start, its closure must not drop the runtime: that panics in async code.
        let (give, given) = mpsc::sync_channel::<runtime::Runtime>(1);
        let its_logger = logger.clone();
        let thread = thread::Builder::new().name("redlock".to_owned()).spawn(move || {
            its_logger.serve_this_thread();
            let _ = given.recv().map(|runtime| runtime.block_on(stopped));
        });
        match thread {
            Ok(thread) => {
                give.send(runtime).expect("the thread waits for it");
                let process = ProcessId::current();
                Ok(BackgroundThread {
                    runtime: handle,
                    logger,
                    process,
                    exits: Mutex::default(),
                    stop: Some(stop),
                    thread: Some(thread),
                })
            }
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    /// Starts a future on the background thread.
    ///
    /// # Panics
    ///
    /// In a forked child, whose caller would wait forever.
    #[cfg(feature = "blocking")]
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        assert!(self.process.is_current(), "this client has no thread: create it after the fork");
        self.runtime.spawn(future);
    }

    /// [Starts](Self::spawn) a future, and waits for its result. Unlike `block_on`, this also works inside of
    /// another runtime.
    #[cfg(feature = "blocking")]
    pub(crate) fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let (result, results) = mpsc::sync_channel(1);
        self.spawn(async move { _ = result.send(future.await) });
        let result = results.recv().expect("the background thread has panicked");
        self.flush_log();
        result
    }

    /// Like [`run`](Self::run), but does nothing in a forked child.
    #[cfg(feature = "blocking")]
    pub(crate) fn run_in_drop(&self, future: impl Future<Output = ()> + Send + 'static) {
        if self.process.is_current() { self.run(future) } else { std::mem::forget(future) }
    }

    /// Runs a short future on the background thread, and delays the end of the caller's runtime until it
    /// completes. A process does not wait for its threads when `main` returns, but it does drop its runtime.
    ///
    /// If the caller has no runtime, or one that is shutting down, this call itself waits.
    pub(crate) fn finish_before_exit(self: &Arc<Self>, future: impl Future<Output = ()> + Send + 'static) {
        if !self.can_be_awaited() {
            return;
        }
        let start = |running: mpsc::Sender<()>| {
            self.runtime.spawn(async move {
                future.await;
                drop(running);
            });
        };
        let Ok(caller) = Handle::try_current() else {
            let (running, ended) = mpsc::channel();
            start(running);
            return self.wait_for(&ended);
        };
        let (id, mut exits) = (caller.id(), lock(&self.exits));
        if let Some(running) = exits.get(&id).map(|exit| exit.running.clone()) {
            drop(exits);
            return start(running);
        }
        let ((running, ended), (_life, end_of_life)) = (mpsc::channel(), oneshot::channel());
        exits.insert(id, DelayedExit { running: running.clone(), _life });
        drop(exits);
        start(running);
        let (thread, logger, process) = (Arc::downgrade(self), self.logger.clone(), self.process);
        let wait = OnDrop::new(move || match thread.upgrade() {
            Some(thread) => thread.wait_at_exit(id, &ended),
            // The last future has dropped the client on its own thread, which cannot wait for the log.
            None if process.is_current() && Logger::current().is_none() => logger.flush(),
            None => {}
        });
        caller.spawn(async move {
            let _ = end_of_life.await;
            drop(wait);
        });
    }

    /// Runs when a runtime ends. A future that starts later gets a new task, which that runtime drops at once.
    fn wait_at_exit(&self, id: runtime::Id, ended: &mpsc::Receiver<()>) {
        if self.can_be_awaited() {
            let exit = lock(&self.exits).remove(&id);
            drop(exit);
            self.wait_for(ended);
        }
    }

    /// Blocks until all senders are dropped, and their messages are logged.
    fn wait_for(&self, ended: &mpsc::Receiver<()>) {
        let _ = ended.recv();
        self.logger.flush();
    }

    /// Waits briefly until the messages of this thread are logged. Call it where the caller may read its log
    /// next, or exit.
    pub(crate) fn flush_log(&self) {
        if self.can_be_awaited() {
            self.logger.flush();
        }
    }

    /// `false` on the thread itself, and in a forked child.
    fn can_be_awaited(&self) -> bool {
        let is_other = |thread: &JoinHandle<()>| thread.thread().id() != thread::current().id();
        self.thread.as_ref().is_some_and(is_other) && self.process.is_current()
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        if !self.process.is_current() {
            // Even the drop of the handle would touch a thread that does not exist.
            return std::mem::forget((self.stop.take(), self.thread.take()));
        }
        self.stop = None;
        if self.can_be_awaited() {
            // Releases that no node has received yet are sent now.
            let _ = self.thread.take().map(JoinHandle::join);
            self.logger.flush();
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProcessId(u32);

impl ProcessId {
    fn current() -> Self {
        ProcessId(std::process::id())
    }

    /// `false` in a forked child.
    pub(crate) fn is_current(self) -> bool {
        self == ProcessId::current()
    }
}
