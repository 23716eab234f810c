//! A failover behind one address. Like HAProxy or a DNS name, the address leads new connections to the
//! promoted replica, but leaves open ones on the former master, which still accepts commands.

use std::time::{Duration, Instant};

use futures::future::{join, join_all};
use harness::proxy::Proxy;
use harness::{
    FOREIGN, LONG_TTL, SHORT_TTL, Server, is_redis_6, over, promptly, renewed, soon, unprotected, until,
};
use redlock_quorum::{AcquireError, LeaderChange, Redlock, RedlockBuilder, RestartProtection};
use tokio::net::TcpListener;
use tokio::time::sleep;

use crate::common::busy_locks::Busy;
use crate::common::end_of_wait;

/// All clients have left a former master after this time.
const LEFT_WITHIN: Duration = Duration::from_secs(5);

/// Upper limit for a failover and the waits after it.
const FAILOVER: Duration = Duration::from_secs(60);

struct Pair {
    master: Server,
    replica: Server,
    address: Proxy,
}

impl Pair {
    async fn start() -> Self {
        let pair = Pair::start_unreplicated().await;
        pair.replica.follow(&pair.master).await;
        pair
    }

    async fn start_unreplicated() -> Self {
        let (master, replica) = join(Server::start(), Server::start()).await;
        let address = Proxy::before(master.port()).await;
        Pair { master, replica, address }
    }

    /// Has the documented ACL permissions.
    fn url(&self) -> String {
        format!("redis://locks:secret@{}", self.address.address())
    }

    fn with_defaults(&self) -> Redlock {
        Redlock::builder().nodes(self.url()).connect_lazy().expect("valid settings")
    }

    /// For tests that do not depend on the wait of a new or promoted server.
    fn unprotected(&self) -> RedlockBuilder {
        unprotected(over([self.url()]))
    }

    fn protected(&self, max_ttl: Duration) -> RedlockBuilder {
        self.unprotected().restart_protection(RestartProtection::Strict).ttl(max_ttl).max_ttl(max_ttl)
    }

    /// Saves a snapshot of the master, after that for its replica has ended.
    async fn save(&self) {
        let is_idle = async || self.master.info("persistence", "rdb_bgsave_in_progress").await == "0";
        until("the end of the replica's snapshot", is_idle).await;
        self.master.type_in::<()>("SAVE").await;
    }

    async fn fail_over(&self) {
        self.replica.type_in::<()>("REPLICAOF NO ONE").await;
        self.address.lead_to(self.replica.port());
    }
}

async fn connect(builder: RedlockBuilder) -> Redlock {
    promptly(builder.connect()).await.expect("the master answers")
}

/// Counts the connections of clients. Those of the test use RESP2.
async fn connections(server: &Server) -> u64 {
    server.calls("hello").await
}

async fn is_probed(server: &Server, times: u64) {
    let before = connections(server).await;
    until("probes", async || connections(server).await >= before + times).await;
}

/// Guarantee: Failover behind one address
#[tokio::test]
async fn lengthy_holders_of_each_kind_leave_the_former_master() {
    let pair = Pair::start().await;
    let holder = pair.with_defaults();
    let (plain, fenced, reader, permit, leader) = soon(FAILOVER, async {
        tokio::join!(
            holder.mutex("plain").acquire(),
            holder.fenced_mutex("fenced").acquire(),
            holder.rwlock("shared").read().acquire(),
            holder.semaphore("permits", 1).acquire(),
            holder.election("leader").campaign(),
        )
    })
    .await;
    let (plain, fenced, reader) = (plain.expect("free"), fenced.expect("free"), reader.expect("free"));
    let (permit, leader) = (permit.expect("free"), leader.expect("no other candidate"));

    pair.fail_over().await;
    // As if the replica had not received the locks. Otherwise, the holder can keep them.
    pair.replica.type_in::<()>("FLUSHALL").await;
    let rival = pair.with_defaults();
    soon(FAILOVER, async {
        tokio::join!(
            async { assert!(rival.mutex("plain").run(async |_| !plain.is_valid()).await.expect("granted")) },
            async {
                let next = rival.fenced_mutex("fenced").acquire().await.expect("granted");
                assert!(!fenced.is_valid() && next.fencing_token() > fenced.fencing_token());
            },
            async {
                let _writer = rival.rwlock("shared").write().acquire().await.expect("granted");
                assert!(!reader.is_valid());
            },
            async {
                let _permit = rival.semaphore("permits", 1).acquire().await.expect("granted");
                assert!(!permit.is_valid());
            },
            async {
                let _leader = rival.election("leader").campaign().await.expect("elected");
                assert!(!leader.is_leader());
            },
        )
    })
    .await;
}

