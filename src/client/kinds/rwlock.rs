//! The order of readers and writers. [`protocol::readers`](crate::protocol::readers) explains why they exclude each other.
//!
//! Both wait for the *gate*, which is an ordinary lock. So they get their turns in the order of its waiters, and neither side starves.
//!
//! * **A writer** takes the gate, and then the lock. From then on, the nodes deny new readers. It keeps the gate until its hold ends,
//!   so that the others wait for a notification.
//! * **A reader** tries the lock once. If that fails, it waits in a local queue of readers. The first one there takes the gate, then the
//!   lock, and releases the gate. This *admits* all that wait in the queue by then, so a backlog needs only one turn.
//!
//! A mutex does not use the gate. If one has the lock, the first reader waits like another mutex, and then shares the lock. If one waits
//! for other readers, the first reader polls: in the wait list, it would keep out all readers even after that mutex has gone.
//!
//! Losing the gate ends no hold.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use crate::client::cause::Cause;
use crate::client::claim::{CheckedLock, Purpose};
use crate::client::kinds::mutex::{WonLock, unless_held};
use crate::client::request::{Access, LockRequest};
use crate::clock::sleep_until;
use crate::error::AcquireError;
use crate::protocol::claim::retry::{AcquireDeadline, LONGEST_SLEEP};
use crate::protocol::event::FailureReason;
use crate::protocol::readers::{READER_AT_GATE, READERS, READERS_AS_HOLDER, WRITER_AT_GATE};
use crate::protocol::settings::{LockConfig, Renewal};
use crate::protocol::wire::{Signature, Usage};

/// Admits the waiting readers whose number is smaller.
struct Admission(u64);

impl LockRequest {
    /// Like [`acquire`](Self::acquire), for a reader or a writer.
    pub(crate) async fn acquire_in_order(
        &self,
        mut deadline: AcquireDeadline,
    ) -> Result<WonLock, AcquireError> {
        let lock = self.check()?;
        self.call(&lock.key, async {
            if self.access == Access::Read {
                return self.read(&lock, deadline).await;
            }
            let gate = self.take_gate(&lock, &mut deadline).await?;
            Ok(with_gate(self.take(&lock, deadline).await?, gate))
        })
        .await
    }

    /// Like [`try_acquire`](Self::try_acquire), for a reader or a writer.
    pub(crate) async fn try_acquire_in_order(&self) -> Result<Option<WonLock>, AcquireError> {
        let lock = self.check()?;
        let acquired = self.call(&lock.key, async {
            if self.access == Access::Read {
                return self.try_take(&lock, AcquireDeadline::Once).await;
            }
            let gate = self.try_take(&self.gate(&lock), AcquireDeadline::Once).await?;
            match self.try_take(&lock, AcquireDeadline::Once).await {
                Ok(hold) => Ok(with_gate(hold, gate)),
                Err(error) => {
                    // Otherwise, the gate could still deny a reader that tries after this call.
                    gate.release().await;
                    Err(error)
                }
            }
        });
        unless_held(acquired.await)
    }

    async fn read(&self, lock: &CheckedLock, mut deadline: AcquireDeadline) -> Result<WonLock, AcquireError> {
        let (claims, clock) = (&self.client.claims, &*self.client.context.clock);
        let denial = match self.try_to_read(lock, deadline).await? {
            Break(hold) => return Ok(hold),
            Continue(denial) => denial,
        };
        let queue = lock.key.queue_of_readers();
        while self.now() < deadline.ends_at() {
            let number = claims.next_number();
            let position = tokio::select! {
                biased;
                () = sleep_until(clock, deadline.ends_at()) => break,
                position = self.wait_for_turn(&queue, self.max_waiters) => position?,
            };
            let Some(admission) = position.inherit::<Admission>().filter(|admission| number < admission.0)
            else {
                let is_late = self.now() + lock.config.quorum_timeout > deadline.ends_at();
                let hold = match self.read_with_gate(lock, &mut deadline).await {
                    // An attempt that the deadline has interrupted shows less than the first one.
                    Err(AcquireError::NoQuorum(_)) if is_late => break,
                    result => result?,
                };
                position.leave_for_next(Box::new(Admission(claims.next_number())));
                return Ok(hold);
            };
            position.leave_for_next(admission);
            drop(position);
            if let Break(hold) = self.try_to_read(&admitted(lock), deadline).await? {
                return Ok(hold);
            }
        }
        Err(self.local_cause(lock).unwrap_or(denial))
    }

