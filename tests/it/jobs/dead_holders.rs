//! A job without `wait` finds its lock held. It is skipped only if the holder is alive.

use std::time::Duration;

use futures::future::join_all;
use harness::{Cluster, memory_nodes, promptly};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Once, OnceJob, Redlock, RunError, Skipped};
use tokio::time::{Instant, sleep};

use crate::common::{MINUTE, ms, secs};

const TTL: Duration = secs(10);

fn job(redlock: &Redlock) -> OnceJob {
    redlock.once("report").slot("1", Duration::MAX).no_overlap()
}

/// Guarantee: No skip for a dead holder
#[tokio::test(start_paused = true)]
async fn one_of_several_calls_runs_after_the_lock_of_a_dead_holder_expires() {
    for locks in [&["once:report:1"][..], &["once:report"], &["once:report:1", "once:report"]] {
        for seed in 0..10 {
            let nodes = MemoryNodes::like_production(3, seed);
            for lock in locks {
                nodes.hold(lock, TTL);
                sleep(ms(300)).await;
            }
            let client = || nodes.builder().acquire_timeout(secs(1)).connect_lazy().expect("valid");
            let calls = (0..4).map(|_| job(&client()).run(async |_| ()));
            let outcomes: Vec<_> =
                join_all(calls).await.into_iter().map(|it| it.expect("no error")).collect();
            let runs = outcomes.iter().filter(|outcome| **outcome == Once::Ran(())).count();
            assert_eq!(runs, 1, "{locks:?}, seed {seed}: {outcomes:?}");
        }
    }
}

