//! The servers, and the network between them and the clients.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use harness::blocking::Servers;
use harness::promptly;
use redlock_quorum::Redlock;

use crate::Result;
use crate::disk::Persistence;
use crate::figures::median;
use crate::monitor::Monitor;
use crate::proxy::{Link, Proxy};

pub const MAX_SERVERS: usize = 5;
pub const POLL: Duration = Duration::from_millis(250);
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(40);
const PING_FOR: Duration = Duration::from_millis(100);

/// One step is not enough, because the overhead depends on the delay.
const CALIBRATION_STEPS: usize = 4;

/// The state of the last server. All others are healthy.
#[derive(Clone, Copy, PartialEq)]
pub enum Health {
    Healthy,
    Distant,
    Hung,
    Down,
}

impl Health {
    pub const ALL: [Health; 4] = [Health::Healthy, Health::Distant, Health::Hung, Health::Down];
}

#[derive(Clone, Copy)]
pub struct Layout {
    /// `None` is loopback, without proxies.
    pub round_trip: Option<Duration>,
    pub servers: usize,
    pub health: Health,
}

impl Layout {
    pub fn loopback(servers: usize) -> Self {
        Layout { round_trip: None, servers, health: Health::Healthy }
    }

    /// The first cells of a row.
    pub fn cells(self) -> String {
        let Some(round_trip) = self.round_trip else { return self.servers.to_string() };
        let trouble = match self.health {
            Health::Healthy => "",
            Health::Distant => ", one distant",
            Health::Hung => ", one hung",
            Health::Down => ", one down",
        };
        format!("{} ms | {}{trouble}", round_trip.as_secs_f64() * 1e3, self.servers)
    }
}

pub struct Network {
    servers: Servers,
    proxies: Vec<Proxy>,
    /// What a proxy and its server add to a round trip, beyond the delays.
    overhead: Duration,
}

impl Network {
    pub fn start(servers: usize, persistence: Persistence) -> Result<Self> {
        let servers = Servers::start_new(servers, &persistence.server_arguments());
        let mut proxies = Vec::new();
        for address in &servers.addresses {
            proxies.push(Proxy::before(address.parse()?)?);
        }
        Ok(Network { servers, proxies, overhead: Duration::ZERO })
    }

    /// Shortens the delays, so that the median `PING` to one server takes the round trip of the layout.
    pub async fn calibrate(&mut self, layout: Layout) -> Result<()> {
        let Some(round_trip) = layout.round_trip else { return Ok(()) };
        self.overhead = Duration::ZERO;
        for _ in 0..CALIBRATION_STEPS {
            let seconds = median(self.ping(Layout { servers: 1, ..layout }).await?);
            self.overhead = (self.overhead + Duration::from_secs_f64(seconds)).saturating_sub(round_trip);
        }
        Ok(())
    }

    /// Makes all servers healthy, and returns the addresses for a client.
    pub async fn heal(&mut self, layout: Layout) -> Result<Vec<String>> {
        let Some(round_trip) = layout.round_trip else {
            return Ok(self.servers.addresses[..layout.servers].to_vec());
        };
        let mut addresses = Vec::new();
        for proxy in &mut self.proxies[..layout.servers] {
            proxy.set(Link::Delayed(round_trip.saturating_sub(self.overhead) / 2)).await?;
            addresses.push(proxy.address.to_string());
        }
        Ok(addresses)
    }

    pub async fn begin_trouble(&mut self, layout: Layout) -> Result<()> {
        let link = match layout.health {
            Health::Healthy => return Ok(()),
            Health::Distant => Link::Delayed(DISTANT_ROUND_TRIP / 2),
            Health::Hung => Link::Hung,
            Health::Down => Link::Down,
        };
        Ok(self.proxies[layout.servers - 1].set(link).await?)
    }

    /// Measures round trips to a healthy quorum, in seconds.
    pub async fn ping(&mut self, layout: Layout) -> Result<Vec<f64>> {
        let mut quorum = self.heal(layout).await?;
        quorum.truncate(layout.servers / 2 + 1);
        Ok(tokio::task::spawn_blocking(move || ping(&quorum)).await??)
    }

    /// Monitors the servers that the commands of the clients reach.
    pub fn monitor(&self, layout: Layout) -> Result<Vec<Monitor>> {
        let reached = layout.servers - usize::from(matches!(layout.health, Health::Hung | Health::Down));
        self.servers.addresses[..reached].iter().map(|address| Monitor::start(address)).collect()
    }
}

/// Waits until restart protection lets all servers vote. A quorum is not enough, because a turn can take a server away.
pub async fn until_all_can_vote(networks: &[Network]) -> Result<()> {
    promptly(async {
        loop {
            let mut all_can_vote = true;
            // Asks each network in each pass, because its first client writes the witness, which must age, too.
            for Network { servers, .. } in networks {
                // A new client, as in a turn: it knows the uptime only in whole seconds, so it waits longer than an old one.
                let redlock = Redlock::builder().nodes(servers.addresses.clone()).connect_lazy()?;
                all_can_vote &= redlock.diagnose().await.voting() == servers.addresses.len();
            }
            if all_can_vote {
                return Ok(());
            }
            tokio::time::sleep(POLL).await;
        }
    })
    .await
}

fn ping(addresses: &[String]) -> io::Result<Vec<f64>> {
    let mut streams = addresses.iter().map(TcpStream::connect).collect::<io::Result<Vec<_>>>()?;
    let mut seconds = Vec::new();
    let end = Instant::now() + PING_FOR;
    while Instant::now() < end {
        let sent = Instant::now();
        for stream in &mut streams {
            stream.write_all(b"PING\r\n")?;
        }
        for stream in &mut streams {
            stream.read_exact(&mut [0; "+PONG\r\n".len()])?;
        }
        seconds.push(sent.elapsed().as_secs_f64());
    }
    Ok(seconds)
}
