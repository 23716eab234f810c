//! `cargo bench --bench slow`: the same workload with this library and with a lock that is written by hand, while the servers are slow or
//! fail once. All cells run at the same time, each with its own servers. Takes about 50 s.

use std::time::Duration;

use futures::future::join_all;
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, Server};
use tokio::time::{Instant, sleep, sleep_until};

use self::workload::{Counts, workload};

mod locks;
mod workload;

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Shorter than the ttl of the lock by hand.
const ROW: Duration = ms(25_000);

/// Just before the first renewal of the long job.
const FAULT_AT: Duration = ms(3_000);

#[derive(Clone, Copy, PartialEq)]
enum Condition {
    Healthy,
    RoundTrip(Duration),
    /// How long, and how often.
    Stalls(Duration, u32),
    Reset,
    HalfOpen,
    Restart,
    BusyRuntime,
}

const ROWS: [(&str, Condition); 12] = [
    ("healthy", Condition::Healthy),
    ("round trip of 150 ms", Condition::RoundTrip(ms(150))),
    ("round trip of 250 ms", Condition::RoundTrip(ms(250))),
    ("round trip of 400 ms", Condition::RoundTrip(ms(400))),
    ("one stall of 0.8 s", Condition::Stalls(ms(800), 1)),
    ("one stall of 2 s", Condition::Stalls(ms(2_000), 1)),
    ("one stall of 5 s", Condition::Stalls(ms(5_000), 1)),
    ("15 stalls of 1.2 s", Condition::Stalls(ms(1_200), 15)),
    ("connection is reset", Condition::Reset),
    ("connection is half open", Condition::HalfOpen),
    ("restart with data", Condition::Restart),
    ("a task computes for 250 ms at a time", Condition::BusyRuntime),
];

#[tokio::main]
async fn main() {
    // `cargo test --benches` starts this program too, but without this argument.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    // The servers must be older than `max_ttl` when the clients connect.
    let start = Instant::now() + ms(20_000);
    let rows = ROWS.map(async |(name, condition)| {
        let cells = [(1, true), (1, false), (3, false)]
            .map(|(nodes, by_hand)| cell(nodes, by_hand, condition, start));
        let cells: Vec<_> = join_all(cells).await.iter().map(Counts::to_string).collect();
        format!("| {name} | {} |", cells.join(" | "))
    });
    println!("Each cell: short jobs done / failed tries of 100\n");
    println!("| condition | by hand | one server | three servers |\n|---|---|---|---|");
    join_all(rows).await.iter().for_each(|row| println!("{row}"));
}

async fn cell(nodes: usize, by_hand: bool, condition: Condition, start: Instant) -> Counts {
    let mut servers = Cluster::start(nodes).await.servers;
    let proxies = join_all(servers.iter().map(|server| Proxy::before(server.port()))).await;
    if let Condition::RoundTrip(round_trip) = condition {
        proxies.iter().for_each(|proxy| proxy.delay(Direction::BOTH, round_trip / 2));
    }
    let addresses: Vec<_> = proxies.iter().map(|proxy| format!("redis://{}", proxy.address())).collect();
    sleep_until(start - ms(3_000)).await;
    // The clients have their own runtime, so that a busy one delays no other cell.
    let clients = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let (runtime, is_busy) = (runtime.expect("a runtime"), condition == Condition::BusyRuntime);
        runtime.block_on(runtime.spawn(workload(addresses.join(","), by_hand, is_busy, start)))
    });
    sleep_until(start + FAULT_AT).await;
    join_all(servers.iter_mut().zip(&proxies).map(|(server, proxy)| disturb(condition, server, proxy))).await;
    clients.await.flatten().expect("no panic")
}

async fn disturb(condition: Condition, server: &mut Server, proxy: &Proxy) {
    match condition {
        Condition::Stalls(length, times) => {
            for _ in 0..times {
                server.pause();
                sleep(length).await;
                server.cont();
                sleep(ms(250)).await;
            }
        }
        Condition::Reset => proxy.reset(),
        Condition::HalfOpen => proxy.lose_bytes_of_open_connections(),
        Condition::Restart => {
            server.type_in::<()>("SAVE").await;
            server.restart_with_its_data(&[]).await;
        }
        Condition::Healthy | Condition::RoundTrip(_) | Condition::BusyRuntime => {}
    }
}
