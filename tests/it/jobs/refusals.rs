//! A server grants the locks of a job, but refuses its record.

use std::time::Duration;

use harness::{Cluster, promptly, until};
use redlock_quorum::{AcquireError, Once, RunError};

use crate::common::{acquired, released, reserved_mutex, type_into};

const FORBID_RECORDS: &str =
    "ACL SETUSER locks resetkeys ~redlock:* ~redlock#wait* ~redlock#polls* ~redlock#held ~#held";

fn assert_record_is_refused(result: &Result<Once<()>, RunError>) {
    let Err(RunError::Acquire(AcquireError::Refused(report))) = result else { panic!("{result:?}") };
    assert!(report.to_string().contains("redlock#done:a:1"), "{report}");
}

#[tokio::test]
async fn job_whose_record_cannot_be_read_is_refused() {
    for cause in [FORBID_RECORDS, "LPUSH redlock#done:a:1 x"] {
        let cluster = Cluster::start(1).await;
        let job = cluster.redlock().await.once("a").slot("1", Duration::MAX);
        cluster.servers[0].type_in::<()>(cause).await;
        assert_record_is_refused(&promptly(job.run(async |_| ())).await);
    }
}

/// The job has read its record when it begins to wait for the lock that all slots share.
#[tokio::test]
async fn job_whose_first_write_is_forbidden_is_refused() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let earlier_run = acquired(reserved_mutex(&cluster.redlock().await, "once:a")).await;
    let job = cluster.redlock().await.once("a").slot("1", Duration::MAX).at_most_once().no_overlap().wait();
    let call = tokio::spawn(job.run(async |_| ()));
    until("the job waits", async || server.type_in("EXISTS redlock#wait:once:a").await).await;
    server.type_in::<()>(FORBID_RECORDS).await;
    released(earlier_run).await.expect("held");
    assert_record_is_refused(&promptly(call).await.expect("no panic"));
}

const FILL: [&str; 2] = ["CONFIG SET maxmemory-policy noeviction", "CONFIG SET maxmemory 1"];

/// Guarantee: One run of a job
#[tokio::test]
async fn full_servers_store_the_record_of_a_finished_job_only_if_the_majority_needs_them() {
    for (nodes, full, is_on_full_server) in [(1, 1, true), (3, 2, true), (3, 1, false)] {
        let cluster = Cluster::start(nodes).await;
        let job = cluster.redlock().await.once("a").slot("1", Duration::MAX);
        let outcome = promptly(job.run(|_| type_into(&cluster.servers[..full], &FILL))).await;
        assert_eq!(outcome.expect("it has started"), Once::Ran(()), "{full} of {nodes}");
        let has_record: bool = cluster.servers[0].type_in("EXISTS redlock#done:a:1").await;
        assert_eq!(has_record, is_on_full_server, "{full} of {nodes}");
    }
}
