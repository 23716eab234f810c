//! A TCP proxy in front of a server, which simulates network faults: delays, silence, and connections that end. Within one
//! connection, bytes keep their order, and none are lost before the connection ends. Different connections can overtake each
//! other.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

/// The direction of the bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    ToServer,
    ToClient,
}

impl Direction {
    pub const BOTH: [Direction; 2] = [Direction::ToServer, Direction::ToClient];
}

/// Forwards connections to one port. If dropped, all connections end.
pub struct Proxy {
    address: SocketAddr,
    road: Arc<SharedState>,
    listening: JoinHandle<()>,
}

/// The state that all connections share. Arrays have one entry per direction, with the direction to the server first.
struct SharedState {
    /// The port of the server for new connections.
    port: AtomicU16,
    weather: [watch::Sender<NetworkConditions>; 2],
    /// New connections lose all bytes in this direction.
    swallows: [AtomicBool; 2],
    /// The number of bytes until a connection is closed. The connection that carries the last byte is closed.
    ends_after: [Mutex<Option<usize>>; 2],
    /// A string in the last request that the server gets.
    last_request: Mutex<Option<&'static str>>,
    /// The clients that are on the other side of a partition.
    cut_off: watch::Sender<Vec<IpAddr>>,
    connections: Mutex<Vec<Weak<Connection>>>,
    /// How long the TCP handshake of a new connection seems to take.
    handshake: Mutex<Duration>,
    bytes_of_clients: [AtomicUsize; 2],
}

/// The network conditions in one direction.
#[derive(Clone, Copy, Default)]
struct NetworkConditions {
    delay: Duration,
    bytes_per_second: Option<usize>,
    held: bool,
}

struct Connection {
    client: IpAddr,
    /// Whether bytes in this direction are lost. This cannot be undone, because the rest of the stream would make no sense.
    swallows: [AtomicBool; 2],
    stranded: watch::Sender<bool>,
    end: watch::Sender<Option<End>>,
}

#[derive(Clone, Copy)]
enum End {
    Closed,
    Reset,
}

