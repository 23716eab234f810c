//! Which results of a job are recorded as done.

use std::future::ready;
use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::{Finished, JobValue, Once, Skipped, Success, Tried};

const GOOD: Result<u32, &str> = Ok(7);
const BAD: Result<u32, &str> = Err("the disk is full");

async fn is_recorded(value: impl JobValue) -> bool {
    let job = memory_nodes(1).redlock().once("backup").slot("1", Duration::MAX);
    let outcome = job.clone().run(|_| ready(Ok::<_, ()>(value))).await;
    assert!(matches!(outcome, Ok(Once::Ran(Ok(_)))));
    job.inspect().await.expect("a quorum").is_done()
}

#[tokio::test]
async fn result_inside_ok_decides_whether_a_job_is_recorded() {
    for result in [GOOD, BAD] {
        let recorded = [
            is_recorded(result).await,
            is_recorded(Ok::<_, ()>(result)).await,
            is_recorded(Some(result)).await,
            is_recorded(vec![GOOD, result]).await,
            is_recorded([result, GOOD]).await,
            is_recorded((result,)).await,
            is_recorded(("rows", 1.5, result)).await,
            is_recorded(Box::new(&result)).await,
            is_recorded(Tried::Ran(result)).await,
            is_recorded(Finished::Held(result)).await,
            is_recorded(Once::Ran(result)).await,
        ];
        assert_eq!(recorded, [result.is_ok(); 11]);
    }
}

#[tokio::test]
async fn plain_values_and_wrapped_failures_are_recorded() {
    assert!(is_recorded((0, String::new(), None::<u8>, Vec::<u8>::new())).await);
    assert!(is_recorded(Success(BAD)).await);
    assert!(is_recorded(Once::<()>::Skipped(Skipped::Done)).await);
}

#[tokio::test]
async fn inner_lock_that_was_held_or_lost_is_a_failure() {
    assert!(!is_recorded(Tried::<()>::Held).await);
    assert!(!is_recorded(Finished::Lost(())).await);
    assert!(!is_recorded(Once::<()>::Skipped(Skipped::Running)).await);
    assert!(!is_recorded(Once::NotRecorded(())).await);
}

#[cfg(unix)]
#[tokio::test]
async fn exit_status_decides_whether_a_job_is_recorded() {
    for (program, expected) in [("true", true), ("false", false)] {
        let output = std::process::Command::new(program).output().expect("it starts");
        assert_eq!([is_recorded(output.status).await, is_recorded(output).await], [expected; 2]);
    }
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_job_with_a_failure_inside_ok_runs_again() {
    let redlock = memory_nodes(1).builder().connect_blocking().expect("in-memory nodes");
    let run = |result| {
        redlock.once("backup").slot("1", Duration::MAX).run(|_| Ok::<_, ()>(result)).expect("a quorum")
    };
    let expected = [Once::Ran(Ok(BAD)), Once::Ran(Ok(GOOD)), Once::Skipped(Skipped::Done)];
    assert_eq!([BAD, GOOD, GOOD].map(run), expected);
}
