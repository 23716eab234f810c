//! `cargo bench --bench held`: what held locks cost, and how many one client can hold through a fault. Takes about ten minutes.
//! With a number, as in `-- 80000`, it only holds so many locks through the restart of a server.

use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::blocking::{Servers, send};
use redlock_quorum::{Guard, Redlock};

/// Long enough for several renewals of a lock with the default `ttl`.
const IDLE: Duration = Duration::from_secs(30);

const AT_ONCE: usize = 100;

#[derive(Clone, Copy)]
enum Fault {
    /// The only server closes its connections.
    Reconnect,
    /// One of three servers restarts without its data.
    Restart,
}

fn main() {
    // `cargo test --benches` starts this program too, but without this argument.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    if let Some(count) = std::env::args().find_map(|argument| argument.parse().ok()) {
        return in_new_runtime(measure_locks(count, Fault::Restart));
    }
    in_new_runtime(join_all([1, 3, 5].map(measure_idle_lock)));
    for count in [10_000, 60_000, 300_000] {
        in_new_runtime(measure_locks(count, Fault::Reconnect));
    }
    for count in [50_000, 100_000, 150_000, 250_000] {
        in_new_runtime(measure_locks(count, Fault::Restart));
    }
}

/// In a shared runtime, the releases of one measurement would compete with the next one.
fn in_new_runtime(measurement: impl Future) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(measurement);
}

/// Measures what one held lock costs, without the cost of an idle connection.
async fn measure_idle_lock(count: usize) {
    let servers = Servers::start_new(count, &[]);
    let redlock = connect(&servers).await;
    let mut costs = Vec::new();
    for is_held in [false, true] {
        let guard = if is_held { Some(redlock.mutex("idle").acquire().await.expect("free")) } else { None };
        // The client checks the keys once when it begins to watch them.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before = Traffic::of(&servers).await;
        tokio::time::sleep(IDLE).await;
        let after = Traffic::of(&servers).await;
        costs.push([after.calls - before.calls, after.bytes - before.bytes]);
        drop(guard);
    }
    let per_minute = |index: usize| costs[1][index].saturating_sub(costs[0][index]) * 60 / IDLE.as_secs();
    println!(
        "1 held lock on {count} servers: {} calls and {} bytes per minute in total",
        per_minute(0),
        per_minute(1)
    );
}

/// Acquires locks, holds them for a while, and prints the CPU time of this process. Then holds them through a fault.
async fn measure_locks(count: usize, fault: Fault) {
    let mut servers = match fault {
        Fault::Reconnect => Servers::start_new(1, &[]),
        Fault::Restart => Servers::start_new(3, &[]),
    };
    let redlock = connect(&servers).await;
    let (start, mut guards): (_, Vec<Guard>) = (Instant::now(), Vec::new());
    while guards.len() < count && start.elapsed() < IDLE * 2 {
        let numbers = guards.len()..guards.len() + AT_ONCE;
        let mutexes: Vec<_> = numbers.map(|number| redlock.mutex(number.to_string())).collect();
        guards.extend(join_all(mutexes.iter().map(|mutex| mutex.acquire())).await.into_iter().flatten());
    }
    let (before, traffic) = (processor_ticks(), Traffic::of(&servers).await);
    tokio::time::sleep(IDLE).await;
    let used = (processor_ticks() - before) / IDLE.as_secs();
    let used_by_server =
        (Traffic::of(&servers).await.processor_micros - traffic.processor_micros) / (IDLE.as_secs() * 10_000);
    let lost = || guards.iter().filter(|guard| guard.is_lost()).count();
    println!(
        "{} locks of one client on {} servers: the client uses {used} % of a core, all servers {used_by_server} %",
        guards.len(),
        servers.addresses.len()
    );
    println!("  {} are lost after {IDLE:?} without a fault", lost());
    let event = match fault {
        Fault::Reconnect => {
            send(&servers.addresses[0], "CLIENT KILL SKIPME yes").expect("the server replies");
            "a reconnect"
        }
        Fault::Restart => {
            servers.restart_empty(0);
            "the restart of one server"
        }
    };
    tokio::time::sleep(IDLE).await;
    println!("  {} are lost {IDLE:?} after {event}", lost());
    // Without their server, the locks need not be released one by one.
    drop(servers);
    drop(guards);
}

async fn connect(servers: &Servers) -> Redlock {
    Redlock::builder().nodes(servers.addresses.clone()).connect().await.expect("the servers reply")
}

/// What all servers together have received and sent.
struct Traffic {
    calls: u64,
    bytes: u64,
    /// The processor time of the servers, in microseconds.
    processor_micros: u64,
}

impl Traffic {
    async fn of(servers: &Servers) -> Self {
        let mut traffic = Traffic { calls: 0, bytes: 0, processor_micros: 0 };
        for address in &servers.addresses {
            let client = redis::Client::open(format!("redis://{address}")).expect("a valid address");
            let mut connection = client.get_multiplexed_async_connection().await.expect("the server replies");
            let info: String =
                redis::cmd("INFO").arg("everything").query_async(&mut connection).await.expect("a reply");
            for (name, value) in info.lines().filter_map(|line| line.split_once(':')) {
                match name {
                    "cmdstat_evalsha" | "cmdstat_client|caching" => {
                        let calls = value.trim_start_matches("calls=").split(',').next();
                        traffic.calls +=
                            calls.and_then(|calls| calls.parse::<u64>().ok()).unwrap_or_default();
                    }
                    "used_cpu_sys" | "used_cpu_user" => {
                        // Redis always writes six decimal places.
                        let micros = value.trim().replace('.', "");
                        traffic.processor_micros += micros.parse::<u64>().expect("a number");
                    }
                    "total_net_input_bytes" | "total_net_output_bytes" => {
                        traffic.bytes += value.trim().parse::<u64>().expect("a number");
                    }
                    _ => {}
                }
            }
        }
        traffic
    }
}

/// The processor time of this process, in hundredths of a second.
fn processor_ticks() -> u64 {
    let stat = std::fs::read_to_string("/proc/self/stat").expect("Linux");
    let fields: Vec<&str> = stat.rsplit(") ").next().unwrap_or_default().split(' ').collect();
    // For this program, and for the kernel.
    fields[11..13].iter().map(|ticks| ticks.parse::<u64>().expect("a number")).sum()
}
