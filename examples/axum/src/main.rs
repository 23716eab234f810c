//! A web service that charges users. A charge reads a total, calls a payment provider, and writes the new total. Two charges of the same
//! user must not run at the same time, even in different instances of the service. So each charge holds the lock of its user.
//!
//! ```console
//! $ cargo run -p redlock-example-axum                     # simulates five nodes in memory
//! listening on http://127.0.0.1:40123
//! $ curl -i -X POST 'http://127.0.0.1:40123/users/alice/charge?amount=5&takes_ms=3000' &
//! $ curl -i -X POST 'http://127.0.0.1:40123/users/alice/charge?amount=5'    # 409, and Retry-After
//! ```
//!
//! To run several instances, set `REDLOCK_NODES` to your Redis servers. `LISTEN_ON` sets the address of the service: a free local port by
//! default. The totals are only in memory, so each instance has its own. A real service would use a shared database.

mod answer;
mod ledger;

use std::error::Error;
use std::future::Future;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::routing::{get, post};
use axum::{Json, Router};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Redlock, RedlockBuilder, Tried};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::answer::{Refusal, Sick};
use crate::ledger::Ledger;

/// If a charge hangs, it is cancelled after this time. Without this limit, the lock would be renewed forever.
const CHARGE_AT_MOST: Duration = Duration::from_secs(30);

/// How long running requests can continue when the service stops. `DRAIN_MS` changes this. It should be a little shorter than the
/// timeout of your supervisor.
const DRAIN_AT_MOST: Duration = Duration::from_secs(20);

#[tokio::main]
async fn main() -> ExitCode {
    match serve().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn serve() -> Result<(), Box<dyn Error>> {
    let redlock = connect()?;
    let drain_at_most = match std::env::var("DRAIN_MS") {
        Ok(millis) => Duration::from_millis(millis.parse().map_err(|error| format!("DRAIN_MS: {error}"))?),
        Err(_) => DRAIN_AT_MOST,
    };
    let address = std::env::var("LISTEN_ON").unwrap_or_else(|_| "127.0.0.1:0".to_owned());
    // Listen for signals before the address is printed: tests send a signal as soon as they know the address.
    let stop = told_to_stop()?;
    let listener = TcpListener::bind(&address).await.map_err(|error| format!("{address}: {error}"))?;
    println!("listening on http://{}", listener.local_addr()?);
    if !has_nodes() {
        println!("REDLOCK_NODES is not set: this process simulates five nodes in memory");
    }

    let time_left = serve_until(stop, listener, routes(redlock.clone()), drain_at_most).await?;
    // All requests have ended, or `drain_at_most` has passed. Charges whose clients have disconnected can still run.
    let left = redlock.shutdown(time_left).await;
    for key in &left {
        println!("stopped in the middle of {key}");
    }
    if left.is_empty() { Ok(()) } else { Err("some requests were not finished in time".into()) }
}

/// Does not wait for the nodes. If they are down, the service can still answer requests that need no lock. It answers all other requests
/// with 503 until the nodes are back.
fn connect() -> Result<Redlock, Box<dyn Error>> {
    let builder = if has_nodes() { RedlockBuilder::from_env()? } else { MemoryNodes::new(5).builder() };
    Ok(builder.connect_lazy()?)
}

fn has_nodes() -> bool {
    std::env::var_os("REDLOCK_NODES").is_some_and(|nodes| !nodes.is_empty())
}

fn routes(redlock: Redlock) -> Router {
    Router::new()
        .route("/users/{id}", get(total))
        .route("/users/{id}/charge", post(charge))
        .route("/health", get(health))
        .with_state(Arc::new(Service { redlock, ledger: Ledger::default() }))
}

struct Service {
    redlock: Redlock,
    ledger: Ledger,
}

#[derive(Deserialize)]
#[serde(default)]
struct Charge {
    amount: u32,
    /// How long the payment provider takes.
    takes_ms: u64,
}

impl Default for Charge {
    fn default() -> Self {
        Charge { amount: 1, takes_ms: 100 }
    }
}

#[derive(Serialize)]
struct Account {
    user: String,
    total: u64,
}

async fn total(State(service): State<Arc<Service>>, Path(user): Path<String>) -> Json<Account> {
    let total = service.ledger.read(&user);
    Json(Account { user, total })
}

/// If the client disconnects, this future is dropped. The provider may already have taken the money, so the charge runs in its own task,
/// which keeps the lock until the total is written.
async fn charge(
    State(service): State<Arc<Service>>,
    Path(user): Path<String>,
    Query(charge): Query<Charge>,
) -> Result<Json<Account>, Refusal> {
    let mutex = service.redlock.mutex(format!("users/{user}")).hold_at_most(CHARGE_AT_MOST);
    // `run` would wait for the lock. It is better if the client tries again later.
    let task = tokio::spawn(mutex.try_run(|_lock| async move {
        let total = service.charge(&user, &charge).await;
        Account { user, total }
    }));
    match task.await.expect("the charge does not panic")? {
        Tried::Ran(account) => Ok(Json(account)),
        Tried::Held => Err(Refusal::Busy),
    }
}

impl Service {
    /// Runs under the lock. If the lock is lost, this code stops at its `.await`.
    async fn charge(&self, user: &str, charge: &Charge) -> u64 {
        println!("charging {user:?}");
        let before = self.ledger.read(user);
        sleep(Duration::from_millis(charge.takes_ms)).await;
        let total = before + u64::from(charge.amount);
        self.ledger.write(user, total);
        println!("charged {user:?}");
        total
    }
}

/// Fails if too few nodes answer. A load balancer can then send requests to another instance. Do not use this check to restart
/// the process: a restart does not repair the nodes.
async fn health(State(service): State<Arc<Service>>) -> Result<&'static str, Sick> {
    service.redlock.mutex("health").inspect().await?;
    Ok("a majority of the lock servers answers\n")
}

/// Serves until `stop` completes. Then it accepts no new connections, and finishes the running requests within `drain_at_most`.
/// Returns the rest of this time.
async fn serve_until(
    stop: impl Future<Output = ()>,
    listener: TcpListener,
    routes: Router,
    drain_at_most: Duration,
) -> io::Result<Duration> {
    let (stopping, stops) = oneshot::channel::<()>();
    let server = axum::serve(listener, routes).with_graceful_shutdown(async { stops.await.unwrap_or(()) });
    let server = tokio::spawn(server.into_future());
    stop.await;
    println!("stopping");
    drop(stopping);
    let deadline = Instant::now() + drain_at_most;
    if let Ok(served) = timeout_at(deadline, server).await {
        served??;
    }
    Ok(deadline.saturating_duration_since(Instant::now()))
}

/// Completes on SIGTERM, as a supervisor sends it, or Ctrl-C.
#[cfg(unix)]
fn told_to_stop() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};

    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Completes on Ctrl-C.
#[cfg(not(unix))]
fn told_to_stop() -> io::Result<impl Future<Output = ()>> {
    Ok(async {
        let _ = tokio::signal::ctrl_c().await;
    })
}
