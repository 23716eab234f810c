//! The command is paused until its watchdog sends TERM, and continues while the lock is still valid.

use std::time::Duration;

use futures::future::join_all;
use harness::{Cluster, until};
use rustix::process::Signal;

use super::has_state;
use super::processes::Holder;

/// The worker shows when the watchdog acts.
const JOB: &str = "trap 'exit 0' TERM; bash -c 'set -m; sh work &'; read _";

/// Just after a renewal, the watchdog still has the previous deadline.
async fn paused_job(cluster: &Cluster, script: &str, after_renewal: bool) -> Holder {
    let holder = Holder::start(cluster, "once job --slot 1 --remember forever", "sh", script).await;
    if after_renewal {
        let expiry = async || cluster.servers[0].type_in::<i64>("PEXPIRETIME redlock:once:job:1").await;
        let first = expiry().await;
        until("a renewal", async || expiry().await > first).await;
        // The server has sent its reply by the time it answers again.
        expiry().await;
        until("the command has read the reply, and sleeps", async || has_state(holder.id(), 'S')).await;
    }
    holder.signal(Signal::STOP);
    holder
}

/// Returns the exit code, and whether the job is recorded.
async fn resume_after_term(cluster: &Cluster, holder: &mut Holder) -> (Option<i32>, bool) {
    until("the watchdog sends TERM", async || holder.has("term")).await;
    holder.let_worker_finish();
    resume(cluster, holder).await
}

async fn resume(cluster: &Cluster, holder: &mut Holder) -> (Option<i32>, bool) {
    holder.signal(Signal::CONT);
    (holder.exit_code().await, cluster.servers[0].type_in("EXISTS redlock#done:job:1").await)
}

#[tokio::test]
async fn lengthy_job_that_the_watchdog_stops_is_not_recorded() {
    let ends = join_all([true, false].map(async |after_renewal| {
        let cluster = Cluster::start(1).await;
        let mut holder = paused_job(&cluster, JOB, after_renewal).await;
        (resume_after_term(&cluster, &mut holder).await, holder.read("messages"))
    }));
    for (end, messages) in ends.await {
        assert_eq!(end, (Some(124), false), "{messages}");
        assert!(messages.contains("this command was paused"), "{messages}");
    }
}

#[tokio::test]
async fn extra_lengthy_job_that_ends_before_the_watchdog_acts_is_recorded() {
    let ends = join_all([true, false].map(async |after_renewal| {
        let cluster = Cluster::start(1).await;
        let mut holder = paused_job(&cluster, ": >worker; read _", after_renewal).await;
        holder.send_line();
        // The watchdog would send TERM when 6 s are left.
        until("the time for TERM is over", async || {
            let left = cluster.servers[0].expiry("redlock:once:job:1").await;
            left.is_some_and(|left| left < Duration::from_millis(5_500))
        })
        .await;
        resume(&cluster, &mut holder).await
    }));
    assert_eq!(ends.await, [(Some(0), true); 2]);
}

#[tokio::test]
async fn lengthy_job_whose_last_step_the_watchdog_stops_is_not_recorded() {
    let cluster = Cluster::start(1).await;
    let mut holder = paused_job(&cluster, JOB, false).await;
    holder.send_line();
    assert_eq!(resume_after_term(&cluster, &mut holder).await, (Some(124), false));
}
