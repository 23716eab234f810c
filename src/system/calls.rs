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
    start_thread("redlock-connect", move || {
        let _ = sender.send(call());
        drop(permit);
    })?;
    result.await.map_err(io::Error::other)?
}

/// Starts a thread for blocking calls.
///
/// With the feature `cli`, it gets no signal that asks for a stop. When the command asks whether it has got
/// one, a handler on another thread may not have run yet. It would then take a stopped step for a daemon, or
/// record a stopped job.
pub(crate) fn start_thread(name: &str, calls: impl FnOnce() + Send + 'static) -> io::Result<()> {
    #[cfg(all(unix, feature = "cli"))]
    let _unblock = {
        use nix::sys::signal::{SigSet, SigmaskHow, Signal};

        // A thread inherits the mask. If it set its own, a signal could come first.
        let stops = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT]);
        let before = stops.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        super::sync::OnDrop::new(move || _ = before.thread_set_mask())
    };
    std::thread::Builder::new().name(name.to_owned()).spawn(calls).map(drop)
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
    read_all(&File::open(path)?, limit)
}

/// Like [`read_file`], for a caller that has no timeout. Fails for a named pipe without a writer, for which
/// `open` would wait forever.
#[cfg(feature = "tls-no-provider")]
pub(crate) fn read_settings_file(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    #[cfg(unix)]
    if std::os::unix::fs::FileTypeExt::is_fifo(&path.metadata()?.file_type()) {
        return read_pipe(path, limit);
    }
    read_file(path, limit)
}

#[cfg(all(unix, feature = "tls-no-provider"))]
fn read_pipe(path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    use std::time::{Duration, Instant};

    use rustix::fs::{Mode, OFlags, fcntl_setfl, open};

    /// A script may start the writer and this process together.
    const MAX_WAIT: Duration = Duration::from_secs(2);
    let pipe = File::from(open(path, OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?);
    // A read now waits for a slow writer, but returns nothing while there is no writer.
    fcntl_setfl(&pipe, OFlags::empty())?;
    let start = Instant::now();
    loop {
        let bytes = read_all(&pipe, limit)?;
        if !bytes.is_empty() {
            return Ok(bytes);
        }
        if start.elapsed() > MAX_WAIT {
            return Err(io::Error::other(format!(
                "it is a pipe, and nothing has written to it for {MAX_WAIT:?}"
            )));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn read_all(file: &File, limit: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.take(limit as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > limit {
        return Err(io::Error::other(format!("it is too large, and must be at most {limit} bytes")));
    }
    Ok(bytes)
}

/// Decodes the contents of a file.
pub(crate) fn as_text(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes).map_err(|_| io::Error::other("save it as UTF-8"))
}
