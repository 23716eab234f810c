//! A proxy ends a login when its token expires, and replies `NOAUTH` on the open connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::{SHORT_TTL, Server, UnlessHeld, over, promptly, renewed};
use redlock_quorum::{NodeConfig, Redlock};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::common::{acquired, all_executed, connected, released};

/// A client behind such a proxy.
struct Proxied {
    redlock: Redlock,
    logins: Arc<AtomicUsize>,
    expiry: watch::Sender<()>,
    server: Server,
}

impl Proxied {
    async fn start() -> Self {
        let server = Server::start_with(&["--requirepass", "token"]).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound listener").to_string();
        let expiry = watch::Sender::new(());
        let (upstream, expiries) = (server.address(), expiry.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, upstream.clone(), expiries.subscribe()));
            }
        });
        let logins = Arc::new(AtomicUsize::new(0));
        let counter = logins.clone();
        let node = NodeConfig::new(address).credentials(move || {
            counter.fetch_add(1, Ordering::SeqCst);
            async { Ok::<_, String>(("default".to_owned(), "token".to_owned())) }
        });
        Proxied { redlock: connected(over([node])).await, logins, expiry, server }
    }

    /// Returns when each open connection is logged out.
    async fn expire_logins(&self) {
        all_executed(&self.redlock).await;
        self.expiry.send_replace(());
        promptly(self.expiry.closed()).await;
    }
}

async fn forward(
    mut client: TcpStream,
    server: String,
    mut expiry: watch::Receiver<()>,
) -> std::io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    tokio::select! {
        copied = copy_bidirectional(&mut client, &mut server) => return copied.map(drop),
        _ = expiry.changed() => drop(expiry),
    }
    // Each command is an array, so it begins with such a line.
    let mut client = BufReader::new(client);
    let mut line = Vec::new();
    while client.read_until(b'\n', &mut line).await? > 0 {
        if line.starts_with(b"*") {
            client.write_all(b"-NOAUTH Authentication required.\r\n").await?;
        }
        line.clear();
    }
    Ok(())
}

#[tokio::test]
async fn holder_logs_in_again_and_keeps_its_locks() {
    let proxied = Proxied::start().await;
    let guard = acquired(proxied.redlock.mutex("export").ttl(SHORT_TTL)).await;
    let leadership = promptly(proxied.redlock.election("scheduler").campaign()).await.expect("elected");
    for _ in 0..2 {
        let logins = proxied.logins.load(Ordering::SeqCst);
        proxied.expire_logins().await;
        renewed(&guard).await;
        assert!(proxied.logins.load(Ordering::SeqCst) > logins);
    }
    assert!(!leadership.is_lost());
    released(guard).await.expect("the lock was held");
}

#[tokio::test]
async fn first_try_after_the_expiry_succeeds() {
    let proxied = Proxied::start().await;
    proxied.expire_logins().await;
    let tried = promptly(proxied.redlock.mutex("export").try_acquire()).await.unless_held();
    assert!(tried.expect("a second attempt").is_some());
}

#[tokio::test]
async fn refused_release_is_repeated_after_the_login() {
    let proxied = Proxied::start().await;
    let guard = acquired(proxied.redlock.mutex("export")).await;
    proxied.expire_logins().await;
    drop(guard);
    harness::until("the release", async || proxied.server.value("redlock:export").await.is_none()).await;
}
