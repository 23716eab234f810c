//! The round trips of a job. The recipe for marks states these figures.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::{Cluster, promptly};
use redlock_quorum::{Once, Skipped};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::common::{HOUR, connected};

/// Forwards one connection. Counts how often the client sends after a reply.
async fn count_round_trips(listener: TcpListener, port: u16, count: Arc<AtomicUsize>) -> std::io::Result<()> {
    let (mut client, _) = listener.accept().await?;
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    let (mut commands, mut replies) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    let mut has_replied = true;
    loop {
        tokio::select! {
            biased;
            Ok(length @ 1..) = client.read(&mut commands) => {
                count.fetch_add(std::mem::take(&mut has_replied).into(), Ordering::Relaxed);
                server.write_all(&commands[..length]).await?;
            }
            Ok(length @ 1..) = server.read(&mut replies) => {
                has_replied = true;
                client.write_all(&replies[..length]).await?;
            }
            else => return Ok(()),
        }
    }
}

/// A lock that is held for a moment longer asks the server to track its key, so the best of ten counts.
#[tokio::test]
async fn new_mark_takes_four_round_trips_and_a_known_one_three() {
    let cluster = Cluster::start(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let count = Arc::new(AtomicUsize::new(0));
    tokio::spawn(count_round_trips(listener, cluster.servers[0].port(), count.clone()));
    let redlock = connected(harness::over([address])).await;
    for (expected, round_trips) in [(Once::Ran(()), 4), (Once::Skipped(Skipped::Done), 3)] {
        let mut fewest = usize::MAX;
        for id in 0..10 {
            let mark = redlock.once("seen").slot(id.to_string(), HOUR).at_most_once();
            count.store(0, Ordering::Relaxed);
            assert_eq!(promptly(mark.run(async |_| ())).await.expect("a running server"), expected);
            fewest = fewest.min(count.load(Ordering::Relaxed));
        }
        assert_eq!(fewest, round_trips, "{expected:?}");
    }
}
