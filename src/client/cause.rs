//! Why a caller does not get a lock. Only the first caller in the local queue asks the nodes, so the others report what it sees.

use std::sync::Arc;

use crate::error::{AcquireError, Held};
use crate::protocol::event::{AcquireFailure, FailureReason};
use crate::protocol::round::{Round, RoundId};
use crate::protocol::settings::LockConfig;
use crate::protocol::time::Instant;
use crate::protocol::wire::Key;

#[derive(Clone)]
pub(crate) enum Cause {
    /// A caller of this client holds the lock, or has just passed it to the next one.
    LocalHolder,
    /// What the nodes have answered last.
    Nodes(Arc<AcquireFailure>),
}

impl Cause {
    /// The call has ended before the nodes could answer. Nothing shows that the lock is held.
    pub(crate) fn no_answer(config: &LockConfig, now: Instant) -> Self {
        let report = Round::to_all(RoundId(0), config.quorum, now, config.node_timeout).report(config);
        Cause::Nodes(Arc::new(AcquireFailure { reason: FailureReason::NoQuorum, report }))
    }

    pub(crate) fn into_error(self, key: &Key, now: Instant) -> AcquireError {
        match self {
            Cause::LocalHolder => AcquireError::Held(Box::new(Held::locally(key))),
            Cause::Nodes(failure) => AcquireError::of(Arc::unwrap_or_clone(failure), key, now),
        }
    }
}
