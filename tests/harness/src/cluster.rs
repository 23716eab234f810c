//! A real Redis Cluster: masters with one replica each.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use futures::future::join_all;

use super::age::NAMESPACE;
use super::process::free_port;
use super::proxy::{Direction, Proxy};
use super::{LONG_TTL, PROMPT, Server, until, until_within};

/// The number of hash slots.
pub const SLOTS: usize = 16_384;

pub struct RedisCluster {
    /// The slots are divided evenly between them, in this order.
    pub masters: Vec<Server>,
    /// Each belongs to the master with the same index.
    pub replicas: Vec<Server>,
    /// In front of each member, for clients and for the other members. Empty if the network cannot be cut.
    pub proxies: Vec<[Proxy; 2]>,
}

/// How the slots are divided between the masters.
#[derive(Clone, Copy)]
enum Division {
    Even,
    /// In ranges of five slots.
    Alternating,
}

/// The address from which a member connects to the others.
fn origin(member: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, 20 + u8::try_from(member).expect("few members")))
}

async fn start_member(node_timeout: Duration, more: String) -> Server {
    Server::start_in(|_, _| {
        let arguments = format!(
            "--cluster-enabled yes --cluster-port {} --cluster-node-timeout {} --cluster-replica-validity-factor 0 \
             --repl-diskless-sync-delay 0 {more}",
            free_port(),
            node_timeout.as_millis()
        );
        arguments.split_whitespace().map(str::to_owned).collect()
    })
    .await
}

impl Server {
    /// Makes this member the only master of its cluster, and ages it. `cluster` is its name for the command `CLUSTER`.
    pub async fn take_all_slots(&self, cluster: &str) {
        self.type_in::<()>(&format!("{cluster} ADDSLOTSRANGE 0 {}", SLOTS - 1)).await;
        let info = format!("{cluster} INFO");
        until("a complete cluster", async || {
            self.type_in::<String>(&info).await.contains("cluster_state:ok")
        })
        .await;
        self.age(&format!("{{redlock}}{NAMESPACE}"), LONG_TTL).await;
    }
}

impl RedisCluster {
    /// Starts [aged](crate::age) servers, and waits until the cluster can replace its masters. It replaces one
    /// that does not answer for `node_timeout`.
    pub async fn start(masters: usize, node_timeout: Duration) -> Self {
        RedisCluster::start_unused(masters, node_timeout).await.aged_for(LONG_TTL).await
    }

    /// Like [`start`](Self::start), but the servers have no keys.
    pub async fn start_unused(masters: usize, node_timeout: Duration) -> Self {
        RedisCluster::start_behind(Vec::new(), masters, node_timeout, Division::Even).await
    }

    /// Like [`start`](Self::start), but the slots are divided into more than 3000 ranges.
    pub async fn start_fragmented(masters: usize, node_timeout: Duration) -> Self {
        let cluster = RedisCluster::start_behind(Vec::new(), masters, node_timeout, Division::Alternating);
        cluster.await.aged_for(LONG_TTL).await
    }

    /// Like [`start`](Self::start), on a network that a test can cut in two.
    pub async fn start_on_divisible_network(masters: usize, node_timeout: Duration) -> Self {
        let mut proxies = Vec::new();
        for _ in 0..2 * masters {
            proxies.push([Proxy::before(0).await, Proxy::before(0).await]);
        }
        RedisCluster::start_behind(proxies, masters, node_timeout, Division::Even)
            .await
            .aged_for(LONG_TTL)
            .await
    }

    async fn start_behind(
        proxies: Vec<[Proxy; 2]>,
        masters: usize,
        node_timeout: Duration,
        division: Division,
    ) -> Self {
        let start = |member: usize| {
            let announced = proxies.get(member).map(|[clients, members]| {
                format!(
                    "--cluster-announce-ip 127.0.0.1 --cluster-announce-port {} --cluster-announce-bus-port {} \
                     --bind-source-addr {}",
                    clients.port(),
                    members.port(),
                    origin(member)
                )
            });
            start_member(node_timeout, announced.unwrap_or_default())
        };
        let mut servers = join_all((0..2 * masters).map(start)).await;
        for (server, [clients, members]) in servers.iter().zip(&proxies) {
            clients.lead_to(server.port());
            members.lead_to(server.bus_port().await);
        }
        let replicas = servers.split_off(masters);
        let cluster = RedisCluster { masters: servers, replicas, proxies };
        cluster.divide_slots(division).await;
        cluster.meet().await;
        for (master, replica) in cluster.masters.iter().zip(&cluster.replicas) {
            let id: String = master.type_in("CLUSTER MYID").await;
            replica.type_in::<()>(&format!("CLUSTER REPLICATE {id}")).await;
        }
        cluster.is_complete().await;
        cluster
    }

