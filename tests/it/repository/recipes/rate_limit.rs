//! The recipe for a rate limit.

use std::cell::{Cell, RefCell};

use futures::future::{join_all, try_join_all};
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, memory_nodes, over, promptly};
use redlock_quorum::testing::Partition;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::common::{ms, secs};

include!("../../../../examples/recipes/limit_rate.rs");

const PERMITS: usize = 10;

/// Without the recipe's sleep, the permits expire, and the near client gets them again.
///
/// Guarantee: Fair share
#[tokio::test]
async fn busy_client_starves_no_distant_waiter() {
    let cluster = Cluster::start(1).await;
    let proxy = Proxy::before(cluster.servers[0].port()).await;
    let near = cluster.redlock().await;
    let distant = over([proxy.address()]).connect().await.expect("reachable");
    proxy.delay(Direction::BOTH, ms(50));
    let called = Notify::new();
    let call_in_a_loop = async || {
        loop {
            limit_rate(&near, async { called.notify_one() }).await.expect("its turn comes");
        }
    };
    let call_from_afar = async {
        for _ in 0..3 {
            promptly(called.notified()).await;
            limit_rate(&distant, async {}).await.expect("its turn comes");
        }
    };
    tokio::select! {
        _ = join_all((0..2 * PERMITS).map(|_| call_in_a_loop())) => {}
        () = call_from_afar => {}
    }
}

#[tokio::test(start_paused = true)]
async fn each_caller_makes_one_call_per_second_up_to_the_limit() {
    for (callers, rate) in [(1, 1), (PERMITS, PERMITS), (3 * PERMITS, PERMITS)] {
        let redlock = memory_nodes(3).redlock();
        let calls = Cell::new(0);
        let call_in_a_loop = async || {
            loop {
                limit_rate(&redlock, async { calls.set(calls.get() + 1) }).await.expect("its turn comes");
            }
        };
        let _ = timeout(ms(4_900), join_all((0..callers).map(|_| call_in_a_loop()))).await;
        assert_eq!(calls.get(), 5 * rate, "{callers} callers");
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_keep_the_rate() {
    let redlock = memory_nodes(3).redlock();
    let starts = RefCell::new(Vec::new());
    for _ in 0..200 {
        let call = limit_rate(&redlock, async { starts.borrow_mut().push(Instant::now()) });
        timeout(ms(20), call).await.expect_err("a call takes the second");
    }
    let starts = starts.into_inner();
    assert!(starts.len() > 2 * PERMITS, "{} calls", starts.len());
    assert!(starts.windows(PERMITS + 1).all(|calls| calls[PERMITS] - calls[0] >= secs(1)));
}

#[tokio::test(start_paused = true)]
async fn loss_during_the_sleep_keeps_the_stored_reply() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let mut reply = None;
    let lose_permits = async {
        sleep(ms(100)).await;
        for permit in 1..=PERMITS {
            nodes.lose(format!("semaphore:api:{permit}"));
        }
    };
    let (result, ()) = join(limit_rate(&redlock, async { reply = Some(42) }), lose_permits).await;
    assert!(matches!(result, Err(RunError::Lost(_))), "{result:?}");
    assert_eq!(reply, Some(42));
}

#[tokio::test(start_paused = true)]
async fn crash_keeps_the_rate_only_with_a_ttl_of_the_period() {
    for (ttl, keeps_rate) in [(secs(1), true), (ms(500), false)] {
        let nodes = memory_nodes(3);
        let crashing = nodes.builder().ttl(ttl).connect().await.expect("valid");
        let start = Instant::now();
        let mut calls = try_join_all((0..PERMITS).map(|_| limit_rate(&crashing, async {})));
        timeout(ms(10), &mut calls).await.expect_err("a call takes the second");
        nodes.partition(&crashing, 0..3, Partition::CommandsLost);
        let next_call = async { assert_eq!(start.elapsed() >= secs(1), keeps_rate, "{ttl:?}") };
        limit_rate(&nodes.redlock(), next_call).await.expect("the permits expire");
    }
}