/// A supervisor restarts the master while its replica is promoted. Both continue the same history.
/// Guarantee: Failover behind one address
#[tokio::test]
async fn holder_leaves_a_master_that_has_restarted_beside_its_successor() {
    let mut pair = Pair::start().await;
    pair.save().await;
    pair.replica.type_in::<()>("REPLICAOF NO ONE").await;
    pair.master.restart_with_its_data(&[]).await;
    if is_redis_6() {
        return println!("Redis 6 forgets its history in a restart");
    }
    let holder = connect(pair.unprotected()).await;
    let guard = promptly(holder.mutex("job").acquire()).await.expect("free");
    is_probed(&pair.master, 2).await;
    assert!(guard.is_valid(), "the server is not its own successor");
    pair.address.lead_to(pair.replica.port());
    promptly(guard.lost()).await;
}

/// A server that restarts without a snapshot reports no former history, so only the client remembers it.
/// Guarantee: Failover behind one address
#[tokio::test]
async fn holder_leaves_a_restarted_master_that_has_forgotten_its_history() {
    let mut pair = Pair::start().await;
    let holder = connect(pair.unprotected()).await;
    pair.replica.type_in::<()>("REPLICAOF NO ONE").await;
    pair.master.restart_empty().await;
    let guard = promptly(holder.mutex("job").acquire()).await.expect("free");
    pair.address.lead_to(pair.replica.port());
    promptly(guard.lost()).await;
}

/// The address moves to the replica, which grants a lock and crashes. Then it moves back. Redis has kept the connection of
/// the idle client open, and the witness is the same.
/// Guarantee: Failover behind one address
#[tokio::test]
async fn idle_client_gets_no_vote_after_a_failback() {
    let mut pair = Pair::start().await;
    let idle = connect(pair.protected(LONG_TTL)).await;
    drop(promptly(idle.mutex("first").acquire()).await.expect("free"));
    pair.fail_over().await;
    pair.master.follow(&pair.replica).await;
    pair.replica.kill();
    pair.master.type_in::<()>("REPLICAOF NO ONE").await;
    pair.address.lead_to(pair.master.port());
    let moved_at = Instant::now();
    assert!(end_of_wait(idle.mutex("job")).await > moved_at + LONG_TTL);
}

/// The clients connect before the master has a replica, which changes its `master_replid`.
/// Guarantee: Failover behind one address
#[tokio::test]
async fn extra_lengthy_busy_locks_move_to_a_replica_that_was_added_later() {
    let pair = Pair::start_unreplicated().await;
    let mut busy = Busy::start([pair.with_defaults(), pair.with_defaults()]).await;
    pair.replica.follow(&pair.master).await;
    pair.fail_over().await;
    busy.add(&pair.with_defaults());
    busy.progress().await;
    busy.progress().await;
    busy.finish().await;
}

/// Guarantee: Restart protection
#[tokio::test]
async fn promoted_master_waits_for_clients_of_the_former_one() {
    let pair = Pair::start().await;
    let running = connect(pair.protected(LONG_TTL)).await;
    let started = Instant::now();
    pair.fail_over().await;
    pair.address.reset();
    let newcomer = pair.protected(LONG_TTL).connect_lazy().expect("valid settings");
    for redlock in [running, newcomer] {
        assert!(end_of_wait(redlock.mutex("job")).await > started + LONG_TTL + LEFT_WITHIN);
    }
}

/// Guarantee: Failover behind one address
#[tokio::test]
async fn replica_that_restarts_as_the_master_waits_as_long() {
    if is_redis_6() {
        // It forgets its history then, so no probe finds it.
        return;
    }
    let mut pair = Pair::start().await;
    pair.replica.type_in::<()>("SAVE").await;
    pair.replica.restart_with_its_data(&[]).await;
    let started = Instant::now();
    pair.address.lead_to(pair.replica.port());
    let newcomer = pair.protected(LONG_TTL).connect_lazy().expect("valid settings");
    assert!(end_of_wait(newcomer.mutex("job")).await > started + LONG_TTL + LEFT_WITHIN);
}

/// The key expires on the former master, where a client that has not left yet can take it.
/// Guarantee: Failover behind one address
#[tokio::test]
async fn promoted_master_does_not_renew_at_once() {
    const TTL: Duration = Duration::from_secs(4);
    join_all([false, true].map(async |is_disconnected| {
        let pair = Pair::start().await;
        let holder = connect(pair.protected(TTL)).await;
        let guard = soon(FAILOVER, holder.mutex("job").acquire()).await.expect("free");
        until("a copy of the key", async || pair.replica.value("redlock:job").await.is_some()).await;
        pair.replica.type_in::<()>("REPLICAOF NO ONE").await;
        pair.replica.type_in::<()>("PEXPIRE redlock:job 60000").await;
        renewed(&guard).await;
        pair.address.lead_to(pair.replica.port());
        if is_disconnected {
            pair.address.reset();
        }
        promptly(guard.lost()).await;
    }))
    .await;
}