    /// Calls [`Server::age`] for each vote that an address with the default hash tag can have.
    pub async fn aged_for(self, max_ttl: Duration) -> Self {
        for tag in ["{redlock}", "{redlock1}", "{redlock2}", "{redlock3}"] {
            for master in &self.masters {
                // The other masters reply `MOVED`.
                if master.try_ask::<()>(redis::cmd("EXISTS").arg(tag)).await.is_ok() {
                    master.age(&format!("{tag}{NAMESPACE}"), max_ttl).await;
                }
            }
        }
        self
    }

    async fn divide_slots(&self, division: Division) {
        let count = self.masters.len();
        for (number, master) in self.masters.iter().enumerate() {
            let (first, next) = (SLOTS * number / count, SLOTS * (number + 1) / count);
            let slots: Vec<usize> = match division {
                Division::Even => (first..next).collect(),
                Division::Alternating => (0..SLOTS).filter(|slot| slot / 5 % count == number).collect(),
            };
            master.ask::<()>(redis::cmd("CLUSTER").arg("ADDSLOTS").arg(slots)).await;
            master.type_in::<()>(&format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1)).await;
        }
    }

    async fn meet(&self) {
        for (index, member) in self.members().enumerate().skip(1) {
            let place = match self.proxies.get(index) {
                Some([clients, members]) => format!("127.0.0.1 {} {}", clients.port(), members.port()),
                None => format!("127.0.0.1 {} {}", member.port(), member.bus_port().await),
            };
            self.masters[0].type_in::<()>(&format!("CLUSTER MEET {place}")).await;
        }
        self.is_acquainted().await;
    }

    async fn is_acquainted(&self) {
        let count = self.members().count();
        self.each_knows("all others", |nodes| {
            nodes.lines().count() == count && !nodes.contains("handshake") && !nodes.contains(":0@")
        })
        .await;
    }

    /// Waits until each member knows the replica of each master, and all replicas have the data of their masters.
    async fn is_complete(&self) {
        let masters = self.masters.len();
        self.each_knows("all replicas", |nodes| nodes.matches("slave ").count() == masters).await;
        for member in self.members() {
            until("the cluster is ready", async || {
                member.type_in::<String>("CLUSTER INFO").await.contains("cluster_state:ok")
            })
            .await;
        }
        for replica in &self.replicas {
            until("a replica in step", async || {
                replica.info("replication", "master_link_status").await == "up"
            })
            .await;
        }
    }

    /// With a long node timeout, a member pings only one other member per second. So news spreads slowly in a large cluster.
    async fn each_knows(&self, what: &str, is_known: impl Fn(&str) -> bool) {
        for member in self.members() {
            let knows = async || is_known(&member.type_in::<String>("CLUSTER NODES").await);
            until_within(PROMPT * 4, what, knows).await;
        }
    }

    pub fn members(&self) -> impl Iterator<Item = &Server> {
        self.masters.iter().chain(&self.replicas)
    }

    /// The address of the cluster, with two of its members.
    pub fn address(&self) -> String {
        let last = self.masters.len() - 1;
        let (first, last) = match &self.proxies[..] {
            [] => (self.replicas[0].address(), self.masters[last].address()),
            proxies => (proxies[last + 1][0].address(), proxies[last][0].address()),
        };
        format!("redis+cluster://{first},{last}")
    }

    /// Separates a master and all clients from the other members.
    pub fn cut_off_with_clients(&self, master: usize) {
        let others = (0..self.proxies.len()).filter(|member| *member != master).map(origin).collect();
        for (member, proxies) in self.proxies.iter().enumerate() {
            let beyond = match member == master {
                true => Vec::clone(&others),
                false => vec![origin(master), IpAddr::V4(Ipv4Addr::LOCALHOST)],
            };
            proxies.iter().for_each(|proxy| proxy.cut_off(beyond.clone()));
        }
    }

    /// Adds a round trip time between the clients and all members.
    pub fn move_away(&self, round_trip: Duration) {
        self.proxies.iter().for_each(|[clients, _]| clients.delay(Direction::BOTH, round_trip / 2));
    }

    /// Connects all members and clients again.
    pub fn reconnect(&self) {
        self.proxies.iter().flatten().for_each(|proxy| proxy.cut_off(Vec::new()));
    }

    /// Promotes a replica, as an operator would.
    pub async fn fail_over(&self, part: usize) {
        self.replicas[part].type_in::<()>("CLUSTER FAILOVER").await;
        self.is_promoted(part).await;
    }

    /// Exchanges a promoted replica with its former master, and waits until the latter is a replica.
    pub async fn swap_roles(&mut self, part: usize) {
        std::mem::swap(&mut self.masters[part], &mut self.replicas[part]);
        self.is_complete().await;
    }

    /// Waits until a replica is the master.
    pub async fn is_promoted(&self, part: usize) {
        let replica = &self.replicas[part];
        until_within(2 * PROMPT, "the replica is promoted", async || {
            replica.info("replication", "role").await == "master"
        })
        .await;
    }

    /// Adds a master without slots and without a replica.
    pub async fn add_master(&mut self) {
        let timeout: HashMap<String, u64> = self.masters[0].type_in("CONFIG GET cluster-node-timeout").await;
        let new = start_member(Duration::from_millis(timeout["cluster-node-timeout"]), String::new()).await;
        for member in self.members() {
            new.type_in::<()>(&format!(
                "CLUSTER MEET 127.0.0.1 {} {}",
                member.port(),
                member.bus_port().await
            ))
            .await;
        }
        self.masters.push(new);
        self.is_acquainted().await;
        let new = self.masters.last().expect("a master");
        until("the new master is ready", async || {
            new.type_in::<String>("CLUSTER INFO").await.contains("cluster_state:ok")
        })
        .await;
    }

    /// Moves all keys with a hash tag to another master. Also completes an interrupted move.
    pub async fn move_slot(&self, tag: &str, from: &Server, to: &Server) {
        self.open_slot(tag, from, to).await;
        while self.move_keys(tag, from, to, 100).await > 0 {}
        let (slot, target): (_, String) = (from.slot_of(tag).await, to.type_in("CLUSTER MYID").await);
        for member in [to, from] {
            member.type_in::<()>(&format!("CLUSTER SETSLOT {slot} NODE {target}")).await;
        }
    }

    /// Begins a move. From now on, the master replies `ASK` for keys that it does not have.
    pub async fn open_slot(&self, tag: &str, from: &Server, to: &Server) {
        let slot = from.slot_of(tag).await;
        let (source, target): (String, String) =
            (from.type_in("CLUSTER MYID").await, to.type_in("CLUSTER MYID").await);
        to.type_in::<()>(&format!("CLUSTER SETSLOT {slot} IMPORTING {source}")).await;
        from.type_in::<()>(&format!("CLUSTER SETSLOT {slot} MIGRATING {target}")).await;
    }

    /// Moves up to `count` keys of an open slot, and returns their number.
    pub async fn move_keys(&self, tag: &str, from: &Server, to: &Server, count: usize) -> usize {
        let slot = from.slot_of(tag).await;
        let keys: Vec<String> = from.type_in(&format!("CLUSTER GETKEYSINSLOT {slot} {count}")).await;
        if !keys.is_empty() {
            from.type_in::<()>(&format!("MIGRATE 127.0.0.1 {}  0 5000 KEYS {}", to.port(), keys.join(" ")))
                .await;
        }
        keys.len()
    }
}

impl Server {
    pub async fn slot_of(&self, tag: &str) -> u16 {
        self.type_in(&format!("CLUSTER KEYSLOT {tag}")).await
    }

    /// The port for other members of the cluster.
    async fn bus_port(&self) -> u16 {
        let port: HashMap<String, u16> = self.type_in("CONFIG GET cluster-port").await;
        port["cluster-port"]
    }
}
