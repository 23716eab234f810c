//! Blocking calls to the operating system: reading files, and resolving host names.
//!
//! They do not use the blocking pool of tokio, as `spawn_blocking` and `TcpStream::connect` with a host name
//! do. The application can fill that pool for minutes, and a client that cannot reconnect loses its locks.

use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::Path;

use tokio::sync::{Semaphore, oneshot};

/// A call cannot be cancelled, so each attempt to connect leaves a thread behind while a file system or a
/// resolver hangs. The limit is that of tokio's pool.
static THREADS: Semaphore = Semaphore::const_new(512);

/// Runs a blocking call on a new thread.
pub(crate) async fn on_thread<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let permit = THREADS.acquire().await.map_err(io::Error::other)?;
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().name("redlock-connect".to_owned()).spawn(move || {
        let _ = sender.send(call());
        drop(permit);
    })?;
    result.await.map_err(io::Error::other)?
}

pub(crate) async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let address = (host.to_owned(), port);
    on_thread(move || address.to_socket_addrs().map(Iterator::collect)).await
}

/// Reads a file of at most `limit` bytes. Also ends for a device or a pipe, whose size is unknown.
pub(crate) fn read_file(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(io::Error::other(format!("it is too large, and must be at most {limit} bytes")));
    }
    Ok(bytes)
}
