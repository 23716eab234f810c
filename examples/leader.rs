//! A service with several replicas, of which one leads. Followers redirect requests to the leader. On SIGTERM, the leader finishes its
//! work and steps down, and another replica takes over at once.
//!
//! ```text
//! REDLOCK_NODES=redis://localhost LISTEN=127.0.0.1:8081 cargo run --example leader
//! REDLOCK_NODES=redis://localhost LISTEN=127.0.0.1:8082 cargo run --example leader
//! curl -L 127.0.0.1:8082/        # answered by the leader
//! curl 127.0.0.1:8082/ready      # the readiness probe
//! ```
//!
//! `LISTEN` must be an address that the other replicas and the callers can reach, such as that of the pod. Without `REDLOCK_NODES`, one
//! replica runs alone, with its locks in its own memory.

use std::time::Duration;

use redlock_quorum::{AcquireError, Election, LeaderChange, LeaderHandle, Observer, Redlock, RedlockBuilder};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Keep it below the time after which the process is killed: 30 s in Kubernetes.
const GRACE: Duration = Duration::from_secs(20);

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let builder = match std::env::var_os("REDLOCK_NODES") {
        Some(_) => RedlockBuilder::from_env()?,
        None => Redlock::builder().nodes("memory://"),
    };
    // Lazily, so that the replica also starts while Redis is down.
    let redlock = builder.connect_lazy()?;
    let listener = TcpListener::bind(std::env::var("LISTEN").as_deref().unwrap_or("127.0.0.1:0")).await?;
    let address = listener.local_addr()?.to_string();
    println!("listening on {address}");

    let election = redlock.election("scheduler").candidate(address);
    let (sender, leader) = watch::channel(None);
    let following = tokio::spawn(follow(election.observe()?, sender));
    let mut campaign = tokio::spawn(election.run(lead));
    let serving = tokio::spawn(serve(listener, election, leader));
    tokio::select! {
        // Before a shutdown, the campaign ends only with an error that waiting cannot fix.
        ended = &mut campaign => return Ok(ended??),
        ended = serving => return Ok(ended??),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }

    // From now on, this replica is not ready.
    following.abort();
    redlock.shutdown(GRACE).await;
    match campaign.await? {
        Ok(()) | Err(AcquireError::Closed) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The work of the leader. If the lease is lost, it is cancelled, and called again after the next election.
async fn lead(leader: LeaderHandle) {
    while !leader.is_shutting_down() {
        // Pass the term to your database, so that it can reject a former leader.
        println!("working in term {}", leader.term());
        sleep(Duration::from_millis(200)).await;
        let _ = timeout(Duration::from_secs(5), leader.shutting_down()).await;
    }
    println!("stepping down");
}

/// Keeps the address of the leader up to date.
async fn follow(mut observer: Observer, address: watch::Sender<Option<String>>) {
    loop {
        address.send_replace(match observer.changed().await {
            LeaderChange::Leader(leader) => Some(leader.candidate().to_owned()),
            LeaderChange::NoLeader => None,
        });
    }
}

/// Returns the status and the headers of a response. Readiness does not depend on the election: a rolling
/// update would wait forever for followers, and for a leader while the servers are changed.
fn route(path: &str, election: &Election, leader: &watch::Receiver<Option<String>>) -> String {
    let (status, is_stopping) = (election.status(), leader.has_changed().is_err());
    // The observer can still name this replica after it has lost its lease.
    let other = leader.borrow().clone().filter(|leader| leader != status.candidate());
    match other {
        _ if is_stopping => "503 Service Unavailable".to_owned(),
        _ if path == "/ready" || status.is_leader() => "200 OK".to_owned(),
        Some(leader) => format!("307 Temporary Redirect\r\nLocation: http://{leader}{path}"),
        None => "503 Service Unavailable".to_owned(),
    }
}

/// Stands in for your web framework.
async fn serve(
    listener: TcpListener,
    election: Election,
    leader: watch::Receiver<Option<String>>,
) -> std::io::Result<()> {
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(timeout(GRACE, respond(stream, election.clone(), leader.clone())));
    }
}

async fn respond(
    mut stream: TcpStream,
    election: Election,
    leader: watch::Receiver<Option<String>>,
) -> std::io::Result<()> {
    let mut lines = BufReader::new((&mut stream).take(8192)).lines();
    let request = lines.next_line().await?.unwrap_or_default();
    while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
    let head = route(request.split_whitespace().nth(1).unwrap_or("/"), &election, &leader);
    let response = format!("HTTP/1.1 {head}\r\nConnection: close\r\n\r\n{}\n", election.status());
    stream.write_all(response.as_bytes()).await
}
