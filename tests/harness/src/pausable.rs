//! A client that can be paused without the rest of the test.

use std::ops::Deref;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use redlock_quorum::{Redlock, RedlockBuilder};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// A client whose tasks run on their own thread.
pub struct PausableClient {
    redlock: Redlock,
    runtime: Handle,
    /// `Some` while the client is paused. If the sender is dropped, the client continues.
    pause: Mutex<Option<mpsc::Sender<()>>>,
    /// If dropped, the runtime ends.
    _life: oneshot::Sender<()>,
}

impl Deref for PausableClient {
    type Target = Redlock;

    fn deref(&self) -> &Redlock {
        &self.redlock
    }
}

impl PausableClient {
    pub async fn connect(builder: RedlockBuilder) -> Self {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let handle = runtime.handle().clone();
        let (_life, end) = oneshot::channel::<()>();
        std::thread::spawn(move || runtime.block_on(end));
        let redlock = handle
            .spawn(builder.own_thread(false).connect())
            .await
            .expect("no panic")
            .expect("all nodes are reachable");
        PausableClient { redlock, runtime: handle, pause: Mutex::default(), _life }
    }

    /// Pauses the client: its tasks do not run until [`resume`](Self::resume).
    pub async fn pause(&self) {
        let (pause, its_end) = mpsc::channel();
        let (begin, begun) = oneshot::channel();
        self.runtime.spawn(async move {
            let _ = begin.send(());
            let _ = its_end.recv();
        });
        begun.await.expect("the runtime runs");
        *self.pause.lock().expect("not poisoned") = Some(pause);
    }

    /// The processor time that the thread of this client has used.
    pub async fn cpu_time(&self) -> Duration {
        let time = async { rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime) };
        let time = self.runtime.spawn(time).await.expect("the runtime runs");
        time.try_into().expect("a positive time")
    }

    pub fn resume(&self) {
        *self.pause.lock().expect("not poisoned") = None;
    }
}
