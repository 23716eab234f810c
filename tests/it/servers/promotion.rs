//! A server that may have been promoted. It cannot tell when, so the first client that connects starts the wait. Later clients wait only
//! for the rest of it.

use futures::future::join;
use harness::{Cluster, SHORT_TTL, Server, UnlessHeld, over, promptly, until};
use redlock_quorum::{AcquireError, NodeConfig, RestartProtection};

/// Whether a new client can get locks from the server at once.
async fn votes_at_once(node: impl Into<NodeConfig>) -> bool {
    let builder =
        over([node]).restart_protection(RestartProtection::Strict).ttl(SHORT_TTL).max_ttl(SHORT_TTL);
    let redlock = builder.connect_lazy().expect("valid settings");
    match promptly(redlock.mutex("job").try_acquire()).await.unless_held() {
        Ok(guard) => {
            promptly(guard.expect("free").release()).await.expect("the lock was held");
            true
        }
        Err(AcquireError::NotReady { .. }) => false,
        Err(error) => panic!("{error:#}"),
    }
}

async fn first_client_waits(server: &Server) {
    assert_ne!(server.info("replication", "second_repl_offset").await, "-1");
    assert!(!votes_at_once(server.address()).await, "the server may lack a lock that is still held");
}

/// Only the first clients wait. This is important for jobs that connect each time they run.
async fn later_client_votes_at_once(server: &Server) {
    // As if the first one had connected a minute ago.
    server.type_in::<()>("HINCRBY redlock#node master_since -60000").await;
    assert!(votes_at_once(server.address()).await);
}

/// Guarantee: Restart protection
#[tokio::test]
async fn only_the_first_clients_wait_for_a_promoted_server() {
    let (cluster, replica) = join(Cluster::start(1), Server::start()).await;
    let master = &cluster.servers[0];
    for (server, other) in [(&replica, master), (master, &replica), (&replica, master)] {
        server.follow(other).await;
        server.type_in::<()>("REPLICAOF NO ONE").await;
        first_client_waits(server).await;
        later_client_votes_at_once(server).await;
    }
}

/// Guarantee: Restart protection
#[tokio::test]
async fn lengthy_only_the_first_clients_wait_for_a_restarted_master_with_replicas() {
    let (mut master, replica) = join(Server::start(), Server::start()).await;
    replica.follow(&master).await;
    for _ in 0..2 {
        // The copy for the replica.
        let is_saving = async || master.info("persistence", "rdb_bgsave_in_progress").await != "0";
        until("a server that can save its data", async || !is_saving().await).await;
        master.type_in::<()>("SAVE").await;
        master.restart_with_its_data(&[]).await;
        first_client_waits(&master).await;
        // Its uptime counts, too.
        until("new clients can vote at once", async || votes_at_once(master.address()).await).await;
    }
}

#[tokio::test]
async fn each_client_without_permission_for_the_marker_waits_for_a_promoted_server() {
    let (master, replica) = join(Server::start(), Server::start()).await;
    replica.follow(&master).await;
    replica.type_in::<()>("REPLICAOF NO ONE").await;
    replica.type_in::<()>("ACL SETUSER locks resetkeys ~redlock:* ~redlock#held").await;
    let without_permission = || NodeConfig::new(replica.address()).username("locks").password("secret");
    assert!(!votes_at_once(without_permission()).await);
    first_client_waits(&replica).await;
    later_client_votes_at_once(&replica).await;
    assert!(!votes_at_once(without_permission()).await);
}
