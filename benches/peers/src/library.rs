//! The Rust libraries that are compared, and their settings.

use std::time::Duration;

use redis::IntoConnectionInfo;
use redis::io::tcp::TcpSettings;
use redlock_quorum::{Redlock, RestartProtection};
use rslock::LockManager;

use crate::Result;

/// The default of redlock-quorum.
const TTL: Duration = Duration::from_secs(10);

pub trait Library: Clone + Send + Sync + 'static {
    /// Waits until the lock is free, and holds it during `work`. Returns `false` after an error.
    fn hold(&self, name: &str, work: impl Future<Output = ()> + Send) -> impl Future<Output = bool> + Send;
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
    async fn hold(&self, name: &str, work: impl Future<Output = ()> + Send) -> bool {
        let Ok(guard) = self.mutex(name).acquire().await else { return false };
        work.await;
        guard.release().await.is_ok()
    }
}

/// redlock-quorum with `run` instead of a guard.
#[derive(Clone)]
pub struct Run(pub Redlock);

impl Library for Run {
    async fn hold(&self, name: &str, work: impl Future<Output = ()> + Send) -> bool {
        self.0.mutex(name).run(|_| work).await.is_ok()
    }
}

/// redlock-quorum with a guard that is dropped, so that the caller does not wait for the release.
#[derive(Clone)]
pub struct Dropped(pub Redlock);

impl Library for Dropped {
    async fn hold(&self, name: &str, work: impl Future<Output = ()> + Send) -> bool {
        let Ok(_guard) = self.0.mutex(name).acquire().await else { return false };
        work.await;
        true
    }
}

/// redlock-quorum with fencing tokens.
#[derive(Clone)]
pub struct Fenced(pub Redlock);

impl Library for Fenced {
    async fn hold(&self, name: &str, work: impl Future<Output = ()> + Send) -> bool {
        let Ok(guard) = self.0.fenced_mutex(name).acquire().await else { return false };
        work.await;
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
    /// rslock does not report whether a release has failed.
    async fn hold(&self, name: &str, work: impl Future<Output = ()> + Send) -> bool {
        let Ok(lock) = self.lock(name, TTL).await else { return false };
        work.await;
        self.unlock(&lock).await;
        true
    }
}
