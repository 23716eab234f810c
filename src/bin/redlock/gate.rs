//! The gate of a reader-writer lock. Its holder blocks the others, even if the lock itself is free.

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use redlock_quorum::{Inspection, Mutex, Redlock};
use rustix::process::Signal;

use crate::messages::printable;
use crate::signals::{Signals, end_by};

pub(crate) struct Gate {
    pub(crate) lock: Mutex,
    state: Inspection,
}

impl Gate {
    /// Returns `None` unless a reader or a writer has the gate of this lock.
    pub(crate) async fn find(redlock: &Redlock, name: &[u8]) -> Option<Gate> {
        let lock = redlock.mutex([b"rwlock:", name].concat());
        let state = lock.inspect().await.ok()?;
        matches!(state.metadata(), Some("read" | "write")).then_some(Gate { lock, state })
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = if self.state.metadata() == Some("read") { "reader" } else { "writer" };
        write!(
            f,
            "the {side} {} has its turn, so no other reader or writer can enter",
            printable(self.state.holder().unwrap_or_default())
        )
    }
}

/// Runs a reader or a writer. While it waits, a signal ends this process as usual, but only after the release of the gate.
pub(crate) async fn release_on_signal<T>(
    redlock: &Redlock,
    has_started: &Cell<bool>,
    run: impl Future<Output = T>,
) -> T {
    let mut signals = Signals::new();
    let interrupted = async {
        loop {
            let signal = signals.next().await;
            if signal != Signal::CHILD && !has_started.get() {
                return signal;
            }
        }
    };
    let signal = tokio::select! {
        biased;
        signal = interrupted => signal,
        result = run => return result,
    };
    redlock.shutdown(Duration::from_secs(1)).await;
    end_by(signal);
    std::process::exit(128 + signal.as_raw())
}
