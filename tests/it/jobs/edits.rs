//! A start after the schedule of a job was edited.

use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, JobHealth, Once, OnceJob, RunError, Skipped};
use tokio::time::{Instant, sleep, sleep_until};

use crate::common::{HOUR, MINUTE, ms, secs};

const OLD: &str = "0 9 * * * UTC";

/// Nodes whose job has run, or failed, at 09:00 on the old schedule.
struct Edited {
    nodes: MemoryNodes,
    midnight: Instant,
}

impl Edited {
    async fn after(count: usize, result: Result<(), ()>) -> Self {
        let edited = Edited { nodes: memory_nodes(count), midnight: Instant::now() + secs(382) };
        sleep_until(edited.midnight + 9 * HOUR).await;
        assert_eq!(edited.job(OLD).run(async |_| result).await.expect("a quorum"), Once::Ran(result));
        edited
    }

    fn job(&self, schedule: &str) -> OnceJob {
        self.nodes.redlock().once("letter").cron(schedule).expect("valid").no_overlap().wait()
    }

    /// Returns whether the job runs at this time after midnight.
    async fn runs_at(&self, time: Duration, job: OnceJob) -> bool {
        sleep_until(self.midnight + time).await;
        match job.run(async |_| ()).await {
            Ok(Once::Ran(())) => true,
            Err(RunError::Acquire(error @ AcquireError::RunUnknown { .. })) => {
                let parts = [OLD, "done for 2116-02-21 09:00:00 UTC", "--if-unknown run"];
                assert!(parts.iter().all(|part| error.to_string().contains(part)), "{error}");
                false
            }
            other => panic!("{other:?}"),
        }
    }

    async fn stored(&self) -> String {
        let history = self.job(OLD).history().await.expect("a quorum");
        history.expect("a schedule").schedule().to_owned()
    }
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn late_start_fails_and_stores_nothing_until_the_next_time() {
    for (new, hour) in [("0 8 * * * UTC", 8), ("0 10 * * * UTC", 10)] {
        let edited = Edited::after(3, Ok(())).await;
        for _ in 0..2 {
            assert!(!edited.runs_at(12 * HOUR, edited.job(new)).await, "{new}");
        }
        assert_eq!(edited.stored().await, OLD);
        // A scheduler that is always late is not refused for good.
        assert!(edited.runs_at((48 + hour) * HOUR + 20 * MINUTE, edited.job(new)).await, "{new}");
        assert_eq!(edited.stored().await, new);
    }
}

#[tokio::test(start_paused = true)]
async fn start_runs_unless_all_conditions_hold() {
    let late = 10 * HOUR + 10 * MINUTE + secs(1);
    for (result, new, time, runs) in [
        (Ok(()), "0 10 * * * UTC", late, false),
        (Ok(()), "0 10 * * * UTC", late - secs(2), true),
        (Err(()), "0 10 * * * UTC", late, true),
        // The old run began at the previous time of the new schedule, and not after it.
        (Ok(()), "0 * * * * UTC", late, true),
    ] {
        let edited = Edited::after(1, result).await;
        assert_eq!(edited.runs_at(time, edited.job(new)).await, runs, "{result:?}, {new}, {time:?}");
    }
    let edited = Edited::after(1, Ok(())).await;
    assert!(edited.runs_at(late, edited.job("0 10 * * * UTC").run_if_unknown()).await);
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn late_start_that_waits_for_the_old_run_does_not_repeat_it() {
    let edited = Edited::after(1, Err(())).await;
    tokio::spawn(edited.job(OLD).run(|_| sleep(2 * MINUTE)));
    assert!(!edited.runs_at(9 * HOUR + MINUTE, edited.job("0 8 * * * UTC")).await);
    assert!(edited.nodes.keys(0).iter().all(|key| !key.contains("T08:00")), "{:?}", edited.nodes.keys(0));
}

#[tokio::test(start_paused = true)]
async fn node_that_has_missed_the_edit_refuses_no_start() {
    let edited = Edited::after(3, Ok(())).await;
    edited.nodes.stop(2);
    sleep_until(edited.midnight + 10 * HOUR).await;
    let failed = edited.job("0 10 * * * UTC").run(async |_| Err::<(), ()>(())).await;
    assert_eq!(failed.expect("a start in time"), Once::Ran(Err(())));
    edited.nodes.start(2);
    assert!(edited.runs_at(11 * HOUR, edited.job("0 10 * * * UTC")).await);
}

/// The lock belongs to the old run, or to another late start that is about to fail.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn late_start_that_finds_a_lock_held_leaves_the_old_schedule() {
    for old_run_goes_on in [false, true] {
        let edited = Edited::after(1, if old_run_goes_on { Err(()) } else { Ok(()) }).await;
        if old_run_goes_on {
            tokio::spawn(edited.job(OLD).run(|_| sleep(HOUR)));
        }
        sleep(30 * MINUTE).await;
        edited.nodes.delay(0, ms(10));
        let job = edited.nodes.redlock().once("letter").cron("0 8 * * * UTC").expect("valid").no_overlap();
        let outcomes = tokio::join!(job.clone().run(async |_| ()), job.run(async |_| ()));
        assert!(matches!(outcomes.1, Ok(Once::Skipped(Skipped::Running))), "{outcomes:?}");
        assert!(!edited.runs_at(12 * HOUR, edited.job("0 8 * * * UTC")).await);
    }
}

#[tokio::test(start_paused = true)]
async fn other_spelling_is_no_edit_and_hides_no_failure_with_tzdata() {
    let edited = Edited::after(1, Ok(())).await;
    for schedule in ["00 9 * * * Etc/UTC", OLD, "0 09 * * * GMT"] {
        sleep(24 * HOUR).await;
        let failed = edited.job(schedule).run(async |_| Err::<(), ()>(())).await;
        assert_eq!(failed.expect("a start in time"), Once::Ran(Err(())));
    }
    let history = edited.job(OLD).history().await.expect("a quorum").expect("a schedule");
    assert!(matches!(history.health(Duration::ZERO), JobHealth::Overdue(_)) && history.schedule() == OLD);
}
