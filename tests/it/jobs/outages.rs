//! The nodes fail between the steps of a job.

use std::cell::Cell;
use std::time::Duration;

use harness::proxy::{Direction, Proxy};
use harness::{Cluster, memory_nodes, promptly, until};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Once, RunError};
use tokio::time::{Instant, sleep};

use crate::common::{MINUTE, connected, ms, reserved_mutex, secs};

/// The server executes the `SET` of an attempt, but never reads its roll-back. The key is still there when the
/// client reconnects more than a ttl later, as after a hang.
/// Guarantee: Complete roll-back
#[tokio::test]
async fn job_after_a_long_hang_is_not_skipped_for_its_own_key() {
    const KEY: &str = "redlock:once:report:today";
    let ttl = secs(2);
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let proxy = Proxy::before(server.port()).await;
    let redlock = connected(harness::over([proxy.address()]).node_timeout(ms(500))).await;
    let job = redlock.once("report").slot("today", Duration::MAX);
    proxy.hold([Direction::ToClient]);
    let mut attempt = Box::pin(reserved_mutex(&redlock, "once:report:today").ttl(ttl).acquire());
    assert!(futures::poll!(&mut attempt).is_pending());
    until("the key", async || server.type_in::<bool>(&format!("PERSIST {KEY}")).await).await;
    proxy.swallow([Direction::ToServer]);
    drop(attempt);
    server.type_in::<()>(&format!("SET hang 1 PX {}", (ttl + ms(500)).as_millis())).await;
    until("the end of the hang", async || server.value("hang").await.is_none()).await;
    proxy.heal();
    proxy.reset();
    assert_eq!(promptly(job.run(async |_| ())).await.expect("the server is back"), Once::Ran(()));
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn record_is_retried_for_the_longer_of_both_ttls() {
    for (of_client, of_job, expected) in
        [(secs(10), MINUTE, Once::Ran(())), (MINUTE, secs(10), Once::NotRecorded(()))]
    {
        let nodes = memory_nodes(1);
        let redlock = nodes.builder().max_ttl(MINUTE).ttl(of_client).connect_lazy().expect("valid");
        let job = redlock.once("migrate").slot("v42", Duration::MAX).ttl(of_job);
        let (result, ()) = tokio::join!(job.clone().run(async |_| nodes.stop(0)), async {
            sleep(secs(13)).await;
            nodes.start(0);
        });
        assert_eq!(result.expect("it has started"), expected);
        assert!(job.inspect().await.expect("a quorum").is_done());
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_loses_its_lock_before_the_start_tries_again() {
    for has_time in [true, false] {
        let nodes = MemoryNodes::like_production(1, 1);
        nodes.delay(0, ms(300));
        let job = nodes.redlock().once("report").slot("today", Duration::MAX).no_overlap();
        let job = job.acquire_timeout(if has_time { MINUTE } else { ms(950) });
        let (result, ()) = tokio::join!(job.run(async |_| ()), async {
            sleep(ms(301)).await;
            nodes.lose("once:report:today");
            sleep(ms(300)).await;
            nodes.restart_empty(0);
        });
        match result {
            Ok(Once::Ran(())) if has_time => {}
            Err(RunError::Acquire(AcquireError::TooLate(_))) if !has_time => {}
            _ => panic!("{has_time}: {result:?}"),
        }
    }
}

/// A slow quorum stalls at each step of a job that is new, done, or running elsewhere.
/// Guarantee: Limited wait
#[tokio::test(start_paused = true)]
async fn job_that_does_not_start_ends_one_round_after_its_timeout() {
    for (is_done, is_held) in [(false, false), (false, true), (true, false), (true, true)] {
        for moment in (100..2_500).step_by(200) {
            let nodes = MemoryNodes::seeded(3, moment);
            let job = nodes.redlock().once("report").slot("today", Duration::MAX).acquire_timeout(secs(1));
            if is_done {
                assert_eq!(job.clone().run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
                nodes.restart_empty(0);
            }
            if is_held {
                nodes.hold("once:report:today", MINUTE);
            }
            (0..3).for_each(|node| nodes.delay(node, ms(400)));
            let (begin, has_started) = (Instant::now(), Cell::new(false));
            let (result, ()) = tokio::join!(job.run(async |_| has_started.set(true)), async {
                sleep(ms(moment)).await;
                (0..2).for_each(|node| nodes.stall(node));
            });
            let took = begin.elapsed();
            assert!(has_started.get() || took <= ms(3_260), "{moment} ms: {result:?} after {took:?}");
        }
    }
}

/// The lock, the read and the write of the record take 150 ms each.
#[tokio::test(start_paused = true)]
async fn job_whose_lock_ends_while_it_is_recorded_does_not_start() {
    let nodes = memory_nodes(1);
    nodes.delay(0, ms(150));
    let job = nodes
        .redlock()
        .once("pay")
        .slot("1", Duration::MAX)
        .at_most_once()
        .hold_at_most(ms(375))
        .margin(ms(5));
    let result = job.run_to_end(async |_| ()).await;
    assert!(matches!(result, Err(RunError::Lost(_))), "{result:?}");
}
