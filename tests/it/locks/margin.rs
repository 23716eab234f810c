//! A margin gives the holder time to stop, and never costs a healthy lock.

use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use harness::memory_nodes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, AnyLock, LockHandle, Once, Redlock, RedlockBuilder, Renewal, RunError};
use tokio::time::{Instant, sleep};

use crate::common::backend::Backend;
use crate::common::{acquired, connected, in_paused_time, ms, secs, seeds};

fn each_kind(redlock: &Redlock) -> [AnyLock; 6] {
    [
        redlock.mutex("mutex").into(),
        redlock.fenced_mutex("fenced").into(),
        redlock.mutex_all(["first", "second"]).into(),
        redlock.semaphore("semaphore", 1).into(),
        redlock.rwlock("read").read().into(),
        redlock.rwlock("write").write().into(),
    ]
}

/// Works for `time` under each kind of lock, in a job, and as a leader.
async fn assert_all_are_kept(redlock: &Redlock, time: Duration) {
    let locks = join_all(each_kind(redlock).map(async |lock| {
        let result = lock.clone().wait_forever().run(|_| sleep(time)).await;
        assert!(result.is_ok(), "{lock:?}: {result:?}");
    }));
    let job = redlock.once("job").slot("1", Duration::MAX).no_overlap().wait().run(|_| sleep(time));
    let leader = async {
        match redlock.election("election").campaign().await {
            // An election refuses a `node_timeout` that does not fit into its lease.
            Err(AcquireError::Settings(error)) if error.to_string().contains("node_timeout") => {}
            elected => {
                elected.expect("no rival").run_until_lost(sleep(time)).await.expect("the leader stays");
            }
        }
    };
    let (_, job, ()) = tokio::join!(locks, job, leader);
    assert_eq!(job.expect("the job keeps its lock"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn long_margin_keeps_each_kind_of_lock() {
    let nodes = Backend::Memory.start(3).await;
    let redlock = connected(nodes.builder().max_ttl(secs(20)).ttl(secs(20)).margin(secs(15))).await;
    assert_all_are_kept(&redlock, secs(6)).await;
}

/// Accepted settings whose ttl, minus drift and margin, allows several round trips. Times are in milliseconds.
#[derive(Debug)]
struct Timing {
    ttl: u64,
    drift_percent: u32,
    drift_constant: u64,
    margin: u64,
    /// What drift and margin leave of the ttl.
    usable: u64,
    round_trip: u64,
    node_timeout: Option<u64>,
    renewal: Renewal,
}

/// A number from `min` to `max`. The ends are much more likely than other values.
fn between(random: &mut StdRng, min: u64, max: u64) -> u64 {
    match random.random_range(0..4) {
        0 => min,
        1 => max,
        _ => random.random_range(min..=max),
    }
}

impl Timing {
    fn random(random: &mut StdRng) -> Self {
        let ttl = [100, 1_400, 10_000, 60_000][random.random_range(0..4)];
        let usable = between(random, 20, ttl * 9 / 10);
        let drift_percent = between(random, 0, (ttl - usable) * 100 / ttl);
        let rest = ttl - usable - ttl * drift_percent / 100;
        let margin = between(random, 0, rest);
        let round_trip = between(random, 0, (usable / 8).min(2_000));
        let node_timeout = random.random_bool(0.5).then(|| between(random, round_trip + 2, ttl));
        let max_interval = usable.saturating_sub(node_timeout.unwrap_or((ttl / 4).min(200)));
        let renewal = if max_interval >= usable / 10 && random.random_bool(0.5) {
            Renewal::Every(ms(between(random, usable / 10, max_interval)))
        } else {
            Renewal::WhileHeld
        };
        Timing {
            ttl,
            drift_percent: drift_percent.try_into().expect("below 100"),
            drift_constant: rest - margin,
            margin,
            usable,
            round_trip,
            node_timeout,
            renewal,
        }
    }

    fn apply(&self, mut builder: RedlockBuilder) -> RedlockBuilder {
        if let Some(timeout) = self.node_timeout {
            builder = builder.node_timeout(ms(timeout));
        }
        builder
            .max_ttl(ms(self.ttl))
            .ttl(ms(self.ttl))
            .drift(self.drift_percent * 10_000, ms(self.drift_constant))
            .margin(ms(self.margin))
            .renewal(self.renewal)
    }
}

/// Guarantee: Automatic renewal
#[test]
fn heavy_any_timing_with_room_for_round_trips_keeps_each_kind_of_lock() {
    for seed in seeds(harness::size::sized(150, 1_500)) {
        let random = &mut StdRng::seed_from_u64(seed);
        let timing = Timing::random(random);
        let count = if random.random_bool(0.5) { 1 } else { 3 };
        println!("seed {seed}, {count} nodes: {timing:?}");
        in_paused_time(async {
            let nodes = MemoryNodes::like_production(count, seed);
            for node in 0..count {
                nodes.delay(node, ms(timing.round_trip));
            }
            let redlock = connected(timing.apply(nodes.builder())).await;
            harness::soon(secs(600), assert_all_are_kept(&redlock, ms(3 * timing.usable))).await;
        });
    }
}

#[tokio::test(start_paused = true)]
async fn failed_renewal_with_a_long_margin_is_repeated_in_time() {
    let nodes = memory_nodes(1);
    let redlock = connected(nodes.builder().margin(secs(9))).await;
    let guard = acquired(redlock.mutex("a")).await;
    nodes.stop(0);
    sleep(ms(600)).await;
    nodes.start(0);
    sleep(secs(10)).await;
    assert!(!guard.is_lost());
}

#[tokio::test(start_paused = true)]
async fn margin_of_a_lock_or_job_replaces_that_of_the_client() {
    async fn time_until_lost<T>(run: impl Future<Output = Result<T, RunError>>) -> Duration {
        let start = Instant::now();
        assert!(matches!(run.await, Err(RunError::Lost(_))));
        start.elapsed()
    }
    let redlock = connected(memory_nodes(3).builder().margin(secs(1))).await;
    let hang = |_| pending::<()>();
    for lock in each_kind(&redlock) {
        assert_eq!(time_until_lost(lock.hold_at_most(secs(30)).margin(secs(8)).run(hang)).await, secs(22));
    }
    for job in [redlock.once("a"), redlock.once("b").no_overlap()] {
        let job = job.slot("1", Duration::MAX).hold_at_most(secs(30)).margin(secs(8));
        assert_eq!(time_until_lost(job.run(hang)).await, secs(22));
    }
    assert_eq!(time_until_lost(redlock.mutex("other").hold_at_most(secs(30)).run(hang)).await, secs(29));
}

#[cfg(feature = "blocking")]
#[test]
fn margin_above_the_ttl_of_a_blocking_lock_or_job_is_refused() {
    let redlock = memory_nodes(1).builder().connect_blocking().expect("valid settings");
    let of_lock = redlock.mutex("a").margin(secs(11)).run(|_| ()).expect_err("refused");
    let of_job =
        redlock.once("a").slot("1", Duration::MAX).margin(secs(11)).run(|_| ()).expect_err("refused");
    for error in [of_lock, of_job] {
        assert_eq!(error.to_string(), "ttl is 10s, but must be longer than drift plus margin (11.102s)");
    }
}

#[tokio::test(start_paused = true)]
async fn loop_on_is_valid_ends_when_the_margin_begins() {
    let redlock = memory_nodes(3).redlock();
    for lock in each_kind(&redlock) {
        let guard = lock.hold_at_most(secs(3)).margin(secs(1)).acquire().await.expect("free");
        while guard.is_valid() {
            sleep(ms(700)).await;
        }
        assert_eq!(guard.remaining(), ms(900), "{guard:?}");
    }
}

/// The job returns within the margin, and only `is_valid` has told it to stop.
#[tokio::test]
async fn work_that_stops_at_is_valid_has_seen_the_loss() {
    let redlock = memory_nodes(1).redlock();
    let work = async |lock: LockHandle| {
        while lock.is_valid() {
            std::thread::sleep(ms(1));
        }
    };
    let result = redlock.mutex("a").hold_at_most(secs(6)).margin(secs(5)).run(work).await;
    assert!(matches!(result, Err(RunError::Lost(_))), "{result:?}");
    let job = redlock.once("job").slot("1", Duration::MAX).hold_at_most(secs(6)).margin(secs(5));
    assert_eq!(job.run(work).await.expect("it has run"), Once::NotRecorded(()));
}

#[tokio::test]
async fn work_that_ends_within_the_margin_without_a_check_succeeds() {
    let mutex = memory_nodes(1).redlock().mutex("a").hold_at_most(secs(6)).margin(secs(5));
    let guard = mutex.acquire().await.expect("free");
    let work = async {
        while guard.remaining() > secs(5) {
            std::thread::sleep(ms(1));
        }
    };
    assert_eq!(guard.run_until_lost(work).await, Ok(()));
    assert!(!guard.is_valid());
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn time_limit_of_each_kind_of_lock_leaves_the_default_margin() {
    type Limit = fn(AnyLock) -> AnyLock;
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let rivals = || {
        let mut rivals = each_kind(&theirs);
        rivals[4] = theirs.rwlock("read").write().into();
        rivals
    };
    let limits: [(Limit, _); 3] = [
        (|lock| lock.hold_at_most(ms(300)), 300),
        (|lock| lock.hold_at_most(secs(25)), 25_000),
        (|lock| lock.renewal(Renewal::Never), 8_909),
    ];
    for (limit, millis) in limits {
        for (lock, rival) in each_kind(&ours).map(limit).into_iter().zip(rivals()) {
            let start = Instant::now();
            assert!(matches!(lock.run(|_| pending::<()>()).await, Err(RunError::Lost(_))));
            let stopped = Instant::now();
            assert_eq!((stopped - start).as_millis(), millis, "{lock:?}");
            let gap = rival.run(async |_| stopped.elapsed()).await.expect("free after the margin");
            assert!((ms(989)..ms(2_100)).contains(&gap), "{lock:?}: {gap:?}");
        }
    }
}
