//! Uses a socket after its runtime has ended. Tokio then refuses all I/O, but the socket is still open.
//!
//! Closes a socket only after the server has read it. A socket with unread replies is reset instead, and the server then drops the
//! commands that it has not executed yet. This blocks the thread.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use socket2::{SockRef, Socket};
use tokio::net::TcpStream;

use super::connection::Stream;

const MAX_SILENCE: Duration = Duration::from_millis(200);
const MAX_LINGER: Duration = Duration::from_secs(1);

/// Writes to any stream socket. Unlike `socket2`, the standard library suppresses `SIGPIPE`, which not all programs ignore.
fn writer(socket: &Socket) -> io::Result<std::net::TcpStream> {
    socket.try_clone().map(Into::into)
}

/// Writes once, and removes the written bytes from `unsent`.
fn write_some(mut writer: impl Write, unsent: &mut &[u8]) -> io::Result<()> {
    match writer.write(unsent)? {
        0 => return Err(io::ErrorKind::WriteZero.into()),
        written => *unsent = &unsent[written..],
    }
    Ok(())
}

fn send(socket: &Socket, unsent: &mut &[u8]) -> io::Result<()> {
    let socket = writer(socket)?;
    while !unsent.is_empty() {
        write_some(&socket, unsent)?;
    }
    Ok(())
}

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
    fn send_directly(&mut self, unsent: &mut &[u8]) -> io::Result<()> {
        send(&SockRef::from(&*self), unsent)
    }

    fn linger(&self) {
        let _ = drain(&SockRef::from(self));
    }
}

#[cfg(unix)]
impl Stream for tokio::net::UnixStream {
    fn send_directly(&mut self, unsent: &mut &[u8]) -> io::Result<()> {
        send(&SockRef::from(&*self), unsent)
    }

    fn linger(&self) {
        let _ = drain(&SockRef::from(self));
    }
}

#[cfg(feature = "tls")]
impl Stream for tokio_rustls::client::TlsStream<TcpStream> {
    fn send_directly(&mut self, unsent: &mut &[u8]) -> io::Result<()> {
        let (socket, session) = self.get_mut();
        let mut socket = writer(&SockRef::from(&*socket))?;
        loop {
            while session.wants_write() {
                if session.write_tls(&mut socket)? == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
            }
            if unsent.is_empty() {
                return Ok(());
            }
            write_some(session.writer(), unsent)?;
        }
    }

    fn linger(&self) {
        Stream::linger(self.get_ref().0);
    }
}
