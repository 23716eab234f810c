//! Programs that we wrote for the released versions, as a user would. **Never change them.** If one of them does not compile or fails, the
//! library breaks a promise: correct the library.
//!
//! New programs can be added for new versions. Only this file may change, because it connects the programs with the test harness.
#![cfg(all(
    target_os = "linux",
    feature = "blocking",
    feature = "cli",
    feature = "metrics",
    feature = "serde",
    feature = "tls"
))]
// Later versions can deprecate functions, and compilers and clippy get new lints.
#![allow(warnings)]

// Written for a089313.
mod account;
mod command;
mod environment;
mod errors;
mod file;
mod import;
mod job;
mod leader;
mod status;
mod transfer;
mod web;
mod withdrawal;
mod worker;

// Written for 21a7e39.
mod backup;
mod cluster;
mod credentials;
mod exports;
mod operator;
mod receipt;

// Written for 5e504f5.
#[cfg(feature = "redis-rs")]
mod cache;
mod catalog;
mod dashboard;
mod deployment;
#[cfg(feature = "simulation")]
mod faults;
mod renderer;
mod reports;
mod tasks;

// Written for 0f72059.
#[cfg(feature = "simulation")]
mod auto_traits;
mod consumer;
mod desktop;
mod reminder;
#[cfg(feature = "simulation")]
mod warehouse;

// Written for 0a64d9d.
#[cfg(feature = "simulation")]
mod outages;
mod payout;
mod readiness;

// Written for bf7b5a6.
mod pool;
mod relocation;
mod spooler;

// Written for 3c837e5.
#[cfg(feature = "simulation")]
mod checkout;

// Written for 5b9c9a7.
#[cfg(feature = "log")]
mod newsletter;

// Written for 1a8a813.
mod dispatcher;

// Written for 7fbeb03.
mod invoices;

// Written for 4ab4af4.
mod refresh;

// Written for 3a94844.
mod sitemap;

// Written for 8089233.
mod preflight;

// Written for 5d516b1.
mod gateway;

// Written for 05534d2.
mod tenants;

// Written for c9be952.
mod billing;

// Written for 2a1182e.
mod payroll;

// Written for 698ecb9.
mod settlement;

// Written for cdaec52.
mod ledger;

// Written for f765332.
mod takeover;

// Written for 32def70.
mod fallback;

// Written for 7b6cc4d.
mod nightly;

/// A new Redis Cluster, and `host:port` of its three masters. It ends when the first value is dropped.
async fn redis_cluster() -> (impl Sized, Vec<String>) {
    let cluster = harness::cluster::RedisCluster::start(3, std::time::Duration::from_secs(15)).await;
    let masters = cluster.masters.iter().map(harness::Server::address).collect();
    (cluster, masters)
}

/// New Redis servers. They end when this value is dropped.
struct Redis(harness::Cluster);

impl Redis {
    /// Also works in tests that are not async.
    fn start(count: usize) -> Redis {
        let start = move || {
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            runtime.block_on(harness::Cluster::start(count))
        };
        Redis(std::thread::spawn(start).join().expect("the servers start"))
    }

    /// An address at which connections are refused, as long as the first value lives.
    fn down() -> (impl Sized, String) {
        let address = format!("127.0.0.1:{}", harness::process::free_port());
        (harness::process::reserve(&address).expect("a free port"), address)
    }

    fn kill(&mut self) {
        for server in &mut self.0.servers {
            server.kill();
        }
    }

    async fn restart_empty(&mut self) {
        for server in &mut self.0.servers {
            server.restart_empty().await;
        }
    }

    /// The path for a temporary file.
    fn file(&self, name: &str) -> std::path::PathBuf {
        self.0.servers[0].directory().join(name)
    }

    /// `host:port` of each server.
    fn addresses(&self) -> Vec<String> {
        self.0.addresses()
    }
}
