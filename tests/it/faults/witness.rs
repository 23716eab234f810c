//! A running server loses keys: in a flush, or in a restart that a proxy hides. The witness shows it.
//!
//! Holders here never renew, so each is valid for its whole ttl, whatever it could notice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use harness::cluster::RedisCluster;
use harness::rewriter::Rewriter;
use harness::{Cluster, SHORT_TTL, Server, is_redis_6, promptly, until};
use redlock_quorum::{
    AcquireError, Guard, NodeConfig, Once, Redlock, RedlockBuilder, Renewal, RestartProtection,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::common::{HOUR, all_vote, awaiting_all, connected};

pub(super) const LEDGER: &str = "redlock#held";

/// Default settings, except for a shorter wait.
pub(super) fn builder(node: impl Into<NodeConfig>) -> RedlockBuilder {
    Redlock::builder().nodes(node.into()).ttl(SHORT_TTL).max_ttl(SHORT_TTL)
}

/// Connects a client for which the server can vote, also for fenced locks.
pub(super) async fn voting_client(builder: RedlockBuilder) -> Redlock {
    let redlock = connected(builder).await;
    let guard = promptly(redlock.fenced_mutex("first").wait_forever().acquire()).await.expect("free");
    promptly(guard.release()).await.expect("held");
    all_vote(&redlock).await;
    redlock
}

/// Tries each kind of lock, and returns the errors.
pub(super) async fn try_each_kind(redlock: &Redlock) -> Vec<Option<AcquireError>> {
    vec![
        redlock.mutex("mutex").try_acquire().await.err(),
        redlock.fenced_mutex("fenced").try_acquire().await.err(),
        redlock.mutex_all(["a", "b"]).try_acquire().await.err(),
        redlock.semaphore("permits", 2).try_acquire().await.err(),
        redlock.rwlock("read").read().try_acquire().await.err(),
        redlock.rwlock("write").write().try_acquire().await.err(),
        redlock.election("leader").try_campaign().await.err(),
        redlock.namespace("other").mutex("mutex").try_acquire().await.err(),
    ]
}

pub(super) async fn assert_no_kind_is_granted(redlock: &Redlock, cause: &str) {
    let errors = promptly(try_each_kind(redlock)).await;
    assert!(errors.iter().all(|error| matches!(error, Some(AcquireError::NotReady { .. }))), "{errors:#?}");
    let first = errors[0].as_ref().expect("an error").to_string();
    assert!(first.contains(cause), "{first}");
}

/// Returns the guard, and the end of its validity.
pub(super) async fn unrenewed_lock(redlock: &Redlock) -> (Guard, Instant) {
    let mutex = redlock.mutex("job").renewal(Renewal::Never);
    let guard = promptly(mutex.acquire()).await.expect("free");
    let valid_until = Instant::now() + guard.remaining();
    (guard, valid_until)
}

pub(super) async fn assert_granted_only_after(rival: &Redlock, valid_until: Instant) {
    let _guard = promptly(rival.mutex("job").wait_forever().acquire()).await.expect("the wait ends");
    assert!(Instant::now() >= valid_until, "{:?} too early", valid_until - Instant::now());
}

/// Guarantee: Restart protection
#[tokio::test]
async fn flush_or_swap_gives_no_lock_until_the_lost_ones_have_ended() {
    let scenario = async |loss: &str| {
        let server = Server::start_for(SHORT_TTL).await;
        // The other database has a witness, too.
        let other_database = connected(builder(format!("redis://{}/1", server.address())));
        let (holder, _other) = join(voting_client(builder(server.address())), other_database).await;
        let rival = connected(builder(server.address())).await;
        let (_guard, valid_until) = unrenewed_lock(&holder).await;
        server.type_in::<()>(loss).await;

        let newcomer = builder(server.address()).connect_lazy().expect("valid settings");
        assert_no_kind_is_granted(&newcomer, "ledger").await;
        assert_no_kind_is_granted(&rival, "has lost its ledger").await;
        assert_granted_only_after(&rival, valid_until).await;
    };
    join_all(["FLUSHDB", "FLUSHALL", "SWAPDB 0 1"].map(scenario)).await;
}

#[tokio::test]
async fn idle_client_replaces_the_witness() {
    let server = Server::start_for(SHORT_TTL).await;
    let _redlock = voting_client(builder(server.address())).await;
    server.type_in::<()>("FLUSHDB").await;
    until("a new witness", async || server.type_in("HEXISTS redlock#held witness").await).await;
}

async fn until_old(server: &Server) {
    let uptime = async || server.info("server", "uptime_in_seconds").await.parse::<u64>().expect("a number");
    until("an old server", async || uptime().await > SHORT_TTL.as_secs() + 2).await;
}

/// Returns a server that no client has used, and that is older than `max_ttl`.
async fn old_server() -> Server {
    let server = Server::start_unused(&[]).await;
    until_old(&server).await;
    server
}

#[tokio::test]
async fn first_lock_on_an_old_server_waits_only_after_a_sign_of_loss() {
    let scenario = async |(line, waits): (&str, bool)| {
        let server = old_server().await;
        server.type_in::<()>(line).await;
        let redlock = builder(server.address()).connect_lazy().expect("valid settings");
        until("a connection", async || redlock.diagnose().await.nodes()[0].latency().is_some()).await;
        let error = redlock.mutex("job").try_acquire().await.err();
        assert_eq!(matches!(error, Some(AcquireError::NotReady { .. })), waits, "{line}: {error:?}");
    };
    let histories = [
        ("SET cache 1", is_redis_6()),
        ("FLUSHDB", true),
        ("FLUSHALL", true),
        ("SWAPDB 0 1", true),
        ("CONFIG RESETSTAT", true),
        // A script may have deleted each key that it has found.
        ("SCAN 0", true),
        ("KEYS *", true),
        ("HSCAN cache 0", is_redis_6()),
    ];
    join_all(histories.map(scenario)).await;
}

/// It would cost each later namespace of the server its first use without a wait.
#[tokio::test]
async fn no_lock_job_or_diagnosis_searches_for_keys() {
    let server = Server::start_for(SHORT_TTL).await;
    let redlock = voting_client(builder(server.address())).await;
    promptly(try_each_kind(&redlock)).await;
    let job = promptly(redlock.once("report").every(HOUR).run(async |_| ())).await;
    assert!(matches!(job, Ok(Once::Ran(()))), "{job:?}");
    promptly(redlock.mutex("mutex").inspect()).await.expect("the server runs");
    redlock.diagnose().await;
    assert_eq!([server.calls("scan").await, server.calls("keys").await], [0, 0]);
}

/// Redis 8 does not count a flush whose client has left before its end.
#[tokio::test]
async fn first_lock_waits_after_a_flush_that_the_statistics_miss() {
    let server = old_server().await;
    server
        .ask::<()>(redis::cmd("EVAL").arg("for key = 1, 300000 do redis.call('SET', key, 1) end").arg(0))
        .await;
    let mut flusher = TcpStream::connect(server.address()).await.expect("the server runs");
    flusher.write_all(b"FLUSHDB\r\n").await.expect("an open connection");
    drop(flusher);
    until("the flush", async || server.type_in::<u64>("DBSIZE").await == 0).await;
    let redlock = builder(server.address()).connect_lazy().expect("valid settings");
    until("a connection", async || redlock.diagnose().await.nodes()[0].latency().is_some()).await;
    assert_no_kind_is_granted(&redlock, "ledger").await;
}

/// A slot can come from a master that was flushed, which the statistics of this one do not show.
#[tokio::test]
async fn first_lock_on_an_old_cluster_waits() {
    let cluster = RedisCluster::start_unused(3, HOUR).await;
    join_all(cluster.masters.iter().map(until_old)).await;
    let redlock = builder(cluster.address()).connect_lazy().expect("valid settings");
    until("a connection", async || redlock.diagnose().await.nodes()[0].latency().is_some()).await;
    let error = redlock.mutex("job").try_acquire().await.expect_err("the witness is young");
    assert!(error.to_string().contains("has no old ledger"), "{error}");
}

/// The statistics of a server do not show `DEL`.
#[tokio::test]
async fn deleted_witness_is_no_first_use_for_its_client_or_for_fenced_locks() {
    let server = Server::start_for(SHORT_TTL).await;
    let redlock = voting_client(builder(server.address())).await;
    server.evict(LEDGER).await;
    let newcomer = builder(server.address()).connect_lazy().expect("valid settings");
    until("a connection", async || newcomer.diagnose().await.nodes()[0].latency().is_some()).await;
    let fenced = newcomer.fenced_mutex("job").try_acquire().await;
    assert!(matches!(fenced, Err(AcquireError::NotReady { .. })), "{fenced:?}");

    server.kill_clients().await;
    until("a reconnect", async || redlock.diagnose().await.nodes()[0].latency().is_some()).await;
    assert_no_kind_is_granted(&redlock, "has lost its ledger").await;
}

/// Guarantee: Restart protection
#[tokio::test]
async fn deleted_marker_waits_in_full_beside_an_old_witness() {
    let server = Server::start_for(SHORT_TTL).await;
    drop(voting_client(builder(server.address())).await);
    server.delete("redlock#node").await;
    let error = connected(builder(server.address())).await.fenced_mutex("job").try_acquire().await.err();
    assert!(
        matches!(error, Some(AcquireError::NotReady { ready_in, .. }) if ready_in > SHORT_TTL / 2),
        "{error:?}"
    );
}

#[tokio::test]
async fn extra_lengthy_mutex_and_then_election_wait_once_on_a_new_server() {
    let server = Server::start_new(&[]).await;
    let redlock = connected(builder(server.address())).await;
    drop(redlock.mutex("migration").try_acquire().await.expect("connect has waited"));
    match redlock.election("leader").try_campaign().await {
        // The wait of the mutex counts from the start of the server, and this one from the connect.
        Err(AcquireError::NotReady { ready_in, .. }) => assert!(ready_in < SHORT_TTL / 2, "{ready_in:?}"),
        result => drop(result.expect("the server votes")),
    }
}

#[tokio::test]
async fn extra_lengthy_new_client_waits_once_after_a_flush_that_another_has_noticed() {
    let server = Server::start_for(SHORT_TTL).await;
    let other = voting_client(builder(server.address())).await;
    server.type_in::<()>("FLUSHDB").await;
    other.mutex("job").try_acquire().await.expect_err("the witness is gone");
    let redlock = connected(builder(server.address())).await;
    match redlock.fenced_mutex("job").try_acquire().await {
        Err(AcquireError::NotReady { ready_in, .. }) => assert!(ready_in < SHORT_TTL / 2, "{ready_in:?}"),
        result => drop(result.expect("the server votes")),
    }
}

#[tokio::test]
async fn bootstrap_ends_the_wait_only_in_the_namespace_of_the_witness() {
    let server = Server::start_for(SHORT_TTL).await;
    let redlock = voting_client(builder(server.address())).await;
    server.type_in::<()>("FLUSHDB").await;
    let operator = connected(builder(server.address()).restart_protection(RestartProtection::Off)).await;
    operator.namespace("other").bootstrap().await.expect("the server runs");
    assert_no_kind_is_granted(&redlock, "ledger").await;
    operator.bootstrap().await.expect("the server runs");
    drop(redlock.mutex("job").try_acquire().await.expect("no wait"));
    drop(redlock.fenced_mutex("fenced").try_acquire().await.expect("no wait"));
}

#[tokio::test]
async fn flush_between_tests_costs_a_client_without_protection_no_wait() {
    for nodes in [1, 3] {
        let cluster = Cluster::start(nodes).await;
        let builder = || awaiting_all(cluster.builder().restart_protection(RestartProtection::Off));
        let (shared, mut last_token) = (connected(builder()).await, None);
        for test in 0..6 {
            join_all(cluster.servers.iter().map(|server| server.type_in::<()>("FLUSHDB"))).await;
            // A new client knows none of the earlier tokens.
            let redlock = if test == 3 { connected(builder()).await } else { shared.clone() };
            let mutex = redlock.fenced_mutex("job");
            let guard =
                if test % 2 == 0 { promptly(mutex.acquire()).await } else { mutex.try_acquire().await };
            let guard = guard.expect("no wait");
            assert!(last_token < Some(guard.fencing_token()), "test {test} on {nodes} nodes");
            last_token = Some(guard.fencing_token());
            promptly(guard.release()).await.expect("held");
            all_vote(&redlock).await;
        }
    }
}

/// Strict clients share the marker, and the witness shows them no restart with data.
#[tokio::test]
async fn restart_with_data_keeps_its_wait_for_fenced_locks_without_protection() {
    let mut server = Server::start_for(SHORT_TTL).await;
    let redlock = voting_client(builder(server.address()).restart_protection(RestartProtection::Off)).await;
    server.type_in::<()>("SAVE").await;
    server.restart_with_its_data(&[]).await;
    all_vote(&redlock).await;
    let error = redlock.fenced_mutex("job").try_acquire().await.err();
    assert!(matches!(error, Some(AcquireError::NotReady { .. })), "{error:?}");
}

#[tokio::test]
async fn read_only_client_reports_a_missing_witness_and_writes_none() {
    let server = old_server().await;
    server.type_in::<()>("FLUSHDB").await;
    let redlock = connected(builder(server.address()).read_only()).await;
    let diagnosis = redlock.diagnose().await;
    assert_eq!(diagnosis.voting(), 1, "{diagnosis}");
    assert!(diagnosis.to_string().contains("has no old ledger"), "{diagnosis}");
    assert!(redlock.locks("", 10).await.is_ok());
    assert_eq!(server.all_keys().await, [""; 0]);
}

#[tokio::test]
async fn server_without_a_part_of_info_still_shows_a_flush() {
    let server = Server::start_for(SHORT_TTL).await;
    server.type_in::<()>("ACL SETUSER blind on >secret ~* &* +@all -info").await;
    let hidden =
        Rewriter::before(&server, &[("evicted_keys", "evicted_kexs"), ("maxmemory", "maxmemorx")]).await;
    let blind = NodeConfig::new(server.address()).username("blind").password("secret");
    let clients = [builder(blind).namespace("blind"), builder(hidden.address())].map(connected);
    let clients = join_all(clients).await;
    for redlock in &clients {
        drop(promptly(redlock.mutex("first").wait_forever().acquire()).await.expect("the server votes"));
    }
    server.type_in::<()>("FLUSHDB").await;
    for redlock in &clients {
        let error = redlock.mutex("job").try_acquire().await.err();
        assert!(matches!(error, Some(AcquireError::NotReady { .. })), "{error:?}");
    }
}

const VOTE: &str = "redlock:job\r\n$12\r\nredlock#held\r\n$4\r\n8000";

type Picks = fn(&str) -> bool;

/// Starts a proxy that keeps the connections of its clients open. It holds the first commands that it `picks`
/// for the time of a restart, and leads them and all later ones to `restarted`. Returns its address.
async fn hiding_proxy(server: &Server, restarted: &Server, picks: Picks) -> String {
    async fn relay(
        mut client: TcpStream,
        port: Arc<AtomicU16>,
        restarted: u16,
        picks: Picks,
    ) -> std::io::Result<()> {
        client.set_nodelay(true)?;
        let mut current = port.load(Ordering::SeqCst);
        let mut server = TcpStream::connect(("127.0.0.1", current)).await?;
        let (mut commands, mut replies) = (Vec::new(), Vec::new());
        loop {
            commands.reserve(1 << 16);
            let read = tokio::select! {
                read = client.read_buf(&mut commands) => read?,
                read = server.read_buf(&mut replies) => read?,
            };
            if read == 0 {
                return Ok(());
            }
            if current != restarted && picks(&String::from_utf8_lossy(&commands)) {
                tokio::time::sleep(Duration::from_millis(20)).await;
                port.store(restarted, Ordering::SeqCst);
            }
            if current != port.load(Ordering::SeqCst) {
                current = port.load(Ordering::SeqCst);
                server = TcpStream::connect(("127.0.0.1", current)).await?;
            }
            server.write_all(&std::mem::take(&mut commands)).await?;
            client.write_all(&std::mem::take(&mut replies)).await?;
        }
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("a bound listener").to_string();
    let (port, restarted) = (Arc::new(AtomicU16::new(server.port())), restarted.port());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, port.clone(), restarted, picks));
        }
    });
    address
}

