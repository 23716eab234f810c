//! One of three nodes does harm on purpose. A client that can reach the other two keeps its lock, and needs little memory and
//! processor time. The tests measure their own process, so they are a separate program.
#![cfg(target_os = "linux")]

use std::time::{Duration, Instant};

use harness::hostile::{Attack, HostileServer};
use harness::pausable::PausableClient;
use harness::process::memory_kib;
use harness::size::sized;
use harness::storm::seed;
use harness::{Cluster, LONG_TTL, PROMPT, SHORT_TTL, UnlessHeld, alone_in_process, over, promptly, soon};
use tokio::time::interval;

/// Allowed growth, because an allocator keeps some free memory. If the client had no limits, each attack would soon use more.
const GROWTH_KIB: u64 = 32 * 1024;

/// Guarantee: Failed nodes
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_node_does_not_harm_a_holder() {
    let _turn = alone_in_process().await;
    let (cluster, hostile) = (Cluster::start(2).await, HostileServer::start(&Attack::ALL, seed()).await);
    let nodes = [cluster.addresses(), vec![hostile.address()]].concat();
    let client = PausableClient::connect(over(nodes.clone()).ttl(SHORT_TTL)).await;
    let rival = over(nodes).connect().await.expect("two nodes are there");
    let guard = promptly(client.mutex("held").acquire()).await.expect("free");
    let (memory, cpu_time, started) = (memory_kib("VmRSS:"), client.cpu_time().await, Instant::now());

    let mut pauses = interval(Duration::from_millis(50));
    while started.elapsed() < sized(Duration::from_secs(8), Duration::from_secs(180)) {
        pauses.tick().await;
        let other = soon(PROMPT * 2, client.mutex("other").wait_forever().acquire()).await.expect("free");
        // If the machine is busy, the confirmation may be late.
        let _ = other.release().await;
        let second = promptly(rival.mutex("held").try_acquire()).await.unless_held();
        assert!(guard.is_valid(), "lost after {:?}", started.elapsed());
        assert!(!matches!(second, Ok(Some(_))), "a second client has the lock");
    }

    assert_flat(memory);
    let (cpu_time, elapsed) = (client.cpu_time().await - cpu_time, started.elapsed());
    println!("{cpu_time:?} of processor time in {elapsed:?}");
    assert!(cpu_time < elapsed / 2, "{cpu_time:?} of processor time in {elapsed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_with_many_parts_closes_the_connection() {
    assert_closes_connection(&[Attack::ManyParts], Some(LONG_TTL)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_notifications_close_the_connection() {
    assert_closes_connection(&[Attack::Notifications], Some(LONG_TTL)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_message_closes_the_connection() {
    assert_closes_connection(&[Attack::SlowReply], None).await;
}

/// An idle client closes three connections to a node under attack, and needs little memory. With a long
/// `node_timeout`, silence cannot be the reason.
async fn assert_closes_connection(attack: &'static [Attack], node_timeout: Option<Duration>) {
    let _turn = alone_in_process().await;
    let (cluster, hostile) = (Cluster::start(2).await, HostileServer::start(attack, seed()).await);
    let nodes = [cluster.addresses(), vec![hostile.address()]].concat();
    let memory = memory_kib("VmRSS:");
    let builder = match node_timeout {
        Some(timeout) => over(nodes).node_timeout(timeout),
        None => over(nodes),
    };
    let _client = builder.connect().await.expect("two nodes are there");
    soon(PROMPT * 2, hostile.ended_attacks(3)).await;
    assert_flat(memory);
}

fn assert_flat(before: u64) {
    let growth = memory_kib("VmHWM:").saturating_sub(before);
    assert!(growth < GROWTH_KIB, "memory grew by {growth} KiB");
}
