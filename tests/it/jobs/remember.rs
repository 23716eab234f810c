//! A job chooses how long it is remembered.

use std::time::Duration;

use futures::future::join_all;
use harness::{Cluster, memory_nodes, promptly, until};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, Once, OnceJob, Redlock, RunError};
use tokio::time::{Instant, sleep, sleep_until};

use crate::common::{HOUR, MINUTE};

const RECORD: &str = "redlock#done:warning:disk";

fn warning(redlock: &Redlock, remember: Duration) -> OnceJob {
    redlock.once("warning").slot("disk", remember)
}

async fn runs(job: &OnceJob) -> bool {
    job.clone().run(async |_lock| ()).await.expect("a majority") == Once::Ran(())
}

/// Calls the job without a pause, and returns the whole seconds until it runs.
async fn seconds_until_it_runs(job: &OnceJob, mut between: impl FnMut()) -> u64 {
    let begin = Instant::now();
    while !runs(job).await {
        assert!(begin.elapsed() < 3 * MINUTE, "the record does not expire");
        between();
    }
    begin.elapsed().as_secs()
}

fn slow_nodes(count: usize) -> MemoryNodes {
    let nodes = memory_nodes(count);
    (0..count).for_each(|node| nodes.delay(node, Duration::from_millis(100)));
    nodes
}

