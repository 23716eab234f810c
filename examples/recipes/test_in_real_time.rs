// Partitions a leader that uses real sockets: see docs/testing.md#real-time

use std::{io, net::SocketAddr, time::Duration};
use redlock_quorum::testing::{MemoryNodes, Partition};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

async fn work(replica: u8, store: SocketAddr) -> io::Result<()> {
    loop {
        TcpStream::connect(store).await?.write_u8(replica).await?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn partitioned_leader_stops() -> io::Result<()> {
    let nodes = MemoryNodes::like_production(3, 42);
    let store = TcpListener::bind("127.0.0.1:0").await?;
    let address = store.local_addr()?;
    let start = |replica| {
        let redlock = nodes.builder().max_ttl(Duration::from_secs(2)).connect_lazy().unwrap();
        tokio::spawn(redlock.election("writer").run(move |_leader| work(replica, address)));
        redlock
    };
    let next_writer = async || loop {
        // A leader that is stopped between its connect and its write leaves an empty connection.
        if let Ok(replica) = store.accept().await?.0.read_u8().await {
            return io::Result::Ok(replica);
        }
    };
    let scenario = async {
        let first = start(1);
        next_writer().await?;
        start(2);
        nodes.partition(&first, 0..3, Partition::CommandsLost);
        while next_writer().await? == 1 {}
        for _ in 0..20 {
            assert_eq!(next_writer().await?, 2, "two leaders");
        }
        Ok(())
    };
    tokio::time::timeout(Duration::from_secs(30), scenario).await?
}
