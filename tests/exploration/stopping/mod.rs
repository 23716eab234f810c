//! The ways to stop that the manual and the rustdoc advise pass an exploration. The similar ways that they warn of fail it.
//!
//! Blocking code cannot run here, but it has the same checks.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use harness::size;
use redlock_quorum::testing::{Exploration, Failure, FaultKind, Outages, Process};
use redlock_quorum::{AnyLock, LeaderHandle, LockHandle, Redlock};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{ms, secs};

fn work(process: &Process, length: Duration) -> impl Future<Output = ()> + Send + use<> {
    process.critical_section("work", async move { sleep(length).await })
}

/// Work that cannot be cancelled, like a request that a database has received.
async fn request(process: &Process, length: Duration) {
    let _ = tokio::spawn(work(process, length)).await;
}

/// Only fencing tokens protect work that cannot be cancelled from a pause.
fn without_pauses(nodes: usize) -> Exploration {
    Exploration::new(nodes).kinds(FaultKind::WITHIN_PROMISE.into_iter().chain([FaultKind::Crash]))
}

fn explore(
    exploration: Exploration,
    seeds: u64,
    program: impl AsyncFn(Process) + Clone + 'static,
) -> Result<(), Failure> {
    let coverage = exploration.outages(Outages::Off).seeds(0..seeds).try_run(|simulation| {
        simulation.start(["a", "b"], program.clone());
        simulation.run_to_end(secs(600));
    })?;
    assert!(coverage.lost_locks > 0, "{coverage:?}");
    Ok(())
}