#[tokio::test(start_paused = true)]
async fn skipped_calls_do_not_extend_the_record() {
    for count in [1, 3] {
        let job = warning(&slow_nodes(count).redlock(), MINUTE);
        assert!(runs(&job).await);
        assert_eq!(seconds_until_it_runs(&job, || ()).await, 60, "{count} nodes");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_copies_are_restored_without_extending_the_record() {
    let nodes = slow_nodes(3);
    let job = warning(&nodes.redlock(), 2 * MINUTE);
    assert!(runs(&job).await);
    nodes.restart_empty(2);
    assert!(!runs(&job).await);
    assert_eq!(nodes.keys(2), [RECORD]);
    assert_eq!(seconds_until_it_runs(&job, || nodes.restart_empty(2)).await, 119);
}

/// A skipped call finds a lost copy. Its next command waits in the network until the record has expired.
#[tokio::test(start_paused = true)]
async fn delayed_copy_does_not_revive_the_record() {
    for left in [5, 30, 55].map(Duration::from_secs) {
        let nodes = slow_nodes(3);
        let (prompt, delayed) = (nodes.redlock(), nodes.redlock());
        let job = |redlock| warning(redlock, HOUR);
        assert!(runs(&job(&prompt)).await);
        let end = Instant::now() + HOUR;
        sleep(HOUR - left).await;
        nodes.restart_empty(2);
        let stall = async {
            // After the lock, while the answers to the read are on their way.
            sleep(Duration::from_millis(150)).await;
            nodes.partition(&delayed, [2], Partition::CommandsHeld);
            sleep_until(end).await;
            nodes.reconnect(&delayed);
        };
        assert!(!tokio::join!(async { runs(&job(&delayed)).await }, stall).0);
        assert!(runs(&job(&prompt)).await, "{left:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn time_begins_after_the_job_or_before_it_with_at_most_once() {
    for (is_recorded_first, left) in [(false, 60), (true, 40)] {
        let job = warning(&slow_nodes(1).redlock(), MINUTE);
        let job = if is_recorded_first { job.at_most_once() } else { job };
        let ran = job.clone().run(|_lock| sleep(Duration::from_secs(20))).await;
        assert_eq!(ran.expect("a majority"), Once::Ran(()));
        assert_eq!(seconds_until_it_runs(&job, || ()).await, left);
    }
}

#[tokio::test]
async fn invalid_time_is_refused_by_name() {
    let redlock = memory_nodes(1).redlock();
    for (job, expected) in [
        (warning(&redlock, Duration::from_millis(999)), "remember is 999ms, but must be at least 1s"),
        (warning(&redlock, Duration::MAX / 2), "but must be at most a million years, or Duration::MAX"),
    ] {
        let Err(RunError::Acquire(AcquireError::Settings(error))) = job.run(async |_lock| ()).await else {
            panic!("not refused: {expected}");
        };
        assert_eq!(error.field(), "remember");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn servers_keep_a_record_and_its_copy_only_for_the_chosen_time() {
    let cluster = Cluster::start(3).await;
    let (redlock, [first, _, last]) = (cluster.redlock().await, &cluster.servers[..]) else { unreachable!() };
    let job = warning(&redlock, HOUR);
    assert!(promptly(runs(&job)).await);
    until("all have the record", async || cluster.keys().await.len() == 3).await;
    assert!(first.expiry(RECORD).await.is_some_and(|left| left > HOUR / 2 && left <= HOUR));

    // Fifty minutes later, one server has lost it.
    for server in &cluster.servers {
        server.type_in::<()>(&format!("EXPIRE {RECORD} 600")).await;
    }
    last.delete(RECORD).await;
    assert!(!promptly(runs(&job)).await);
    until("the copy", async || last.value(RECORD).await.is_some()).await;
    for server in &cluster.servers {
        assert!(server.expiry(RECORD).await.is_some_and(|left| left > 5 * MINUTE && left <= 10 * MINUTE));
    }
}

/// The key can be evicted, so its shadow must last, too.
/// Guarantee: One run of a job
#[tokio::test]
async fn skip_for_ever_makes_an_earlier_record_last_and_no_later_skip_shortens_it() {
    const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);
    let cluster = Cluster::start(1).await;
    let (redlock, server) = (cluster.redlock().await, &cluster.servers[0]);
    assert!(promptly(runs(&warning(&redlock, HOUR))).await);
    for remember in [Duration::MAX, HOUR] {
        assert!(!promptly(runs(&warning(&redlock, remember))).await);
        assert!(server.expiry(RECORD).await.is_some_and(|left| left > CENTURY));
        let shadow: String = server.type_in(&format!("HGET redlock#held ={RECORD}")).await;
        let end = shadow.split(' ').next().and_then(|end| end.parse().ok()).map(Duration::from_millis);
        assert!(end > Some(2 * CENTURY), "{shadow}");
    }
}

#[tokio::test(start_paused = true)]
async fn version_does_not_run_again_after_a_quiet_year() {
    let nodes = memory_nodes(3);
    assert!(runs(&warning(&nodes.redlock(), Duration::MAX)).await);
    sleep(MINUTE).await;
    tokio::time::advance(365 * 24 * HOUR).await;
    assert!(!runs(&warning(&nodes.redlock(), Duration::MAX)).await);
}

#[tokio::test]
async fn server_accepts_the_longest_time() {
    let cluster = Cluster::start(1).await;
    let job = warning(&cluster.redlock().await, Duration::from_secs(1_000_000 * 365 * 24 * 3_600));
    assert!(promptly(runs(&job)).await);
    assert!(!promptly(runs(&job)).await);
}

/// docs/performance.md states this figure. Newer servers need less. The slot is a UUID, and the holder the name of a pod.
#[tokio::test]
async fn record_and_its_shadow_cost_less_than_450_bytes() {
    const RECORDS: usize = 2_000;
    let cluster = Cluster::start(1).await;
    let redlock =
        promptly(cluster.builder().holder("checkout-6d4cf56db6-x2k8p/1").connect()).await.expect("running");
    for first in (0..RECORDS).step_by(20) {
        let job = |number| redlock.once("payment").slot(format!("{number:036}"), HOUR);
        promptly(join_all((first..first + 20).map(async |number| assert!(runs(&job(number)).await)))).await;
    }
    let server = &cluster.servers[0];
    let used = async || server.info("memory", "used_memory").await.parse::<usize>().expect("a number");
    drop(redlock);
    until("the client is gone", async || server.info("clients", "connected_clients").await == "1").await;
    let with_records = used().await;
    server.type_in::<()>("FLUSHALL SYNC").await;
    let each = with_records.saturating_sub(used().await) / RECORDS;
    assert!((250..450).contains(&each), "{each} bytes");
}
