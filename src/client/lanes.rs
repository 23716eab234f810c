//! What the callers in the local queues of readers and of semaphores leave for the next one. `kinds/` uses
//! it.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use futures::stream::FuturesUnordered;

use crate::client::claim::CheckedLock;
use crate::client::claim::won::WonLock;
use crate::client::queue::Shared;
use crate::error::AcquireError;
use crate::protocol::time::Instant;

/// Admits the waiting readers whose number is smaller.
#[derive(Default)]
pub(crate) struct Admission {
    pub(super) below: u64,
}

impl Shared for Admission {
    type Receiver = Infallible;
}

/// A claim for each permit of a semaphore. A drop rolls them back.
pub(crate) struct PermitClaims {
    pub(super) permits: Vec<CheckedLock>,
    pub(super) group: Arc<str>,
    /// All claims poll at fixed intervals from this time.
    pub(super) began: Instant,
    pub(super) running: FuturesUnordered<PermitClaim>,
    pub(super) ended: Vec<usize>,
}

impl Shared for Option<PermitClaims> {
    type Receiver = Infallible;
}

/// Returns the index of its permit. The public futures of a semaphore contain it, and must stay `Sync`.
type PermitClaim = Pin<Box<dyn Future<Output = (usize, Result<WonLock, AcquireError>)> + Send + Sync>>;
