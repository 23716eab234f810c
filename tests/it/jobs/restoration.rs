//! A running schedule writes the record of its present period back to a node that may have lost it.
//! `tests/warnings.rs` has the same on a real server.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{JobHealth, Once, OnceJob, Redlock, Skipped};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::common::{HOUR, MINUTE, secs};

const DONE: Once<()> = Once::Skipped(Skipped::Done);

/// The replicas of an hourly job. The simulated clock starts 382 s before a full hour.
struct Service {
    nodes: MemoryNodes,
    runs: Arc<AtomicU32>,
}

impl Service {
    fn new(count: usize) -> Self {
        Service { nodes: MemoryNodes::like_production(count, 1), runs: Arc::default() }
    }

    fn job(&self) -> OnceJob {
        self.nodes.redlock().once("invoices").every(HOUR)
    }

    fn start(&self, holder: &str) -> (Redlock, JoinHandle<impl Sized + use<>>) {
        let (redlock, runs) =
            (self.nodes.builder().holder(holder).connect_lazy().expect("valid"), self.runs.clone());
        let job = redlock.once("invoices").every(HOUR);
        let work = move |_, _| std::future::ready(_ = runs.fetch_add(1, Ordering::Relaxed));
        (redlock, tokio::spawn(job.run_on_schedule(work)))
    }

    fn runs(&self) -> u32 {
        self.runs.load(Ordering::Relaxed)
    }
}

/// The replica that stays up has run the job, has waited for that run, or has started after it.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn record_is_back_with_its_value_before_a_call_or_a_deployment_gets_the_lock() {
    for (count, survivor, fault) in
        [(1, 0, "snapshot"), (1, 1, "snapshot"), (1, 2, "empty"), (3, 1, "flush"), (3, 0, "snapshot")]
    {
        let service = Service::new(count);
        let mut replicas = vec![service.start("a"), service.start("b")];
        sleep(MINUTE).await;
        (0..count).for_each(|node| service.nodes.snapshot(node));
        sleep(10 * MINUTE).await;
        replicas.push(service.start("c"));
        sleep(MINUTE).await;
        let before = service.job().inspect().await.expect("a quorum").to_string();
        replicas.remove(survivor);
        replicas.iter().for_each(|(_, task)| task.abort());
        (0..count).for_each(|node| match fault {
            "snapshot" => service.nodes.restart_from_snapshot(node),
            "empty" => service.nodes.restart_empty(node),
            _ => service.nodes.flush(node),
        });
        service.start("deployed");
        assert_eq!(service.job().wait().run(async |_| ()).await.expect("a quorum"), DONE, "{count}, {fault}");
        sleep(MINUTE).await;
        assert_eq!(
            (service.runs(), service.job().inspect().await.expect("a quorum").to_string()),
            (1, before)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn write_is_repeated_until_the_node_confirms_it() {
    let service = Service::new(3);
    let (replica, _task) = service.start("a");
    sleep(10 * MINUTE).await;
    service.nodes.restart_empty(0);
    service.nodes.partition(&replica, [0], Partition::CommandsLost);
    sleep(MINUTE).await;
    assert_eq!(service.nodes.keys(0), [""; 0]);
    service.nodes.heal();
    sleep(secs(6)).await;
    assert_eq!(service.nodes.keys(0), service.nodes.keys(1));
}

#[tokio::test(start_paused = true)]
async fn forgotten_record_returns_only_with_a_wait_in_its_period() {
    let service = Service::new(1);
    service.start("a");
    sleep(10 * MINUTE).await;
    let (first, _) = service.job().pin_period().expect("periodic");
    for (pause, is_restored) in [(MINUTE, true), (HOUR, false)] {
        first.forget().await.expect("all nodes answer");
        sleep(pause).await;
        assert!(!first.inspect().await.expect("a quorum").is_done());
        service.nodes.restart(0);
        sleep(MINUTE).await;
        assert_eq!(first.inspect().await.expect("a quorum").is_done(), is_restored);
    }
}

/// Another replica may have succeeded just before the loss, so the new record must not vouch for this period.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn failing_schedule_restores_only_its_own_record_and_for_the_next_period() {
    let service = Service::new(1);
    tokio::spawn(service.job().run_on_schedule(async |_, _| Err::<(), ()>(())));
    sleep(HOUR + 10 * MINUTE).await;
    service.nodes.restart_empty(0);
    for is_overdue in [false, true] {
        sleep(MINUTE).await;
        let history = service.job().history().await.expect("a quorum").expect("the schedule is back");
        assert!(history.last_done().is_none());
        assert_eq!(matches!(history.health(MINUTE), JobHealth::Overdue(_)), is_overdue);
        sleep(HOUR).await;
    }
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn success_of_an_earlier_period_is_not_restored_as_the_present_one() {
    let service = Service::new(1);
    let mut results = [Ok(())].into_iter();
    tokio::spawn(
        service.job().run_on_schedule(move |_, _| std::future::ready(results.next().unwrap_or(Err(())))),
    );
    sleep(HOUR + 10 * MINUTE).await;
    service.nodes.restart(0);
    sleep(MINUTE).await;
    assert!(!service.job().inspect().await.expect("a quorum").is_done());
}

#[tokio::test(start_paused = true)]
async fn late_success_of_an_earlier_period_does_not_displace_the_present_record() {
    let nodes = MemoryNodes::like_production(1, 1);
    let job = || nodes.redlock().once("invoices").every(MINUTE);
    tokio::spawn(job().run_on_schedule(async |_, _| ()));
    // This run is for the period from second 22, and ends in the next one.
    tokio::spawn(job().run(|_| sleep(secs(90))));
    sleep(secs(100)).await;
    nodes.restart_empty(0);
    assert_eq!(job().wait().run(async |_| ()).await.expect("a quorum"), DONE);
}

#[tokio::test(start_paused = true)]
async fn node_that_was_down_at_the_start_gets_the_records() {
    let service = Service::new(3);
    service.nodes.stop(2);
    service.start("a");
    sleep(10 * MINUTE).await;
    service.nodes.restart_empty(2);
    sleep(secs(1)).await;
    assert_eq!((service.nodes.keys(2), service.runs()), (service.nodes.keys(0), 1));
}
