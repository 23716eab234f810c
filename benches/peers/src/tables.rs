//! The tables of `benches/README.md`: their rows, the peers in each, and their cells.

use std::time::Duration;

use harness::promptly;
use tokio::time::Instant;

use crate::Result;
use crate::disk::{Persistence, time_flushes};
use crate::figures::{
    Turn, failures, longest_wait, median, median_rate, percent_overtaking, percentile_99, quartiles, shares,
};
use crate::library::redlock;
use crate::measure::{Case, Load};
use crate::network::{Health, Layout, Network, POLL, until_all_can_vote};
use crate::page::short;
use crate::work::Peer;

const REGIONS: Option<Duration> = Some(Duration::from_millis(20));
const SLOW_NETWORK: Option<Duration> = Some(Duration::from_millis(2));
const FAST_NETWORK: Option<Duration> = Some(Duration::from_micros(500));

/// Fenced locks need the same servers in all rows.
const CONTENDED: Layout = Layout { round_trip: SLOW_NETWORK, servers: 3, health: Health::Healthy };
const HOLD: Duration = Duration::from_millis(10);

/// On loopback, the speed of the machine decides, and it changes within seconds. So a ratio compares many pairs of
/// short turns.
const PAIRS: usize = 31;
const SHORT_TURN: Duration = Duration::from_millis(100);

/// On loopback, `MONITOR` lowers the rate, so the commands are counted in an extra turn of this length.
const MONITORED_TURN: Duration = Duration::from_secs(2);

/// The default of rslock, in microseconds. That of redsync is similar.
const DEFAULT_BACKOFF: u64 = 200_000;

/// For a minute, the tokens of a new namespace are too far ahead of the clocks, and a hand-over needs one more round trip.
const MIN_NAMESPACE_AGE: Duration = Duration::from_secs(65);

#[derive(Clone, Copy, PartialEq)]
pub enum Table {
    Network,
    Contention,
    Loopback,
    Busy,
    Persistence,
}

pub struct Row {
    /// In `busy`, this has one line for each figure.
    pub line: String,
    /// Follows the line in the terminal, but not on the page.
    pub remark: String,
    case: Case,
    /// Our share of the rate that the network allows, if the table shows it.
    percent_of_limit: Option<u32>,
}

impl Table {
    pub const ALL: [Table; 5] =
        [Table::Network, Table::Contention, Table::Loopback, Table::Busy, Table::Persistence];

    pub fn name(self) -> &'static str {
        match self {
            Table::Network => "network",
            Table::Contention => "contention",
            Table::Loopback => "loopback",
            Table::Busy => "busy",
            Table::Persistence => "persistence",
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
                "| servers | callers | redlock-quorum | rslock | ratio | ratio without thread and restart protection |\n\
                 |--:|--:|--:|--:|--:|--:|"
            }
            Table::Busy => {
                "| round trip | callers | figure | `release` | `run` | dropped guard | rslock | redsync | rueidislock | bsm/redislock |\n\
                 |--:|--:|---|--:|--:|--:|--:|--:|--:|--:|"
            }
            Table::Persistence => {
                "| servers | callers | persistence | redlock-quorum | ratio to rslock | flush in ms |\n\
                 |--:|--:|---|--:|--:|--:|"
            }
        }
    }

    pub fn cases(self) -> Vec<Case> {
        match self {
            Table::Network => network_cases(),
            Table::Contention => contention_cases(),
            Table::Loopback => loopback_cases(),
            Table::Busy => busy_cases(),
            Table::Persistence => persistence_cases(),
        }
    }

    pub fn first_cells(self, case: Case) -> String {
        match self {
            Table::Persistence => format!("{} | {}", case.cells(), case.persistence.cell()),
            Table::Network | Table::Contention | Table::Loopback | Table::Busy => case.cells(),
        }
    }

    /// Each row of `persistence` has its own servers, so that it inherits no log. They start together, so that
    /// they wait for restart protection only once.
    pub async fn start_own_networks(self, cases: &[Case]) -> Result<Vec<Network>> {
        if self != Table::Persistence {
            return Ok(Vec::new());
        }
        let start = |case: &Case| Network::start(case.layout.servers, case.persistence);
        let networks = cases.iter().map(start).collect::<Result<Vec<_>>>()?;
        until_all_can_vote(&networks).await?;
        Ok(networks)
    }

    pub async fn measure_row(self, case: Case, network: &mut Network) -> Result<Row> {
        network.calibrate(case.layout).await?;
        let (cells, percent_of_limit, remark) = match self {
            Table::Network => {
                let (cells, percent) = network_cells(case, network).await?;
                (cells, Some(percent), String::new())
            }
            Table::Contention => {
                let (cells, remark) = contention_cells(case, network).await?;
                (cells, None, remark)
            }
            Table::Loopback => {
                let (cells, remark) = loopback_cells(case, network).await?;
                (cells, None, remark)
            }
            Table::Busy => {
                let line = busy_lines(case, network).await?.join("\n");
                return Ok(Row { line, remark: String::new(), case, percent_of_limit: None });
            }
            Table::Persistence => (persistence_cells(case, network).await?, None, String::new()),
        };
        let line = format!("| {} | {} |", self.first_cells(case), cells.join(" | "));
        Ok(Row { line, remark, case, percent_of_limit })
    }

    /// Of the rows for the fast network, keeps only the one that is farthest from its limit.
    pub fn for_page(self, rows: &[Row]) -> String {
        let (mut fast, mut shown): (Vec<_>, Vec<_>) =
            rows.iter().partition(|row| row.case.layout.round_trip == FAST_NETWORK);
        shown.retain(|row| self != Table::Network || is_typical(row.case));
        fast.retain(|row| row.percent_of_limit.is_some());
        shown.extend(fast.into_iter().min_by_key(|row| row.percent_of_limit));
        let mut lines = vec![self.header()];
        lines.extend(shown.iter().map(|row| row.line.as_str()));
        lines.join("\n")
    }
}

