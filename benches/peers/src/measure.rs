//! Runs the processes that `work.rs` describes, and collects their calls.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use harness::PROMPT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::Result;
use crate::disk::Persistence;
use crate::figures::Turn;
use crate::monitor::Monitor;
use crate::network::{Layout, Network};
use crate::work::{Call, Order, Peer, now};

/// How long the occasional caller of [`Load::Busy`] sleeps before each call.
const OCCASIONAL_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub enum Load {
    /// One process, and a new lock name for each call.
    Free { callers: usize },
    /// One lock, and so many callers in each process. With `occasional`, a further process has one caller
    /// that pauses between its calls, and the turn keeps only those calls.
    Busy { processes: usize, callers: usize, hold: Duration, occasional: bool },
    /// One lock. Each process asks for it again as soon as it has released it.
    Contended { processes: usize, hold: Duration },
}

impl Load {
    pub fn callers(self) -> usize {
        match self {
            Load::Free { callers } => callers,
            Load::Busy { processes, callers, .. } => processes * callers,
            Load::Contended { processes, .. } => processes,
        }
    }
}

/// One row of a table.
#[derive(Clone, Copy)]
pub struct Case {
    pub layout: Layout,
    pub persistence: Persistence,
    pub load: Load,
    /// Of each turn.
    pub length: Duration,
}

impl Case {
    pub fn new(layout: Layout, load: Load, length: Duration) -> Self {
        Case { layout, persistence: Persistence::Off, load, length }
    }

    /// The first cells of the row.
    pub fn cells(self) -> String {
        match self.load {
            Load::Free { callers } => format!("{} | {callers}", self.layout.cells()),
            Load::Busy { processes, callers, occasional, .. } => {
                let round_trip = self
                    .layout
                    .round_trip
                    .map_or("loopback".into(), |time| format!("{} ms", time.as_millis()));
                let processes = if processes > 1 { format!("{processes} × ") } else { String::new() };
                format!("{round_trip} | {processes}{callers}{}", if occasional { " + 1" } else { "" })
            }
            Load::Contended { processes, .. } => format!("{} | {processes} processes", self.layout.cells()),
        }
    }

    /// Returns the turns of each peer. The peers alternate, so that a slow period of the machine affects all.
    /// Without Go, its libraries get no turns.
    pub async fn rounds<const N: usize>(
        self,
        network: &mut Network,
        rounds: usize,
        peers: [Peer; N],
    ) -> Result<[Vec<Turn>; N]> {
        let mut turns = peers.map(|_| Vec::new());
        for round in 0..rounds {
            for position in 0..N {
                let peer = (position + round) % N;
                if program_of(peers[peer])?.exists() {
                    turns[peer].push(self.turn(network, peers[peer]).await?);
                }
            }
        }
        Ok(turns)
    }

    /// Returns a turn of our mutex, and the commands that its clients sent per lock and server.
    pub async fn monitored_turn(self, network: &mut Network) -> Result<(Turn, f64)> {
        let monitors = network.monitor(self.layout)?;
        let turn = self.turn(network, Peer::Mutex).await?;
        let commands = monitors.into_iter().map(Monitor::stop).collect::<Result<Vec<_>>>()?;
        let commands_per_lock = turn.per_lock(&commands.concat()) / commands.len() as f64;
        Ok((turn, commands_per_lock))
    }

    /// Fails if two holds of one lock overlap.
    async fn turn(self, network: &mut Network, peer: Peer) -> Result<Turn> {
        let nodes = network.heal(self.layout).await?;
        // An earlier turn may have left its keys behind.
        let shared_lock = Some(format!("shared/{}", now()));
        let order = |callers, hold: Duration, pause: Duration| {
            let [hold, pause] = [hold, pause].map(|time| time.as_micros() as u64);
            Order { peer, nodes: nodes.clone(), callers, shared_lock: shared_lock.clone(), hold, pause }
        };
        let orders = match self.load {
            Load::Free { callers } => {
                vec![Order { shared_lock: None, ..order(callers, Duration::ZERO, Duration::ZERO) }]
            }
            Load::Busy { processes, callers, hold, occasional } => {
                let mut orders = vec![order(callers, hold, Duration::ZERO); processes];
                orders.extend(occasional.then(|| order(1, hold, OCCASIONAL_PAUSE)));
                orders
            }
            Load::Contended { processes, hold } => vec![order(1, hold, Duration::ZERO); processes],
        };
        let mut children = orders.iter().map(spawn).collect::<Result<Vec<_>>>()?;
        for child in &mut children {
            let ready = timeout(PROMPT, child.stdout.as_mut().expect("piped").read_u8()).await;
            ready.map_err(|_| format!("{peer:?}: the warm-up hangs"))??;
        }

        network.begin_trouble(self.layout).await?;
        let start = now();
        let end = start + self.length.as_micros() as u64;
        for child in &mut children {
            child.stdin.as_mut().expect("piped").write_all(format!("{end}\n").as_bytes()).await?;
        }
        let mut processes = Vec::new();
        for child in children {
            let output = timeout(PROMPT, child.wait_with_output()).await;
            let output = output.map_err(|_| format!("{peer:?}: the turn hangs"))??;
            processes.push(serde_json::from_slice::<Vec<Call>>(&output.stdout)?);
        }

        let mut turn = Turn { processes, callers: self.load.callers(), start, end };
        if orders[0].shared_lock.is_some() && turn.has_overlap() {
            return Err(format!("{peer:?}: two holds overlap").into());
        }
        if let Load::Busy { processes, occasional: true, .. } = self.load {
            turn = Turn { processes: turn.processes.split_off(processes), callers: 1, ..turn };
        }
        Ok(turn)
    }
}

fn program_of(peer: Peer) -> Result<PathBuf> {
    match peer {
        Peer::Redsync { .. } | Peer::Rueidislock | Peer::Redislock => Ok("target/go-peers".into()),
        Peer::Mutex | Peer::Run | Peer::Dropped | Peer::BareMutex | Peer::Fenced | Peer::Rslock { .. } => {
            Ok(std::env::current_exe()?)
        }
    }
}

fn spawn(order: &Order) -> Result<Child> {
    let mut command = Command::new(program_of(order.peer)?);
    command.arg("--work").arg(serde_json::to_string(order)?);
    Ok(command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?)
}
