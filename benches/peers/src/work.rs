//! The process that uses a Rust library. `go/main.go` does the same with the Go libraries.
//!
//! It gets an [`Order`] as an argument, warms up, and prints an empty line. Then it reads a line with the time at which to
//! stop, works, and prints its [`Call`]s. All data is JSON, and all times are in microseconds.

use std::pin::pin;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Result;
use crate::library::{Dropped, Fenced, Library, Run, bare_redlock, redlock, rslock};
use crate::timer::Timer;

/// For each caller. They open the connections, and load the scripts.
const WARM_UP_CALLS: usize = 10;

/// A library with its settings.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(tag = "library")]
pub enum Peer {
    Mutex,
    Run,
    Dropped,
    BareMutex,
    Fenced,
    Rslock { nodelay: bool, max_backoff: u64 },
    Redsync { fail_fast: bool, max_backoff: u64, timeout: u64 },
    Rueidislock,
    Redislock,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Order {
    pub peer: Peer,
    pub nodes: Vec<String>,
    pub callers: usize,
    /// The lock that all callers want. Without it, each call has a new name.
    pub shared_lock: Option<String>,
    /// How long the shared lock is held.
    pub hold: u64,
    /// How long a caller sleeps before each call for the shared lock.
    pub pause: u64,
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
        Peer::Run => perform_with(Run(redlock(&order.nodes).await?), order).await,
        Peer::Dropped => perform_with(Dropped(redlock(&order.nodes).await?), order).await,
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
    let [hold, pause] = [order.hold, order.pause].map(Duration::from_micros);
    let mut callers = JoinSet::new();
    for caller in 0..order.callers {
        match order.shared_lock.clone() {
            Some(name) => callers.spawn(compete(client.clone(), name, hold, pause, end)),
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
        let mut held = None;
        let work = async { held = Some([now(); 2]) };
        let failed = !client.hold(&format!("{process}/{caller}/{began}"), work).await;
        calls.push(Call { began, held, ended: now(), failed });
    }
    calls
}

async fn compete(client: impl Library, name: String, hold: Duration, pause: Duration, end: u64) -> Vec<Call> {
    let mut timer = Timer::new().expect("enough descriptors");
    let mut calls = Vec::new();
    loop {
        // The pause comes first, so that an occasional caller finds the lock already busy.
        timer.sleep_until(Instant::now() + pause).await.expect("a valid timer");
        let began = now();
        if began >= end {
            return calls;
        }
        let left = Duration::from_micros(end - began);
        let (acquired, finished) = (OnceLock::new(), OnceLock::new());
        let failed = {
            let mut call = pin!(client.hold(&name, async {
                acquired.get_or_init(now);
                timer.sleep_until(Instant::now() + hold).await.expect("a valid timer");
                finished.get_or_init(now);
            }));
            // The end of the turn ends a wait, but not a hold.
            match timeout(left, &mut call).await {
                Ok(succeeded) => !succeeded,
                Err(_) => acquired.get().is_some() && !call.await,
            }
        };
        // `run` cancels the work if the lock is lost. Then only the start of the hold is known.
        let held = acquired.get().map(|from| [*from, *finished.get().unwrap_or(from)]);
        calls.push(Call { began, held, ended: now(), failed });
    }
}
