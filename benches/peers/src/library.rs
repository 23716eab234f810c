//! The Rust libraries that are compared, and their settings.

use std::time::Duration;

use redis::IntoConnectionInfo;
use redis::io::tcp::TcpSettings;
use redlock_quorum::{FencedGuard, Guard, Redlock, RestartProtection};
use rslock::{Lock, LockManager};

use crate::Result;

/// The default of redlock-quorum.
const TTL: Duration = Duration::from_secs(10);

pub trait Library: Clone + Send + Sync + 'static {
    type Held: Send;

    /// Waits until the lock is free. Returns `None` after an error.
    fn acquire(&self, name: &str) -> impl Future<Output = Option<Self::Held>> + Send;
    /// Returns `false` after an error.
    fn release(&self, held: Self::Held) -> impl Future<Output = bool> + Send;
}

pub async fn redlock(nodes: &[String]) -> Result<Redlock> {
    Ok(Redlock::connect(nodes.to_vec()).await?)
}

/// Gives up the client's thread and restart protection, neither of which rslock has.
pub async fn bare_redlock(nodes: &[String]) -> Result<Redlock> {
    let builder = Redlock::builder().own_thread(false).restart_protection(RestartProtection::Off);
    Ok(builder.nodes(nodes.to_vec()).connect().await?)
}

impl Library for Redlock {
    type Held = Guard;

    async fn acquire(&self, name: &str) -> Option<Guard> {
        self.mutex(name).acquire().await.ok()
    }

    async fn release(&self, guard: Guard) -> bool {
        guard.release().await.is_ok()
    }
}

/// redlock-quorum with fencing tokens.
#[derive(Clone)]
pub struct Fenced(pub Redlock);

impl Library for Fenced {
    type Held = FencedGuard;

    async fn acquire(&self, name: &str) -> Option<FencedGuard> {
        self.0.fenced_mutex(name).acquire().await.ok()
    }

    async fn release(&self, guard: FencedGuard) -> bool {
        guard.release().await.is_ok()
    }
}

/// rslock has no setting for its timeouts: it waits up to 500 ms for the reply of each server.
pub fn rslock(nodes: &[String], nodelay: bool, max_backoff: Duration) -> Result<LockManager> {
    let mut servers = Vec::new();
    for node in nodes {
        let server = format!("redis://{node}").into_connection_info()?;
        servers.push(server.set_tcp_settings(TcpSettings::default().set_nodelay(nodelay)));
    }
    let mut manager = LockManager::new(servers);
    manager.set_retry(u32::MAX, max_backoff);
    Ok(manager)
}

impl Library for LockManager {
    type Held = Lock;

    async fn acquire(&self, name: &str) -> Option<Lock> {
        self.lock(name, TTL).await.ok()
    }

    /// rslock does not report whether a release has failed.
    async fn release(&self, lock: Lock) -> bool {
        self.unlock(&lock).await;
        true
    }
}
