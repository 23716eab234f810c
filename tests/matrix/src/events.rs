//! What happens to the servers in each cell. If the manual promises locks in the middle of an event, the event waits for progress
//! there.

use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::cluster::RedisCluster;
use harness::proxy::{Direction, Proxy};
use harness::{Server, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::sleep;

use crate::cells::{Cell, Deployment, Event};
use crate::clients::{Clients, wait_for};
use crate::servers::{Servers, info};
use crate::slots;

/// The default of the clients.
pub(crate) const MAX_TTL: Duration = Duration::from_secs(10);

/// How long a crashed server is down.
pub(crate) const DOWN: Duration = Duration::from_secs(1);

const DURABLE: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];

/// What happens before the first client starts.
pub(crate) async fn prepare(cell: Cell, servers: &mut Servers) {
    if cell.1 == Event::StartWithOneDown {
        servers.first().kill();
    }
    if cell.is_durable() && cell.0 != Deployment::Shipped {
        for master in servers.masters() {
            master.type_in::<()>("CONFIG SET appendonly yes appendfsync always").await;
            let has_log =
                async || info(master).await.contains("aof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0");
            wait_for("append-only file", has_log).await;
        }
    }
}

/// If the event restarts servers with their data, returns how long the longest restart took.
pub(crate) async fn cause(cell: Cell, servers: &mut Servers, clients: &mut Clients) -> Option<Duration> {
    let mut longest_restart = None;
    let Cell(deployment, event) = cell;
    let has_three_votes = deployment == Deployment::ClusterThreeVotes;
    match (event, servers) {
        // A server crashes, and starts without its data before any failover.
        (Event::Restart, servers) => {
            servers.first().kill();
            sleep(DOWN).await;
            if deployment == Deployment::ThreeServers {
                clients.recovery("while a server is down").await;
            }
            servers.first().restart_empty().await;
        }
        // All servers start without their data. Open connections only fall silent, so the holders notice it late.
        (Event::PowerFailure, Servers::Independent { servers, proxies, .. }) => {
            proxies.iter().for_each(|proxy| proxy.strand());
            servers.iter_mut().for_each(Server::kill);
            sleep(DOWN).await;
            join_all(servers.iter_mut().map(Server::restart_empty)).await;
        }

        (Event::DurableRestart, servers) => {
            longest_restart = Some(restart_with_data(servers.masters()).await);
        }
        (Event::RollingRestart | Event::SlowRollingRestart, servers) => {
            let pause = Duration::from_secs(if event == Event::RollingRestart { 0 } else { 5 });
            for server in servers.masters() {
                let stopped = Instant::now();
                server.restart_with_its_data(DURABLE).await;
                longest_restart = longest_restart.max(Some(stopped.elapsed()));
                sleep(pause).await;
            }
        }
        // In these four events, the first server never returns.
        (Event::StartWithOneDown, _) => {}
        (Event::DownAndRestart | Event::DownAndEmptyRestart, servers) => {
            servers.first().kill();
            clients.recovery("while a server is down").await;
            match event {
                Event::DownAndRestart => {
                    longest_restart = Some(restart_with_data(&mut servers.masters()[1..2]).await);
                }
                _ => servers.masters()[1].restart_empty().await,
            }
        }
        (Event::OneStaysDown, servers) => {
            servers.first().kill();
            longest_restart = Some(restart_with_data(&mut servers.masters()[1..]).await);
        }
        // All masters restart while no client runs for as long as `max_ttl`.
        (Event::ShortLivedClients, servers) => {
            clients.tell("only scripts").await;
            longest_restart = Some(restart_with_data(servers.masters()).await);
            clients.tell("reset").await;
            clients.repeat("lacking scripts", "progress of the scripts").await;
            clients.tell(&format!("deploy {}", servers.nodes(cell))).await;
            clients.tell("retire").await;
        }

        // Each server stalls for 1.2 s at a time, out of phase with the others.
        (Event::Stalls, Servers::Independent { servers, .. }) => {
            let stalls = servers.iter_mut().zip(0..).map(async |(server, number)| {
                sleep(Duration::from_millis(500) * number).await;
                loop {
                    server.pause();
                    sleep(Duration::from_millis(1_200)).await;
                    server.cont();
                    sleep(Duration::from_millis(250)).await;
                }
            });
            let progress = async {
                sleep(Duration::from_secs(3)).await;
                clients.tell("reset").await;
                clients.repeat("lacking", "progress during the stalls").await;
            };
            tokio::select! {
                _ = join_all(stalls) => unreachable!("the stalls do not end"),
                () = progress => {}
            }
            servers.iter_mut().for_each(Server::cont);
        }
        // All masters hold back writes for 1.2 s at a time, as at the start of a planned failover.
        (Event::PausedWrites, servers) => {
            const PAUSE: Duration = Duration::from_millis(1_200);
            let pauses = servers.masters().iter().map(async |master| {
                loop {
                    master.pause_writes(PAUSE).await;
                    sleep(PAUSE + Duration::from_millis(500)).await;
                }
            });
            tokio::select! {
                _ = join_all(pauses) => unreachable!("the pauses do not end"),
                () = clients.recovery("during the pauses") => {}
            }
        }
        // A round trip of 250 ms to each server.
        (Event::Distance, Servers::Independent { proxies, .. }) => {
            proxies.iter().for_each(|proxy| proxy.delay(Direction::BOTH, Duration::from_millis(125)));
            clients.recovery("at a distance").await;
            proxies.iter().for_each(|proxy| proxy.heal());
        }

        (Event::PlannedFailover, Servers::MovingAddress { master, replica, address }) => {
            replica.type_in::<()>("CONFIG SET repl-diskless-sync-delay 0").await;
            let swap = async {
                replica.type_in::<()>("REPLICAOF NO ONE").await;
                master.type_in::<()>(&format!("REPLICAOF 127.0.0.1 {}", replica.port())).await;
                address.lead_to(replica.port());
            };
            within_one_turn(clients, async |_| swap.await).await;
        }
        (Event::LosslessFailover, Servers::MovingAddress { master, replica, address }) => {
            within_one_turn(clients, async |clients| {
                swap_behind_waiters(master, replica, address, clients).await;
            })
            .await;
        }
        (Event::PlannedFailover, Servers::Sentinel(watched)) => {
            let begin =
                async || watched.sentinels[0].type_in::<()>("SENTINEL FAILOVER mymaster").await.is_ok();
            wait_for("Sentinel that accepts the failover", begin).await;
            promotion(&watched.replica).await;
        }
        (Event::PlannedFailover, Servers::Cluster(cluster)) => {
            // The cluster gives up after 5 s.
            let replica = &cluster.replicas[0];
            wait_for("failover", async || {
                replica.type_in::<()>("CLUSTER FAILOVER").await;
                sleep(Duration::from_secs(6)).await;
                is_master(replica).await
            })
            .await;
        }

        (Event::UnplannedFailover, Servers::MovingAddress { master, replica, address }) => {
            master.kill();
            sleep(DOWN).await;
            replica.type_in::<()>("REPLICAOF NO ONE").await;
            address.lead_to(replica.port());
        }
        (Event::UnplannedFailover, Servers::Sentinel(watched)) => {
            watched.master.kill();
            promotion(&watched.replica).await;
        }
        (Event::UnplannedFailover, Servers::Cluster(cluster)) => {
            cluster.masters[0].kill();
            promotion(&cluster.replicas[0]).await;
        }

        // A slot moves to the next master and back. With three votes, that master has two of them in between.
        (Event::Reshard | Event::AtomicMigration, Servers::Cluster(cluster)) => {
            let tag = if has_three_votes { "redlock1" } else { "redlock" };
            let (first, second) = (&cluster.masters[0], &cluster.masters[1]);
            let move_slot = async |from: &Server, to: &Server| match event {
                Event::Reshard => cluster.move_slot(tag, from, to).await,
                _ => slots::move_atomically(tag, from, to).await,
            };
            let slot = first.slot_of(tag).await;
            within_one_turn(clients, async |_| move_slot(first, second).await).await;
            slots::agreement(cluster, slot, second).await;
            clients.recovery("after the first move").await;
            move_slot(second, first).await;
            slots::agreement(cluster, slot, first).await;
        }
        (Event::InterruptedMigration, Servers::Cluster(cluster)) => {
            interrupt_migration(cluster, has_three_votes, clients).await;
        }
        (Event::MoreMasters, Servers::Cluster(cluster)) => {
            cluster.add_master().await;
            slots::rebalance(cluster, 0..4).await;
            clients.recovery("with four masters").await;
            // With three votes, this master gets two of them.
            cluster.add_master().await;
            slots::rebalance(cluster, 0..5).await;
        }
        (Event::FewerMasters, Servers::Cluster(cluster)) => {
            slots::rebalance(cluster, 1..4).await;
            cluster.masters[0].kill();
            cluster.replicas[0].kill();
        }

        (Event::ScriptFlush, servers) => {
            for _ in 0..5 {
                join_all(servers.running().iter().map(|server| server.type_in::<()>("SCRIPT FLUSH"))).await;
                sleep(Duration::from_secs(1)).await;
            }
        }
        (Event::SentinelReset, Servers::Sentinel(watched)) => {
            for sentinel in &watched.sentinels {
                assert_eq!(sentinel.type_in::<u32>("SENTINEL RESET mymaster").await.expect("a Sentinel"), 1);
            }
        }
        (Event::PatternSubscriber, servers) => subscribe_to_everything(servers, clients).await,
        // The new clients use other keys for the same locks.
        (Event::OtherNamespace, servers) => {
            clients.tell(&format!("deploy {} namespace=other", servers.nodes(cell))).await;
        }

        // The rows of the table in docs/operations.md#changing-the-servers
        (Event::ReplaceServer | Event::AddServers, Servers::Independent { servers, .. }) => {
            let lists: [&[usize]; 2] = match (deployment, event) {
                (Deployment::OneServer, Event::ReplaceServer) => [&[0, 1], &[1]],
                (Deployment::OneServer, _) => [&[0, 1], &[0, 1, 2]],
                (_, Event::ReplaceServer) => [&[0, 1, 2, 3], &[0, 1, 3]],
                _ => [&[0, 1, 2, 3], &[0, 1, 2, 3, 4]],
            };
            for list in lists {
                let nodes: Vec<_> = list.iter().map(|server| servers[*server].address()).collect();
                redeploy(clients, &nodes.join(","), true, MAX_TTL).await;
            }
        }
        // Longer, and then shorter again: docs/operations.md#changing-max_ttl
        (Event::ChangeMaxTtl, servers) => {
            let nodes = servers.nodes(cell);
            for (ttl, max_ttl, reconfigures) in
                [(10, 12, true), (12, 12, false), (10, 12, false), (10, 10, true)]
            {
                let settings = format!("{nodes} ttl={ttl} max_ttl={max_ttl}");
                redeploy(clients, &settings, reconfigures, Duration::from_secs(12)).await;
            }
        }
        _ => unreachable!("{cell} is not in the matrix"),
    }
    longest_restart
}

