//! The gate of a reader-writer lock. Its holder blocks the others, even if the lock itself is free.

use std::fmt;

use redlock_quorum::internal::{READER_AT_GATE, WRITER_AT_GATE, gate_lock, printable};
use redlock_quorum::{InspectError, Inspection, Mutex, Redlock};
use serde_json::Value;

use crate::json::state_as_json;

pub(crate) struct Gate {
    pub(crate) lock: Mutex,
    state: Inspection,
}

impl Gate {
    /// Returns `None` unless a reader or a writer has the gate of this lock.
    pub(crate) async fn find(redlock: &Redlock, name: &[u8]) -> Option<Gate> {
        let lock = redlock.mutex(gate_lock(name));
        let state = lock.inspect().await.ok()?;
        matches!(state.metadata(), Some(READER_AT_GATE | WRITER_AT_GATE)).then_some(Gate { lock, state })
    }

    /// Returns `false` if the holder has left since [`find`](Self::find).
    pub(crate) async fn has_same_holder(&self) -> Result<bool, InspectError> {
        Ok(self.lock.inspect().await?.value() == self.state.value())
    }

    /// Its `metadata` is `read` or `write`.
    pub(crate) fn as_json(&self) -> Value {
        state_as_json(&self.state)
    }

    /// Returns the state of the gate if a writer has it.
    pub(crate) fn writer(&self) -> Option<&Inspection> {
        Some(&self.state).filter(|state| state.metadata() == Some(WRITER_AT_GATE))
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = if self.state.metadata() == Some(READER_AT_GATE) { "reader" } else { "writer" };
        write!(
            f,
            "the {side} {} has its turn, so no other reader or writer can enter",
            printable(self.state.holder().unwrap_or_default())
        )
    }
}
