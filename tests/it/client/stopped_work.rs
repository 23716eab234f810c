//! Synchronous work that ends after the loss is signalled, while the lock is still valid.

use std::cell::Cell;
use std::time::Duration;

use futures::FutureExt;
use harness::memory_nodes;
use redlock_quorum::{Finished, LeaderHandle, LockHandle, Once, RedlockBuilder, Renewal, RunError, Skipped};
use tokio::time::{advance, sleep};

use crate::common::{MINUTE, ms, secs};

const MARGIN: Duration = secs(56);

/// Its locks are lost after about 3 s, and valid for almost a minute.
fn builder() -> RedlockBuilder {
    memory_nodes(1).builder().max_ttl(MINUTE).ttl(MINUTE).margin(MARGIN).renewal(Renewal::Never)
}

/// Does not look at the loss.
fn work_into_the_margin(lock: &LockHandle) {
    std::thread::sleep(lock.remaining().saturating_sub(MARGIN) + ms(1));
}

#[tokio::test]
async fn run_blocking_is_lost_only_if_the_work_has_seen_the_loss() {
    let checks: [fn(&LockHandle) -> bool; 5] = [
        LockHandle::is_lost,
        |lock| lock.lost().now_or_never().is_some(),
        |lock| lock.ensure_valid_for(MINUTE).is_err(),
        |lock| lock.extend(MINUTE).now_or_never().is_some_and(|result| result.is_err()),
        |lock| lock.ensure_valid_for(ms(1)).is_ok(),
    ];
    let runs = checks.map(async |check| {
        let run = builder().connect_lazy().expect("valid").mutex("a").run_blocking(move |lock| {
            work_into_the_margin(&lock);
            assert!(check(&lock));
        });
        run.await.map_err(|error| assert!(matches!(error, RunError::Lost(_)), "{error}"))
    });
    assert_eq!(futures::future::join_all(runs).await, [Err(()), Err(()), Err(()), Err(()), Ok(())]);
}

#[tokio::test(start_paused = true)]
async fn run_to_end_and_jobs_keep_their_results_after_a_seen_loss() {
    let redlock = builder().connect_lazy().expect("valid");
    assert_eq!(redlock.mutex("a").run_to_end(|lock| lock.lost()).await.expect("free"), Finished::Held(()));
    let job = redlock.once("b").slot("1", Duration::MAX).run_to_end(|lock| lock.lost());
    assert_eq!(job.await.expect("free"), Once::Ran(()));
}

/// Moves the paused clock into the margin within one poll, so that `run` cannot cancel the work.
fn jump_into_the_margin(lock: &LockHandle) {
    advance(lock.remaining().saturating_sub(MARGIN) + ms(1)).now_or_never();
}

#[tokio::test(start_paused = true)]
async fn job_runs_again_only_if_it_has_seen_the_loss() {
    for (looks, first, second) in
        [(true, Once::NotRecorded(()), Once::Ran(())), (false, Once::Ran(()), Once::Skipped(Skipped::Done))]
    {
        let job = builder().connect_lazy().expect("valid").once("a").slot("1", Duration::MAX).no_overlap();
        let run = job.clone().run(async |lock| {
            jump_into_the_margin(&lock);
            assert!(!looks || lock.is_lost());
        });
        assert_eq!(run.await.expect("free"), first);
        assert_eq!(job.wait().run(async |_| ()).await.expect("free"), second);
    }
}

#[tokio::test(start_paused = true)]
async fn loss_that_is_seen_after_the_return_keeps_a_job_recorded() {
    let nodes = memory_nodes(1);
    let redlock = nodes.builder().connect_lazy().expect("valid");
    let job = redlock.once("a").slot("1", Duration::MAX).hold_at_most(secs(5)).margin(secs(4));
    let run = job.run(async |lock| {
        sleep(ms(950)).await;
        // The margin begins while the record is on its way.
        nodes.delay(0, ms(100));
        tokio::spawn(lock.lost());
    });
    assert_eq!(run.await.expect("free"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn run_to_end_records_no_job_that_stops_without_its_lock() {
    for are_keys_gone in [true, false] {
        let nodes = memory_nodes(3);
        let job = nodes.redlock().once("a").slot("1", Duration::MAX);
        let run = job.clone().hold_at_most(MINUTE).run_to_end(async |lock| {
            if are_keys_gone {
                nodes.lose("once:a:1");
            }
            while !lock.is_lost() {
                sleep(secs(7)).await;
            }
        });
        assert_eq!(run.await.expect("free"), Once::NotRecorded(()));
        assert_eq!(job.wait().run(async |_| ()).await.expect("free"), Once::Ran(()));
    }
}

#[tokio::test(start_paused = true)]
async fn leader_campaigns_again_only_if_it_has_seen_the_loss() {
    type Check = fn(&LeaderHandle) -> bool;
    // Whether the check shows the loss to the work.
    let checks: [(Check, bool); 7] = [
        (|leader| !leader.is_leader(), true),
        (LeaderHandle::is_lost, true),
        (|leader| leader.remaining().is_zero(), true),
        (|leader| leader.lost().now_or_never().is_some(), true),
        (|leader| leader.proclaim("a").now_or_never().is_some_and(|result| result.is_err()), true),
        (|leader| leader.run_until_lost(async {}).now_or_never().is_some_and(|result| result.is_err()), true),
        (|leader| !leader.is_shutting_down(), false),
    ];
    for (row, (check, shows_loss)) in checks.into_iter().enumerate() {
        let election = memory_nodes(3).redlock().election("a");
        let terms = Cell::new(0);
        let run = election.run(async |leader| {
            terms.set(terms.get() + 1);
            if terms.get() > 1 {
                return Ok(());
            }
            // A synchronous step outlasts the renew deadline, but not the lease.
            advance(secs(7)).now_or_never();
            assert!(!election.status().is_leader() && check(&leader), "row {row}");
            Err("the value of the first term")
        });
        assert_eq!(run.await.expect("elected").is_ok(), shows_loss, "row {row}");
    }
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_run_is_lost_only_if_the_work_has_seen_the_loss() {
    for looks in [true, false] {
        let result = builder().connect_blocking().expect("valid").mutex("a").run(|guard| {
            work_into_the_margin(&guard.handle());
            looks && guard.is_lost()
        });
        assert!(
            matches!((looks, &result), (true, Err(RunError::Lost(_))) | (false, Ok(false))),
            "{result:?}"
        );
    }
}

/// The library itself watches a leadership, which must not count.
#[cfg(feature = "blocking")]
#[test]
fn blocking_leader_is_lost_only_if_it_has_seen_the_loss() {
    for looks in [true, false] {
        let nodes = memory_nodes(1);
        let redlock = nodes.builder().max_ttl(MINUTE).connect_blocking().expect("valid");
        let election = redlock.election("a").lease(MINUTE).renew_deadline(secs(4)).retry(ms(100));
        let result = election.try_run(|leader| {
            nodes.stop(0);
            while election.status().is_leader() {
                std::thread::sleep(ms(50));
            }
            looks && !leader.is_leader()
        });
        assert!(
            matches!(
                (looks, &result),
                (true, Err(RunError::Lost(_))) | (false, Ok(redlock_quorum::Tried::Ran(false)))
            ),
            "{result:?}"
        );
    }
}
