//! Errors for users who replace the locks in their tests by a fake.

use std::sync::Arc;
use std::time::Duration;

use crate::error::{Held, LossCause, LostError, SettingsError};
use crate::protocol::quorum::Quorum;
use crate::protocol::report::{NodeReport, Report};
use crate::protocol::settings::DEFAULT_NAMESPACE;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Key, LeaseId, Signature, Unknown, Value};

/// Describes a lock that another client holds, for a fake that returns
/// [`AcquireError::Held`](crate::AcquireError::Held).
///
/// ```
/// use redlock_quorum::AcquireError;
/// use redlock_quorum::testing::held_by;
///
/// /// Replaces the locks in a test.
/// async fn fake_acquire() -> Result<(), AcquireError> {
///     Err(AcquireError::Held(Box::new(held_by("worker-2"))))
/// }
/// ```
pub fn held_by(holder: &str) -> Held {
    let value = Value::new(LeaseId(0), &Signature::new(holder, None));
    Held::remotely(Some(value), report(&Answer::Denied).about(&Key::of_lock(DEFAULT_NAMESPACE, b"fake")))
}

/// Describes the loss of a lock in the default namespace, for a fake that returns
/// [`RunError::Lost`](crate::RunError::Lost).
///
/// ```
/// use redlock_quorum::testing::lost;
/// use redlock_quorum::{LossCause, RunError};
///
/// let error = RunError::Lost(lost("invoices/42", LossCause::Expired));
/// assert!(error.to_string().starts_with("the lock \"redlock:invoices/42\" was lost"));
/// ```
pub fn lost(resource: &str, cause: LossCause) -> LostError {
    LostError { key: Key::of_lock(DEFAULT_NAMESPACE, resource.as_bytes()), cause }
}

/// Creates a report about three nodes that did not answer, for a fake that returns an error with a
/// [`Report`].
///
/// ```
/// use std::time::Duration;
/// use redlock_quorum::AcquireError;
/// use redlock_quorum::testing::no_answers;
///
/// let no_quorum = AcquireError::NoQuorum(Box::new(no_answers()));
/// let not_ready = AcquireError::NotReady { ready_in: Duration::from_secs(7), report: Box::new(no_answers()) };
/// ```
pub fn no_answers() -> Report {
    report(&Answer::Unknown(Unknown::Timeout))
}

/// Creates the error for an invalid setting, for a fake.
///
/// ```
/// use redlock_quorum::AcquireError;
/// use redlock_quorum::testing::invalid_setting;
///
/// let error = AcquireError::from(invalid_setting("ttl", "0s", "at least 1ms"));
/// assert_eq!(error.to_string(), "ttl is \"0s\", but must be at least 1ms");
/// ```
pub fn invalid_setting(name: &'static str, value: &str, limit: &str) -> SettingsError {
    SettingsError::new(name, value, format_args!("{limit}"))
}

/// A report about three nodes with the same answer.
fn report(answer: &Answer) -> Report {
    let node = |number: usize| {
        let name: Arc<str> = format!("fake-{number}").into();
        NodeReport::new(&name, Instant::from_nanos(0), &answer.clone().into(), Duration::from_millis(200))
    };
    Report::new(Quorum::of(3), (0..3).map(node).collect())
}
