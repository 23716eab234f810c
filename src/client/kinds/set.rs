//! Locks several resources together. A set consists of ordinary locks, one for each resource.
//!
//! **No deadlock.** All clients use the same order, the order of the names. While a client waits for a lock,
//! it only holds locks that come before this one. So clients cannot wait for each other in a circle. Each
//! wait is like the wait for an ordinary lock: the client that has waited longest is notified.
//!
//! **One of several tries succeeds.** `try_acquire` acquires one lock after the other, in the same order.
//! Let X be the last lock in this order at which any client fails. The client that holds X already has all
//! locks of its set that come before X. No client fails at a lock after X. So this client gets its whole set.

use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, join_all, select};

use crate::client::call::Call;
use crate::client::claim::CheckedLock;
use crate::client::claim::won::WonLock;
use crate::client::kinds::mutex::{take, take_if_free, try_take};
use crate::error::AcquireError;

pub(crate) async fn acquire(
    call: Arc<Call>,
    locks: Arc<[CheckedLock]>,
) -> Result<Vec<WonLock>, AcquireError> {
    let mut won: Vec<WonLock> = Vec::with_capacity(locks.len());
    while let Some((next, later)) = locks[won.len()..].split_first() {
        let next = pin!(take(&call, next));
        let later = pin!(join_all(later.iter().map(|lock| take_if_free(&call, lock))));
        // `select` polls `next` first. If this lock is free, it is acquired before the later ones.
        match select(next, later).await {
            Either::Left((next, later)) => {
                won.push(next?);
                won.extend(later.await.into_iter().map_while(|lock| lock));
            }
            // Usually, another client has the next lock. Release the later ones before the wait.
            Either::Right((later, next)) => {
                drop(later);
                won.push(next.await?);
            }
        }
        // A lock can be lost while the client waits for another one.
        won.truncate(won.iter().position(|lock| lock.is_lost()).unwrap_or(won.len()));
    }
    Ok(won)
}

pub(crate) async fn try_acquire(
    call: Arc<Call>,
    locks: Arc<[CheckedLock]>,
) -> Result<Vec<WonLock>, AcquireError> {
    let mut won = Vec::with_capacity(locks.len());
    // Not at the same time: two clients could then get one half each, and both fail.
    for lock in &*locks {
        won.push(try_take(&call, lock, call.ends_at()).await?);
    }
    won.iter().find(|lock| lock.is_lost()).and_then(|lost| lost.why_not_received()).map_or(Ok(won), Err)
}
