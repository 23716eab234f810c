//! A client calls a job again after a failure, or while the lock of its stopped run is left to expire.

use std::future::pending;
use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, JobResult, Once, OnceJob, RunError, Skipped};
use tokio::time::{Instant, sleep};

use crate::common::{secs, slow_nodes};

const LIMIT: Duration = secs(5);

fn limited(nodes: &MemoryNodes) -> OnceJob {
    nodes.redlock().once("report").slot("1", Duration::MAX).hold_at_most(LIMIT).margin(secs(2))
}

async fn run_until_stopped(job: &OnceJob) {
    let result = job.clone().run(|_| pending::<()>()).await;
    assert!(matches!(result, Err(RunError::Lost(_))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn retry_after_hold_at_most_runs_after_the_time_to_stop() {
    for (no_overlap, next_slot) in [(false, "1"), (true, "1"), (true, "2")] {
        let nodes = slow_nodes();
        let job = if no_overlap { limited(&nodes).no_overlap() } else { limited(&nodes) };
        let begin = Instant::now();
        run_until_stopped(&job).await;
        let elsewhere = limited(&nodes).acquire_timeout(Duration::ZERO).run(async |_| ()).await;
        assert!(matches!(elsewhere, Err(RunError::Acquire(AcquireError::Held(_)))), "{elsewhere:?}");
        let retry = job.slot(next_slot, Duration::MAX).run(async |_| assert!(begin.elapsed() >= LIMIT)).await;
        assert_eq!(retry.expect("a quorum"), Once::Ran(()), "{no_overlap}, {next_slot}");
    }
}

#[tokio::test(start_paused = true)]
async fn retry_after_a_loss_in_an_outage_runs_the_job() {
    let nodes = memory_nodes(1);
    let job = nodes.redlock().once("report").slot("1", Duration::MAX);
    tokio::join!(run_until_stopped(&job), async {
        sleep(secs(1)).await;
        nodes.stall(0);
    });
    let (retry, ()) = tokio::join!(job.run(async |_| ()), async {
        sleep(secs(5)).await;
        nodes.start(0);
    });
    assert_eq!(retry.expect("the node is back"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn retry_that_ends_before_the_expiry_fails_with_held() {
    for timeout in [Duration::ZERO, secs(1)] {
        let nodes = slow_nodes();
        let job = limited(&nodes).acquire_timeout(timeout);
        run_until_stopped(&job).await;
        let retry = job.run(async |_| ()).await;
        assert!(
            matches!(&retry, Err(RunError::Acquire(AcquireError::Held(held))) if held.is_local()),
            "{retry:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn retry_of_a_recorded_job_is_skipped_as_done() {
    for timeout in [Duration::ZERO, secs(30)] {
        let nodes = slow_nodes();
        let job = limited(&nodes).at_most_once().acquire_timeout(timeout);
        run_until_stopped(&job).await;
        assert_eq!(job.run(async |_| ()).await.expect("a quorum"), Once::Skipped(Skipped::Done));
    }
}

#[tokio::test(start_paused = true)]
async fn own_result_type_decides_whether_a_job_is_done() {
    #[derive(Debug, PartialEq)]
    struct Sent(bool);

    impl JobResult for Sent {
        fn is_success(&self) -> bool {
            self.0
        }
    }

    let redlock = memory_nodes(3).redlock();
    let run =
        async |is_sent| redlock.once("report").slot("1", Duration::MAX).run(async |_| Sent(is_sent)).await;
    assert_eq!(run(false).await.expect("a quorum"), Once::Ran(Sent(false)));
    assert_eq!(run(true).await.expect("a quorum"), Once::Ran(Sent(true)));
    assert_eq!(run(true).await.expect("a quorum"), Once::Skipped(Skipped::Done));
}
