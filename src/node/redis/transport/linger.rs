//! Closes a socket after the server has read it. A socket with unread replies is reset instead, and the server then drops the commands
//! that it has not executed yet. This blocks the thread, because it is only needed when the runtime has ended.

use std::io::{self, Read};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use socket2::{SockRef, Socket};
use tokio::net::TcpStream;

use super::connection::Stream;

const MAX_SILENCE: Duration = Duration::from_millis(200);
const MAX_LINGER: Duration = Duration::from_secs(1);

/// Discards replies until the server closes its side.
fn drain(mut socket: &Socket) -> io::Result<()> {
    socket.set_nonblocking(false)?;
    socket.set_read_timeout(Some(MAX_SILENCE))?;
    socket.shutdown(Shutdown::Write)?;
    let start = Instant::now();
    while start.elapsed() < MAX_LINGER && socket.read(&mut [0; 4096])? > 0 {}
    Ok(())
}

impl Stream for TcpStream {
    fn linger(&self) {
        let _ = drain(&SockRef::from(self));
    }
}

#[cfg(unix)]
impl Stream for tokio::net::UnixStream {
    fn linger(&self) {
        let _ = drain(&SockRef::from(self));
    }
}

#[cfg(feature = "tls")]
impl Stream for tokio_rustls::client::TlsStream<TcpStream> {
    fn linger(&self) {
        Stream::linger(self.get_ref().0);
    }
}
