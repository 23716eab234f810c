//! Converts lock errors into HTTP responses, with the time after which the client can try again.

use axum::http::StatusCode;
use axum::http::header::RETRY_AFTER;
use axum::response::{IntoResponse, Response};
use redlock_quorum::{AcquireError, InspectError, RunError};

/// In seconds: a charge is usually complete after this time. The remaining ttl of the lock would be much too long, because the lock is
/// released when the charge is complete.
const WHEN_BUSY: u32 = 1;

/// In seconds: a restart of the nodes takes some time.
const WHEN_NODES_ARE_DOWN: u32 = 5;

/// In seconds: another instance can handle the request now.
const WHEN_STOPPING: u32 = 1;

/// Why a charge failed, or may have failed.
pub(crate) enum Refusal {
    /// Another request is charging this user.
    Busy,
    Failed(RunError),
}

impl From<RunError> for Refusal {
    fn from(error: RunError) -> Self {
        Refusal::Failed(error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        match self {
            Refusal::Busy => busy(),
            Refusal::Failed(RunError::Acquire(error)) => not_acquired(&error),
            // It is unknown whether the user was charged, so clients must not repeat the request automatically. In a real
            // service, give each charge an id, so that the ledger can detect repetitions.
            Refusal::Failed(RunError::Lost(_)) => plain(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the lock was lost during the charge, so the user may have been charged: \
                 check the total before you try again",
            ),
            Refusal::Failed(error) => internal(&error.to_string()),
        }
    }
}

fn not_acquired(error: &AcquireError) -> Response {
    match error {
        AcquireError::Held(_) => busy(),
        // The replies of the nodes are only logged.
        AcquireError::NoQuorum(_) | AcquireError::TooLate(_) => {
            eprintln!("cannot lock: {error}");
            unavailable("locks are not available, so nothing was charged", WHEN_NODES_ARE_DOWN)
        }
        // Nodes were restarted. The error says when they can vote again.
        AcquireError::NotReady { ready_in, .. } => {
            eprintln!("cannot lock: {error}");
            let seconds = u32::try_from(ready_in.as_secs()).unwrap_or(u32::MAX).saturating_add(1);
            unavailable("locks are not available yet, so nothing was charged", seconds)
        }
        AcquireError::Closed => {
            unavailable("this instance is stopping, so nothing was charged", WHEN_STOPPING)
        }
        // The only setting that comes from outside is the name of the user.
        AcquireError::Settings(error) if error.field() == "resource" => {
            plain(StatusCode::BAD_REQUEST, "invalid user name")
        }
        error => internal(&error.to_string()),
    }
}

/// Too few nodes answer.
pub(crate) struct Sick(InspectError);

impl From<InspectError> for Sick {
    fn from(error: InspectError) -> Self {
        Sick(error)
    }
}

impl IntoResponse for Sick {
    fn into_response(self) -> Response {
        unavailable(&self.0.to_string(), WHEN_NODES_ARE_DOWN)
    }
}

fn busy() -> Response {
    again(
        StatusCode::CONFLICT,
        "another charge of this user is in progress, so nothing was charged",
        WHEN_BUSY,
    )
}

fn unavailable(why: &str, retry_after: u32) -> Response {
    again(StatusCode::SERVICE_UNAVAILABLE, why, retry_after)
}

fn again(status: StatusCode, why: &str, retry_after: u32) -> Response {
    ([(RETRY_AFTER, retry_after.to_string())], plain(status, why)).into_response()
}

/// The cause is only logged, because the client cannot fix it.
fn internal(what: &str) -> Response {
    eprintln!("{what}");
    plain(StatusCode::INTERNAL_SERVER_ERROR, "internal error")
}

fn plain(status: StatusCode, text: &str) -> Response {
    (status, format!("{text}\n")).into_response()
}
