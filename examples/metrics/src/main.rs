//! A service that works under locks, and serves its metrics to Prometheus.
//!
//! ```console
//! $ eval "$(deploy/redis-cluster/redis-cluster start 3)"      # three Redis servers on this machine
//! $ cargo run -p redlock-example-metrics &
//! $ curl http://127.0.0.1:9000/metrics
//! $ deploy/redis-cluster/redis-cluster kill 3                 # redlock_node_connected becomes 0
//! ```
//!
//! `LISTEN_ON` sets another address for the metrics. docs/monitoring.md explains them, and the dashboard.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use metrics_exporter_prometheus::PrometheusBuilder;
use redlock_quorum::{Mutex, RedlockBuilder};
use tokio::time::sleep;

/// The buckets of the histograms, in seconds. Without them, Prometheus cannot compute how long most calls wait.
const BUCKETS: [f64; 12] = [0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0];

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::var("LISTEN_ON").unwrap_or_else(|_| "127.0.0.1:9000".to_owned());
    let address: SocketAddr = address.parse().map_err(|error| format!("LISTEN_ON {address:?}: {error}"))?;
    PrometheusBuilder::new().with_http_listener(address).set_buckets(&BUCKETS)?.install()?;
    println!("serving metrics at http://{address}/metrics");

    let redlock = RedlockBuilder::from_env()?.connect_lazy()?;
    // Three workers for each customer, so that the metrics also show normal waits.
    for worker in 0..6 {
        let customer = worker % 2;
        let invoices = redlock.mutex(format!("invoices/{customer}")).group("invoices");
        tokio::spawn(work(invoices, Duration::from_millis(100)));
    }
    let cleanup = redlock.once("cleanup").every(Duration::from_secs(5));
    tokio::spawn(cleanup.run_on_schedule(|_lock, _period| sleep(Duration::from_millis(100))));
    work(redlock.mutex("report").group("reports"), Duration::from_millis(300)).await;
    Ok(())
}

/// Works under the lock again and again.
async fn work(mutex: Mutex, duration: Duration) {
    loop {
        if let Err(error) = mutex.run(|_lock| sleep(duration)).await {
            eprintln!("{mutex:?}: {error}");
        }
        sleep(duration).await;
    }
}
