//! Two clients want the same lock, while one of five nodes fails.
//!
//! Runs on in-memory nodes. Set `REDLOCK_NODES` to use your own Redis servers.

use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Redlock, RedlockBuilder};
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = MemoryNodes::new(5);
    let (alice, bob) = (client(&nodes, "alice").await?, client(&nodes, "bob").await?);

    let guard = alice.mutex("invoices/42").ttl(Duration::from_secs(2)).acquire().await?;
    println!("alice has locked {}", guard.key());

    if bob.mutex("invoices/42").try_acquire().await.is_err_and(|error| error.is_held()) {
        println!("bob cannot lock it now. The nodes say: {}", bob.mutex("invoices/42").inspect().await?);
    }

    if std::env::var_os("REDLOCK_NODES").is_none() {
        nodes.stop(2);
        println!("one node is down");
    }
    sleep(Duration::from_secs(3)).await;
    println!("after 3 s, alice still has the lock. It is renewed, and valid for {:.1?}", guard.remaining());
    println!("{:#}", guard.last_report());

    let waiting = tokio::spawn(async move { bob.mutex("invoices/42").acquire().await });
    sleep(Duration::from_millis(100)).await;
    drop(guard);
    println!("alice has released the lock");
    let guard = waiting.await??;
    println!("bob was notified, and has locked {}", guard.key());
    Ok(())
}

async fn client(nodes: &MemoryNodes, name: &str) -> Result<Redlock, Box<dyn std::error::Error>> {
    let builder = if std::env::var_os("REDLOCK_NODES").is_some() {
        RedlockBuilder::from_env()?
    } else {
        nodes.builder()
    };
    Ok(builder.holder(name).connect().await?)
}
