//! The order of readers and writers. [`protocol::readers`](crate::protocol::readers) explains why they exclude each other.
//!
//! Both wait for the *gate*, which is an ordinary lock. So they get their turns in the order of its waiters, and neither side starves.
//!
//! * **A writer** takes the gate, and then the lock. From then on, the nodes deny new readers. It keeps the gate until its hold ends,
//!   so that the others wait for a notification.
//! * **A reader** tries the lock once. If that fails, it takes the gate, then the lock, and releases the gate.
//!
//! Losing the gate ends no hold.

use std::sync::Arc;
use std::time::Duration;

use crate::client::acquire::{Hold, unless_held};
use crate::client::active_claim::{CheckedLock, Purpose};
use crate::client::request::{Access, LockRequest};
use crate::error::AcquireError;
use crate::protocol::claim::retry::{AcquireDeadline, LONGEST_SLEEP_UNNOTIFIED};
use crate::protocol::readers::{READER_AT_GATE, WRITER_AT_GATE};
use crate::protocol::settings::{LockConfig, Renewal, WaitBy};
use crate::protocol::wire::Signature;

impl LockRequest {
    /// Like [`acquire`](Self::acquire), for a reader or a writer.
    pub(crate) async fn acquire_in_order(&self, mut deadline: AcquireDeadline) -> Result<Hold, AcquireError> {
        let lock = self.check()?;
        self.call(&lock.key, async {
            if self.access == Access::Write {
                let gate = self.take_gate(&lock, &mut deadline).await?;
                return Ok(with_gate(self.take(&lock, deadline).await?, gate));
            }
            let reader = polling(&lock);
            match self.take(&reader, AcquireDeadline::OnceUntil(deadline.ends_at())).await {
                Err(AcquireError::Held(_) | AcquireError::NoQuorum(_) | AcquireError::NotReady { .. })
                    if self.now() < deadline.ends_at() => {}
                result => return result,
            }
            let _gate = self.take_gate(&lock, &mut deadline).await?;
            self.take(&reader, deadline).await
        })
        .await
    }

    /// Like [`try_acquire`](Self::try_acquire), for a reader or a writer.
    pub(crate) async fn try_acquire_in_order(&self) -> Result<Option<Hold>, AcquireError> {
        let lock = self.check()?;
        let acquired = self.call(&lock.key, async {
            if self.access == Access::Read {
                return self.try_take(&lock).await;
            }
            let gate = self.try_take(&self.gate(&lock)).await?;
            Ok(with_gate(self.try_take(&lock).await?, gate))
        });
        unless_held(acquired.await)
    }

    async fn take_gate(
        &self,
        lock: &CheckedLock,
        deadline: &mut AcquireDeadline,
    ) -> Result<Hold, AcquireError> {
        let hold = self.take(&self.gate(lock), *deadline).await?;
        // Restarted nodes may have extended the default timeout. The lock then needs time for one attempt, too.
        let now = self.now();
        if now >= deadline.ends_at() {
            deadline.extend_for_restarts(now.since(deadline.ends_at()) + lock.config.node_timeout);
        }
        Ok(hold)
    }

    fn gate(&self, lock: &CheckedLock) -> CheckedLock {
        // The limits of a hold count from the acquisition of the lock, not of its gate.
        let config = LockConfig {
            renewal: Renewal::WhileHeld,
            hold_at_most: Duration::MAX,
            hold_at_least: Duration::ZERO,
            ..LockConfig::clone(&lock.config)
        };
        let metadata = if self.access == Access::Read { READER_AT_GATE } else { WRITER_AT_GATE };
        let signature = Signature::new(&self.client.settings.holder, Some(metadata));
        CheckedLock { key: lock.key.gate(), signature, config: Arc::new(config), purpose: Purpose::Gate }
    }
}

fn with_gate(lock: Hold, gate: Hold) -> Hold {
    lock.keep_gate(gate.into_claim());
    lock
}

/// A reader must not join the wait list of the lock, where it would keep out all readers. It only polls while it has the gate, and a
/// mutex or a dead writer has the lock.
fn polling(lock: &CheckedLock) -> CheckedLock {
    let mut config = LockConfig::clone(&lock.config);
    if config.wait_by == WaitBy::Notification {
        config.wait_by = WaitBy::Polling(LONGEST_SLEEP_UNNOTIFIED);
    }
    CheckedLock { config: Arc::new(config), ..lock.clone() }
}
