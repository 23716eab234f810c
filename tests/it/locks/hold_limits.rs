//! `hold_at_least` and `hold_at_most`: the shortest and the longest time for which a lock is held.

use std::future::pending;
use std::time::Duration;

use futures::future::join;
use harness::{SHORT_TTL, memory_nodes, promptly, until};
use redlock_quorum::{ExtendError, Renewal, RunError};
use tokio::time::{Instant, sleep};

use crate::common::backend::Backend;
use crate::common::{acquired, ms, released, secs, slow_nodes};

/// The default margin.
const MARGIN: Duration = Duration::from_micros(989_800);

#[tokio::test(start_paused = true)]
async fn hold_at_least_blocks_others_after_a_quick_run() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let mutex = ours.mutex("nightly").hold_at_least(secs(5));
    let start = Instant::now();
    mutex.run(async |_| sleep(secs(1)).await).await.expect("free");
    assert!(ours.mutex("nightly").try_acquire().await.is_err_and(|error| error.is_held()));
    let guard = theirs.mutex("nightly").acquire().await.expect("the lock becomes free");
    assert!(start.elapsed() >= secs(5) && start.elapsed() < secs(6), "{:?}", start.elapsed());
    drop(guard);
    nodes.assert_nothing_left();

    let guard = mutex.acquire().await.expect("free");
    sleep(secs(6)).await;
    guard.release().await.expect("the lock was held");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn release_with_hold_at_least_is_done_after_an_outage() {
    let nodes = memory_nodes(3);
    let hours =
        nodes.builder().ttl(secs(3_600)).max_ttl(secs(3_600)).connect().await.expect("valid settings");
    for (away, free_after) in [(secs(0), secs(5)), (secs(3), secs(5)), (secs(7), secs(7))] {
        let start = Instant::now();
        let guard = hours.mutex("nightly").hold_at_least(secs(5)).acquire().await.expect("free");
        (0..3).for_each(|node| nodes.stop(node));
        let _ = guard.release().await;
        sleep(away).await;
        (0..3).for_each(|node| nodes.start(node));
        let theirs = nodes
            .redlock()
            .mutex("nightly")
            .acquire()
            .await
            .expect("free long before the ttl of an hour ends");
        let waited = start.elapsed();
        assert!(waited >= free_after && waited < free_after + secs(2), "away for {away:?}: {waited:?}");
        drop(theirs);
    }
}

#[tokio::test(start_paused = true)]
async fn lock_with_hold_at_most_ends_while_the_guard_exists() {
    // The second limit needs a renewal.
    for (limit, at_least) in [(secs(3), secs(2)), (SHORT_TTL + secs(2), SHORT_TTL)] {
        let nodes = Backend::Memory.start(3).await;
        let (ours, theirs) = (nodes.redlock().await, nodes.redlock().await);
        let start = Instant::now();
        let guard = acquired(ours.mutex("a").ttl(SHORT_TTL).hold_at_most(limit)).await;
        promptly(guard.lost()).await;
        assert!(
            start.elapsed() > at_least && guard.remaining() <= SHORT_TTL / 10,
            "after {:?}: {guard:?}",
            start.elapsed()
        );
        assert_eq!(start.elapsed(), limit);
        until("the end of the validity", async || guard.remaining().is_zero()).await;
        let next = acquired(theirs.mutex("a")).await;
        assert!(guard.extend(SHORT_TTL).await.is_err());
        released(next).await.expect("the lock was held");
    }
}

#[tokio::test(start_paused = true)]
async fn extend_at_the_hold_at_most_limit_is_capped() {
    let nodes = memory_nodes(3);
    let guard = nodes.redlock().mutex("a").hold_at_most(secs(9)).acquire().await.expect("free");
    sleep(secs(8)).await;
    assert!(matches!(guard.extend(secs(10)).await, Err(ExtendError::Capped)));
    assert_eq!(guard.remaining(), secs(1) + MARGIN);
}

#[tokio::test(start_paused = true)]
async fn hold_at_most_limits_every_extension() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let short = redlock.mutex("short").hold_at_most(secs(4)).acquire().await.expect("free");
    assert_eq!(short.remaining(), secs(4) + MARGIN, "the first ttl is limited as well");

    let start = Instant::now();
    let guard = redlock.mutex("a").hold_at_most(secs(15)).renewal(Renewal::Never).acquire().await;
    let guard = guard.expect("free");
    for (at, extended, remaining) in [
        (secs(2), true, secs(10) - ms(102)),
        (secs(7), true, secs(8) + MARGIN),
        (secs(8), false, secs(7) + MARGIN),
        (secs(14), false, secs(1) + MARGIN),
    ] {
        tokio::time::sleep_until(start + at).await;
        assert_eq!(guard.extend(secs(10)).await.is_ok(), extended, "at {at:?}");
        assert_eq!(guard.remaining(), remaining, "at {at:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_gets_the_lock_when_hold_at_least_ends() {
    let nodes = slow_nodes();
    let (one, other) = (nodes.redlock().mutex("a").hold_at_least(ms(100)), nodes.redlock().mutex("a"));
    let guard = one.acquire().await.expect("free");
    let start = Instant::now();
    let (waited, ()) = join(other.acquire(), async {
        sleep(ms(20)).await;
        drop(guard);
    })
    .await;
    let _guard = waited.expect("free again");
    assert!((ms(100)..ms(120)).contains(&start.elapsed()), "{:?}", start.elapsed());
}

/// The holder ends its hold by `run`, or drops its guard when the validity is over.
#[tokio::test(start_paused = true)]
async fn hold_at_least_outlasts_a_shorter_hold_at_most() {
    let nodes = Backend::Memory.start(3).await;
    let (ours, theirs) = (nodes.redlock().await, nodes.redlock().await);
    let check = async |name: &str| {
        let mutex = ours.mutex(name).ttl(SHORT_TTL).hold_at_most(secs(2)).hold_at_least(secs(4));
        let start = Instant::now();
        if name == "run" {
            assert!(matches!(mutex.run(|_| pending::<()>()).await, Err(RunError::Lost(_))));
        } else {
            let guard = acquired(mutex).await;
            until("the end of the validity", async || guard.remaining().is_zero()).await;
        }
        let _next = acquired(theirs.mutex(name)).await;
        assert!(start.elapsed() >= secs(4), "{name}: {:?}", start.elapsed());
        assert_eq!(start.elapsed().as_secs(), 4);
    };
    join(check("run"), check("guard")).await;
}
