//! The servers of each deployment. Sentinel and Redis Cluster have their default timeouts.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::cluster::RedisCluster;
use harness::proxy::Proxy;
use harness::sentinels::Watched;
use harness::shipped::{self, ShippedServer};
use harness::{Cluster, Server};
use redis::InfoDict;

use crate::cells::{Cell, Deployment, Event};
use crate::clients::wait_for;

pub(crate) enum Servers {
    /// The clients begin with the first `listed` servers. Only some events need proxies.
    Independent {
        servers: Vec<Server>,
        listed: usize,
        proxies: Vec<Proxy>,
    },
    MovingAddress {
        master: Server,
        replica: Server,
        address: Proxy,
    },
    Sentinel(Watched),
    Cluster(RedisCluster),
    Shipped(Vec<ShippedServer>),
}

impl Servers {
    pub(crate) async fn start(Cell(deployment, event): Cell) -> Self {
        match deployment {
            Deployment::OneServer | Deployment::ThreeServers => {
                let listed = if deployment == Deployment::OneServer { 1 } else { 3 };
                let spare = if matches!(event, Event::ReplaceServer | Event::AddServers) { 2 } else { 0 };
                let servers = Cluster::start(listed + spare).await.servers;
                let proxies = match event {
                    Event::PowerFailure | Event::Distance => {
                        join_all(servers.iter().map(|server| Proxy::before(server.port()))).await
                    }
                    _ => Vec::new(),
                };
                Servers::Independent { servers, listed, proxies }
            }
            Deployment::Shipped => {
                // No user may ask for a rewrite, and the default of 64 MB would take too long.
                let arguments: &[&str] =
                    if event == Event::LogRewrite { &["--auto-aof-rewrite-min-size", "128kb"] } else { &[] };
                Servers::Shipped(join_all((0..3).map(|_| ShippedServer::start(arguments))).await)
            }
            Deployment::MovingAddress => {
                let (master, replica) = tokio::join!(Server::start(), Server::start());
                replica.follow(&master).await;
                Servers::MovingAddress { address: Proxy::before(master.port()).await, master, replica }
            }
            Deployment::Sentinel => {
                let watched = Watched::start(3, Duration::from_secs(30)).await;
                for sentinel in &watched.sentinels {
                    // By default, the Sentinels repeat an election without a winner only after six minutes.
                    let command = "SENTINEL SET mymaster failover-timeout 15000";
                    sentinel.type_in::<()>(command).await.expect("a Sentinel");
                }
                Servers::Sentinel(watched)
            }
            Deployment::ClusterOneVote | Deployment::ClusterThreeVotes => {
                let masters =
                    if matches!(event, Event::InterruptedMigration | Event::FewerMasters) { 4 } else { 3 };
                Servers::Cluster(RedisCluster::start(masters, Duration::from_secs(15)).await)
            }
        }
    }

    /// The setting `nodes` of the first clients.
    pub(crate) fn nodes(&self, cell: Cell) -> String {
        match self {
            Servers::Independent { servers, listed, proxies } if proxies.is_empty() => {
                servers[..*listed].iter().map(Server::address).collect::<Vec<_>>().join(",")
            }
            Servers::Independent { proxies, .. } => {
                proxies.iter().map(Proxy::address).collect::<Vec<_>>().join(",")
            }
            Servers::Shipped(servers) => shipped::nodes(servers),
            Servers::MovingAddress { address, .. } => address.address(),
            // The default user, as in the other deployments.
            Servers::Sentinel(watched) => watched.address().replace("locks:secret@", ""),
            Servers::Cluster(cluster) => match cell {
                Cell(Deployment::ClusterThreeVotes, _) => cluster.address() + "?votes=3",
                // This rebalance would not move the slot of the default hash tag.
                Cell(_, Event::MoreMasters) => cluster.address() + "/redlock1",
                _ => cluster.address(),
            },
        }
    }

    /// A server with a vote. In a cluster, it also has the key `{redlock}#votes`.
    pub(crate) fn first(&mut self) -> &mut Server {
        &mut self.masters()[0]
    }

