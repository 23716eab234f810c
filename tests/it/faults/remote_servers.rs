//! Servers on other hosts. They can vanish without closing their connections, so a new client must not rely on a
//! former holder to notice an empty restart.

use std::time::Duration;

use futures::future::{join, join_all};
use harness::hosts::Host;
use harness::proxy::{Direction, Proxy};
use harness::rewriter::Rewriter;
use harness::sentinels::{self, Sentinel};
use harness::{Cluster, PROMPT, Server, promptly, soon, until};
use redlock_quorum::{AnyLock, Once, Redlock, RedlockBuilder, RestartProtection};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::common::{all_executed, connected, ms, secs};

/// Less than the default `max_ttl`, because a server is older than the test knows.
const REMOTE_WAIT: Duration = secs(8);

fn host() -> Host {
    Host::new().expect("a network namespace")
}

fn by_default(nodes: &str) -> RedlockBuilder {
    Redlock::builder().nodes(nodes)
}

/// The first holder need not wait for the marker of its `max_ttl`.
async fn first_client(nodes: &str) -> Redlock {
    connected(by_default(nodes).restart_protection(RestartProtection::Off)).await
}

async fn new_server_on(host: &Host) -> Server {
    let mut server = Server::start_on(host).await;
    server.restart_empty().await;
    server
}

async fn replace(host: &Host, server: &mut Server) {
    host.replace();
    server.restart_empty().await;
}

/// For each kind of lock, what a holder has, and what excludes it.
fn rivals(redlock: &Redlock) -> [(AnyLock, AnyLock); 6] {
    [
        (redlock.mutex("a").into(), redlock.mutex("a").into()),
        (redlock.fenced_mutex("b").into(), redlock.fenced_mutex("b").into()),
        (redlock.mutex_all(["c", "d"]).into(), redlock.mutex("d").into()),
        (redlock.semaphore("e", 1).into(), redlock.semaphore("e", 1).into()),
        (redlock.rwlock("f").read().into(), redlock.rwlock("f").write().into()),
        (redlock.rwlock("g").write().into(), redlock.rwlock("g").read().into()),
    ]
}

/// Clients of `former_nodes` hold each kind of lock, lead, and run a job. When they are idle, `fault` strikes, and a
/// new client of `nodes` with default settings wants all of them.
async fn assert_one_holder(former_nodes: &str, nodes: &str, fault: impl Future<Output = ()>) {
    // A leader renews earlier, and would reveal the restart to the other holders of its client.
    let (leader, former) = join(first_client(former_nodes), first_client(former_nodes)).await;
    let leadership = promptly(leader.election("scheduler").campaign()).await.expect("no other candidate");
    let guards =
        join_all(rivals(&former).map(async |(held, _)| promptly(held.acquire()).await.expect("free"))).await;
    let (started, job) = oneshot::channel();
    tokio::spawn(former.once("report").slot("1", Duration::MAX).run(async |lock| {
        let _ = started.send(lock);
        std::future::pending::<()>().await;
    }));
    let job = promptly(job).await.expect("the job runs");
    // After 50 ms, a holder begins to watch its keys. It then sends nothing until its renewal.
    sleep(ms(100)).await;
    join(all_executed(&leader), all_executed(&former)).await;

    fault.await;
    let next = by_default(nodes).connect_lazy().expect("valid settings");
    let locks = rivals(&next).into_iter().zip(&guards).map(async |((_, wanted), former)| {
        let _guard = wanted.acquire().await.expect("the former lock ends");
        assert!(former.remaining().is_zero(), "two holders of {wanted:?}");
    });
    let election = async {
        let successor = next.election("scheduler").campaign().await.expect("the former lease ends");
        assert!(leadership.is_lost(), "two leaders");
        assert!(successor.term() > leadership.term());
    };
    let rerun = async {
        let report = async |_| assert!(job.remaining().is_zero(), "the job runs twice at the same time");
        assert_eq!(
            next.once("report").slot("1", Duration::MAX).run(report).await.expect("a quorum"),
            Once::Ran(())
        );
    };
    soon(PROMPT * 2, join(join_all(locks), join(election, rerun))).await;
}

