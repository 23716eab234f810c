//! Runs and waits that outlast their period, or the record of their slot, which lives for eleven minutes
//! here.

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
    redlock.once("payout").every(MINUTE).wait()
}

fn is_unknown(result: &Result<Once<()>, RunError>) -> bool {
    matches!(result, Err(RunError::Acquire(AcquireError::RunUnknown { .. })))
}

/// The waiters outwait an outage, which would otherwise end their calls at the third scheduled time.
fn patient_payout(redlock: &Redlock) -> OnceJob {
    payout(redlock).acquire_timeout(HOUR)
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn waiters_behind_a_long_run_skip_the_slot() {
    let nodes = MemoryNodes::like_production(3, 1);
    let (one, other) = (nodes.redlock(), nodes.redlock());
    let calls = [&one, &one, &other, &other]
        .map(async |redlock| payout(redlock).run(|_| sleep(12 * MINUTE)).await.expect("a quorum"));
    assert_eq!(join_all(calls).await, [Once::Ran(()), DONE, DONE, DONE]);
}

/// The slot of a call at the start of the simulated clock begins 22 s later.
#[tokio::test(start_paused = true)]
async fn record_lives_for_its_span_and_a_minute_and_no_skip_extends_it() {
    let nodes = memory_nodes(1);
    let (job, _) = payout(&nodes.redlock()).pin_period().expect("periodic");
    assert_eq!(job.clone().run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
    sleep(11 * MINUTE - secs(1)).await;
    assert_eq!(job.clone().run(async |_| ()).await.expect("a quorum"), DONE);
    sleep(secs(2)).await;
    assert!(is_unknown(&job.run(async |_| ()).await));
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn waiter_behind_a_dead_run_that_outlasts_its_record_fails() {
    let nodes = memory_nodes(1);
    let client = || nodes.builder().max_ttl(HOUR).ttl(15 * MINUTE).connect_lazy().expect("valid");
    let (dying, waiter) = (client(), client());
    tokio::spawn(payout(&dying).at_most_once().run(|_| pending::<()>()));
    sleep(secs(1)).await;
    nodes.partition(&dying, [0], Partition::CommandsLost);
    let waited = payout(&waiter).at_most_once().run(async |_| ()).await;
    assert!(is_unknown(&waited) && !format!("{waited:?}").contains("if-unknown"), "{waited:?}");
}

/// A local waiter asks no node for the lock. A remote one is partitioned for a part of its wait. The tenth
/// scheduled time after their own is 621.6 s after the calls.
#[tokio::test(start_paused = true)]
async fn waiter_takes_over_a_failed_run_only_before_the_tenth_time() {
    for (is_local, run_time) in [(false, 620), (true, 620), (false, 623), (true, 623)] {
        let nodes = memory_nodes(3);
        let first = nodes.redlock();
        let waiter = if is_local { first.clone() } else { nodes.redlock() };
        let fails = payout(&first).run(async |_| {
            if !is_local {
                nodes.partition(&waiter, 0..3, Partition::CommandsLost);
            }
            sleep(8 * MINUTE).await;
            nodes.heal();
            sleep(secs(run_time) - 8 * MINUTE).await;
            Err::<(), ()>(())
        });
        let (failed, waited) = tokio::join!(fails, patient_payout(&waiter).run(async |_| ()));
        assert_eq!(failed.expect("a quorum"), Once::Ran(Err(())));
        assert!(
            if run_time < 622 { matches!(waited, Ok(Once::Ran(()))) } else { is_unknown(&waited) },
            "{waited:?}"
        );
    }
}

/// After the partition, the waiter has replies for a minute before it gets the lock.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn partitioned_waiter_fails_only_if_the_record_is_gone() {
    for (minutes, is_gone) in [(9, false), (11, true)] {
        let nodes = memory_nodes(3);
        let (first, waiter) = (nodes.redlock(), nodes.redlock());
        let status = payout(&first).inspect().await.expect("a quorum");
        nodes.partition(&waiter, 0..2, Partition::CommandsLost);
        nodes.partition(&waiter, [2], Partition::AnswersLost);
        assert_eq!(payout(&first).run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
        let (waited, ()) = tokio::join!(patient_payout(&waiter).run(async |_| ()), async {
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
    sleep(13 * MINUTE).await;
    let waited = waiter.await;
    assert!(is_unknown(&waited), "{waited:?}");
    assert!(format!("{waited:?}").contains("scheduled for 2116-02-20 23:54:00 UTC"), "{waited:?}");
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
        sleep(4 * MINUTE).await;
        nodes.partition(&waiter, 0..3, Partition::CommandsLost);
        sleep(secs(15)).await;
        nodes.heal();
        sleep(5 * MINUTE).await;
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
        sleep(6 * MINUTE).await;
        Err::<(), ()>(())
    }));
    sleep(ms(100)).await;
    let later = async {
        sleep(5 * MINUTE).await;
        import(&nodes, "c").run(|_| sleep(2 * MINUTE)).await
    };
    let begin = Instant::now();
    let waiter = nodes.redlock();
    let outage = async {
        sleep(7 * MINUTE).await;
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
    assert!(matches!((&waited, later), (Ok(Once::Ran(Ok(479..485))), Ok(Once::Ran(())))), "{waited:?}");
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
