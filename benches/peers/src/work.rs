//! The process that uses a Rust library. `go/main.go` does the same with the Go libraries.
//!
//! It gets an [`Order`] as an argument, warms up, and prints an empty line. Then it reads a line with the time at which to
//! stop, works, and prints its [`Call`]s. All data is JSON, and all times are in microseconds.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Result;
use crate::library::{Fenced, Library, bare_redlock, redlock, rslock};
use crate::timer::Timer;

/// For each caller. They open the connections, and load the scripts.
const WARM_UP_CALLS: usize = 10;

/// A library with its settings.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(tag = "library")]
pub enum Peer {
    Mutex,
    BareMutex,
    Fenced,
    Rslock { nodelay: bool, max_backoff: u64 },
    Redsync { fail_fast: bool, max_backoff: u64, timeout: u64 },
    Rueidislock,
    Redislock,
}

#[derive(Serialize, Deserialize)]
pub struct Order {
    pub peer: Peer,
    pub nodes: Vec<String>,
    pub callers: usize,
    /// The lock that all callers want. Without it, each call has a new name.
    pub shared_lock: Option<String>,
    /// How long the shared lock is held.
    pub hold: u64,
}

/// An acquire and its release, in Unix time.
#[derive(Serialize, Deserialize)]
pub struct Call {
    pub began: u64,
    /// From the end of the acquire to the start of the release.
    pub held: Option<[u64; 2]>,
    pub ended: u64,
    /// The library returned an error. A call that still waits at the end has not failed.
    pub failed: bool,
}

pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set").as_micros() as u64
}

#[tokio::main]
pub async fn perform(order: &Order) -> Result<()> {
    match order.peer {
        Peer::Mutex => perform_with(redlock(&order.nodes).await?, order).await,
        Peer::BareMutex => perform_with(bare_redlock(&order.nodes).await?, order).await,
        Peer::Fenced => perform_with(Fenced(redlock(&order.nodes).await?), order).await,
        Peer::Rslock { nodelay, max_backoff } => {
            perform_with(rslock(&order.nodes, nodelay, Duration::from_micros(max_backoff))?, order).await
        }
        Peer::Redsync { .. } | Peer::Rueidislock | Peer::Redislock => {
            Err("the Go libraries have their own program".into())
        }
    }
}

async fn perform_with(client: impl Library, order: &Order) -> Result<()> {
    let warm_up = |caller| use_free_locks(client.clone(), caller, |calls| calls < WARM_UP_CALLS);
    (0..order.callers).map(warm_up).collect::<JoinSet<_>>().join_all().await;
    println!();

    let mut input = std::io::stdin().lines();
    let end: u64 = input.next().ok_or("no time to stop")??.parse()?;
    let mut callers = JoinSet::new();
    for caller in 0..order.callers {
        match order.shared_lock.clone() {
            Some(name) => {
                callers.spawn(compete(client.clone(), name, Duration::from_micros(order.hold), end))
            }
            None => callers.spawn(use_free_locks(client.clone(), caller, move |_| now() < end)),
        };
    }
    let calls: Vec<_> = callers.join_all().await.into_iter().flatten().collect();
    println!("{}", serde_json::to_string(&calls)?);
    Ok(())
}

async fn use_free_locks(client: impl Library, caller: usize, goes_on: impl Fn(usize) -> bool) -> Vec<Call> {
    let process = std::process::id();
    let mut calls = Vec::new();
    while goes_on(calls.len()) {
        let began = now();
        let (held, failed) = match client.acquire(&format!("{process}/{caller}/{began}")).await {
            Some(lock) => (Some([now(); 2]), !client.release(lock).await),
            None => (None, true),
        };
        calls.push(Call { began, held, ended: now(), failed });
    }
    calls
}

async fn compete(client: impl Library, name: String, hold: Duration, end: u64) -> Vec<Call> {
    let mut timer = Timer::new().expect("enough descriptors");
    let mut calls = Vec::new();
    while now() < end {
        let began = now();
        let left = Duration::from_micros(end.saturating_sub(began));
        let (held, failed) = match timeout(left, client.acquire(&name)).await {
            Ok(Some(lock)) => {
                let acquired = now();
                timer.sleep_until(Instant::now() + hold).await.expect("a valid timer");
                (Some([acquired, now()]), !client.release(lock).await)
            }
            Ok(None) => (None, true),
            Err(_still_waiting) => (None, false),
        };
        calls.push(Call { began, held, ended: now(), failed });
    }
    calls
}
