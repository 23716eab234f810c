//! A fake database row that checks fencing tokens.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::world::{Pid, World};
use crate::protocol::fencing::token::FencingToken;
use crate::system::sync::lock;

const LATENCY: Duration = Duration::from_millis(10);

/// A value in a simulated database that rejects stale fencing tokens. Clones share the value.
///
/// A request takes 10 ms, and arrives late if its process is paused meanwhile. In a simulation, its arrival
/// is a line in the timeline. An exploration aims some of its faults at writes in flight.
///
/// ```
/// use std::{cell::Cell, rc::Rc, time::Duration};
/// use redlock_quorum::testing::{Exploration, FencedStore};
///
/// Exploration::new(1).run(|simulation| {
///     let (balance, confirmed) = (FencedStore::new(0), Rc::new(Cell::new(0)));
///     let (store, count) = (balance.clone(), confirmed.clone());
///     simulation.start(["alice", "bob", "carol"], async move |process| {
///         let Ok(guard) = process.redlock().fenced_mutex("account").acquire().await else { return };
///         let Ok(before) = store.read(guard.fencing_token()).await else { return };
///         if store.write(guard.fencing_token(), before + 1).await.is_ok() {
///             count.set(count.get() + 1);
///         }
///     });
///     simulation.run_to_end(Duration::from_secs(300));
///     assert!(balance.value() >= confirmed.get()); // a write can succeed without being confirmed
/// });
/// ```
///
/// Use three processes: with two, a late write can store the same value again, and stay hidden.
///
/// # Cancel safety
///
/// A sent request is executed even if its future is dropped, but not if its process crashes first.
#[derive(Clone, Debug)]
pub struct FencedStore<T>(Arc<Mutex<(FencingToken, T)>>);

/// A [`FencedStore`] has rejected a request, because it has seen a larger token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("fencing token {token} is stale: the store has seen {largest}")]
pub struct StaleToken {
    token: FencingToken,
    largest: FencingToken,
}

impl<T: Clone + Send + 'static> FencedStore<T> {
    /// Creates a store that has seen no token.
    pub fn new(value: T) -> Self {
        FencedStore(Arc::new(Mutex::new((FencingToken::NONE, value))))
    }

    /// Claims the value and returns it. From then on, smaller tokens are rejected.
    ///
    /// # Errors
    ///
    /// If the store has seen a larger token.
    pub async fn read(&self, token: FencingToken) -> Result<T, StaleToken> {
        self.request("reads", token, |value| value.clone()).await
    }

    /// Replaces the value. From then on, smaller tokens are rejected.
    ///
    /// # Errors
    ///
    /// If the store has seen a larger token.
    pub async fn write(&self, token: FencingToken, value: T) -> Result<(), StaleToken> {
        if let Some((world, pid)) = current_process() {
            world.state().locks.count_write(pid);
        }
        self.request("writes", token, |stored| *stored = value).await
    }

    /// The value, for the assertions of a test.
    pub fn value(&self) -> T {
        lock(&self.0).1.clone()
    }

    async fn request<R: Send + 'static>(
        &self,
        verb: &'static str,
        token: FencingToken,
        execute: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> Result<R, StaleToken> {
        let row = self.0.clone();
        let request = tokio::spawn(async move {
            tokio::time::sleep(LATENCY).await;
            let (largest, value) = &mut *lock(&row);
            let is_stale = token < *largest;
            if let Some((world, pid)) = current_process() {
                let outcome = if is_stale { ": rejected" } else { "" };
                world.record(pid, format_args!(" {verb} with token {token}{outcome}"), is_stale);
            }
            if is_stale {
                return Err(StaleToken { token, largest: *largest });
            }
            *largest = token;
            Ok(execute(value))
        });
        request.await.expect("the request ends before its runtime")
    }
}

/// `None` outside of a simulated process.
fn current_process() -> Option<(Arc<World>, Pid)> {
    let world = World::current()?;
    let pid = world.state().current?;
    Some((world, pid))
}
