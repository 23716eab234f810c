//! Jobs on a calendar. `src/api/once/cron_tests.rs` has the meaning of expressions.

use std::time::{Duration, UNIX_EPOCH};

use harness::memory_nodes;
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Once, OnceJob, RunError, Skipped};
use tokio::time::{sleep, timeout};

use crate::common::{HOUR, MINUTE, secs};

fn job(nodes: &MemoryNodes, schedule: &str) -> OnceJob {
    nodes.redlock().once("report").cron(schedule).expect("a valid schedule")
}

async fn runs(job: &OnceJob) -> bool {
    job.clone().run(async |_| ()).await.expect("a quorum") == Once::Ran(())
}

/// The simulated clock starts on 2116-02-20 at 23:53:38 UTC.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn call_counts_for_the_latest_time_from_half_a_minute_before_it() {
    let job = job(&memory_nodes(3), "59 23 * * * UTC");
    for (pause, day, is_new) in [
        (secs(291), 19, true),
        (secs(2), 20, true),
        (10 * MINUTE, 20, false),
        (23 * HOUR, 20, false),
        (HOUR, 21, true),
    ] {
        sleep(pause).await;
        assert_eq!(runs(&job).await, is_new, "{pause:?}");
        let status = job.inspect().await.expect("a quorum");
        assert!(status.is_done() && status.lock_name() == format!("once:report:2116-02-{day}T23:59:00Z"));
    }
    job.forget().await.expect("all nodes answer");
    assert!(runs(&job).await);
}

#[tokio::test(start_paused = true)]
async fn schedule_starts_on_time_with_the_date_of_its_zone_with_tzdata() {
    let nodes = memory_nodes(1);
    let (begin, mut periods) = (tokio::time::Instant::now(), Vec::new());
    let job = job(&nodes, "0 19 * * * America/New_York");
    let schedule = job.clone().run_on_schedule(|_, period| {
        assert_eq!(period.start(), UNIX_EPOCH + secs(period.number()));
        periods.push((begin.elapsed().as_secs(), period.number(), period.date()));
        std::future::ready(())
    });
    timeout(HOUR, schedule).await.expect_err("it does not end");
    assert_eq!(periods, [(381, 4_611_686_400, "2116-02-20".to_owned())]);
    assert_eq!(job.run(async |_| ()).await.expect("a quorum"), Once::Skipped(Skipped::Done));
}

#[tokio::test(start_paused = true)]
async fn record_lives_for_ten_periods_of_different_lengths() {
    let nodes = memory_nodes(1);
    let job = job(&nodes, "0,1 0 * * * UTC");
    sleep(6 * MINUTE).await;
    for _ in 0..2 {
        assert!(runs(&job).await);
        sleep(MINUTE).await;
    }
    for (pause, records) in [(120 * HOUR - 2 * MINUTE, 2), (MINUTE + secs(1), 1), (MINUTE, 0)] {
        sleep(pause).await;
        assert_eq!(nodes.keys(0).iter().filter(|key| key.ends_with('Z')).count(), records, "{pause:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_run_names_the_next_scheduled_time() {
    let nodes = MemoryNodes::like_production(1, 1);
    let job = job(&nodes, "0 6 * * MON,THU UTC");
    assert!(runs(&job).await);
    job.forget().await.expect("the node answers");
    nodes.evict_ledger(0);
    let error = job.clone().run(async |_| ()).await.expect_err("it may have run");
    let status = job.inspect().await.expect("the node answers");
    for text in [error.to_string(), status.to_string()] {
        assert!(text.contains("until 2116-02-24 06:00:00 UTC"), "{text}");
    }
}

#[tokio::test]
async fn cron_with_another_kind_of_slot_is_refused() {
    let job = job(&memory_nodes(1), "@daily UTC");
    for (job, other) in [(job.clone().every(HOUR), "every"), (job.slot("a", Duration::MAX), "slot")] {
        let Err(RunError::Acquire(AcquireError::Settings(error))) = job.run(async |_| ()).await else {
            panic!("{other} is accepted")
        };
        assert!(error.to_string().starts_with(&format!("cron is set together with `{other}`")), "{error}");
    }
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_job_runs_once_for_its_time() {
    let redlock = memory_nodes(1).builder().connect_blocking().expect("in-memory nodes");
    let job = redlock.once("report").cron("@yearly UTC").expect("a valid schedule");
    let outcomes = [(); 2].map(|()| job.clone().run(|_| ()).expect("a quorum"));
    assert_eq!(outcomes, [Once::Ran(()), Once::Skipped(Skipped::Done)]);
    assert!(redlock.once("report").cron("@yearly").is_err());
}
