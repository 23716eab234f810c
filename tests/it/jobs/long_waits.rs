//! Runs and waits that outlast their period, or the record of their slot, which lives for ten minutes here.

use std::future::pending;
use std::pin::pin;

use futures::future::join_all;
use harness::memory_nodes;
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, Once, OnceJob, Redlock, RunError, Skipped};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{HOUR, MINUTE, ms, secs};

const DONE: Once<()> = Once::Skipped(Skipped::Done);

fn payout(redlock: &Redlock) -> OnceJob {
    redlock.once("payout").every(5 * MINUTE).wait()
}

fn is_unknown(result: &Result<Once<()>, RunError>) -> bool {
    matches!(result, Err(RunError::Acquire(AcquireError::RunUnknown { .. })))
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn waiters_behind_a_long_run_skip_the_slot() {
    let nodes = MemoryNodes::like_production(3, 1);
    let (one, other) = (nodes.redlock(), nodes.redlock());
    let calls = [&one, &one, &other, &other].map(async |redlock| {
        payout(redlock).at_most_once().run(|_| sleep(11 * MINUTE)).await.expect("a quorum")
    });
    assert_eq!(join_all(calls).await, [Once::Ran(()), DONE, DONE, DONE]);
}

#[tokio::test(start_paused = true)]
async fn long_run_without_waiters_extends_only_the_record_of_a_period() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    for (job, records) in [(redlock.once("a").slot("1", 10 * MINUTE), 0), (payout(&redlock), 1)] {
        let ran = job.at_most_once().run(|_| sleep(11 * MINUTE)).await;
        assert_eq!(ran.expect("a quorum"), Once::Ran(()));
        assert_eq!(nodes.keys(0).len(), records);
    }
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn waiter_behind_a_dead_run_with_a_long_ttl_skips_the_slot() {
    let nodes = memory_nodes(1);
    let client = || nodes.builder().max_ttl(HOUR).ttl(15 * MINUTE).connect_lazy().expect("valid");
    let (dying, waiter) = (client(), client());
    tokio::spawn(payout(&dying).at_most_once().run(|_| pending::<()>()));
    sleep(secs(1)).await;
    nodes.partition(&dying, [0], Partition::CommandsLost);
    assert_eq!(payout(&waiter).run(async |_| ()).await.expect("a quorum"), DONE);
}

/// A local waiter asks no node for the lock. A remote one is partitioned for less than half the life of a record.
#[tokio::test(start_paused = true)]
async fn waiter_takes_over_a_long_run_that_fails() {
    for is_local in [false, true] {
        let nodes = memory_nodes(3);
        let first = nodes.redlock();
        let waiter = if is_local { first.clone() } else { nodes.redlock() };
        let fails = payout(&first).run(async |_| {
            if !is_local {
                nodes.partition(&waiter, 0..3, Partition::CommandsLost);
            }
            sleep(4 * MINUTE).await;
            nodes.heal();
            sleep(7 * MINUTE).await;
            Err::<(), ()>(())
        });
        let (failed, waited) = tokio::join!(fails, payout(&waiter).run(async |_| ()));
        assert_eq!(failed.expect("a quorum"), Once::Ran(Err(())));
        assert_eq!(waited.expect("a quorum"), Once::Ran(()));
    }
}

/// After the partition, the waiter has replies for a minute before it gets the lock.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn partitioned_waiter_fails_only_if_the_record_is_gone() {
    for (minutes, is_gone) in [(8, false), (11, true)] {
        let nodes = memory_nodes(3);
        let (first, waiter) = (nodes.redlock(), nodes.redlock());
        let status = payout(&first).inspect().await.expect("a quorum");
        nodes.partition(&waiter, 0..2, Partition::CommandsLost);
        nodes.partition(&waiter, [2], Partition::AnswersLost);
        assert_eq!(payout(&first).run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
        let (waited, ()) = tokio::join!(payout(&waiter).run(async |_| ()), async {
            sleep(minutes * MINUTE).await;
            nodes.hold(status.lock_name(), MINUTE);
            nodes.heal();
        });
        assert!(if is_gone { is_unknown(&waited) } else { matches!(waited, Ok(DONE)) }, "{waited:?}");
    }
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn waiter_that_sleeps_until_the_record_is_gone_fails() {
    let nodes = memory_nodes(3);
    tokio::spawn(payout(&nodes.redlock()).run(|_| sleep(MINUTE)));
    sleep(secs(1)).await;
    let mut waiter = pin!(payout(&nodes.redlock()).run(async |_| ()));
    assert!(timeout(secs(1), &mut waiter).await.is_err());
    sleep(12 * MINUTE).await;
    let waited = waiter.await;
    assert!(is_unknown(&waited), "{waited:?}");
    assert!(format!("{waited:?}").contains("could not reach the servers for 721s"), "{waited:?}");
}

/// The simulated clock starts 22 s before a full minute, so the third time after that slot's is 202 s away.
const TO_THIRD_TIME: u64 = 202;

fn import(nodes: &MemoryNodes, holder: &str) -> OnceJob {
    let redlock = nodes.builder().holder(holder).connect_lazy().expect("valid");
    redlock.once("import").every(MINUTE).no_overlap().wait()
}

/// Returns the error of a call, and after how many seconds it came.
async fn failure(job: OnceJob) -> (AcquireError, u64) {
    let begin = Instant::now();
    let result = timeout(HOUR, job.run(async |_| ())).await.expect("it gives up");
    let Err(RunError::Acquire(error)) = result else { panic!("{result:?}") };
    (error, begin.elapsed().as_secs())
}

/// Guarantee: Limited wait
#[tokio::test(start_paused = true)]
async fn waiters_behind_an_earlier_run_all_give_up_at_the_third_time() {
    let nodes = memory_nodes(3);
    tokio::spawn(import(&nodes, "hung").run(|_| pending::<()>()));
    sleep(MINUTE).await;
    let local = import(&nodes, "c");
    let jobs = [import(&nodes, "a"), import(&nodes, "b"), local.clone(), local];
    for (error, after) in join_all(jobs.map(failure)).await {
        assert!(matches!(&error, AcquireError::Held(held) if held.holder() == Some("hung")), "{error}");
        assert!((TO_THIRD_TIME - 1..TO_THIRD_TIME + 5).contains(&after), "{after}");
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_in_the_process_of_a_hung_run_gives_up() {
    let job = import(&memory_nodes(1), "a");
    tokio::spawn(job.clone().run(|_| pending::<()>()));
    sleep(MINUTE).await;
    let (error, after) = failure(job).await;
    assert!(error.is_held() && after <= TO_THIRD_TIME, "{after}: {error}");
}

#[tokio::test(start_paused = true)]
async fn outage_ends_the_wait_at_the_third_time_unless_the_job_has_a_timeout_or_a_name() {
    let nodes = memory_nodes(1);
    nodes.stop(0);
    let job = || nodes.redlock().once("import").wait();
    let named = timeout(HOUR, job().slot("v1", HOUR).run(async |_| ()));
    let jobs = [job().every(MINUTE), job().every(secs(2)), job().every(MINUTE).acquire_timeout(10 * MINUTE)];
    let (failures, named) = tokio::join!(join_all(jobs.map(failure)), named);
    for ((error, after), expected) in failures.into_iter().zip([TO_THIRD_TIME, 30, 600]) {
        assert!(
            matches!(error, AcquireError::NoQuorum(_)) && after.abs_diff(expected) <= 1,
            "{after}: {error}"
        );
    }
    assert!(named.is_err());
}

#[tokio::test(start_paused = true)]
async fn outage_during_a_run_of_the_same_slot_ends_the_wait() {
    let nodes = memory_nodes(1);
    tokio::spawn(import(&nodes, "a").run(|_| pending::<()>()));
    let outage = async {
        sleep(10 * MINUTE).await;
        nodes.stop(0);
    };
    sleep(ms(100)).await;
    let ((error, after), ()) = tokio::join!(failure(import(&nodes, "b")), outage);
    assert!(matches!(error, AcquireError::NoQuorum(_)) && (629..640).contains(&after), "{after}: {error}");
}

/// The locks of the dead run expire one after the other, long after the third time.
#[tokio::test(start_paused = true)]
async fn waiter_outwaits_a_run_of_its_own_slot_and_a_short_outage_and_takes_over() {
    let nodes = memory_nodes(3);
    let (dying, waiter) = (nodes.redlock(), nodes.redlock());
    let job = |redlock: &Redlock| redlock.once("import").every(MINUTE).no_overlap().wait();
    tokio::spawn(job(&dying).run(|_| pending::<()>()));
    sleep(ms(100)).await;
    let faults = async {
        sleep(10 * MINUTE).await;
        nodes.partition(&waiter, 0..3, Partition::CommandsLost);
        sleep(secs(15)).await;
        nodes.heal();
        sleep(10 * MINUTE).await;
        nodes.partition(&dying, 0..3, Partition::CommandsLost);
    };
    let (waited, ()) = tokio::join!(job(&waiter).run(async |_| ()), faults);
    assert_eq!(waited.expect("it takes over"), Once::Ran(()));
}

/// The later slot has waited longer for the lock that all slots share. During its run, the waiter has a
/// short outage.
#[tokio::test(start_paused = true)]
async fn waiter_takes_over_a_late_failure_after_the_run_of_a_later_slot() {
    let nodes = memory_nodes(3);
    tokio::spawn(import(&nodes, "a").run(async |_| {
        sleep(10 * MINUTE).await;
        Err::<(), ()>(())
    }));
    sleep(ms(100)).await;
    let later = async {
        sleep(9 * MINUTE).await;
        import(&nodes, "c").run(|_| sleep(2 * MINUTE)).await
    };
    let begin = Instant::now();
    let waiter = nodes.redlock();
    let outage = async {
        sleep(11 * MINUTE).await;
        nodes.partition(&waiter, 0..3, Partition::CommandsLost);
        sleep(secs(15)).await;
        nodes.heal();
    };
    let (waited, later, ()) = tokio::join!(
        waiter
            .once("import")
            .every(MINUTE)
            .no_overlap()
            .wait()
            .run(async |_| Ok::<_, ()>(begin.elapsed().as_secs())),
        later,
        outage
    );
    assert!(matches!((&waited, later), (Ok(Once::Ran(Ok(719..725))), Ok(Once::Ran(())))), "{waited:?}");
}

/// It has seen neither an outage nor another run.
#[tokio::test(start_paused = true)]
async fn waiter_that_is_not_polled_until_after_the_third_time_still_takes_over() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(10)));
    tokio::spawn(import(&nodes, "a").run(async |_| {
        sleep(4 * MINUTE).await;
        Err::<(), ()>(())
    }));
    sleep(ms(100)).await;
    let mut waiter = pin!(import(&nodes, "b").run(async |_| ()));
    assert!(timeout(secs(1), &mut waiter).await.is_err());
    sleep(secs(TO_THIRD_TIME + 10)).await;
    assert_eq!(waiter.await.expect("it takes over"), Once::Ran(()));
}