/// The second server has the witness, as after a restart from a snapshot. Only its `run_id` differs.
/// Guarantee: Restart protection
#[tokio::test]
async fn restart_behind_a_proxy_gives_no_lock_until_the_lost_ones_have_ended() {
    let scenario = async |picks: Picks| {
        let (server, restarted) = join(Server::start_for(SHORT_TTL), Server::start_new(&[])).await;
        let proxy = hiding_proxy(&server, &restarted, picks).await;
        let (holder, rival) =
            join(voting_client(builder(server.address())), voting_client(builder(proxy))).await;
        let header: Vec<String> = server.ask(redis::cmd("HGETALL").arg(LEDGER)).await;
        restarted.ask::<()>(redis::cmd("HSET").arg(LEDGER).arg(header)).await;

        let (_guard, valid_until) = unrenewed_lock(&holder).await;
        // Only a vote that closely follows another has no `INFO` of its own.
        for _ in 0..1_000 {
            match rival.mutex("job").try_acquire().await {
                Ok(_) => return assert!(Instant::now() >= valid_until, "two holders"),
                Err(AcquireError::NotReady { ready_in, .. }) => {
                    return assert!(Instant::now() + ready_in >= valid_until);
                }
                Err(_) => {}
            }
        }
    };
    scenario(|commands| commands.contains(VOTE)).await;
    scenario(|commands| commands.contains(VOTE) && !commands.contains("INFO")).await;
}

/// Guarantee: No skip for a dead holder
#[tokio::test]
async fn flush_is_no_release_by_the_dead_holder_of_a_job() {
    const LOCK: &str = "redlock:once:report:1";
    let scenario = async |then: &str| {
        let server = Server::start_for(SHORT_TTL).await;
        let redlock = voting_client(builder(server.address())).await;
        server.type_in::<()>(&format!("SET {LOCK} dead PX 60000")).await;
        let before = server.calls("pttl").await;
        let flush = async {
            until("the job polls the lock", async || server.calls("pttl").await > before + 12).await;
            let script = format!("redis.call('FLUSHALL') {then}");
            server.ask::<()>(redis::cmd("EVAL").arg(script).arg(1).arg(LOCK)).await;
        };
        let (outcome, ()) =
            promptly(join(redlock.once("report").slot("1", Duration::MAX).run(async |_| ()), flush)).await;
        assert!(matches!(outcome, Ok(Once::Ran(()))), "{then}: {outcome:?}");
    };
    // A rival's attempt writes its key even while the server cannot vote.
    join_all(["", "redis.call('SET', KEYS[1], 'rival', 'PX', 500)"].map(scenario)).await;
}
