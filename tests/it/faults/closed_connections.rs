//! Tries on connections that were closed while the process was frozen. A runtime without threads is frozen between its calls.

use std::time::Duration;

use harness::proxy::{Direction, Proxy};
use harness::{Cluster, UnlessHeld, over, promptly, until};
use redlock_quorum::{AcquireError, AnyLock, Once, Tried};
use tokio::runtime::Runtime;

use crate::common::{all_vote, bootstrap_all, connected, new_runtime, proxies_before, tried};

#[test]
fn first_try_after_a_thaw_gets_each_kind_of_lock() {
    let servers = Runtime::new().expect("a runtime");
    let function = new_runtime();
    for nodes in [1, 3] {
        let cluster = servers.block_on(Cluster::start(nodes));
        let redlock = function.block_on(cluster.redlock());
        function.block_on(bootstrap_all(&redlock));
        let locks: [AnyLock; 6] = [
            redlock.mutex("a").into(),
            redlock.fenced_mutex("b").into(),
            redlock.mutex_all(["c", "d"]).into(),
            redlock.semaphore("e", 2).into(),
            redlock.rwlock("f").read().into(),
            redlock.rwlock("g").write().into(),
        ];
        for lock in locks {
            function.block_on(all_vote(&redlock));
            for server in &cluster.servers {
                servers.block_on(server.kill_clients());
            }
            let result = function.block_on(lock.try_run(async |_| ()));
            assert!(matches!(result, Ok(Tried::Ran(()))), "{nodes} nodes, {lock:?}: {result:?}");
        }

        function.block_on(all_vote(&redlock));
        for server in &cluster.servers {
            servers.block_on(server.kill_clients());
        }
        let job = redlock.once("h").slot("1", Duration::MAX).acquire_timeout(Duration::ZERO);
        let result = function.block_on(job.run(async |_| ()));
        assert!(matches!(result, Ok(Once::Ran(()))), "{nodes} nodes: {result:?}");
    }
}

#[tokio::test]
async fn try_whose_reply_is_lost_gets_the_lock_with_a_new_value() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let proxy = Proxy::before(server.port()).await;
    let redlock = connected(over([proxy.address()])).await;
    proxy.swallow([Direction::ToClient]);
    let (guard, first) = tokio::join!(tried(redlock.mutex("a")), async {
        until("the first SET", async || server.value("redlock:a").await.is_some()).await;
        let first = server.value("redlock:a").await;
        proxy.reset();
        proxy.heal();
        first
    });
    let second = server.value("redlock:a").await;
    assert!(guard.is_some() && second.is_some() && second != first, "{first:?}, {second:?}");
}

#[tokio::test]
async fn try_fails_at_once_if_the_reconnect_is_refused() {
    let mut cluster = Cluster::start(1).await;
    let redlock = connected(cluster.builder().connect_timeout(harness::PROMPT * 2)).await;
    cluster.servers[0].kill();
    for _ in 0..2 {
        let result = promptly(redlock.mutex("a").try_acquire()).await.unless_held();
        assert!(matches!(result, Err(AcquireError::NoQuorum(_))), "{result:?}");
    }
}

/// A gateway has dropped two idle connections, and says so at their next use. The third server is down.
#[tokio::test]
async fn try_without_a_spare_node_waits_for_each_reconnect() {
    let mut cluster = Cluster::start(3).await;
    let proxies = proxies_before(&cluster).await;
    let addresses = [proxies[0].address(), proxies[1].address(), cluster.servers[2].address()];
    cluster.servers[2].kill();
    let redlock = connected(over(addresses)).await;
    proxies[0].close_after(Direction::ToServer, 0);
    proxies[1].strand();
    let (guard, ()) = tokio::join!(tried(redlock.mutex("a")), async {
        until("the second attempt", async || cluster.servers[0].value("redlock:a").await.is_some()).await;
        proxies[1].reset();
    });
    assert!(guard.is_some());
}

/// Each reconnect succeeds, and each attempt loses its connection again.
#[tokio::test]
async fn try_whose_connection_keeps_closing_makes_two_attempts() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let proxy = Proxy::before(server.port()).await;
    let redlock = connected(over([proxy.address()]).connect_timeout(harness::PROMPT)).await;
    proxy.delay([Direction::ToClient], Duration::from_millis(500));
    let close_three_times = async {
        for _ in 0..3 {
            until("an attempt", async || server.type_in("DEL redlock:a").await).await;
            proxy.reset();
        }
    };
    tokio::select! {
        // On a busy machine, a reply can overtake the reset, so any result is right.
        _ = promptly(redlock.mutex("a").try_acquire()) => {}
        () = close_three_times => panic!("a third attempt"),
    }
}
