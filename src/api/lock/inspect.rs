//! The state of a lock, as the nodes show it.

use std::fmt;
use std::time::Duration;

use futures::future::join_all;

use crate::client::Client;
use crate::client::claim::CheckedLock;
use crate::client::context::ClientContext;
use crate::error::{InspectError, with_report};
use crate::protocol::claim::holder::HolderStatus;
use crate::protocol::report::Report;
use crate::protocol::round::Round;
use crate::protocol::settings::LockConfig;
use crate::protocol::text::printable;
use crate::protocol::voter::readiness::Use;
use crate::protocol::wire::{Answer, Command, Key, Value};

#[derive(Clone, Copy)]
pub(crate) enum Question {
    Inspect,
    /// Deletes the lock, and returns its former state.
    ForceRelease,
}

impl Question {
    pub(crate) async fn ask(self, client: &Client, lock: &CheckedLock) -> Result<Inspection, InspectError> {
        let CheckedLock { key, config, .. } = lock;
        let command = match self {
            Question::Inspect => Command::Inspect { key: key.clone() },
            Question::ForceRelease => {
                warn!(?key, "force_release deletes this lock, even if a client holds it");
                Command::Remove { key: key.clone() }
            }
        };
        Inspection::of(&client.context, key, &client.context.ask_all(config, &command).await, config)
    }

    /// Asks about all locks at the same time. The text of each state names its lock.
    pub(crate) async fn ask_each(
        self,
        client: &Client,
        locks: &[CheckedLock],
    ) -> Result<Vec<Inspection>, InspectError> {
        let states = join_all(locks.iter().map(|lock| self.ask(client, lock))).await;
        states.into_iter().zip(locks).map(|(state, lock)| Ok(state?.about(&lock.key))).collect()
    }
}

/// The state of a lock. [`inspect`](crate::Mutex::inspect) returns the state at that moment,
/// [`force_release`](crate::Mutex::force_release) the state before the release.
///
/// `{}` prints one line, `{:#}` adds a line for each node.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let redlock = redlock_quorum::testing::MemoryNodes::new(3).redlock();
/// let mutex = redlock.mutex("invoices/42");
/// let _guard = mutex.acquire().await?;
///
/// let state = mutex.inspect().await?;
/// if state.by_majority() {
///     println!("held by {:?} for at most {:?}", state.holder(), state.expires_in());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Inspection {
    value: Option<Value>,
    expires_in: Option<Duration>,
    by_majority: bool,
    report: Report,
}

impl Inspection {
    pub(super) fn of(
        context: &ClientContext,
        key: &Key,
        round: &Round,
        config: &LockConfig,
    ) -> Result<Self, InspectError> {
        let report = round.report(config);
        match HolderStatus::of(round, config.quorum) {
            HolderStatus::Held { value, free_in } => {
                Ok(Inspection { value: Some(value), expires_in: free_in, by_majority: true, report })
            }
            HolderStatus::Split | HolderStatus::Pending => {
                let value = round.answers().flatten().find_map(|answer| value_seen(&answer.reply)).cloned();
                Ok(Inspection { value, expires_in: None, by_majority: false, report })
            }
            HolderStatus::Unknown => Err(no_quorum(context, report.about(key))),
        }
    }

    /// Names the lock in the text.
    fn about(self, key: &Key) -> Self {
        Inspection { report: self.report.about(key), ..self }
    }

    /// Whether a client holds the lock: a majority of the nodes has the same value. If a node did not reply,
    /// refused the command or cannot vote yet, the lock can be held although this is `false`.
    pub fn by_majority(&self) -> bool {
        self.by_majority
    }

    /// The name of the [holder](crate::RedlockBuilder::holder), not escaped. `None` if the lock is free, or
    /// was set by another library. Readers show as `readers`, and a lock that is reserved for the moment of a
    /// hand-over as `next waiter`.
    ///
    /// Without a [majority](Inspection::by_majority), this is any client whose key a node has shown.
    pub fn holder(&self) -> Option<&str> {
        self.value.as_ref().and_then(Value::holder)
    }

    /// The [text](crate::Mutex::metadata) that the holder stored with the lock, not escaped. `None` for
    /// readers.
    pub fn metadata(&self) -> Option<&str> {
        self.value.as_ref().and_then(Value::metadata)
    }

    /// The raw value of the key in Redis, up to its first 1024 bytes. Use it to identify the locks of other
    /// libraries. It identifies no hold, because the holds of a [busy lock](crate::Mutex#a-busy-lock) share
    /// it.
    pub fn value(&self) -> Option<&[u8]> {
        self.value.as_ref().map(Value::as_bytes)
    }

    /// The time until the lock expires, if it is not renewed. `None` without a
    /// [majority](Inspection::by_majority), or if it never expires. This is the life of its keys:
    /// [`hold_at_most`](crate::Mutex::hold_at_most) can end the lock earlier.
    pub fn expires_in(&self) -> Option<Duration> {
        self.expires_in
    }

    /// What each node replied.
    pub fn report(&self) -> &Report {
        &self.report
    }
}

/// Includes why nodes cannot vote yet: without `+info`, a new client finds them so.
pub(in crate::api) fn no_quorum(context: &ClientContext, mut report: Report) -> InspectError {
    report.explain_waits(|node, from| context.why_it_waits(node, Use::Read, from));
    InspectError::NoQuorum(Box::new(report))
}

fn value_seen(reply: &Answer) -> Option<&Value> {
    match reply {
        Answer::Seen(Some(sighting)) | Answer::Removed(Some(sighting)) => Some(&sighting.value),
        _ => None,
    }
}

impl fmt::Display for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match (self.by_majority, &self.value, self.holder()) {
            (true, _, Some(holder)) => format!("held by {}", printable(holder)),
            (true, _, None) => "held by a client of another library".to_owned(),
            (false, Some(_), _) => "no client has a majority, but some nodes have a key".to_owned(),
            (false, None, _) => "free".to_owned(),
        };
        with_report(f, &what, Some(&self.report))
    }
}
