//! How long drops and `shutdown` wait for servers that hang, or hold back writes.

use std::time::Instant;

use harness::Cluster;
use harness::proxy::{Direction, Proxy};
use redlock_quorum::{AnyLock, Redlock};
use tokio::runtime::Runtime;

use crate::common::{acquired, all_vote, ms, new_runtime, secs};

#[test]
fn blocking_drops_wait_once_for_each_hang_of_a_quorum() {
    let servers = Runtime::new().expect("a runtime");
    let mut cluster = servers.block_on(Cluster::start(3));
    // With this ttl, the last drop comes before the client disconnects the silent minority.
    let redlock = cluster.builder().ttl(secs(8)).connect_blocking().expect("reachable");
    servers.block_on(harness::until("all nodes can vote", async || redlock.diagnose().voting() == 3));
    let acquire = |number: usize| redlock.mutex(number.to_string()).acquire().expect("free");
    let mut guards: Vec<_> = (0..10).map(acquire).collect();
    let last = guards.pop();
    cluster.servers[0].pause();
    cluster.servers[1].pause();
    drop(guards.pop());
    let start = Instant::now();
    drop(guards);
    assert!(start.elapsed() < secs(2), "{:?}", start.elapsed());

    // A minority still owes its reply to the first release.
    cluster.servers[1].cont();
    redlock.mutex("0").inspect().expect("a quorum");
    servers.block_on(cluster.servers[1].pause_writes(ms(300)));
    drop(last);
    assert_eq!(servers.block_on(cluster.servers[1].keys()), [""; 0]);
}

#[test]
fn blocking_leaderships_wait_once_for_a_hung_server() {
    let servers = Runtime::new().expect("a runtime");
    let mut cluster = servers.block_on(Cluster::start(1));
    let redlock = cluster.builder().connect_blocking().expect("reachable");
    redlock.bootstrap().expect("a new server");
    let elections: Vec<_> = (0..50).map(|number| redlock.election(number.to_string())).collect();
    let mut leaderships: Vec<_> =
        elections.iter().map(|election| election.campaign().expect("elected")).collect();
    cluster.servers[0].pause();
    drop(leaderships.pop());
    let start = Instant::now();
    drop(leaderships);
    assert!(start.elapsed() < secs(2), "{:?}", start.elapsed());

    // The drops that did not wait have resigned, too.
    cluster.servers[0].cont();
    for election in &elections {
        assert!(election.leader().expect("a reply").is_none(), "{election:?}");
    }
}

#[test]
fn drops_with_an_own_thread_wait_once_for_a_hung_server() {
    let servers = Runtime::new().expect("a runtime");
    let mut cluster = servers.block_on(Cluster::start(1));
    let redlock = servers.block_on(cluster.builder().own_thread(true).connect()).expect("reachable");
    let acquire = |number: usize| servers.block_on(acquired(redlock.mutex(number.to_string())));
    let guards: Vec<_> = (0..50).map(acquire).collect();
    cluster.servers[0].pause();
    let start = Instant::now();
    drop(guards);
    assert!(start.elapsed() < secs(5), "{:?}", start.elapsed());
    cluster.servers[0].cont();
    servers.block_on(cluster.assert_nothing_left());
}

fn each_kind(redlock: &Redlock) -> [AnyLock; 5] {
    [
        redlock.mutex("a").into(),
        redlock.mutex_all(["b", "c"]).into(),
        redlock.semaphore("d", 2).into(),
        redlock.rwlock("e").read().into(),
        redlock.rwlock("f").write().into(),
    ]
}