/// Returns how long the restart took.
async fn restart_with_data(servers: &mut [Server]) -> Duration {
    let stopped = Instant::now();
    servers.iter_mut().for_each(Server::kill);
    sleep(DOWN).await;
    join_all(servers.iter_mut().map(|server| server.restart_with_its_data(DURABLE))).await;
    stopped.elapsed()
}

/// The current turns last until the keys have moved, and then end at once. So the releases can reach the new master while the waiters
/// still sleep on the former one.
async fn within_one_turn(clients: &mut Clients, move_keys: impl AsyncFnOnce(&mut Clients)) {
    clients.tell("freeze").await;
    sleep(Duration::from_millis(1_200)).await;
    move_keys(clients).await;
    clients.tell("thaw").await;
}

/// Swaps the roles so that the next release of a lock notifies all its waiters through the former master, while `PUBLISH` counts no
/// subscriber. The load must be frozen.
///
/// * The clients of that lock are new, and use no other. So nothing shows a waiter the new master before its first poll, after 500 ms or
///   more. One waiter on the new master would end the search of the release.
/// * No write is lost, so the former master needs only a partial resynchronization. A full one would drop the notifications.
async fn swap_behind_waiters(master: &Server, replica: &Server, address: &Proxy, clients: &mut Clients) {
    const WAITERS: usize = 5;
    // The pause does not stop these pings, which count as writes.
    master.type_in::<()>("CONFIG SET repl-ping-replica-period 3600").await;
    clients.tell(&format!("compete queue {} {}", WAITERS + 1, address.address())).await;
    until("the waiters", async || master.type_in::<usize>("ZCARD redlock#wait:queue").await == WAITERS).await;
    master.type_in::<()>("CLIENT PAUSE 30000 WRITE").await;
    let offset = async |server: &Server| server.info("replication", "master_repl_offset").await;
    until("the replica has all writes", async || offset(master).await == offset(replica).await).await;
    replica.type_in::<()>("REPLICAOF NO ONE").await;
    address.lead_to(replica.port());
    master.type_in::<()>(&format!("REPLICAOF 127.0.0.1 {}", replica.port())).await;
    master.type_in::<()>("CLIENT UNPAUSE").await;
}

