//! A proxy that delays all bytes, or makes its server look hung or down.

use std::io::Result;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::timer::Timer;

#[derive(Clone, Copy)]
pub enum Link {
    /// Delays the bytes by this time in each direction.
    Delayed(Duration),
    /// Accepts connections and bytes, and delivers nothing.
    Hung,
    /// Closes all connections, and refuses new ones.
    Down,
}

pub struct Proxy {
    pub address: SocketAddr,
    server: SocketAddr,
    link: watch::Sender<Link>,
    listening: JoinSet<()>,
    /// Keeps other programs from getting the port while the link is down.
    _reservation: TcpSocket,
}

impl Proxy {
    /// The link is down at first.
    pub fn before(server: SocketAddr) -> Result<Self> {
        let reservation = TcpSocket::new_v4()?;
        reservation.set_reuseaddr(true)?;
        reservation.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        Ok(Proxy {
            address: reservation.local_addr()?,
            server,
            link: watch::Sender::new(Link::Down),
            listening: JoinSet::new(),
            _reservation: reservation,
        })
    }

    pub async fn set(&mut self, link: Link) -> Result<()> {
        self.link.send_replace(link);
        if matches!(link, Link::Down) {
            self.listening.shutdown().await;
        } else if self.listening.is_empty() {
            let listener = TcpListener::bind(self.address).await?;
            self.listening.spawn(listen(listener, self.server, self.link.subscribe()));
        }
        Ok(())
    }
}

async fn listen(listener: TcpListener, server: SocketAddr, link: watch::Receiver<Link>) {
    let mut connections = JoinSet::new();
    loop {
        let (client, _) = listener.accept().await.expect("enough descriptors");
        connections.spawn(forward(client, server, link.clone()));
    }
}

async fn forward(mut client: TcpStream, server: SocketAddr, link: watch::Receiver<Link>) -> Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    tokio::try_join!(carry(from_client, to_server, &link), carry(from_server, to_client, &link))?;
    Ok(())
}

/// Reads while it waits, so the delay does not limit how many bytes are on their way.
async fn carry(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, link: &watch::Receiver<Link>) -> Result<()> {
    let (departed, mut arriving) = mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = vec![0; 16_384];
        while let length @ 1.. = from.read(&mut buffer).await? {
            if let Link::Delayed(delay) = *link.borrow() {
                let due = Instant::now() + delay;
                departed.send((due, buffer[..length].to_vec())).expect("the receiver lives longer");
            }
        }
        Ok(())
    };
    let write = async {
        let mut timer = Timer::new()?;
        while let Some((due, bytes)) = arriving.recv().await {
            timer.sleep_until(due).await?;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write)?;
    Ok(())
}