    async fn read_with_gate(
        &self,
        lock: &CheckedLock,
        deadline: &mut AcquireDeadline,
    ) -> Result<WonLock, AcquireError> {
        let _gate = self.take_gate(lock, deadline).await?;
        let (deadline, mut reader, mut last_denial) = (*deadline, lock.clone(), None);
        loop {
            let denial = match self.try_to_read(&reader, deadline).await? {
                Break(hold) => return Ok(hold),
                Continue(denial) if self.now() >= deadline.ends_at() => {
                    return Err(last_denial.unwrap_or(denial));
                }
                Continue(denial) => last_denial.insert(denial),
            };
            if matches!(denial, AcquireError::Held(held) if held.holder() == Some(READERS_AS_HOLDER)) {
                let until = deadline.ends_at().min(self.now() + LONGEST_SLEEP / 4);
                sleep_until(&*self.client.context.clock, until).await;
                continue;
            }
            let mutex = CheckedLock { key: lock.key.with(Usage::Exclusive), ..self.gate(lock) };
            // The next try follows the release or the `LeaveWaitList` on each connection, so it is ahead of a notified waiter.
            reader = tokio::select! {
                biased;
                turn = self.take(&mutex, deadline) => turn.map(|_released| admitted(lock))?,
                () = self.wait_until_no_writer_is_seen(lock) => lock.clone(),
            };
        }
    }

    /// A reader that waits like a mutex keeps out all others. So it must stop if other readers have got the lock.
    async fn wait_until_no_writer_is_seen(&self, lock: &CheckedLock) {
        loop {
            sleep_until(&*self.client.context.clock, self.now() + LONGEST_SLEEP).await;
            if let Some(Cause::Nodes(failure)) = self.client.queue.cause(&lock.key)
                && let FailureReason::Held { by } = &failure.reason
                && by.as_ref().is_none_or(|value| value.as_bytes() == READERS)
            {
                return;
            }
        }
    }

    /// Continues with an error that waiting can cure.
    async fn try_to_read(
        &self,
        lock: &CheckedLock,
        deadline: AcquireDeadline,
    ) -> Result<ControlFlow<WonLock, AcquireError>, AcquireError> {
        use AcquireError::{Held, NoQuorum, NotReady, TooLate};
        match self.take(lock, AcquireDeadline::OnceUntil(deadline.ends_at())).await {
            Err(error @ (Held(_) | NoQuorum(_) | NotReady { .. } | TooLate(_))) => Ok(Continue(error)),
            result => result.map(Break),
        }
    }

    /// Returns what the first caller of this client has seen of the lock, or else of the gate.
    fn local_cause(&self, lock: &CheckedLock) -> Option<AcquireError> {
        let keys = [lock.key.clone(), lock.key.gate()];
        keys.iter().find_map(|key| Some(self.client.queue.cause(key)?.into_error(key, self.now())))
    }

    async fn take_gate(
        &self,
        lock: &CheckedLock,
        deadline: &mut AcquireDeadline,
    ) -> Result<WonLock, AcquireError> {
        let hold = self.take(&self.gate(lock), *deadline).await.map_err(|error| match &error {
            // The local caller that has the gate may itself wait for the lock.
            AcquireError::Held(held) if held.is_local() => self.local_cause(lock).unwrap_or(error),
            _ => error,
        })?;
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

fn with_gate(lock: WonLock, gate: WonLock) -> WonLock {
    lock.keep_gate(gate.into_claim());
    lock
}

fn admitted(lock: &CheckedLock) -> CheckedLock {
    CheckedLock { key: lock.key.with(Usage::Admitted), ..lock.clone() }
}