/// The rows of `network` that users need: one caller shows what each fault costs, and 16 what concurrency does.
fn is_typical(case: Case) -> bool {
    case.layout.servers == 3 && (case.load.callers() == 1 || case.layout.health == Health::Healthy)
}

/// Returns when fenced locks can be measured.
pub async fn create_fenced_namespace(network: &mut Network) -> Result<Instant> {
    let redlock = redlock(&network.heal(CONTENDED).await?).await?;
    redlock.fenced_mutex("first").acquire().await?.release().await?;
    // Only a running client admits a server. If it left after a quorum, a turn would have to wait for the last one.
    promptly(async {
        while redlock.diagnose().await.voting_for_elections() != Some(CONTENDED.servers) {
            tokio::time::sleep(POLL).await;
        }
    })
    .await;
    Ok(Instant::now() + MIN_NAMESPACE_AGE)
}

fn network_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    // The slowest rows need longer turns for their percentiles.
    for (round_trip, callers, millis) in
        [(SLOW_NETWORK, 1, 850), (SLOW_NETWORK, 16, 400), (FAST_NETWORK, 1, 250), (FAST_NETWORK, 16, 250)]
    {
        for (servers, healths) in [(1, &[Health::Healthy][..]), (3, &Health::ALL), (5, &Health::ALL)] {
            for &health in healths {
                let layout = Layout { round_trip, servers, health };
                cases.push(Case::new(layout, Load::Free { callers }, Duration::from_millis(millis)));
            }
        }
    }
    cases
}

/// Also returns our share of the limit, in percent.
async fn network_cells(case: Case, network: &mut Network) -> Result<(Vec<String>, u32)> {
    let max_backoff = DEFAULT_BACKOFF;
    let redsync = |fail_fast| redsync(case.layout, fail_fast, max_backoff);
    let peers = [Peer::Mutex, Peer::Rslock { nodelay: true, max_backoff }, redsync(true), redsync(false)];
    // To save time, a row that never reaches the page gets only one round.
    let rounds = if is_typical(case) || case.layout.round_trip == FAST_NETWORK { 3 } else { 1 };
    let mut round_trips = network.ping(case.layout).await?;
    let [ours, rslock, redsync @ ..] = case.rounds(network, rounds, peers).await?;
    round_trips.extend(network.ping(case.layout).await?);

    let redsync = better(redsync, median_rate);
    let limit = case.load.callers() as f64 / (2.0 * median(round_trips));
    let percent = (100.0 * median_rate(&ours) / limit).round() as u32;
    let cell = |turns| format!("{} ({}){}", short(median_rate(turns)), percentile_99(turns), failures(turns));
    Ok((
        vec![short(limit), format!("{percent} %"), cell(&ours), cell(&rslock), if_run(&redsync, cell)],
        percent,
    ))
}

fn contention_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (round_trip, healths) in [(SLOW_NETWORK, &Health::ALL[..]), (FAST_NETWORK, &[Health::Healthy])] {
        for processes in [2, 16] {
            for &health in healths {
                let layout = Layout { round_trip, health, ..CONTENDED };
                let load = Load::Contended { processes, hold: HOLD };
                cases.push(Case::new(layout, load, Duration::from_secs(2)));
            }
        }
    }
    for health in [Health::Healthy, Health::Down] {
        let layout = Layout { round_trip: REGIONS, health, ..CONTENDED };
        // Serving each process once takes 1.6 s.
        cases.push(Case::new(layout, Load::Contended { processes: 32, hold: HOLD }, Duration::from_secs(8)));
    }
    cases
}