/// The process ends after the drop of its runtime, and a paused server then discards the release.
#[test]
fn exit_with_an_own_thread_outlasts_a_pause_of_writes() {
    let servers = Runtime::new().expect("a runtime");
    let cluster = servers.block_on(Cluster::start(1));
    let server = &cluster.servers[0];
    let redlock = servers.block_on(cluster.builder().own_thread(true).connect()).expect("reachable");
    for lock in each_kind(&redlock) {
        let runtime = Runtime::new().expect("a runtime");
        let guard = runtime.block_on(lock.acquire()).expect("free");
        servers.block_on(server.pause_writes(ms(800)));
        runtime.block_on(async { drop(guard) });
        drop(runtime);
        assert_eq!(servers.block_on(server.keys()), [""; 0], "{lock:?}");
    }
}

/// Guarantee: Complete roll-back
#[test]
fn exit_after_a_dropped_call_outlasts_a_pause_of_writes() {
    let servers = Runtime::new().expect("a runtime");
    let cluster = servers.block_on(Cluster::start(1));
    let server = &cluster.servers[0];
    let redlock = servers.block_on(cluster.builder().own_thread(true).connect()).expect("reachable");
    for lock in each_kind(&redlock) {
        let runtime = new_runtime();
        let mut call = Box::pin(lock.acquire());
        let polled = runtime.block_on(async { futures::poll!(&mut call) });
        // Replies come in order, so the call has won its first key afterwards.
        runtime.block_on(redlock.mutex("other").inspect()).expect("reachable");
        servers.block_on(server.pause_writes(ms(800)));
        runtime.block_on(async { drop((call, polled)) });
        drop(runtime);
        assert_eq!(servers.block_on(server.keys()), [""; 0], "{lock:?}");
    }
}

#[tokio::test]
async fn shutdown_outlasts_a_pause_of_writes() {
    let cluster = Cluster::start(1).await;
    let redlock = cluster.redlock().await;
    let guard = acquired(redlock.mutex("a")).await;
    cluster.servers[0].pause_writes(secs(1)).await;
    drop(guard);
    redlock.shutdown(secs(10)).await;
    assert_eq!(cluster.servers[0].keys().await, [""; 0]);
}

/// As at the end of `main`, the client is dropped first. The runtime then ends the nodes one after the other.
#[test]
fn exit_waits_once_for_several_hung_servers() {
    let servers = Runtime::new().expect("a runtime");
    let mut cluster = servers.block_on(Cluster::start(5));
    let runtime = new_runtime();
    let redlock = runtime.block_on(cluster.redlock());
    runtime.block_on(all_vote(&redlock));
    for server in &mut cluster.servers {
        server.pause();
    }
    // Its questions stay unanswered. Unlike a release, they do not keep the client alive.
    runtime.block_on(async move {
        redlock.shutdown(ms(0)).await;
    });
    let start = Instant::now();
    drop(runtime);
    assert!(start.elapsed() < secs(6), "{:?}", start.elapsed());
}

/// No reply arrives. If the exit asked the servers in turn, it would wait 2 s for the first one.
#[test]
fn exit_sends_quit_to_all_servers_before_it_waits() {
    let servers = Runtime::new().expect("a runtime");
    let cluster = servers.block_on(Cluster::start(3));
    let proxies: Vec<_> =
        cluster.servers.iter().map(|server| servers.block_on(Proxy::before(server.port()))).collect();
    let runtime = new_runtime();
    runtime.block_on(async {
        let redlock = Redlock::builder()
            .nodes(proxies.iter().map(Proxy::address).collect::<Vec<_>>())
            .own_thread(false)
            .connect()
            .await
            .expect("reachable");
        all_vote(&redlock).await;
        let _guard = acquired(redlock.mutex("a")).await;
        for proxy in &proxies {
            proxy.hold([Direction::ToClient]);
        }
    });
    let exit = std::thread::spawn(move || drop(runtime));
    for server in &cluster.servers {
        // Redis 6.2 does not count `QUIT`, but closes the connection that has sent the release.
        servers.block_on(harness::until("the server has closed the connection", async || {
            server.value("redlock:a").await.is_none()
                && !server.type_in::<String>("CLIENT LIST").await.contains("cmd=eval")
        }));
    }
    assert!(!exit.is_finished());
    exit.join().expect("no panic");
}
