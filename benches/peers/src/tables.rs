//! The tables of `docs/performance.md`: their rows, the peers in each, and their cells.

use std::time::Duration;

use tokio::time::Instant;

use crate::Result;
use crate::figures::{Turn, failures, longest_wait, median, median_rate, percentile_99};
use crate::library::redlock;
use crate::measure::{Case, Load};
use crate::network::{Health, Layout, Network};
use crate::page::short;
use crate::work::Peer;

const SLOW_NETWORK: Option<Duration> = Some(Duration::from_millis(2));
const FAST_NETWORK: Option<Duration> = Some(Duration::from_micros(500));

/// Fenced locks need the same servers in all rows.
const CONTENDED: Layout = Layout { round_trip: SLOW_NETWORK, servers: 3, health: Health::Healthy };
const HOLD: Duration = Duration::from_millis(10);

/// The default of rslock, in microseconds. That of redsync is similar.
const DEFAULT_BACKOFF: u64 = 200_000;

/// For a minute, the tokens of a new namespace are too far ahead of the clocks, and a hand-over needs one more round trip.
const MIN_NAMESPACE_AGE: Duration = Duration::from_secs(65);

#[derive(Clone, Copy, PartialEq)]
pub enum Table {
    Network,
    Contention,
    Loopback,
}

impl Table {
    pub const ALL: [Table; 3] = [Table::Network, Table::Contention, Table::Loopback];

    pub fn name(self) -> &'static str {
        match self {
            Table::Network => "network",
            Table::Contention => "contention",
            Table::Loopback => "loopback",
        }
    }

    pub fn header(self) -> &'static str {
        match self {
            Table::Network => {
                "| round trip | servers | callers | limit | our share of it | redlock-quorum | rslock | redsync |\n\
                 |--:|---|--:|--:|--:|--:|--:|--:|"
            }
            Table::Contention => {
                "| round trip | servers | callers | mutex | fenced mutex | rslock | redsync |\n\
                 |--:|---|--:|--:|--:|--:|--:|"
            }
            Table::Loopback => {
                "| servers | callers | redlock-quorum | rslock | ratio |\n|--:|--:|--:|--:|--:|"
            }
        }
    }

    pub fn cases(self) -> Vec<Case> {
        match self {
            Table::Network => network_cases(),
            Table::Contention => contention_cases(),
            Table::Loopback => loopback_cases(),
        }
    }

    pub async fn measure_row(self, case: Case, network: &mut Network) -> Result<String> {
        network.calibrate(case.layout).await?;
        let cells = match self {
            Table::Network => network_cells(case, network).await?,
            Table::Contention => contention_cells(case, network).await?,
            Table::Loopback => loopback_cells(case, network).await?,
        };
        Ok(format!("| {} | {} |", case.cells(), cells.join(" | ")))
    }
}

/// Returns when fenced locks can be measured.
pub async fn create_fenced_namespace(network: &mut Network) -> Result<Instant> {
    let redlock = redlock(&network.heal(CONTENDED).await?).await?;
    redlock.fenced_mutex("first").acquire().await?.release().await?;
    Ok(Instant::now() + MIN_NAMESPACE_AGE)
}

fn network_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    // The slowest rows need longer turns for their percentiles.
    for (round_trip, callers, millis) in
        [(SLOW_NETWORK, 1, 850), (SLOW_NETWORK, 16, 400), (FAST_NETWORK, 1, 400), (FAST_NETWORK, 16, 400)]
    {
        for (servers, healths) in [(1, &[Health::Healthy][..]), (3, &Health::ALL), (5, &Health::ALL)] {
            for &health in healths {
                let layout = Layout { round_trip, servers, health };
                cases.push(Case {
                    layout,
                    load: Load::Free { callers },
                    length: Duration::from_millis(millis),
                });
            }
        }
    }
    cases
}

