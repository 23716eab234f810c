//! A slow server is not a dead one. All clients here have the default timeouts.

use std::time::Duration;

use futures::future::join_all;
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, UnlessHeld, memory_nodes, promptly, until};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, AnyLock, Redlock, RedlockBuilder, RunError};
use tokio::time::{Instant, sleep};

use crate::common::{ms, proxies_before};

/// A quarter of the default ttl minus its margin, rounded up to the timers of tokio.
const QUORUM_TIMEOUT: Duration = ms(2_253);

fn slow_nodes(count: usize, delay: Duration) -> MemoryNodes {
    let nodes = MemoryNodes::like_production(count, 1);
    (0..count).for_each(|node| nodes.delay(node, delay));
    nodes
}

/// Guarantee: Slow quorum
#[tokio::test(start_paused = true)]
async fn each_call_works_with_a_distant_quorum() {
    for count in [1, 3] {
        let nodes = slow_nodes(count, ms(500));
        let redlock = nodes.redlock();
        let locks: [AnyLock; 6] = [
            redlock.mutex("a").into(),
            redlock.fenced_mutex("a").into(),
            redlock.mutex_all(["a", "b"]).into(),
            redlock.semaphore("a", 2).into(),
            redlock.rwlock("a").read().into(),
            redlock.rwlock("a").write().into(),
        ];
        for lock in locks {
            let guard = lock
                .try_acquire()
                .await
                .unless_held()
                .unwrap_or_else(|error| panic!("{lock:?}: {error}"))
                .expect("free");
            assert!(guard.remaining() < ms(9_400), "the validity starts before the command: {guard:?}");
            guard.extend(ms(10_000)).await.expect("a quorum");
            assert!(lock.inspect().await.expect("a quorum").iter().any(|state| state.by_majority()));
            guard.release().await.expect("a quorum");
        }
        drop(redlock.election("a").try_campaign().await.expect("no leader"));
        assert_eq!(redlock.diagnose().await.voting(), count);
    }
}

/// After a split vote, an attempt asks one node before the others.
/// Guarantee: Slow quorum
#[tokio::test(start_paused = true)]
async fn split_vote_is_settled_at_a_long_round_trip() {
    let nodes = slow_nodes(3, ms(1_500));
    nodes.hold("a", ms(1_000));
    nodes.lose_on(0, "a");
    nodes.stop(2);
    drop(nodes.redlock().mutex("a").acquire_timeout(ms(7_000)).await.expect("the second attempt wins"));
}