impl Proxy {
    pub async fn before(port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound listener");
        let road = Arc::new(SharedState {
            port: AtomicU16::new(port),
            weather: Default::default(),
            swallows: Default::default(),
            ends_after: Default::default(),
            last_request: Mutex::default(),
            cut_off: watch::Sender::default(),
            connections: Mutex::default(),
            handshake: Mutex::default(),
            bytes_of_clients: Default::default(),
        });
        let listening = tokio::spawn(listen(listener, road.clone()));
        Proxy { address, road, listening }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Forwards new connections to the server on another port.
    pub fn lead_to(&self, port: u16) {
        self.road.port.store(port, Ordering::Release);
    }

    /// Delays all bytes from now on.
    pub fn delay(&self, ways: impl IntoIterator<Item = Direction>, delay: Duration) {
        self.change(ways, |weather| weather.delay = delay);
    }

    /// Delays all bytes from now on. The first bytes of a connection take a round trip longer, in place of the TCP handshake.
    pub fn move_away(&self, round_trip: Duration) {
        self.delay(Direction::BOTH, round_trip / 2);
        *self.road.handshake.lock().expect("not poisoned") = round_trip;
    }

    /// Returns the number of delivered bytes in each direction. Servers that connect from an address of their own do not count.
    pub fn bytes_of_clients(&self) -> [usize; 2] {
        self.road.bytes_of_clients.each_ref().map(|bytes| bytes.load(Ordering::Acquire))
    }

    /// Limits the speed of each connection from now on.
    pub fn throttle(&self, ways: impl IntoIterator<Item = Direction>, bytes_per_second: usize) {
        self.change(ways, |weather| weather.bytes_per_second = Some(bytes_per_second));
    }

    /// Holds all bytes back from now on, without losing any: a partition that will end.
    pub fn hold(&self, ways: impl IntoIterator<Item = Direction>) {
        self.change(ways, |weather| weather.held = true);
    }

    /// Delivers the bytes that were held back, even on connections that the other side has closed since.
    pub fn release(&self, ways: impl IntoIterator<Item = Direction>) {
        self.change(ways, |weather| weather.held = false);
    }

    /// Holds back the bytes from and to clients with these addresses, and delivers those of all others.
    pub fn cut_off(&self, clients: Vec<IpAddr>) {
        self.road.cut_off.send_replace(clients);
    }

    /// Holds back the bytes of existing connections. New connections work, so later commands can overtake earlier ones.
    pub fn strand(&self) {
        self.each(|connection| {
            connection.stranded.send_replace(true);
        });
    }

    /// Delivers the bytes that [`strand`](Self::strand) held back.
    pub fn deliver_stranded(&self) {
        self.each(|connection| {
            connection.stranded.send_replace(false);
        });
    }

    /// Loses all bytes from now on, on existing and new connections. Neither side gets an error.
    pub fn swallow(&self, ways: impl IntoIterator<Item = Direction>) {
        for way in ways {
            self.road.swallows[way as usize].store(true, Ordering::Release);
            self.each(|connection| connection.swallows[way as usize].store(true, Ordering::Release));
        }
    }

    /// Loses all bytes on existing connections, which stay open. New connections work.
    pub fn lose_bytes_of_open_connections(&self) {
        self.each(|connection| {
            connection.swallows.iter().for_each(|way| way.store(true, Ordering::Release));
        });
    }

    /// Resets all existing connections.
    pub fn reset(&self) {
        self.each(|connection| {
            connection.end.send_replace(Some(End::Reset));
        });
    }

    /// Closes a connection after this number of bytes. The bytes of all connections are counted together.
    pub fn close_after(&self, way: Direction, bytes: usize) {
        *self.road.ends_after[way as usize].lock().expect("not poisoned") = Some(bytes);
    }

    /// Delivers the next request that contains `text`, but not its reply. Closes that connection, and each new one until
    /// [`lead_to`](Self::lead_to).
    pub fn fail_after_request(&self, text: &'static str) {
        *self.road.last_request.lock().expect("not poisoned") = Some(text);
    }

    /// Ends all faults, except on connections that have lost bytes, or that are [stranded](Self::strand).
    pub fn heal(&self) {
        self.change(Direction::BOTH, |weather| *weather = NetworkConditions::default());
        self.road.swallows.iter().for_each(|way| way.store(false, Ordering::Release));
        self.road.ends_after.iter().for_each(|way| *way.lock().expect("not poisoned") = None);
    }

    fn change(&self, ways: impl IntoIterator<Item = Direction>, change: impl Fn(&mut NetworkConditions)) {
        ways.into_iter().for_each(|way| self.road.weather[way as usize].send_modify(&change));
    }

    fn each(&self, act: impl Fn(&Connection)) {
        let connections = self.road.connections.lock().expect("not poisoned");
        connections.iter().filter_map(Weak::upgrade).for_each(|connection| act(&connection));
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

impl SharedState {
    fn opened(&self, client: IpAddr) -> Arc<Connection> {
        let swallows = self.swallows.each_ref().map(|way| AtomicBool::new(way.load(Ordering::Acquire)));
        let connection = Arc::new(Connection {
            client,
            swallows,
            stranded: watch::Sender::default(),
            end: watch::Sender::default(),
        });
        let mut connections = self.connections.lock().expect("not poisoned");
        connections.retain(|connection| connection.strong_count() > 0);
        connections.push(Arc::downgrade(&connection));
        connection
    }

    /// Returns `true` once, for the request of [`Proxy::fail_after_request`].
    fn is_last_request(&self, bytes: &[u8]) -> bool {
        let mut text = self.last_request.lock().expect("not poisoned");
        text.take_if(|text| String::from_utf8_lossy(bytes).contains(*text)).is_some()
    }

    /// Returns how many of these bytes are delivered, and whether the connection then ends.
    fn pass(&self, way: Direction, bytes: usize) -> (usize, bool) {
        let mut left = self.ends_after[way as usize].lock().expect("not poisoned");
        match *left {
            Some(last) if last <= bytes => {
                *left = None;
                (last, true)
            }
            Some(more) => {
                *left = Some(more - bytes);
                (bytes, false)
            }
            None => (bytes, false),
        }
    }
}

async fn listen(listener: TcpListener, road: Arc<SharedState>) {
    let mut forwarding = JoinSet::new();
    loop {
        let (client, address) = listener.accept().await.expect("the proxy accepts a connection");
        while forwarding.try_join_next().is_some() {}
        forwarding.spawn(forward(client, road.clone(), road.opened(address.ip())));
    }
}

async fn forward(mut client: TcpStream, road: Arc<SharedState>, connection: Arc<Connection>) {
    let handshake = *road.handshake.lock().expect("not poisoned");
    if !handshake.is_zero() {
        sleep(handshake).await;
    }
    let port = road.port.load(Ordering::Acquire);
    let Ok(mut server) = TcpStream::connect(("127.0.0.1", port)).await else { return };
    // Otherwise, a reply above the size of the buffer would wait 40 ms for an acknowledgment.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let mut end = connection.end.subscribe();
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let both = async {
        tokio::join!(
            carry(Direction::ToServer, from_client, to_server, &road, &connection),
            carry(Direction::ToClient, from_server, to_client, &road, &connection),
        );
    };
    let ended = tokio::select! {
        () = both => return,
        ended = end.wait_for(Option::is_some) => ended.is_ok_and(|end| matches!(*end, Some(End::Reset))),
    };
    if ended {
        // A socket that is closed with a linger time of zero sends a reset.
        let _ = client.set_zero_linger();
        let _ = server.set_zero_linger();
    }
}

/// Reads bytes as soon as they arrive, and delivers them in order under the current network conditions.
async fn carry(
    way: Direction,
    mut from: impl AsyncRead + Unpin,
    to: impl AsyncWrite + Unpin,
    road: &SharedState,
    connection: &Connection,
) {
    let (sets_out, on_its_way) = mpsc::unbounded_channel();
    let take_in = async move {
        let mut buffer = [0; 4096];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if sets_out.send((Instant::now(), buffer[..length].to_vec())).is_err() {
                return;
            }
        }
    };
    tokio::join!(take_in, arrive(way, on_its_way, to, road, connection));
}

async fn arrive(
    way: Direction,
    mut on_its_way: mpsc::UnboundedReceiver<(Instant, Vec<u8>)>,
    mut to: impl AsyncWrite + Unpin,
    road: &SharedState,
    connection: &Connection,
) {
    let mut weather = road.weather[way as usize].subscribe();
    let (mut stranded, mut cut_off) = (connection.stranded.subscribe(), road.cut_off.subscribe());
    let mut waits = async |weather: &mut watch::Receiver<NetworkConditions>| {
        let _ = stranded.wait_for(|stranded| !stranded).await;
        let _ = weather.wait_for(|weather| !weather.held).await;
        let _ = cut_off.wait_for(|clients| !clients.contains(&connection.client)).await;
    };
    while let Some((set_out, bytes)) = on_its_way.recv().await {
        let delay = weather.borrow().delay;
        sleep_until(set_out + delay).await;
        waits(&mut weather).await;
        if connection.swallows[way as usize].load(Ordering::Acquire) {
            continue;
        }
        let (passing, mut ends) = road.pass(way, bytes.len());
        if way == Direction::ToServer && road.is_last_request(&bytes) {
            connection.swallows[Direction::ToClient as usize].store(true, Ordering::Release);
            road.port.store(0, Ordering::Release);
            ends = true;
        }
        if connection.client == Ipv4Addr::LOCALHOST {
            road.bytes_of_clients[way as usize].fetch_add(passing, Ordering::AcqRel);
        }
        let rate = weather.borrow().bytes_per_second;
        if write(&mut to, &bytes[..passing], rate).await.is_err() {
            return;
        }
        if ends {
            connection.end.send_replace(Some(End::Closed));
        }
    }
    waits(&mut weather).await;
    let _ = to.shutdown().await;
}

/// Writes in small pieces, if the rate is limited.
async fn write(
    to: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    bytes_per_second: Option<usize>,
) -> std::io::Result<()> {
    const PIECES_PER_SECOND: usize = 100;
    let Some(rate) = bytes_per_second else { return to.write_all(bytes).await };
    for piece in bytes.chunks((rate / PIECES_PER_SECOND).max(1)) {
        sleep(
            Duration::from_secs(1) * u32::try_from(piece.len()).expect("small")
                / u32::try_from(rate).expect("slow"),
        )
        .await;
        to.write_all(piece).await?;
    }
    Ok(())
}