async fn is_master(server: &Server) -> bool {
    info(server).await.contains("role:master")
}

async fn promotion(replica: &Server) {
    wait_for("promotion of the replica", async || is_master(replica).await).await;
}

/// The migration stops after some keys, and is completed later. The second of four masters has no vote before.
async fn interrupt_migration(cluster: &RedisCluster, has_three_votes: bool, clients: &mut Clients) {
    let (from, to) = (&cluster.masters[0], &cluster.masters[1]);
    let tags: &[&str] = if has_three_votes { &["redlock", "redlock1"] } else { &["redlock"] };
    for tag in tags {
        cluster.open_slot(tag, from, to).await;
        cluster.move_keys(tag, from, to, 10).await;
    }
    if has_three_votes {
        clients.recovery("while the slots are open").await;
    }
    sleep(MAX_TTL + DOWN).await;
    for tag in tags {
        cluster.move_slot(tag, from, to).await;
    }
}

/// `PUBLISH` then counts a receiver, even if the waiter has gone.
async fn subscribe_to_everything(servers: &Servers, clients: &mut Clients) {
    let listen = async |server: &Server, received: &mut Vec<u8>| {
        let mut stream = UnixStream::connect(server.socket()).await.expect("a running server");
        stream.write_all(b"PSUBSCRIBE *\r\n").await.expect("a running server");
        while stream.read_buf(received).await.expect("a running server") > 0 {}
    };
    let running = servers.running();
    let mut received = vec![Vec::new(); running.len()];
    tokio::select! {
        _ = join_all(running.iter().zip(&mut received).map(|(server, bytes)| listen(server, bytes))) => {
            panic!("the servers have closed the subscriptions")
        }
        () = clients.recovery("beside the subscriber") => {}
    }
    assert!(String::from_utf8_lossy(&received.concat()).contains("redlock#"), "no notification was received");
}

/// One deployment of docs/operations.md. Old and new clients compete, and `reconfigure` comes last.
async fn redeploy(clients: &mut Clients, settings: &str, reconfigures: bool, max_ttl: Duration) {
    const SIDE_BY_SIDE: Duration = Duration::from_secs(6);
    if reconfigures {
        clients.repeat(&format!("status {settings}"), "vote of each server").await;
    }
    clients.tell(&format!("deploy {settings}")).await;
    sleep(SIDE_BY_SIDE).await;
    clients.tell("retire").await;
    if reconfigures {
        clients.repeat("reconfigure", "answer of each server").await;
    }
    let when = format!("with {settings}");
    tokio::join!(sleep(max_ttl), clients.progress(&when));
}
