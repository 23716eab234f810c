//! Why a caller does not get a lock. Only the first caller in the local queue asks the nodes, so the others
//! report what it sees.

use std::sync::Arc;

use tokio::sync::oneshot;

use crate::client::queue::Queues;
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
    /// A caller of this client was stopped, and its lock is left to expire.
    Expiring,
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
            Cause::Expiring => AcquireError::Held(Box::new(Held::expiring(key))),
            Cause::Nodes(failure) => AcquireError::of(Arc::unwrap_or_clone(failure), key, now),
        }
    }
}

/// What the callers in the queue of a lock share.
#[derive(Default)]
pub(crate) struct SharedCause {
    /// `None` until the nodes have answered the first of the present callers.
    pub(crate) cause: Option<Cause>,
    /// Callers that do not wait for the lock, but for `cause`.
    requests: Vec<oneshot::Sender<Cause>>,
}

impl SharedCause {
    pub(crate) fn set(&mut self, cause: Cause) {
        self.requests.drain(..).for_each(|request| _ = request.send(cause.clone()));
        self.cause = Some(cause);
    }
}

impl Queues<SharedCause> {
    /// Returns why the callers in a queue do not get the lock, if this is known.
    pub(crate) fn cause(&self, key: &Key) -> Option<Cause> {
        self.with_shared(key, |shared| shared.cause.clone())?
    }

    /// Waits until the [`cause`](Self::cause) is known. Returns `None` as soon as the queue is empty.
    pub(crate) async fn wait_for_cause(&self, key: &Key) -> Option<Cause> {
        let (request, cause) = oneshot::channel();
        self.with_shared(key, |shared| match &shared.cause {
            Some(known) => _ = request.send(known.clone()),
            None => shared.requests.push(request),
        });
        cause.await.ok()
    }
}