/// Also returns the remark of the row.
async fn contention_cells(case: Case, network: &mut Network) -> Result<(Vec<String>, String)> {
    let backoffs = backoffs(case);
    let rslock = backoffs.map(|max_backoff| Peer::Rslock { nodelay: true, max_backoff });
    let redsync = backoffs.map(|max_backoff| redsync(case.layout, true, max_backoff));

    // With under 100 locks per second, `MONITOR` costs too little to need a turn of its own.
    let (mutex, commands_per_lock) = case.monitored_turn(network).await?;
    let mutex = vec![mutex];
    let remark = queue_remark(case, network, &mutex, commands_per_lock).await?;
    let [fenced] = case.rounds(network, 1, [Peer::Fenced]).await?;
    let rslock = better(case.rounds(network, 1, rslock).await?, in_use);
    let redsync = better(case.rounds(network, 1, redsync).await?, in_use);
    let cell = |turns| format!("{:.0} % ({}){}", in_use(turns), longest_wait(turns), failures(turns));
    Ok((vec![cell(&mutex), cell(&fenced), cell(&rslock), if_run(&redsync, cell)], remark))
}

/// Says how well our mutex keeps the order of its waiters, and what that costs.
async fn queue_remark(case: Case, network: &mut Network, turns: &[Turn], commands: f64) -> Result<String> {
    let two_round_trips = Duration::from_secs_f64(2.0 * median(network.ping(case.layout).await?));
    let percent = percent_overtaking(turns, two_round_trips.as_micros() as u64);
    Ok(format!(" mutex: {percent:.1} % overtook, {commands:.2} commands per lock and server"))
}

fn loopback_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (servers, callers) in [(1, 1), (1, 2), (1, 8), (1, 64), (3, 1), (3, 64)] {
        cases.push(Case::new(Layout::loopback(servers), Load::Free { callers }, SHORT_TURN));
    }
    for processes in [2, 64] {
        // The turn must outlast the backoff of rslock.
        let load = Load::Contended { processes, hold: Duration::ZERO };
        cases.push(Case::new(Layout::loopback(3), load, Duration::from_millis(400)));
    }
    cases
}

/// Also returns the remark of the row.
async fn loopback_cells(case: Case, network: &mut Network) -> Result<(Vec<String>, String)> {
    let peers = [Peer::Mutex, rslock_on_loopback(true), Peer::BareMutex, rslock_on_loopback(false)];
    let [ours, with_nodelay, bare, without_nodelay] = case.rounds(network, PAIRS, peers).await?;
    let rslock = better([with_nodelay, without_nodelay], median_rate);
    let mut remark = String::new();
    if let Load::Contended { .. } = case.load {
        let (_, commands_per_lock) = Case { length: MONITORED_TURN, ..case }.monitored_turn(network).await?;
        remark = queue_remark(case, network, &ours, commands_per_lock).await?;
    }
    let bare_ratio = ratio(&bare, &rslock) + &failures(&bare);
    Ok((vec![rate_and_wait(&ours), rate_and_wait(&rslock), ratio(&ours, &rslock), bare_ratio], remark))
}

/// Without a network, Nagle's algorithm can save more than it costs.
fn rslock_on_loopback(nodelay: bool) -> Peer {
    Peer::Rslock { nodelay, max_backoff: DEFAULT_BACKOFF }
}

fn busy_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for callers in [2, 10, 64] {
        let load = Load::Busy { processes: 1, callers, hold: Duration::ZERO, occasional: false };
        cases.push(Case::new(Layout::loopback(1), load, SHORT_TURN));
    }
    for (processes, occasional, millis) in [(1, false, 500), (4, false, 1000), (1, true, 1000)] {
        let load = Load::Busy { processes, callers: 8, hold: Duration::from_millis(1), occasional };
        cases.push(Case::new(Layout { servers: 1, ..CONTENDED }, load, Duration::from_millis(millis)));
    }
    cases
}