/// Since Redis 7.0, its `master_replid2` is like that of a promoted replica.
#[tokio::test]
async fn master_that_restarts_from_its_snapshot_renews_at_once() {
    const TTL: Duration = Duration::from_secs(5);
    let mut pair = Pair::start().await;
    let holder = connect(pair.protected(TTL)).await;
    let guard = soon(FAILOVER, holder.mutex("job").acquire()).await.expect("free");
    renewed(&guard).await;
    pair.save().await;
    pair.master.restart_with_its_data(&[]).await;
    for _ in 0..4 {
        renewed(&guard).await;
    }
}

/// The first probe hangs for 5 s, so only a second one beside it is in time.
/// Guarantee: Failover behind one address
#[tokio::test]
async fn silent_probe_does_not_delay_the_next_one() {
    let (pair, silent) = join(Pair::start(), TcpListener::bind("127.0.0.1:0")).await;
    let silent = silent.expect("a free port");
    let holder = connect(pair.unprotected()).await;
    let _guard = promptly(holder.mutex("job").acquire()).await.expect("free");
    pair.address.lead_to(silent.local_addr().expect("an address").port());
    let _first_probe = promptly(silent.accept()).await.expect("a connection");
    pair.fail_over().await;
    soon(LEFT_WITHIN, until("a probe", async || connections(&pair.replica).await > 0)).await;
}

#[tokio::test]
async fn idle_client_probes_only_before_its_next_vote() {
    let pair = Pair::start().await;
    let idle = connect(pair.unprotected()).await;
    pair.fail_over().await;
    pair.replica.set("redlock:job", FOREIGN).await;
    // The probe is slower than a command to the former master.
    let distant = Proxy::before(pair.replica.port()).await;
    distant.move_away(Duration::from_millis(50));
    pair.address.lead_to(distant.port());
    // Only time makes a client idle.
    sleep(LEFT_WITHIN).await;
    assert_eq!(connections(&pair.replica).await, 0);
    let attempt = promptly(idle.mutex("job").try_acquire()).await;
    assert!(matches!(attempt, Err(AcquireError::Held(_))), "the former master has voted: {attempt:?}");
    assert_eq!(pair.master.value("redlock:job").await, None, "the command did not wait for the probe");
}

#[tokio::test]
async fn observer_follows_the_address() {
    let pair = Pair::start().await;
    let mut observer =
        connect(pair.unprotected()).await.election("leader").observe().expect("valid settings");
    promptly(observer.changed()).await;
    pair.fail_over().await;
    let candidate = connect(pair.unprotected().ttl(SHORT_TTL).max_ttl(SHORT_TTL)).await;
    let _leader = soon(FAILOVER, candidate.election("leader").campaign()).await.expect("no other candidate");
    promptly(async { while !matches!(observer.changed().await, LeaderChange::Leader(_)) {} }).await;
}

#[tokio::test]
async fn master_without_replicas_gets_no_probes() {
    let pair = Pair::start_unreplicated().await;
    let holder = connect(pair.unprotected().ttl(SHORT_TTL)).await;
    let guard = promptly(holder.mutex("job").acquire()).await.expect("free");
    for _ in 0..3 {
        renewed(&guard).await;
    }
    assert_eq!(connections(&pair.master).await, 1);
}

/// A backup with `redis-cli --rdb` looks like a replica that has died.
#[tokio::test]
async fn extra_lengthy_probes_that_find_no_successor_cost_no_lock() {
    let (mut pair, mut other) = join(Pair::start(), Pair::start()).await;
    other.fail_over().await;
    let holder = connect(pair.unprotected().ttl(SHORT_TTL)).await;
    let guard = promptly(holder.mutex("job").acquire()).await.expect("free");

    // The first is still a replica, and the second has replaced another master.
    for server in [&pair.replica, &other.replica] {
        pair.address.lead_to(server.port());
        is_probed(server, 2).await;
    }
    pair.replica.kill();
    other.master.pause();
    for port in [pair.replica.port(), other.master.port()] {
        pair.address.lead_to(port);
        for _ in 0..2 {
            renewed(&guard).await;
        }
    }
    pair.address.lead_to(pair.master.port());
    is_probed(&pair.master, 1).await;
    assert!(guard.is_valid());
    assert_eq!(pair.master.calls("subscribe").await, 1, "the client has never reconnected");
}

#[tokio::test]
async fn silent_probe_does_not_fail_the_try_of_an_idle_client() {
    let (pair, mut silent) = join(Pair::start(), Server::start()).await;
    let idle = connect(pair.unprotected()).await;
    silent.pause();
    pair.address.lead_to(silent.port());
    sleep(LEFT_WITHIN).await;
    let _guard = promptly(idle.mutex("job").try_acquire()).await.expect("the master answers");
}