#[track_caller]
fn assert_passes(faults: fn(usize) -> Exploration, program: impl AsyncFn(Process) + Clone + 'static) {
    for nodes in [1, 3] {
        explore(faults(nodes), size::sized(20, 300), program.clone())
            .unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[track_caller]
fn assert_overlaps(faults: fn(usize) -> Exploration, program: impl AsyncFn(Process) + Clone + 'static) {
    let failure = explore(faults(1), 100, program).expect_err("an overlap");
    assert!(failure.to_string().contains("overlap"), "{failure}");
}

#[test]
fn guard_stops_at_the_loss() {
    assert_passes(Exploration::new, async |process| {
        let Ok(guard) = process.redlock().mutex("a").await else { return };
        let _ = guard.run_until_lost(work(&process, secs(3))).await;
    });
}

#[test]
fn select_that_polls_the_work_first_overlaps() {
    assert_overlaps(Exploration::new, async |process| {
        let Ok(guard) = process.redlock().mutex("a").await else { return };
        tokio::select! {
            biased;
            () = work(&process, secs(3)) => {}
            () = guard.lost() => {}
        }
    });
}

#[test]
fn heavy_guard_of_each_kind_stops_at_the_loss() {
    let kinds: [fn(&Redlock) -> AnyLock; 4] = [
        |redlock| redlock.fenced_mutex("a").into(),
        |redlock| redlock.mutex_all(["a", "b"]).into(),
        |redlock| redlock.semaphore("a", 1).into(),
        |redlock| redlock.rwlock("a").write().into(),
    ];
    for kind in kinds {
        assert_passes(Exploration::new, async move |process| {
            let Ok(guard) = kind(&process.redlock()).await else { return };
            let _ = guard.run_until_lost(work(&process, secs(3))).await;
        });
    }
}

#[test]
fn leadership_stops_at_the_loss() {
    assert_passes(Exploration::new, async |process| {
        let Ok(leadership) = process.redlock().election("a").campaign().await else { return };
        let _ = leadership.run_until_lost(work(&process, secs(3))).await;
    });
}

#[test]
fn wrapped_task_of_a_holder_stops_at_the_loss() {
    assert_passes(Exploration::new, async |process| {
        let part = work(&process, secs(3));
        let hold = async move {
            let work =
                async |lock: LockHandle| JoinSet::from_iter([lock.run_until_lost(part)]).join_all().await;
            process.redlock().mutex("a").run(work).await
        };
        // In a task, as in a service. The runtime can then poll the part first.
        let _ = tokio::spawn(hold).await;
    });
}

#[test]
fn task_of_a_leader_stops_only_if_it_is_wrapped() {
    async fn lead(process: Process, is_wrapped: bool) {
        let lead = move |leader: LeaderHandle, process: Process| async move {
            let (mut tasks, work) = (JoinSet::new(), work(&process, secs(3)));
            match is_wrapped {
                true => tasks.spawn(async move { _ = leader.run_until_lost(work).await }),
                false => tasks.spawn(work),
            };
            tasks.join_all().await;
        };
        let election = process.redlock().election("a");
        let _ = tokio::spawn(election.run(move |leader| lead(leader, process.clone()))).await;
    }
    assert_passes(Exploration::new, async |process| lead(process, true).await);
    assert_overlaps(Exploration::new, async |process| lead(process, false).await);
}

/// Works for 12 s, in steps that `may_continue` has allowed.
async fn work_in_steps(process: Process, step: Duration, may_continue: fn(&LockHandle) -> bool) {
    let Ok(guard) = process.redlock().mutex("a").await else { return };
    let end = process.elapsed() + secs(12);
    while process.elapsed() < end && may_continue(&guard.handle()) {
        work(&process, step).await;
    }
}

#[test]
fn is_valid_leaves_time_for_a_step_and_remaining_does_not() {
    assert_passes(without_pauses, async |process| {
        work_in_steps(process, ms(900), LockHandle::is_valid).await;
    });
    assert_overlaps(without_pauses, async |process| {
        work_in_steps(process, ms(900), |lock| !lock.remaining().is_zero()).await;
    });
}

#[test]
fn heavy_ensure_valid_for_leaves_time_for_a_long_step() {
    assert_passes(without_pauses, async |process| {
        work_in_steps(process, secs(4), |lock| lock.ensure_valid_for(secs(4)).is_ok()).await;
    });
}

#[test]
fn heavy_is_leader_leaves_time_for_a_step() {
    assert_passes(without_pauses, async |process| {
        let Ok(leadership) = process.redlock().election("a").campaign().await else { return };
        for _ in (0..4).take_while(|_| leadership.is_leader()) {
            work(&process, secs(3)).await;
        }
    });
}

#[test]
fn heavy_request_in_flight_ends_before_the_next_holder() {
    assert_passes(without_pauses, async |process| {
        let Ok(guard) = process.redlock().mutex("a").await else { return };
        let requests = async {
            for _ in 0..14 {
                request(&process, ms(900)).await;
            }
        };
        let _ = guard.run_until_lost(requests).await;
    });
}

mod job {
    use super::*;

    include!("../../../examples/recipes/stop_job_early.rs");

    #[tokio::test(start_paused = true)]
    async fn recipe_waits_for_another_version() {
        let nodes = redlock_quorum::testing::MemoryNodes::new(3);
        let earlier = nodes.redlock().once("backfill").slot("v41", Duration::MAX).no_overlap();
        let start = tokio::time::Instant::now();
        tokio::spawn(earlier.run(|_lock| sleep(secs(60))));
        sleep(secs(1)).await;
        let done = backfill(&nodes.redlock(), async |_table| assert!(start.elapsed() >= secs(60))).await;
        assert_eq!(done.expect("a quorum"), Once::Ran(Ok(())));
    }

    #[test]
    fn recipe_leaves_the_rest_to_another_machine() {
        Exploration::new(3).outages(Outages::Off).seeds(0..size::sized(20, 300)).run(|simulation| {
            let copied = Rc::new(RefCell::new([false; 3]));
            let tables = copied.clone();
            simulation.start(["a", "b"], async move |process| {
                let copy_table = async |table| {
                    work(&process, secs(1)).await;
                    tables.borrow_mut()[table as usize] = true;
                };
                let first = process.builder().connect_lazy().expect("valid settings");
                let shut_down = async {
                    sleep(ms(1_500)).await;
                    first.shutdown(secs(5)).await
                };
                let _ = futures::future::join(backfill(&first, copy_table), shut_down).await;
                while backfill(&process.redlock(), copy_table).await.is_err() {}
            });
            simulation.run_to_end(secs(600));
            assert_eq!(*copied.borrow(), [true; 3]);
        });
    }
}