    /// The servers that were masters at the start.
    pub(crate) fn masters(&mut self) -> &mut [Server] {
        match self {
            Servers::Independent { servers, .. } => servers,
            Servers::MovingAddress { master, .. } => std::slice::from_mut(master),
            Servers::Sentinel(watched) => std::slice::from_mut(&mut watched.master),
            Servers::Cluster(cluster) => &mut cluster.masters,
            Servers::Shipped(_) => unreachable!("shipped.rs has their events"),
        }
    }

    /// Without the Sentinels.
    pub(crate) fn running(&self) -> Vec<&Server> {
        let mut servers: Vec<_> = match self {
            Servers::Independent { servers, .. } => servers.iter().collect(),
            Servers::MovingAddress { master, replica, .. } => vec![master, replica],
            Servers::Sentinel(watched) => vec![&watched.master, &watched.replica],
            Servers::Cluster(cluster) => cluster.members().collect(),
            Servers::Shipped(_) => unreachable!("shipped.rs has their events"),
        };
        servers.retain(|server| server.is_running());
        servers
    }

    /// The `INFO` of each running server, without the Sentinels.
    async fn infos(&self) -> Vec<String> {
        match self {
            Servers::Shipped(servers) => {
                let command = redis::cmd("INFO");
                join_all(servers.iter().map(|server| server.ask(&command))).await
            }
            _ => join_all(self.running().into_iter().map(info)).await,
        }
    }

    /// The uptime of the youngest server.
    pub(crate) async fn uptime(&self) -> Duration {
        let seconds = |info: &String| InfoDict::new(info).get("uptime_in_seconds").expect("a number");
        Duration::from_secs(self.infos().await.iter().map(seconds).min().expect("a running server"))
    }

    pub(crate) async fn counters(&self) -> Counters {
        let mut infos = self.infos().await;
        if let Servers::Sentinel(watched) = self {
            for sentinel in &watched.sentinels {
                infos.push(sentinel.type_in("INFO").await.expect("a Sentinel"));
            }
        }
        let read = |info: &String| {
            let fields: HashMap<_, _> = info.lines().filter_map(|line| line.split_once(':')).collect();
            let number = |name: &str| fields[name].parse::<u64>().expect("a number");
            // A refused command, such as one that gets `MOVED`, does not count as processed.
            let commands = number("total_commands_processed") + number("total_error_replies");
            let (connects, open) = (number("total_connections_received"), number("connected_clients"));
            (fields["run_id"].to_owned(), Traffic { commands, connects, open })
        };
        Counters { at: Instant::now(), processes: infos.iter().map(read).collect() }
    }
}

/// Asks again after an error: a Sentinel closes all connections of a server whose role it changes.
pub(crate) async fn info(server: &Server) -> String {
    let mut reply = None;
    wait_for("reply to INFO", async || {
        reply = server.try_ask(&redis::cmd("INFO")).await.ok();
        reply.is_some()
    })
    .await;
    reply.expect("a reply")
}

/// What the servers have counted since their start, by `run_id`.
pub(crate) struct Counters {
    at: Instant,
    processes: HashMap<String, Traffic>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// Includes the commands of scripts and of the replication.
    pub(crate) commands: u64,
    pub(crate) connects: u64,
    pub(crate) open: u64,
}

impl Counters {
    /// The commands and connects per second since `earlier`, and the connections that are open now.
    pub(crate) fn since(&self, earlier: &Counters) -> Traffic {
        let mut sum = Traffic::default();
        for (run_id, now) in &self.processes {
            let before = earlier.processes.get(run_id).copied().unwrap_or_default();
            sum.commands += now.commands - before.commands;
            sum.connects += now.connects - before.connects;
            sum.open += now.open;
        }
        let millis = u64::try_from((self.at - earlier.at).as_millis()).expect("minutes");
        Traffic { commands: sum.commands * 1_000 / millis, connects: sum.connects * 1_000 / millis, ..sum }
    }
}
