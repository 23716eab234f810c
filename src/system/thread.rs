//! A thread with its own tokio runtime, for blocking clients and for
//! [`own_thread`](crate::RedlockBuilder::own_thread).

use std::future::Future;
use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;

/// The thread that keeps the connections and renews the locks. It ends when this is dropped.
pub(crate) struct BackgroundThread {
    pub(crate) runtime: Handle,
    /// Dropped to stop the thread.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl BackgroundThread {
    pub(crate) fn start() -> Self {
        let runtime =
            runtime::Builder::new_current_thread().enable_all().build().expect("no file descriptor is left");
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let thread = thread::Builder::new()
            .name("redlock".to_owned())
            .spawn(move || _ = runtime.block_on(stopped))
            .expect("the system cannot start a thread");
        BackgroundThread { runtime: handle, stop: Some(stop), thread: Some(thread) }
    }

    /// Runs a future on the background thread, and waits for its result. Unlike `block_on`, this also works
    /// inside of another runtime.
    #[cfg(feature = "blocking")]
    pub(crate) fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let (result, results) = mpsc::sync_channel(1);
        self.runtime.spawn(async move { result.send(future.await) });
        results.recv().expect("the background thread has panicked")
    }

    /// Runs a short future on the background thread, and delays the end of the caller's runtime until it
    /// completes. A process does not wait for its threads when `main` returns, but it does drop its runtime.
    ///
    /// If the caller has no runtime, or one that is shutting down, this call itself waits.
    pub(crate) fn finish_before_exit(&self, future: impl Future<Output = ()> + Send + 'static) {
        if self.is_current() {
            return;
        }
        let (running, ended) = mpsc::sync_channel(0);
        let task = self.runtime.spawn(async move {
            future.await;
            drop(running);
        });
        let wait = WaitOnDrop(ended);
        if let Ok(caller) = Handle::try_current() {
            caller.spawn(async move {
                let _ = task.await;
                drop(wait);
            });
        }
    }

    fn is_current(&self) -> bool {
        self.thread.as_ref().is_some_and(|thread| thread.thread().id() == thread::current().id())
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        self.stop = None;
        if !self.is_current() {
            // Releases that no node has received yet are sent now.
            let _ = self.thread.take().map(JoinHandle::join);
        }
    }
}

/// Blocks in its drop until the sender is dropped.
struct WaitOnDrop(mpsc::Receiver<()>);

impl Drop for WaitOnDrop {
    fn drop(&mut self) {
        let _ = self.0.recv();
    }
}