async fn network_cells(case: Case, network: &mut Network) -> Result<Vec<String>> {
    let max_backoff = DEFAULT_BACKOFF;
    let redsync = |fail_fast| Peer::Redsync { fail_fast, max_backoff };
    let peers = [Peer::Mutex, Peer::Rslock { nodelay: true, max_backoff }, redsync(true), redsync(false)];
    let mut round_trips = network.ping(case.layout).await?;
    let [ours, rslock, redsync @ ..] = case.rounds(network, 3, peers).await?;
    round_trips.extend(network.ping(case.layout).await?);

    let redsync = better(redsync, median_rate);
    let limit = case.load.callers() as f64 / (2.0 * median(round_trips));
    let reached = format!("{:.0} %", 100.0 * median_rate(&ours) / limit);
    let cell = |turns| format!("{} ({}){}", short(median_rate(turns)), percentile_99(turns), failures(turns));
    Ok(vec![short(limit), reached, cell(&ours), cell(&rslock), cell(&redsync)])
}

fn contention_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (round_trip, healths) in [(SLOW_NETWORK, &Health::ALL[..]), (FAST_NETWORK, &[Health::Healthy])] {
        for processes in [2, 16] {
            for &health in healths {
                let layout = Layout { round_trip, health, ..CONTENDED };
                let load = Load::Contended { processes, hold: HOLD };
                cases.push(Case { layout, load, length: Duration::from_secs(2) });
            }
        }
    }
    cases
}

async fn contention_cells(case: Case, network: &mut Network) -> Result<Vec<String>> {
    // A short backoff finds a free lock sooner, and a long one splits fewer votes.
    let backoffs = [case.load.callers() as u64 * 1_000, DEFAULT_BACKOFF];
    let rslock = backoffs.map(|max_backoff| Peer::Rslock { nodelay: true, max_backoff });
    let redsync = backoffs.map(|max_backoff| Peer::Redsync { fail_fast: true, max_backoff });
    let in_use = |turns: &[Turn]| median(turns.iter().map(Turn::percent_in_use));

    let [mutex, fenced] = case.rounds(network, 1, [Peer::Mutex, Peer::Fenced]).await?;
    let rslock = better(case.rounds(network, 1, rslock).await?, in_use);
    let redsync = better(case.rounds(network, 1, redsync).await?, in_use);
    let cell = |turns| format!("{:.0} % ({}){}", in_use(turns), longest_wait(turns), failures(turns));
    Ok(vec![cell(&mutex), cell(&fenced), cell(&rslock), cell(&redsync)])
}

fn loopback_cases() -> Vec<Case> {
    let case = |servers, load| {
        let layout = Layout { round_trip: None, servers, health: Health::Healthy };
        Case { layout, load, length: Duration::from_millis(500) }
    };
    let free = [(1, 1), (1, 2), (1, 8), (1, 64), (3, 1), (3, 64)];
    let mut cases = Vec::from(free.map(|(servers, callers)| case(servers, Load::Free { callers })));
    cases.extend([2, 64].map(|processes| case(3, Load::Contended { processes, hold: Duration::ZERO })));
    cases
}

async fn loopback_cells(case: Case, network: &mut Network) -> Result<Vec<String>> {
    // Without a network, Nagle's algorithm can save more than it costs.
    let rslock = |nodelay| Peer::Rslock { nodelay, max_backoff: DEFAULT_BACKOFF };
    let [ours, rslock @ ..] = case.rounds(network, 5, [Peer::Mutex, rslock(true), rslock(false)]).await?;
    let rslock = better(rslock, median_rate);

    let ratio = median_rate(&ours) / median_rate(&rslock);
    let cell = |turns| format!("{} ({}){}", short(median_rate(turns)), longest_wait(turns), failures(turns));
    Ok(vec![cell(&ours), cell(&rslock), short(ratio)])
}

/// Chooses between two settings of one library.
fn better([one, other]: [Vec<Turn>; 2], score: impl Fn(&[Turn]) -> f64) -> Vec<Turn> {
    if score(&one) >= score(&other) { one } else { other }
}