#[tokio::test]
async fn real_server_shows_whether_the_holder_is_alive() {
    let cluster = Cluster::start(1).await;
    let (ours, theirs) = (cluster.redlock().await, cluster.redlock().await);
    cluster.servers[0].type_in::<()>("SET redlock:once:report:1 dead PX 1500").await;
    let outcome = job(&ours).ttl(secs(6)).run(async |_| {
        let second = job(&theirs).run(async |_| ()).await;
        assert_eq!(second.expect("a quorum"), Once::Skipped(Skipped::Running));
    });
    assert_eq!(promptly(outcome).await.expect("a quorum"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn look_ends_at_the_first_renewal_release_or_record() {
    for (work, result, expected, limit) in [
        (MINUTE, Ok(()), Skipped::Running, TTL / 3 + ms(300)),
        (secs(1), Err(()), Skipped::Running, ms(1_300)),
        (secs(1), Ok(()), Skipped::Done, ms(1_300)),
    ] {
        let nodes = memory_nodes(3);
        let holder = job(&nodes.redlock()).run(async |_| {
            sleep(work).await;
            result
        });
        let (held, ()) = tokio::join!(holder, async {
            let begin = Instant::now();
            sleep(ms(10)).await;
            let outcome = job(&nodes.redlock()).run(async |_| ()).await;
            assert_eq!(outcome.expect("a quorum"), Once::Skipped(expected));
            assert!(begin.elapsed() <= limit, "{work:?}, {result:?}: {:?}", begin.elapsed());
        });
        assert_eq!(held.expect("a quorum"), Once::Ran(result));
    }
}

#[tokio::test(start_paused = true)]
async fn record_or_run_of_the_same_client_answers_at_once() {
    let nodes = memory_nodes(3);
    let (redlock, begin) = (nodes.redlock(), Instant::now());
    let outer = job(&redlock).run(async |_| {
        let inner = job(&redlock).run(async |_| ()).await;
        assert_eq!(inner.expect("a quorum"), Once::Skipped(Skipped::Running));
    });
    assert_eq!(outer.await.expect("a quorum"), Once::Ran(()));
    nodes.hold("once:report:1", TTL);
    assert_eq!(job(&redlock).run(async |_| ()).await.expect("a quorum"), Once::Skipped(Skipped::Done));
    assert!(begin.elapsed() < ms(10), "{:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn unpolled_call_of_the_same_client_is_no_live_holder() {
    let nodes = memory_nodes(1);
    let redlock = nodes.builder().node_timeout(ms(20)).connect().await.expect("in-memory nodes");
    nodes.hold("once:report:1", TTL);
    nodes.delay(0, ms(1));
    let mut unpolled = Box::pin(job(&redlock).run(async |_| ()));
    assert!(futures::poll!(&mut unpolled).is_pending());
    assert_eq!(job(&redlock).run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn own_timeout_ends_the_look_with_held() {
    for timeout in [Duration::ZERO, secs(2)] {
        let nodes = memory_nodes(3);
        nodes.hold("once:report:1", TTL);
        let begin = Instant::now();
        let outcome = job(&nodes.redlock()).acquire_timeout(timeout).run(async |_| ()).await;
        assert!(matches!(outcome, Err(RunError::Acquire(AcquireError::Held(_)))), "{outcome:?}");
        assert_eq!(begin.elapsed(), timeout);
    }
}

#[tokio::test]
async fn key_without_an_expiry_gives_held() {
    let cluster = Cluster::start(1).await;
    cluster.servers[0].type_in::<()>("SET redlock:once:report:1 other").await;
    let outcome = promptly(job(&cluster.redlock().await).run(async |_| ())).await;
    assert!(matches!(outcome, Err(RunError::Acquire(AcquireError::Held(_)))), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_the_look() {
    let nodes = memory_nodes(3);
    nodes.hold("once:report:1", TTL);
    let (redlock, begin) = (nodes.redlock(), Instant::now());
    let (outcome, _) = tokio::join!(job(&redlock).run(async |_| ()), async {
        sleep(secs(1)).await;
        redlock.shutdown(secs(1)).await
    });
    assert!(matches!(outcome, Err(RunError::Acquire(AcquireError::Closed))), "{outcome:?}");
    assert!(begin.elapsed() < secs(2), "{:?}", begin.elapsed());
}

/// The keys are gone early, as after a release.
/// Guarantee: No skip for a dead holder
#[tokio::test(start_paused = true)]
async fn loss_of_data_during_the_look_shows_no_live_holder() {
    for count in [1, 3] {
        for loss in ["restart", "flush", "key", "ledger"] {
            let nodes = MemoryNodes::like_production(count, 1);
            nodes.hold("once:report:1", TTL);
            let (outcome, ()) = tokio::join!(job(&nodes.redlock()).run(async |_| ()), async {
                sleep(secs(1)).await;
                for node in 0..count {
                    match loss {
                        "restart" => nodes.restart_empty(node),
                        "flush" => nodes.flush(node),
                        "key" => nodes.evict(node, "once:report:1"),
                        _ => {
                            nodes.evict(node, "once:report:1");
                            nodes.evict_ledger(node);
                        }
                    }
                }
            });
            match outcome {
                Err(RunError::Acquire(AcquireError::RunUnknown { .. })) if loss == "ledger" => {}
                Ok(Once::Ran(())) if loss != "ledger" => {}
                _ => panic!("{loss} on {count} nodes: {outcome:?}"),
            }
        }
    }
}

/// Its holder is alive, and has reported the failure.
#[tokio::test(start_paused = true)]
async fn run_that_its_limit_stops_is_taken_over_only_with_wait() {
    for (waits, expected) in [(false, Once::Skipped(Skipped::Running)), (true, Once::Ran(()))] {
        let nodes = memory_nodes(3);
        let job = || nodes.redlock().once("report").slot("1", Duration::MAX).hold_at_most(secs(2));
        let stopped = job().run(|_| sleep(MINUTE)).await;
        assert!(matches!(stopped, Err(RunError::Lost(_))), "{stopped:?}");
        sleep(ms(200)).await;
        let (next, begin) = (if waits { job().wait() } else { job() }, Instant::now());
        assert_eq!(next.run(async |_| ()).await.expect("a quorum"), expected);
        assert!(begin.elapsed() < secs(2), "the lock ends one margin after the limit: {:?}", begin.elapsed());
    }
}

/// The look lasts for many periods, and for longer than the timeout of the client.
#[tokio::test(start_paused = true)]
async fn long_look_is_no_outage() {
    let nodes = memory_nodes(1);
    nodes.hold("once:report", 9 * MINUTE);
    let outcome = nodes.redlock().once("report").every(MINUTE).no_overlap().run(async |_| ()).await;
    assert_eq!(outcome.expect("a quorum"), Once::Ran(()));
}
