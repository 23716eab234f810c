//! Reaches the thread of a client, to pause it without the rest of the test, or to measure it.

use std::ops::Deref;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::task::{Context, Poll, Wake};
use std::time::Duration;

use redlock_quorum::{Redlock, RedlockBuilder};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use super::{promptly, until};

/// A client whose own thread a test can block.
pub struct PausableClient {
    /// `Some` while the client is paused. It is dropped first, because the drop of a client can wait for its thread.
    pause: Mutex<Option<mpsc::Sender<()>>>,
    redlock: Redlock,
    runtime: Handle,
}

impl Deref for PausableClient {
    type Target = Redlock;

    fn deref(&self) -> &Redlock {
        &self.redlock
    }
}

impl PausableClient {
    pub async fn connect(builder: RedlockBuilder) -> Self {
        let redlock = builder.connect().await.expect("all nodes are reachable");
        PausableClient { pause: Mutex::default(), runtime: runtime_of(&redlock).await, redlock }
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

    /// Lets calls send their first commands together: the client's thread sees none of them before it sees all.
    pub async fn at_once<T>(&self, calls: impl Future<Output = T>) -> T {
        self.pause().await;
        // Otherwise, tokio would interrupt a long poll.
        let mut calls = pin!(unconstrained(calls));
        let first_poll = futures::poll!(&mut calls);
        self.resume();
        match first_poll {
            Poll::Ready(output) => output,
            Poll::Pending => promptly(calls).await,
        }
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

/// Returns the runtime on the own thread of a client. The API does not show it, but that thread calls the waker of a caller.
pub async fn runtime_of(redlock: &Redlock) -> Handle {
    let finder = Arc::new(RuntimeFinder::default());
    // A call whose replies arrive before it waits is never woken.
    loop {
        let mut call = pin!(redlock.mutex("-").inspect());
        if call.as_mut().poll(&mut Context::from_waker(&finder.clone().into())).is_pending() {
            until("a wake-up from the client's thread", async || finder.0.get().is_some()).await;
            let _ = call.await;
            return finder.0.get().expect("checked above").clone();
        }
    }
}

#[derive(Default)]
struct RuntimeFinder(OnceLock<Handle>);

impl Wake for RuntimeFinder {
    fn wake(self: Arc<Self>) {
        if std::thread::current().name() == Some("redlock") {
            self.0.get_or_init(Handle::current);
        }
    }
}
