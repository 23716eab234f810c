//! A skipped call restores a record that a node has lost, but not one that is forgotten.

use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{Once, OnceJob, Redlock};
use tokio::time::sleep;

use crate::common::{HOUR, MINUTE, ms};

fn job(redlock: &Redlock, remembers: bool) -> OnceJob {
    redlock.once("reindex").slot("shop", if remembers { HOUR } else { Duration::MAX })
}

async fn runs(job: OnceJob) -> bool {
    job.run(async |_| ()).await.expect("a quorum") == Once::Ran(())
}

/// The deletion reaches the first node at once, and the others 150 ms later.
#[tokio::test(start_paused = true)]
async fn record_forgotten_during_a_skipped_call_stays_deleted() {
    for (count, remembers) in [(1, false), (1, true), (3, false), (3, true)] {
        for moment in (0..300).step_by(15) {
            let nodes = MemoryNodes::seeded(count, moment);
            (0..count).for_each(|node| nodes.delay(node, ms(20)));
            let (caller, operator) = (nodes.redlock(), nodes.redlock());
            assert!(runs(job(&caller, remembers)).await);
            nodes.partition(&operator, 1..count, Partition::CommandsHeld);
            let (has_run, forgotten, ()) = tokio::join!(
                async {
                    sleep(ms(200)).await;
                    runs(job(&caller, remembers)).await
                },
                async {
                    sleep(ms(moment)).await;
                    job(&operator, remembers).forget().await
                },
                async {
                    sleep(ms(moment + 150)).await;
                    nodes.reconnect(&operator);
                },
            );
            forgotten.expect("all nodes reply");
            assert!(has_run || runs(job(&caller, remembers)).await, "{count}, {remembers}, {moment} ms");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn record_lost_by_one_node_after_the_other_is_restored() {
    for remembers in [false, true] {
        let nodes = memory_nodes(3);
        let redlock = nodes.redlock();
        assert!(runs(job(&redlock, remembers)).await);
        for node in 0..3 {
            nodes.restart_empty(node);
            assert!(!runs(job(&redlock, remembers)).await, "{remembers}, node {node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn record_forgotten_during_the_run_stays_deleted() {
    let nodes = memory_nodes(3);
    let job = nodes.redlock().once("reindex").every(MINUTE).at_most_once();
    let ran = job.clone().run(async |_| {
        job.forget().await.expect("all nodes reply");
        sleep(MINUTE).await;
    });
    assert_eq!(ran.await.expect("a quorum"), Once::Ran(()));
    (0..3).for_each(|node| assert_eq!(nodes.keys(node), ["redlock#done:reindex:"], "only the schedule"));
}

/// Only the holder of the lock knows that no other call writes a new record meanwhile.
#[tokio::test(start_paused = true)]
async fn call_without_the_lock_extends_a_record_but_restores_none() {
    let nodes = memory_nodes(3);
    let job = nodes.redlock().once("migrate").slot("v42", Duration::MAX);
    assert!(runs(job.clone()).await);
    nodes.restart_empty(0);
    // The record lives for seven days after the last call.
    for _ in 0..2 {
        sleep(4 * 24 * HOUR).await;
        nodes.hold("once:migrate:v42", MINUTE);
        assert!(!runs(job.clone()).await);
        assert_eq!(nodes.keys(0), ["redlock:once:migrate:v42"]);
    }
    assert!(job.inspect().await.expect("a quorum").is_done());
}
