//! Real Sentinels, which watch a master and replace it by its replica.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::future::join_all;
use redis::{FromRedisValue, RedisResult};

use super::age::UPTIME;
use super::clock::Clock;
use super::process::{Directory, Process, free_port, program};
use super::proxy::Proxy;
use super::{POLL, PROMPT, Server, ask_at, is_redis_6, typed, until, until_within};

/// The name of the master.
pub const MASTER: &str = "mymaster";

/// A master, its replica, and their Sentinels. Each Sentinel needs the password `guard`.
pub struct Watched {
    pub master: Server,
    pub replica: Server,
    pub sentinels: Vec<Sentinel>,
}

/// One Sentinel.
pub struct Sentinel {
    port: u16,
    pub process: Process,
    directory: Directory,
}

impl Watched {
    /// Starts everything, and waits until the Sentinels can replace the master. They replace it after `down_after` without an
    /// answer.
    pub async fn start(sentinels: usize, down_after: Duration) -> Self {
        let (master, replica) = tokio::join!(Server::start(), Server::start());
        replica.follow(&master).await;
        let start = |_| Sentinel::start(&master, sentinels / 2 + 1, down_after, |_, _| Vec::new());
        let watched = Watched { sentinels: join_all((0..sentinels).map(start)).await, master, replica };
        watched.is_known().await;
        watched
    }

    /// Waits until each Sentinel knows the others and the replica. A Sentinel reads the replicas every 10 s, and on a busy machine
    /// it loses its connections, which it replaces only every 15 s.
    pub async fn is_known(&self) {
        for sentinel in &self.sentinels {
            until_within(PROMPT * 3, "the Sentinel knows the others and the replica", async || {
                let known =
                    async |line: &str| sentinel.type_in::<Vec<redis::Value>>(line).await.map(|all| all.len());
                known("SENTINEL SENTINELS mymaster")
                    .await
                    .is_ok_and(|others| others + 1 == self.sentinels.len())
                    && known("SENTINEL REPLICAS mymaster").await.is_ok_and(|replicas| replicas == 1)
            })
            .await;
        }
    }

    /// The address of the node, with the login of the user from docs/servers.md.
    pub fn address(&self) -> String {
        address(&self.sentinels)
    }

    /// Promotes the replica, as an operator would. The former master still accepts commands for about ten seconds.
    pub async fn fail_over(&self) {
        self.sentinels[0].fail_over().await;
        self.is_promoted().await;
    }

    /// Waits until the first Sentinel names the replica as the master.
    pub async fn is_promoted(&self) {
        until("the replica is promoted", async || {
            self.sentinels[0].master_port().await == Some(self.replica.port())
        })
        .await;
    }
}

/// The address of a node with some of its Sentinels.
pub fn address<'a>(sentinels: impl IntoIterator<Item = &'a Sentinel>) -> String {
    let hosts: Vec<_> = sentinels.into_iter().map(Sentinel::address).collect();
    format!("redis+sentinel://locks:secret@{}/{MASTER}?sentinel_password=guard", hosts.join(","))
}

/// A master, its replica and three Sentinels on a network that a test can cut in two. As by default, the Sentinels
/// replace a master after 30 s without an answer.
///
/// Each process has its own loopback address for outgoing connections, and announces the address of its proxy. Clients all have
/// the same address. So they must use the [`address`] of Sentinels on their own side.
pub struct DividedNetwork {
    pub watched: Watched,
    /// In front of the master, the replica, and each Sentinel.
    pub proxies: Vec<Proxy>,
}

const CLIENTS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The address from which a process connects to others. `process` is the index of its proxy.
fn origin(process: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(127, 0, 0, 10 + u8::try_from(process).expect("few processes")))
}

impl DividedNetwork {
    pub async fn start() -> Self {
        let master = Server::start().await;
        let replica = Server::start_with(&["--bind-source-addr", &origin(1).to_string()]).await;
        let mut proxies = vec![Proxy::before(master.port()).await, Proxy::before(replica.port()).await];
        let port = proxies[1].port();
        replica
            .type_in::<()>(&format!("CONFIG SET replica-announce-ip 127.0.0.1 replica-announce-port {port}"))
            .await;
        replica.follow_at(&master, proxies[0].port()).await;
        let mut sentinels = Vec::new();
        for process in 2..5 {
            let proxy = Proxy::before(0).await;
            let settings = [
                format!("sentinel monitor {MASTER} 127.0.0.1 {} 2", proxies[0].port()),
                // By default, the Sentinels repeat an election without a winner only after six minutes.
                format!("sentinel failover-timeout {MASTER} 15000"),
                format!("bind-source-addr {}", origin(process)),
                "sentinel announce-ip 127.0.0.1".to_owned(),
                format!("sentinel announce-port {}", proxy.port()),
            ];
            let sentinel = Sentinel::start_with(&settings, |_, _| Vec::new()).await;
            proxy.lead_to(sentinel.port());
            proxies.push(proxy);
            sentinels.push(sentinel);
        }
        let watched = Watched { master, replica, sentinels };
        watched.is_known().await;
        DividedNetwork { watched, proxies }
    }

