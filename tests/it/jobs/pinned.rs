//! `pin_period`. The simulated clock starts 382 s before midnight.

use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::{AcquireError, Once};
use tokio::time::{sleep, timeout};

use crate::common::{HOUR, secs};

#[tokio::test(start_paused = true)]
async fn pinned_job_has_the_period_of_its_schedule_and_keeps_it() {
    let job = memory_nodes(1).redlock().once("report").every(HOUR);
    // A call counts for the next period from 30 s before it.
    sleep(secs(360)).await;
    let (pinned, period) = job.clone().pin_period().expect("periodic");
    let mut scheduled = Vec::new();
    let schedule = job.clone().run_on_schedule(|_, period| {
        scheduled.push(period);
        std::future::ready(())
    });
    timeout(secs(30), schedule).await.expect_err("it does not end");
    assert_eq!((scheduled, &*period.date()), (vec![period], "2116-02-21"));

    sleep(2 * HOUR).await;
    assert!(pinned.inspect().await.expect("a quorum").is_done());
    pinned.forget().await.expect("all nodes answer");
    assert_eq!(pinned.clone().run_to_end(async |_| ()).await.expect("a quorum"), Once::Ran(()));
    assert!(!job.inspect().await.expect("a quorum").is_done());
    assert_eq!(pinned.pin_period().expect("periodic").1, period);
}

#[tokio::test(start_paused = true)]
async fn job_without_periods_cannot_be_pinned_and_a_pinned_one_not_changed() {
    let job = memory_nodes(1).redlock().once("report");
    let (pinned, _) = job.clone().every(HOUR).pin_period().expect("periodic");
    for (job, field) in [
        (job.clone(), "every"),
        (job.slot("v1", Duration::MAX), "slot"),
        (pinned.clone().slot("v1", HOUR), "pin_period"),
    ] {
        assert_eq!(job.pin_period().expect_err("no period").field(), field);
    }
    let ended = pinned.run_on_schedule(async |_, _| ()).await;
    assert!(
        matches!(&ended, Err(AcquireError::Settings(error)) if error.field() == "pin_period"),
        "{ended:?}"
    );
}
