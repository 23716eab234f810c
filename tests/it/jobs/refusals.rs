//! A server grants the locks of a job, but refuses its record for good.

use harness::{Cluster, promptly, until};
use redlock_quorum::{AcquireError, Once, RunError};

use crate::common::{acquired, released};

const FORBID_RECORDS: &str = "ACL SETUSER locks resetkeys ~redlock:* ~redlock#wait*";

fn assert_record_is_refused(result: &Result<Once<()>, RunError>) {
    let Err(RunError::Acquire(AcquireError::Refused(report))) = result else { panic!("{result:?}") };
    assert!(report.to_string().contains("redlock#done:a:1"), "{report}");
}

#[tokio::test]
async fn job_whose_record_cannot_be_read_is_refused() {
    for cause in [FORBID_RECORDS, "LPUSH redlock#done:a:1 x"] {
        let cluster = Cluster::start(1).await;
        let job = cluster.redlock().await.once("a").slot("1");
        cluster.servers[0].type_in::<()>(cause).await;
        assert_record_is_refused(&promptly(job.run(async |_| ())).await);
    }
}

/// The job has read its record when it begins to wait for the lock that all slots share.
#[tokio::test]
async fn job_whose_first_write_is_forbidden_is_refused() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let earlier_run = acquired(cluster.redlock().await.mutex("once:a")).await;
    let job = cluster.redlock().await.once("a").slot("1").at_most_once().no_overlap().wait();
    let call = tokio::spawn(job.run(async |_| ()));
    until("the job waits", async || server.type_in("EXISTS redlock#wait:once:a").await).await;
    server.type_in::<()>(FORBID_RECORDS).await;
    released(earlier_run).await.expect("held");
    assert_record_is_refused(&promptly(call).await.expect("no panic"));
}
