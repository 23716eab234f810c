//! `cargo bench --bench own_thread`: the rate of locks with the client's own thread, beside that with `own_thread(false)`. Each caller
//! has its own lock. Further arguments select the rows that contain them.

use std::time::{Duration, Instant};

use harness::blocking::Servers;
use harness::proxy::Proxy;
use redlock_quorum::{Mutex, Redlock};
use tokio::runtime::{Builder, Runtime};

/// The median of these rounds is printed.
const ROUNDS: usize = 9;
const ROUND_TIME: Duration = Duration::from_millis(300);

/// The name of the thread that delays the traffic.
const PROXY: &str = "proxy";

#[derive(Clone, Copy, Debug)]
enum Verb {
    Run,
    /// `acquire`, and the drop of the guard.
    Drop,
}

fn main() {
    // `cargo test --benches` starts this program too, but without this argument.
    let (options, filters): (Vec<_>, Vec<_>) =
        std::env::args().skip(1).partition(|word| word.starts_with("--"));
    if !options.iter().any(|option| option == "--bench") {
        return;
    }
    let proxies = Builder::new_multi_thread().worker_threads(1).thread_name(PROXY).enable_all().build();
    let proxies = proxies.expect("a runtime");
    println!("| row | locks/s | with `own_thread(false)` | ratio (range) | sleeps of threads per lock |");
    println!("|---|--:|--:|--:|--:|");
    for count in [1, 3] {
        let servers = Servers::start_new(count, &[]);
        let distant: Vec<_> =
            servers.addresses.iter().map(|address| proxies.block_on(distant(address))).collect();
        let distant_nodes = distant.iter().map(Proxy::address).collect::<Vec<_>>().join(",");
        for (flavor, mut builder) in
            [("current_thread", Builder::new_current_thread()), ("multi_thread", Builder::new_multi_thread())]
        {
            let runtime = builder.enable_all().build().expect("a runtime");
            for (place, nodes, callers) in [
                ("loopback", servers.nodes(), 1),
                ("loopback", servers.nodes(), 16),
                ("2 ms", distant_nodes.clone(), 1),
            ] {
                for verb in [Verb::Run, Verb::Drop] {
                    let row = format!("servers={count}, {place}, {flavor}, callers={callers}, {verb:?}");
                    if filters.iter().all(|filter| row.contains(filter)) {
                        println!("| {row} | {} |", compare(&runtime, &nodes, callers, verb));
                    }
                }
            }
        }
    }
}

async fn distant(address: &str) -> Proxy {
    let (_, port) = address.rsplit_once(':').expect("a port");
    let proxy = Proxy::before(port.parse().expect("a number")).await;
    proxy.move_away(Duration::from_millis(2));
    proxy
}

/// Alternates between the two clients, so that a slow moment of the machine affects both.
fn compare(runtime: &Runtime, nodes: &str, callers: usize, verb: Verb) -> String {
    let clients = [true, false].map(|own_thread| {
        let connect = Redlock::builder().nodes(nodes).own_thread(own_thread).connect();
        let redlock = runtime.block_on(connect).expect("the servers reply");
        runtime.block_on(redlock.mutex("first").run(async |_| ())).expect("the servers can vote");
        redlock
    });
    let rounds: Vec<_> = (0..ROUNDS)
        .map(|_| clients.each_ref().map(|client| runtime.block_on(run_round(client, callers, verb))))
        .collect();
    let sorted = |figure: fn(&[Round; 2]) -> u128| {
        let mut figures: Vec<_> = rounds.iter().map(figure).collect();
        figures.sort_unstable();
        figures
    };
    let median = |figure| sorted(figure)[ROUNDS / 2];
    let ratios = sorted(|[with, without]| with.rate * 100 / without.rate);
    let decimal = |hundredths: u128| format!("{}.{:02}", hundredths / 100, hundredths % 100);
    format!(
        "{} | {} | {} ({} to {}) | {} instead of {}",
        median(|[with, _]| with.rate),
        median(|[_, without]| without.rate),
        decimal(ratios[ROUNDS / 2]),
        decimal(ratios[0]),
        decimal(ratios[ROUNDS - 1]),
        decimal(median(|[with, _]| with.sleeps)),
        decimal(median(|[_, without]| without.sleeps)),
    )
}

struct Round {
    /// Locks per second.
    rate: u128,
    /// For 100 locks.
    sleeps: u128,
}

async fn run_round(redlock: &Redlock, callers: usize, verb: Verb) -> Round {
    let (sleeps_before, start) = (sleeps(), Instant::now());
    let call = |caller| tokio::spawn(take_locks(redlock.mutex(format!("bench/{caller}")), verb, start));
    let mut locks = 0;
    for task in (0..callers).map(call).collect::<Vec<_>>() {
        locks += task.await.expect("the task does not panic");
    }
    let rate = locks * 1_000_000 / start.elapsed().as_micros();
    Round { rate, sleeps: sleeps().saturating_sub(sleeps_before) * 100 / locks }
}

async fn take_locks(mutex: Mutex, verb: Verb, start: Instant) -> u128 {
    let mut locks = 0;
    while locks == 0 || start.elapsed() < ROUND_TIME {
        match verb {
            Verb::Run => mutex.run(async |_| ()).await.expect("no other caller uses this lock"),
            Verb::Drop => drop(mutex.acquire().await.expect("no other caller uses this lock")),
        }
        locks += 1;
    }
    locks
}

/// The voluntary context switches of this process, without those of the proxies. Zero outside of Linux.
fn sleeps() -> u128 {
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let count = |status: String| {
        let value = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        value("voluntary_ctxt_switches:").filter(|_| value("Name:") != Some(PROXY))?.parse::<u128>().ok()
    };
    threads.filter_map(|thread| count(std::fs::read_to_string(thread.path().join("status")).ok()?)).sum()
}