async fn busy_lines(case: Case, network: &mut Network) -> Result<Vec<String>> {
    let [short_backoff, long_backoff] = backoffs(case);
    let peers = [
        Peer::Mutex,
        Peer::Run,
        Peer::Dropped,
        Peer::Rslock { nodelay: true, max_backoff: short_backoff },
        Peer::Rslock { nodelay: true, max_backoff: long_backoff },
        redsync(case.layout, true, short_backoff),
        redsync(case.layout, true, long_backoff),
        Peer::Rueidislock,
        Peer::Redislock,
    ];
    let on_loopback = case.layout.round_trip.is_none();
    // With nine peers, `PAIRS` rounds would take too long.
    let rounds = if on_loopback { 21 } else { 3 };
    let [
        release,
        run,
        dropped,
        rslock_short,
        rslock_long,
        redsync_short,
        redsync_long,
        rueidislock,
        redislock,
    ] = case.rounds(network, rounds, peers).await?;
    let rslock = better([rslock_short, rslock_long], median_rate);
    let redsync = better([redsync_short, redsync_long], median_rate);
    let columns = [release, run, dropped, rslock, redsync, rueidislock, redislock];

    let line =
        |figure: &str, cells: &[String]| format!("| {} | {figure} | {} |", case.cells(), cells.join(" | "));
    let of_all = |figure, cell: fn(&[Turn]) -> String| {
        line(figure, &columns.each_ref().map(|turns| if_run(turns, cell)))
    };
    if let Load::Busy { occasional: true, .. } = case.load {
        return Ok(vec![of_all("longest wait in ms", |turns| longest_wait(turns) + &failures(turns))]);
    }
    let mut lines = vec![of_all("rate", rate_and_wait)];
    if on_loopback {
        let [release, run, dropped, rslock, go @ ..] = &columns;
        let go = go.iter().filter(|turns| !turns.is_empty());
        let best_go = go.max_by(|one, other| median_rate(one).total_cmp(&median_rate(other)));
        for (figure, other) in
            [("ratio to Go", best_go.map_or(&[][..], Vec::as_slice)), ("ratio to rslock", rslock)]
        {
            let mut cells =
                [release, run, dropped].map(|ours| if_run(other, |other| ratio(ours, other))).to_vec();
            cells.resize(columns.len(), String::new());
            lines.push(line(figure, &cells));
        }
    } else {
        lines.push(of_all("in use", |turns| format!("{:.0} %", in_use(turns))));
    }
    if let Load::Busy { processes: 2.., .. } = case.load {
        lines.push(of_all("shares", shares));
    }
    Ok(lines)
}

fn persistence_cases() -> Vec<Case> {
    let mut cases = Vec::new();
    for (servers, callers) in [(1, 1), (1, 64), (3, 1), (3, 64)] {
        let case = Case::new(Layout::loopback(servers), Load::Free { callers }, SHORT_TURN);
        for persistence in [Persistence::EverySecond, Persistence::Always] {
            cases.push(Case { persistence, ..case });
        }
    }
    cases
}

async fn persistence_cells(case: Case, network: &mut Network) -> Result<Vec<String>> {
    let mut flushes = time_flushes()?;
    let peers = [Peer::Mutex, rslock_on_loopback(true), rslock_on_loopback(false)];
    let [ours, rslock @ ..] = case.rounds(network, PAIRS, peers).await?;
    let rslock = better(rslock, median_rate);
    flushes.extend(time_flushes()?);
    // Only our rate shows what `always` costs: it slows rslock down as much, so the ratio stays near 1.
    Ok(vec![rate_and_wait(&ours), ratio(&ours, &rslock), short(median(flushes) * 1e3)])
}

/// A short backoff finds a free lock sooner, and a long one splits fewer votes.
fn backoffs(case: Case) -> [u64; 2] {
    [case.load.callers() as u64 * 1_000, DEFAULT_BACKOFF]
}

fn redsync(layout: Layout, fail_fast: bool, max_backoff: u64) -> Peer {
    // Between regions, the timeout must also cover a new connection. Otherwise, it is just enough for the distant server.
    let timeout = if layout.round_trip == REGIONS { 200_000 } else { 50_000 };
    Peer::Redsync { fail_fast, max_backoff, timeout }
}

fn if_run<'a>(turns: &'a [Turn], cell: impl Fn(&'a [Turn]) -> String) -> String {
    if turns.is_empty() { "not run".to_owned() } else { cell(turns) }
}

fn in_use(turns: &[Turn]) -> f64 {
    median(turns.iter().map(Turn::percent_in_use))
}

fn rate_and_wait(turns: &[Turn]) -> String {
    format!("{} ({}){}", short(median_rate(turns)), longest_wait(turns), failures(turns))
}

fn ratio(ours: &[Turn], other: &[Turn]) -> String {
    let ratios = ours.iter().zip(other).map(|(ours, other)| ours.rate() / other.rate());
    let [lower, median, upper] = quartiles(ratios).map(short);
    format!("{median} ({lower} to {upper})")
}

/// Chooses between two settings of one library.
fn better([one, other]: [Vec<Turn>; 2], score: impl Fn(&[Turn]) -> f64) -> Vec<Turn> {
    if one.is_empty() || score(&one) >= score(&other) { one } else { other }
}
