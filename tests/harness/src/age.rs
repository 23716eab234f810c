//! Makes a new server look as if it had run for a long time, so that clients with the default restart protection need not wait.
//!
//! The process starts with its [clock](crate::clock) in the past, which then moves to the present. After a restart, it is new
//! again. Where no clock can be set, as on macOS, servers stay new, and [`protection`] is off.

use std::time::Duration;

use futures::future::join_all;
use redlock_quorum::RestartProtection;

use super::clock::Clock;
use super::{Cluster, Server};

/// Longer than any `max_ttl` of a test that does not want to wait.
pub(super) const UPTIME: Duration = Duration::from_secs(86_400);

/// The default namespace.
pub const NAMESPACE: &str = "redlock";

/// The restart protection for clients of aged servers: the default, if this machine can age them.
pub fn protection() -> RestartProtection {
    if Clock::is_supported() { RestartProtection::default() } else { RestartProtection::Off }
}

impl Server {
    /// Starts an aged server for fenced locks with another `max_ttl` than [`LONG_TTL`](crate::LONG_TTL).
    pub async fn start_for(max_ttl: Duration) -> Self {
        let server = Server::start().await;
        server.age(NAMESPACE, max_ttl).await;
        server
    }

    /// Writes what a client would have left if it had connected a while ago: an old, clean ledger, and `master_since` in the marker.
    /// Each server has this for [`NAMESPACE`] and [`LONG_TTL`](crate::LONG_TTL) from its start.
    ///
    /// The ledger serves any `max_ttl`. But `marker.lua` accepts `master_since` only for a minute after the wait that it
    /// replaces. So the first fenced lock needs another call if it has another `max_ttl`. With more than a quarter of
    /// an hour, it needs `bootstrap`.
    pub async fn age(&self, namespace: &str, max_ttl: Duration) {
        let (seconds, _micros): (u64, u64) = self.type_in("TIME").await;
        let since = Duration::from_secs(seconds) - max_ttl * 21 / 20 - Duration::from_secs(1);
        let (process, history) =
            (self.info("server", "run_id").await, self.info("replication", "master_replid").await);
        let mut ledger = redis::cmd("HSET");
        ledger
            .arg(format!("{namespace}#held"))
            .arg("witness")
            .arg(format!("0 {:032x}", rand::random::<u128>()));
        let began = Duration::from_secs(seconds) - UPTIME * 365;
        self.ask::<()>(ledger.arg("since").arg(began.as_micros().to_string()).arg("clean").arg(1)).await;
        let mut marker = redis::cmd("HSET");
        marker.arg(format!("{namespace}#node")).arg("master").arg(format!("{process} {history}"));
        self.ask::<()>(marker.arg("master_since").arg(since.as_millis().to_string())).await;
    }
}

impl Cluster {
    /// Starts servers with [`Server::start_for`].
    pub async fn start_for(nodes: usize, max_ttl: Duration) -> Self {
        Cluster { servers: join_all((0..nodes).map(|_| Server::start_for(max_ttl))).await }
    }

    /// Calls [`Server::age`] on each server.
    pub async fn age(&self, namespace: &str, max_ttl: Duration) {
        for server in &self.servers {
            server.age(namespace, max_ttl).await;
        }
    }
}
