//! `cargo bench --bench first_lock`: what a short-lived process costs until it has its first lock, with default settings. Takes about a minute.

use std::time::{Duration, Instant};

use futures::future::{join_all, join5};
use harness::cluster::RedisCluster;
use harness::proxy::Proxy;
use harness::sentinels::{DividedNetwork, MASTER};
use harness::{Cluster, PROMPT, Server};
use redlock_quorum::Redlock;

/// So long that the time shows the number of round trips.
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// The median of these rounds is printed.
const ROUNDS: usize = 7;

/// Fits into the usual limit of 1 024 open files.
const CLIENTS: u64 = 500;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // `cargo test --benches` starts this program too, but without this argument.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let rows = join5(independent(1), independent(3), sentinels(), cluster(1), cluster(3)).await;
    println!("| deployment | round trips | bytes sent | bytes received |\n|---|--:|--:|--:|");
    <[String; 5]>::from(rows).iter().for_each(|row| println!("{row}"));
    many_clients().await;
}

async fn independent(count: usize) -> String {
    let cluster = Cluster::start(count).await;
    let proxies = join_all(cluster.servers.iter().map(|server| Proxy::before(server.port()))).await;
    let name = if count == 1 { "one server".to_owned() } else { format!("{count} servers") };
    measure(&name, &addresses(&proxies), proxies.iter().collect()).await
}

async fn sentinels() -> String {
    let network = DividedNetwork::start().await;
    let hosts = addresses(&network.proxies[2..]);
    let nodes = format!("redis+sentinel://{hosts}/{MASTER}?sentinel_password=guard");
    measure("3 Sentinels", &nodes, network.proxies.iter().collect()).await
}

async fn cluster(votes: usize) -> String {
    let cluster = RedisCluster::start_on_divisible_network(3, PROMPT).await;
    let (name, nodes) =
        (format!("Redis Cluster, `votes={votes}`"), format!("{}?votes={votes}", cluster.address()));
    measure(&name, &nodes, cluster.proxies.iter().map(|[clients, _]| clients).collect()).await
}

fn addresses(proxies: &[Proxy]) -> String {
    proxies.iter().map(Proxy::address).collect::<Vec<_>>().join(",")
}

/// Returns a row of the table. The bytes are summed over all servers.
async fn measure(name: &str, nodes: &str, proxies: Vec<&Proxy>) -> String {
    let first_lock = async || {
        let redlock = Redlock::connect(nodes).await.expect("the servers reply");
        redlock.mutex("job").acquire().await.expect("free")
    };
    // The first client loads the scripts, and waits until the new servers can vote.
    first_lock().await.release().await.expect("held");
    proxies.iter().for_each(|proxy| proxy.move_away(ROUND_TRIP));
    let bytes = |way: usize| proxies.iter().map(|proxy| proxy.bytes_of_clients()[way]).sum::<usize>();
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let (start, sent, received) = (Instant::now(), bytes(0), bytes(1));
        let guard = first_lock().await;
        rounds.push((
            start.elapsed().as_millis() / ROUND_TRIP.as_millis(),
            bytes(0) - sent,
            bytes(1) - received,
        ));
        guard.release().await.expect("held");
    }
    rounds.sort_unstable();
    let (round_trips, sent, received) = rounds[ROUNDS / 2];
    format!("| {name} | {round_trips} | {sent} | {received} |")
}

/// Prints what each client costs one server. They all stay connected.
async fn many_clients() {
    let server = Server::start_new(&[]).await;
    let client = async || {
        let redlock = Redlock::connect(server.address()).await.expect("the server replies");
        redlock.mutex("job").run(async |_| ()).await.expect("free");
        redlock
    };
    // Redis writes the CPU time with six decimal places.
    let number = async |section, field| {
        server.info(section, field).await.replace('.', "").parse::<u64>().expect("a number")
    };
    let usage = async || {
        (
            number("cpu", "used_cpu_sys").await + number("cpu", "used_cpu_user").await,
            number("memory", "used_memory").await,
        )
    };
    let mut clients = vec![client().await];
    let before = usage().await;
    for _ in 0..CLIENTS {
        clients.push(client().await);
    }
    let after = usage().await;
    let (micros, bytes) = ((after.0 - before.0) / CLIENTS, (after.1 - before.1) / CLIENTS);
    println!(
        "\nA client that connects and takes one lock costs the server {micros} µs of CPU time, and {bytes} bytes of memory."
    );
}
