//! `run_if_unknown` after an eviction and after a long wait. `edits.rs` has the third cause.

use std::time::Duration;

use futures::future::join_all;
use harness::memory_nodes;
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Once, RunError, Skipped};
use tokio::time::sleep;

use crate::common::{HOUR, MINUTE, secs};

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn one_of_three_callers_runs_the_job_after_an_eviction() {
    for (count, is_periodic, waits) in [(1, true, true), (1, true, false), (3, false, true), (3, true, false)]
    {
        let nodes = MemoryNodes::like_production(count, 1);
        nodes.redlock().mutex("a").run(async |_| ()).await.expect("free");
        (0..count).for_each(|node| nodes.evict_ledger(node));
        let job = || {
            let job = nodes.redlock().once("backup").no_overlap();
            let job = if is_periodic { job.every(HOUR) } else { job.slot("v1", Duration::MAX) };
            if waits { job.wait() } else { job }
        };
        let refused = job().run(async |_| ()).await.expect_err("the ledger is too young");
        assert!(refused.to_string().contains("run_if_unknown (--if-unknown run)"), "{refused}");
        let outcomes = join_all([(); 3].map(|()| job().run_if_unknown().run(|_| sleep(secs(20))))).await;
        let skip = Once::Skipped(if waits { Skipped::Done } else { Skipped::Running });
        let count_of =
            |outcome| outcomes.iter().filter(|it| it.as_ref().is_ok_and(|it| *it == outcome)).count();
        assert_eq!([Once::Ran(()), skip].map(count_of), [1, 2], "{outcomes:?}");
        assert_eq!(job().run(async |_| ()).await.expect("a record"), Once::Skipped(Skipped::Done));
    }
}

#[tokio::test(start_paused = true)]
async fn late_waiter_takes_over() {
    let nodes = memory_nodes(1);
    let job = || nodes.redlock().once("backup").every(MINUTE).wait().run_if_unknown();
    let fails = job().run(async |_| {
        sleep(11 * MINUTE).await;
        Err::<(), ()>(())
    });
    let (_, waited) = tokio::join!(fails, job().run(async |_| ()));
    assert_eq!(waited.expect("it runs in spite of the doubt"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn at_most_once_excludes_it() {
    let job = memory_nodes(1).redlock().once("backup").every(HOUR).run_if_unknown().at_most_once();
    let Err(RunError::Acquire(of_run)) = job.clone().run(async |_| ()).await else { panic!("it has run") };
    for error in [of_run, job.run_on_schedule(async |_, _| ()).await.expect_err("it cannot run")] {
        assert!(
            matches!(&error, AcquireError::Settings(error) if error.field() == "run_if_unknown"),
            "{error}"
        );
    }
}
