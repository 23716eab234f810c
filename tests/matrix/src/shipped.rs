//! The events of the servers in `deploy/redis-cluster`. They only use what its README offers to an operator.

use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::shipped::{PASSWORD, ShippedServer, nodes};
use tokio::time::sleep;

use crate::cells::Event;
use crate::clients::{Clients, wait_for};
use crate::events::{DOWN, MAX_TTL};
use crate::readers::Readers;

/// The holder keeps this many more mutexes. It renews them in batches, which the log has as transactions.
pub(crate) const PARTS: usize = 100;

/// Waits until the held locks exist only through their renewals, so that a server must replay those.
pub(crate) async fn age_locks(servers: &[ShippedServer]) {
    sleep(MAX_TTL).await;
    wait_for("batch of renewals", async || servers.iter().any(has_logged_a_batch)).await;
}

fn has_logged_a_batch(server: &ShippedServer) -> bool {
    // A rewrite may just have deleted the file.
    let log = std::fs::read(server.log()).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let mut transactions = log.split("MULTI").skip(1).filter_map(|rest| rest.split("EXEC").next());
    transactions
        .any(|commands| commands.contains("PEXPIREAT") && commands.matches("redlock:Part").count() > 1)
}

/// Returns how long the longest restart took. On a busy machine, that is much longer than [`DOWN`].
pub(crate) async fn cause(
    event: Event,
    servers: &mut [ShippedServer],
    clients: &mut Clients,
    readers: &mut Readers,
) -> Duration {
    match event {
        Event::RollingRestart => restart_in_turn(servers).await,
        Event::MajorityRestart => restart_together(&mut servers[1..]).await,
        Event::DurableRestart => crash(servers).await,
        // Only a restart reads the rewritten log.
        Event::LogRewrite => {
            join_all(servers.iter().map(next_rewrite)).await;
            crash(servers).await
        }
        Event::PasswordRotation => rotate_password(servers, clients, readers).await,
        _ => unreachable!("{event:?} does not apply to the shipped servers"),
    }
}

async fn restart_in_turn(servers: &mut [ShippedServer]) -> Duration {
    let mut longest = Duration::ZERO;
    for server in servers.chunks_mut(1) {
        longest = longest.max(restart_together(server).await);
    }
    longest
}

async fn restart_together(servers: &mut [ShippedServer]) -> Duration {
    let stopped = Instant::now();
    join_all(servers.iter_mut().map(ShippedServer::shut_down)).await;
    start_together(servers).await;
    stopped.elapsed()
}

async fn crash(servers: &mut [ShippedServer]) -> Duration {
    let stopped = Instant::now();
    for server in &mut *servers {
        server.kill();
    }
    start_together(servers).await;
    stopped.elapsed()
}

async fn start_together(servers: &mut [ShippedServer]) {
    sleep(DOWN).await;
    join_all(servers.iter_mut().map(ShippedServer::start_again)).await;
}

async fn next_rewrite(server: &ShippedServer) {
    let before = server.info("aof_base_size").await;
    wait_for("rewrite of the log", async || server.info("aof_base_size").await != before).await;
}

/// The three steps of the README.
async fn rotate_password(
    servers: &mut [ShippedServer],
    clients: &mut Clients,
    readers: &mut Readers,
) -> Duration {
    const NEW: &str = "rotated";
    let first = set_passwords(servers, PASSWORD, Some(NEW)).await;
    clients.recovery("with a second password").await;

    let second = set_passwords(servers, NEW, Some(PASSWORD)).await;
    clients.recovery("with the old password").await;
    readers.progress("with the old password").await;
    readers.deploy(&nodes(servers));
    clients.tell(&format!("deploy {}", nodes(servers))).await;
    clients.tell("retire").await;
    clients.progress("with the new password").await;

    let third = set_passwords(servers, NEW, None).await;
    for server in servers {
        let login = server.ask_without_login(&["AUTH", "locks", PASSWORD]).await;
        assert_eq!(login.expect_err("the old password is removed").code(), Some("WRONGPASS"));
    }
    first.max(second).max(third)
}

async fn set_passwords(
    servers: &mut [ShippedServer],
    first: &'static str,
    second: Option<&'static str>,
) -> Duration {
    for server in &mut *servers {
        server.password = first;
        server.second_password = second;
    }
    restart_in_turn(servers).await
}