/// Guarantee: Restart protection
#[tokio::test]
#[ignore = "needs network namespaces"]
async fn lengthy_empty_restart_beside_idle_holders_gives_one_holder() {
    for count in [1, 3] {
        let hosts: Vec<_> = (0..count).map(|_| host()).collect();
        let mut cluster = Cluster { servers: join_all(hosts.iter().map(Server::start_on)).await };
        let nodes = cluster.addresses().join(",");
        let fault = async {
            join_all(hosts.iter().zip(&mut cluster.servers).map(|(host, server)| replace(host, server)))
                .await;
        };
        assert_one_holder(&nodes, &nodes, fault).await;
    }
}

/// Guarantee: Restart protection
#[tokio::test]
#[ignore = "needs network namespaces"]
async fn empty_restart_beside_partitioned_holders_gives_one_holder() {
    let host = host();
    let mut server = Server::start_on(&host).await;
    let relay = Rewriter::before(&server, &[]).await;
    let network = Proxy::before(relay.port()).await;
    let nodes = server.address();
    let fault = async {
        network.hold(Direction::BOTH);
        replace(&host, &mut server).await;
    };
    assert_one_holder(&network.address(), &nodes, fault).await;
}

/// Connects to servers of which the last has just started. Each kind of try must succeed right afterwards.
async fn assert_tries_work_after_connect(builder: RedlockBuilder) {
    let started = Instant::now();
    let redlock = connected(builder).await;
    assert!(started.elapsed() > REMOTE_WAIT, "{:?}", started.elapsed());
    let (fenced, candidate) = (redlock.fenced_mutex("fenced"), redlock.election("scheduler"));
    let (guard, leadership) = promptly(join(fenced.try_acquire(), candidate.try_campaign())).await;
    let _guard = guard.expect("all nodes can vote");
    let _leadership = leadership.expect("all nodes can vote");
    assert!(promptly(redlock.mutex("plain").try_acquire()).await.is_ok());
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn extra_lengthy_connect_waits_for_servers_that_start_one_after_the_other() {
    let hosts = [host(), host(), host()];
    let servers = join_all(hosts.iter().zip([0, 2, 4]).map(async |(host, delay)| {
        sleep(secs(delay)).await;
        new_server_on(host).await
    }));
    let cluster = Cluster { servers: servers.await };
    assert_tries_work_after_connect(by_default(&cluster.addresses().join(","))).await;
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn extra_lengthy_connect_waits_for_the_remote_master_of_a_local_sentinel() {
    let host = host();
    let mut master = Server::start_on(&host).await;
    let sentinel = Sentinel::start(&master, 1, PROMPT, |_, _| Vec::new()).await;
    let address = sentinels::address([&sentinel]);
    until("the Sentinel names its master", async || by_default(&address).connect().await.is_ok()).await;
    master.restart_empty().await;
    assert_tries_work_after_connect(by_default(&address)).await;
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn extra_lengthy_connect_timeout_does_not_limit_the_wait() {
    let host = host();
    let server = new_server_on(&host).await;
    let builder = by_default(&server.address()).connect_timeout(secs(3));
    assert_tries_work_after_connect(builder).await;
}

#[tokio::test]
#[ignore = "needs network namespaces"]
async fn connect_does_not_wait_for_a_long_max_ttl() {
    let host = host();
    let server = new_server_on(&host).await;
    let redlock = connected(by_default(&server.address()).max_ttl(secs(600))).await;
    let ready_in = redlock.diagnose().await.nodes()[0].ready_in();
    assert!(ready_in > Some(secs(592)), "{ready_in:?}");
}
