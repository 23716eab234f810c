//! What a kind of lock supplies. All verbs and setters are built from these functions.

use crate::api::lock::guard::Guard;
use crate::api::lock::inspect::Question;
use crate::client::request::LockRequest;
use crate::error::{AcquireError, InspectError};

pub(crate) trait Kind: Clone {
    /// What `inspect` returns.
    type State;

    /// Changes a setting of all its locks.
    fn edit(self, change: impl Fn(&mut LockRequest)) -> Self;

    /// Acquires the lock, waiting up to the timeout.
    async fn wait(&self) -> Result<Guard, AcquireError>;

    /// Acquires the lock if it is free. Otherwise, fails with `Held`.
    async fn try_once(&self) -> Result<Guard, AcquireError>;

    /// Sends a question about each of its locks to all nodes.
    async fn ask(&self, question: Question) -> Result<Self::State, InspectError>;
}

/// For `try_run`, a held lock is no error.
pub(crate) fn unless_held<T>(result: Result<T, AcquireError>) -> Result<Option<T>, AcquireError> {
    match result {
        Err(AcquireError::Held(_)) => Ok(None),
        result => result.map(Some),
    }
}
