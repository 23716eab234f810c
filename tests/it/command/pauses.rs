//! The command is paused until its watchdog sends TERM, and continues while the lock is still valid.

use futures::future::join_all;
use harness::{Cluster, until};
use rustix::process::Signal;

use super::processes::Holder;

/// The worker shows when the watchdog acts.
const JOB: &str = "trap 'exit 0' TERM; bash -c 'set -m; sh work &'; read _";

/// Just after a renewal, the watchdog still has the previous deadline.
async fn paused_job(cluster: &Cluster, after_renewal: bool) -> Holder {
    let holder = Holder::start(cluster, "once job --slot 1", "sh", JOB).await;
    if after_renewal {
        let expiry = async || cluster.servers[0].type_in::<i64>("PEXPIRETIME redlock:once:job:1").await;
        let first = expiry().await;
        until("a renewal", async || expiry().await > first).await;
    }
    holder.signal(Signal::STOP);
    holder
}

/// Returns the exit code, and whether the job is recorded.
async fn resume_after_term(cluster: &Cluster, holder: &mut Holder) -> (Option<i32>, bool) {
    until("the watchdog sends TERM", async || holder.has("term")).await;
    holder.let_worker_finish();
    holder.signal(Signal::CONT);
    (holder.exit_code().await, cluster.servers[0].type_in("EXISTS redlock#done:job:1").await)
}

#[tokio::test]
async fn job_that_the_watchdog_stops_is_not_recorded() {
    let ends = join_all([true, false].map(async |after_renewal| {
        let cluster = Cluster::start(1).await;
        let mut holder = paused_job(&cluster, after_renewal).await;
        (resume_after_term(&cluster, &mut holder).await, holder.read("messages"))
    }));
    for (end, messages) in ends.await {
        assert_eq!(end, (Some(124), false), "{messages}");
        assert!(messages.contains("this command was paused"), "{messages}");
    }
}

#[tokio::test]
async fn job_that_ends_before_the_watchdog_acts_is_recorded() {
    let ends = join_all([true, false].map(async |after_renewal| {
        let cluster = Cluster::start(1).await;
        let mut holder = paused_job(&cluster, after_renewal).await;
        holder.send_line();
        resume_after_term(&cluster, &mut holder).await
    }));
    assert_eq!(ends.await, [(Some(0), true); 2]);
}