    /// Separates the master and some Sentinels from the replica and other Sentinels. The remaining Sentinels reach both sides.
    pub fn cut(&self, with_master: &[usize], with_replica: &[usize]) {
        let side = |server: usize, sentinels: &[usize]| -> Vec<usize> {
            std::iter::once(server).chain(sentinels.iter().map(|sentinel| sentinel + 2)).collect()
        };
        let (one, other) = (side(0, with_master), side(1, with_replica));
        for (process, proxy) in self.proxies.iter().enumerate() {
            let beyond = match (one.contains(&process), other.contains(&process)) {
                (true, _) => &other[..],
                (_, true) => &one[..],
                _ => &[],
            };
            let clients = (process >= 2 && !beyond.is_empty()).then_some(CLIENTS);
            proxy.cut_off(beyond.iter().map(|process| origin(*process)).chain(clients).collect());
        }
    }

    /// Promotes the replica at one Sentinel, as an operator would.
    pub async fn fail_over_at(&self, sentinel: usize) {
        self.watched.sentinels[sentinel].fail_over().await;
        self.is_promoted_at(sentinel, PROMPT).await;
    }

    /// Waits until a Sentinel names the replica as the master.
    pub async fn is_promoted_at(&self, sentinel: usize, bound: Duration) {
        let (sentinel, replica) = (&self.watched.sentinels[sentinel], self.proxies[1].port());
        until_within(bound, "the replica is promoted", async || {
            sentinel.master_port().await == Some(replica)
        })
        .await;
    }
}

impl Sentinel {
    /// Starts an [aged](crate::age) Sentinel with more arguments, which can contain its port and files in its directory.
    pub async fn start(
        master: &Server,
        quorum: usize,
        down_after: Duration,
        more: impl Fn(&Path, u16) -> Vec<String>,
    ) -> Self {
        let settings = [
            format!("sentinel monitor {MASTER} {} {} {quorum}", master.host, master.port()),
            format!("sentinel down-after-milliseconds {MASTER} {}", down_after.as_millis()),
        ];
        Sentinel::start_with(&settings, more).await
    }

    /// Like `start`, with these lines in its configuration file.
    pub async fn start_with(settings: &[String], more: impl Fn(&Path, u16) -> Vec<String>) -> Self {
        // Another process may take the port first.
        for _ in 0..20 {
            let clock = Clock::behind(UPTIME);
            let mut sentinel = Sentinel::spawn(settings, &more, clock.as_ref());
            while !sentinel.process.has_ended() {
                // It opens its port first. So an answer on the socket proves that no other process has the port.
                if sentinel.type_in::<()>("PING").await.is_ok() {
                    if let Some(clock) = &clock {
                        sentinel.move_to_the_present(clock).await;
                    }
                    return sentinel;
                }
                tokio::time::sleep(POLL).await;
            }
        }
        panic!("no Sentinel starts with these arguments")
    }

    /// Clients wait for `max_ttl` if a Sentinel has only just begun to name an old master.
    ///
    /// After a jump of its clock, a Sentinel does not act for 30 s. That keeps it from taking its last ping for unanswered, but
    /// a moment is enough. Redis 6.2 cannot shorten this time.
    async fn move_to_the_present(&self, clock: &Clock) {
        let is_tilted = async || {
            self.type_in::<String>("INFO sentinel").await.expect("a Sentinel").contains("sentinel_tilt:1")
        };
        let set_tilt_period = async |millis: u32| {
            let result = self.type_in::<()>(&format!("SENTINEL DEBUG TILT-PERIOD {millis}")).await;
            assert!(result.is_ok() || is_redis_6(), "{result:?}");
        };
        clock.advance(UPTIME);
        until("the Sentinel notices the jump", is_tilted).await;
        set_tilt_period(500).await;
        until_within(PROMPT * 2, "the Sentinel acts again", async || !is_tilted().await).await;
        set_tilt_period(30_000).await;
    }

    fn spawn(settings: &[String], more: &impl Fn(&Path, u16) -> Vec<String>, clock: Option<&Clock>) -> Self {
        let (directory, port) = (Directory::new(), free_port());
        let own = format!("port {port}\nbind 127.0.0.1\nunixsocket socket\nrequirepass guard\n");
        let file = directory.path().join("sentinel.conf");
        std::fs::write(&file, own + &settings.join("\n")).expect("a writable directory");
        let more = more(directory.path(), port);
        let mut command = Command::new(program(&more));
        command.arg(file).arg("--sentinel").args(more).current_dir(directory.path());
        command.envs(clock.map(Clock::surroundings).unwrap_or_default().variables);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Sentinel { port, process: Process::run(&mut command), directory }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Begins to promote the replica, as an operator would.
    pub async fn fail_over(&self) {
        // The Sentinel refuses this until it has checked the replica.
        until("the failover begins", async || self.type_in::<()>("SENTINEL FAILOVER mymaster").await.is_ok())
            .await;
    }

    /// The port of the master that this Sentinel names.
    pub async fn master_port(&self) -> Option<u16> {
        let master = self.type_in::<(String, u16)>("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").await;
        master.ok().map(|(_, port)| port)
    }

    /// Runs a command as an operator would type it.
    pub async fn type_in<T: FromRedisValue>(&self, line: &str) -> RedisResult<T> {
        let socket = self.directory.path().join("socket");
        ask_at(&format!("redis+unix://{}?pass=guard", socket.display()), &typed(line)).await
    }
}
