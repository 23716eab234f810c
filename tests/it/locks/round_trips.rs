//! The round trips of a lock, in paused time. The results in `docs/performance.md` depend on them.

use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AnyLock, Redlock};
use tokio::time::{Instant, sleep};

use crate::common::{ms, secs};

const ROUND_TRIP: Duration = ms(2);
const HOLD: Duration = ms(10);

/// Together, they last longer than the node timeout.
const LOCKS: usize = 60;

#[derive(Clone, Copy, Debug)]
enum Minority {
    Healthy,
    Distant,
    Hung,
    Down,
}

/// Runs the test with the same lock of two clients, for each kind of mutex, number of nodes, and state of a minority.
async fn in_each_case(test: impl AsyncFn([AnyLock; 2])) {
    for is_fenced in [false, true] {
        for count in [3, 5] {
            for minority in [Minority::Healthy, Minority::Distant, Minority::Hung, Minority::Down] {
                println!("fenced: {is_fenced}, {count} nodes, {minority:?}");
                let nodes = MemoryNodes::seeded(count, 1);
                let locks = [
                    used_lock(nodes.redlock(), is_fenced).await,
                    used_lock(nodes.redlock(), is_fenced).await,
                ];
                // In the first minute of a namespace, a fenced hand-over has to raise its token.
                sleep(secs(61)).await;
                (0..count).for_each(|node| nodes.delay(node, ROUND_TRIP));
                for node in 0..count / 2 {
                    match minority {
                        Minority::Healthy => {}
                        Minority::Distant => nodes.delay(node, ms(40)),
                        Minority::Hung => nodes.stall(node),
                        Minority::Down => nodes.stop(node),
                    }
                }
                test(locks).await;
            }
        }
    }
}

/// With its first fenced lock, a client learns how far the tokens are ahead of its clock.
async fn used_lock(redlock: Redlock, is_fenced: bool) -> AnyLock {
    let lock: AnyLock = if is_fenced { redlock.fenced_mutex("x").into() } else { redlock.mutex("x").into() };
    lock.acquire().await.expect("free").release().await.expect("held");
    lock
}

#[tokio::test(start_paused = true)]
async fn free_lock_takes_two_round_trips_to_the_fastest_quorum() {
    in_each_case(async |[lock, _]| {
        for _ in 0..LOCKS {
            let start = Instant::now();
            lock.acquire().await.expect("free").release().await.expect("held");
            assert_eq!(start.elapsed(), 2 * ROUND_TRIP);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hand_over_takes_two_round_trips_to_the_fastest_quorum() {
    in_each_case(async |[first, second]| {
        let mut guard = first.acquire().await.expect("free");
        for waiter in [&second, &first].into_iter().cycle().take(LOCKS) {
            let start = Instant::now();
            let hold = async {
                sleep(HOLD).await;
                guard.release().await.expect("held");
            };
            let (next, ()) = tokio::join!(waiter.acquire(), hold);
            guard = next.expect("released");
            let idle = start.elapsed() - HOLD;
            assert!(idle <= 2 * ROUND_TRIP, "{idle:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hand_over_within_a_client_takes_one_round_trip() {
    in_each_case(async |[lock, _]| {
        let guard = lock.acquire().await.expect("free");
        let next = tokio::spawn(lock.acquire());
        // A young lease would be passed on without a round trip.
        sleep(HOLD * 4).await;
        let released_at = Instant::now();
        drop(guard);
        let _guard = next.await.expect("no panic").expect("handed over");
        assert_eq!(released_at.elapsed(), ROUND_TRIP);
    })
    .await;
}