/// The first token of a new client can be too small, and must then be raised.
/// Guarantee: Slow quorum
#[tokio::test(start_paused = true)]
async fn fenced_lock_and_leader_can_use_two_long_round_trips() {
    for count in [1, 3] {
        let nodes = slow_nodes(count, ms(1_500));
        for _ in 0..2 {
            drop(nodes.redlock().fenced_mutex("a").await.expect("a quorum"));
            let campaign = tokio::time::timeout(ms(30_000), nodes.redlock().election("b").campaign());
            let leadership = campaign.await.expect("elected").expect("no refusal");
            leadership.run_until_lost(sleep(ms(20_000))).await.expect("renewed in time");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn silent_quorum_fails_after_its_timeout_or_the_limit_of_the_user() {
    let nodes = memory_nodes(3);
    (0..2).for_each(|node| nodes.stall(node));
    let hard = nodes.builder().node_timeout(ms(300)).connect().await.expect("valid settings");
    for (redlock, timeout) in [(nodes.redlock(), QUORUM_TIMEOUT), (hard, ms(300))] {
        let start = Instant::now();
        let error = redlock.mutex("a").try_acquire().await.expect_err("no quorum");
        assert_eq!(start.elapsed(), timeout);
        assert!(error.to_string().contains("raise node_timeout if you have set it"), "{error}");
    }
    let start = Instant::now();
    let error = nodes.redlock().mutex("b").acquire_timeout(ms(500)).await.expect_err("no quorum");
    assert_eq!(start.elapsed(), ms(500));
    assert!(error.to_string().contains("the timeout of the call was over"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn silent_minority_delays_a_call_only_for_the_node_timeout() {
    let nodes = memory_nodes(3);
    nodes.stall(0);
    let (redlock, start) = (nodes.redlock(), Instant::now());
    assert_eq!(redlock.diagnose().await.voting(), 2);
    assert_eq!(start.elapsed(), ms(200));
}

#[tokio::test(start_paused = true)]
async fn job_on_a_silent_server_keeps_its_timeout() {
    let nodes = memory_nodes(1);
    nodes.stall(0);
    let (job, start) =
        (nodes.redlock().once("a").slot("1", Duration::MAX).acquire_timeout(ms(500)), Instant::now());
    let error = job.run(async |_| ()).await.expect_err("no quorum");
    assert!(matches!(error, RunError::Acquire(AcquireError::NoQuorum(_))), "{error}");
    assert!(start.elapsed() <= ms(700), "after {:?}", start.elapsed());
}

/// Each reconnect starts a round that restores keys, before the answers to the last renewal have arrived.
/// Guarantee: Slow quorum
#[tokio::test(start_paused = true)]
async fn flapping_node_beside_distant_ones_starves_no_renewal() {
    let nodes = slow_nodes(3, ms(300));
    let redlock = nodes.redlock();
    let guard = redlock.mutex("a").await.expect("free");
    for _ in 0..300 {
        nodes.stop(0);
        sleep(ms(50)).await;
        nodes.start(0);
        sleep(ms(50)).await;
        assert!(!guard.is_lost());
    }
}

/// Guarantee: Reported loss
#[tokio::test(start_paused = true)]
async fn replies_after_the_loss_revive_no_lock() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let guard = redlock.mutex("a").await.expect("free");
    (0..3).for_each(|node| nodes.delay(node, ms(6_000)));
    guard.lost().await;
    sleep(ms(1_000)).await;
    assert!(guard.is_lost() && guard.remaining().is_zero());
}

#[tokio::test(start_paused = true)]
async fn timeout_of_a_process_that_did_not_run_does_not_blame_the_network() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    nodes.partition(&redlock, [0], Partition::AnswersLost);
    let mut call = Box::pin(redlock.mutex("a").try_acquire());
    assert!(futures::poll!(&mut call).is_pending());
    tokio::time::advance(QUORUM_TIMEOUT + ms(1_000)).await;
    let error = call.await.expect_err("no quorum").to_string();
    assert!(
        error.contains("this process did not run for at least 1.0s") && !error.contains("network"),
        "{error}"
    );
}

/// Real servers behind proxies.
struct Behind {
    cluster: Cluster,
    proxies: Vec<Proxy>,
}

impl Behind {
    async fn start(count: usize) -> Self {
        let cluster = Cluster::start(count).await;
        let proxies = proxies_before(&cluster).await;
        Behind { cluster, proxies }
    }

    fn builder(&self) -> RedlockBuilder {
        let nodes: Vec<_> = self.proxies.iter().map(Proxy::address).collect();
        Redlock::builder().nodes(nodes)
    }

    async fn redlock(&self) -> Redlock {
        let redlock = self.builder().connect_lazy().expect("valid settings");
        until("all nodes vote", async || redlock.diagnose().await.voting() == self.proxies.len()).await;
        redlock
    }
}

/// A new connection would fail the command, and send it again.
/// Guarantee: Slow quorum
#[tokio::test]
async fn stalled_server_grants_the_lock_at_the_first_attempt() {
    let behind = Behind::start(1).await;
    let redlock = behind.redlock().await;
    behind.proxies[0].hold(Direction::BOTH);
    let (tried, ()) = tokio::join!(redlock.mutex("a").try_acquire(), async {
        sleep(ms(1_000)).await;
        behind.proxies[0].release(Direction::BOTH);
    });
    drop(tried.expect("a slow quorum"));
}

/// Guarantee: Slow quorum
#[tokio::test]
async fn servers_that_stall_in_turn_fail_no_try() {
    let behind = Behind::start(3).await;
    let redlock = behind.redlock().await;
    let stalls = behind.proxies.iter().zip(0..).map(async |(proxy, number)| {
        sleep(ms(400) * number).await;
        for _ in 0..5 {
            proxy.hold(Direction::BOTH);
            sleep(ms(950)).await;
            proxy.release(Direction::BOTH);
            sleep(ms(250)).await;
        }
    });
    let tries = (0..30).map(async |number| {
        sleep(ms(200) * number).await;
        redlock.mutex(number.to_string()).try_acquire().await.unless_held().err()
    });
    let (_, errors) = tokio::join!(join_all(stalls), join_all(tries));
    let errors: Vec<_> = errors.into_iter().flatten().collect();
    assert!(errors.is_empty(), "{errors:#?}");
}

/// Planned failovers pause writes. The server then still answers a login.
/// Guarantee: Slow quorum
#[tokio::test]
async fn server_that_pauses_writes_grants_the_lock_at_the_first_attempt() {
    join_all(["+eval", "-eval", "-evalsha"].map(async |permission| {
        let cluster = Cluster::start(1).await;
        cluster.servers[0].type_in::<()>(&format!("ACL SETUSER locks {permission}")).await;
        let redlock = cluster.redlock().await;
        cluster.servers[0].pause_writes(ms(1_300)).await;
        let guard = redlock.mutex("a").try_acquire().await.expect("free");
        cluster.servers[0].pause_writes(ms(1_300)).await;
        guard.release().await.expect(permission);
    }))
    .await;
}

/// The silent node must not make the distant one look spare.
/// Guarantee: Slow quorum
#[tokio::test]
async fn distant_node_beside_a_silent_one_stays_connected() {
    let behind = Behind::start(3).await;
    let redlock = behind.redlock().await;
    behind.proxies[1].delay([Direction::ToClient], ms(900));
    behind.proxies[2].hold(Direction::BOTH);
    assert!(redlock.mutex("a").try_acquire().await.is_ok());
    for _ in 0..3 {
        redlock.mutex("a").inspect().await.expect("a slow quorum");
    }
}

/// The lock would be lost after 9 s, and the silent connection closed after 13 s.
#[tokio::test]
async fn half_open_connection_to_the_only_server_is_replaced_in_time() {
    let behind = Behind::start(1).await;
    let redlock = behind.redlock().await;
    let guard = redlock.mutex("a").await.expect("free");
    behind.proxies[0].lose_bytes_of_open_connections();
    let first_end = Instant::now() + guard.remaining();
    until("a renewal", async || {
        guard.is_lost() || Instant::now() + guard.remaining() > first_end + ms(1_000)
    })
    .await;
    assert!(!guard.is_lost());
}

/// Guarantee: Complete roll-back
#[tokio::test]
async fn late_set_on_a_replaced_connection_is_rolled_back() {
    let behind = Behind::start(1).await;
    let (redlock, server) = (behind.redlock().await, &behind.cluster.servers[0]);
    behind.proxies[0].strand();
    let guard = promptly(redlock.mutex("late").acquire()).await.expect("free, on a new connection");
    guard.release().await.expect("the lock was held");
    // The roll-back of the first attempt on the new connection is now done, and has found no key.
    let sets = server.calls("set").await;
    behind.proxies[0].deliver_stranded();
    until("the late SET", async || server.calls("set").await > sets).await;
    // Less than the ttl, after which the key would expire.
    harness::until_within(ms(5_000), "the roll-back", async || server.value("redlock:late").await.is_none())
        .await;
}

#[tokio::test]
async fn silent_minority_is_disconnected_and_a_silent_quorum_is_not() {
    let behind = Behind::start(3).await;
    let redlock = behind.redlock().await;
    let replies = async || {
        let report = match redlock.mutex("a").inspect().await {
            Ok(state) => state.report().to_string(),
            Err(error) => error.to_string(),
        };
        (report.contains("1 not connected"), report.contains("1 timed out"))
    };
    behind.proxies[0].hold(Direction::BOTH);
    harness::until_within(ms(8_000), "the disconnect", async || replies().await.0).await;
    behind.proxies[1].hold(Direction::BOTH);
    assert_eq!(replies().await, (true, true));
}
