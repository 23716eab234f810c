//! A job that starts itself in each period. `tests/warnings.rs` has the reports of missed periods.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use harness::{Cluster, memory_nodes, promptly};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, LockHandle, Once, OnceJob, Period, Redlock, Skipped};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::common::{MINUTE, ms, secs};

fn job(redlock: &Redlock) -> OnceJob {
    redlock.once("report").every(MINUTE)
}

/// Nodes whose clock is at the start of a period, and the runs of all machines since then.
struct Machines {
    nodes: MemoryNodes,
    begin: Instant,
    first: Period,
    runs: Arc<Mutex<Vec<(u64, u64)>>>,
}

impl Machines {
    async fn new() -> Self {
        let nodes = memory_nodes(3);
        let (sender, mut periods) = tokio::sync::mpsc::unbounded_channel();
        let ticks = nodes.redlock().once("clock").every(MINUTE);
        let ticks =
            tokio::spawn(ticks.run_on_schedule(move |_, period| std::future::ready(sender.send(period))));
        periods.recv().await;
        let first = periods.recv().await.expect("a second period");
        ticks.abort();
        Machines { nodes, begin: Instant::now(), first, runs: Arc::default() }
    }

    /// `work` gets the number of earlier runs.
    fn start<F>(
        &self,
        job: OnceJob,
        work: impl Fn(usize, LockHandle) -> F + Send + 'static,
    ) -> JoinHandle<Result<(), AcquireError>>
    where
        F: Future<Output = Result<(), ()>> + Send + 'static,
    {
        let (runs, begin, first) = (self.runs.clone(), self.begin, self.first);
        tokio::spawn(job.run_on_schedule(move |lock, period| {
            assert_eq!(period.start(), UNIX_EPOCH + secs(period.number() * 60));
            let mut runs = runs.lock().expect("no panic");
            runs.push((period.number() - first.number(), begin.elapsed().as_secs()));
            work(runs.len() - 1, lock)
        }))
    }

    fn job(&self) -> OnceJob {
        job(&self.nodes.redlock())
    }

    /// Waits until this second. Returns the period of each run, and the second of its start.
    async fn runs_at(&self, second: u64) -> Vec<(u64, u64)> {
        sleep_until(self.begin + secs(second)).await;
        self.runs.lock().expect("no panic").clone()
    }
}

/// A call of `run` would already count for the next period.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn one_machine_runs_the_present_period_and_then_each_full_one() {
    let machines = Machines::new().await;
    sleep(secs(55)).await;
    for _ in 0..3 {
        machines.start(machines.job(), async |_, _| Ok(()));
    }
    assert_eq!(machines.runs_at(200).await, [(0, 55), (1, 60), (2, 120), (3, 180)]);
}

#[tokio::test(start_paused = true)]
async fn schedule_shares_its_records_with_run() {
    let machines = Machines::new().await;
    assert_eq!(machines.job().run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
    machines.start(machines.job(), async |_, _| Ok(()));
    assert_eq!(machines.runs_at(61).await, [(1, 60)]);
    assert_eq!(machines.job().run(async |_| ()).await.expect("a quorum"), Once::Skipped(Skipped::Done));
}

#[tokio::test(start_paused = true)]
async fn failed_job_is_retried_with_a_backoff_until_its_period_ends() {
    let machines = Machines::new().await;
    machines.start(machines.job(), async |run, _| if run < 8 { Err(()) } else { Ok(()) });
    let first = [0, 1, 3, 7, 15, 30, 45].map(|second| (0, second));
    assert_eq!(machines.runs_at(130).await, [&first[..], &[(1, 60), (1, 61), (2, 120)]].concat());
}

#[tokio::test(start_paused = true)]
async fn job_with_at_most_once_is_not_retried_even_without_its_record() {
    let machines = Machines::new().await;
    machines.start(machines.job().at_most_once(), async |_, _| Err(()));
    sleep(ms(500)).await;
    machines.job().forget().await.expect("all nodes answer");
    assert_eq!(machines.runs_at(70).await, [(0, 0), (1, 60)]);
}

#[tokio::test(start_paused = true)]
async fn other_machine_takes_over_after_a_crash() {
    let machines = Machines::new().await;
    let crashing = machines.nodes.redlock();
    let task = machines.start(job(&crashing), |_, _| pending());
    sleep(secs(1)).await;
    machines.start(machines.job(), async |_, _| Ok(()));
    machines.nodes.partition(&crashing, 0..3, Partition::CommandsLost);
    task.abort();
    assert_eq!(machines.runs_at(70).await, [(0, 0), (0, 10), (1, 60)]);
}

#[tokio::test(start_paused = true)]
async fn period_runs_after_an_outage_but_earlier_ones_are_not_made_up_for() {
    let machines = Machines::new().await;
    (0..3).for_each(|node| machines.nodes.stop(node));
    machines.start(machines.job().acquire_timeout(secs(1)), async |_, _| Ok(()));
    machines.runs_at(20 * 60 + 40).await;
    machines.nodes.heal();
    let runs = machines.runs_at(21 * 60 + 1).await;
    assert!(matches!(runs[..], [(20, 1_240..1_255), (21, 1_260)]), "{runs:?}");
}

#[tokio::test(start_paused = true)]
async fn long_run_delays_the_next_period_on_all_machines() {
    let machines = Machines::new().await;
    for _ in 0..2 {
        machines.start(machines.job(), async |run, _| {
            sleep(secs(if run == 0 { 130 } else { 1 })).await;
            Ok(())
        });
    }
    assert_eq!(machines.runs_at(190).await, [(0, 0), (2, 130), (3, 180)]);
}

#[tokio::test(start_paused = true)]
async fn success_is_not_repeated_although_no_node_has_recorded_it() {
    let machines = Machines::new().await;
    machines.start(machines.job(), async |_, _| {
        sleep(secs(1)).await;
        Ok(())
    });
    sleep(ms(500)).await;
    (0..3).for_each(|node| machines.nodes.stop(node));
    sleep(secs(20)).await;
    (0..3).for_each(|node| machines.nodes.restart_empty(node));
    assert_eq!(machines.runs_at(61).await, [(0, 0), (1, 60)]);
}

/// The job cannot be cancelled between the loss and its return, because it blocks its thread.
#[tokio::test]
async fn success_after_a_seen_loss_is_repeated() {
    let redlock = memory_nodes(1).redlock();
    let job = redlock.once("report").every(secs(1_000_000_000)).hold_at_most(ms(200));
    let (sender, mut periods) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(job.run_on_schedule(move |lock, period| {
        while !lock.is_lost() {
            std::thread::sleep(ms(10));
        }
        std::future::ready(sender.send(period))
    }));
    assert_eq!(promptly(periods.recv()).await, promptly(periods.recv()).await);
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_the_schedule_after_a_run_in_progress() {
    for shutdown_at in [5, 30] {
        let machines = Machines::new().await;
        let redlock = machines.nodes.redlock();
        let task = machines.start(job(&redlock), async |_, _| {
            sleep(secs(10)).await;
            Ok(())
        });
        sleep(secs(shutdown_at)).await;
        redlock.shutdown(MINUTE).await;
        task.await.expect("no panic").expect("a shutdown is no error");
        assert_eq!(machines.begin.elapsed().as_secs(), shutdown_at.max(10));
        let slot = machines.nodes.redlock().once("report").slot(machines.first.number().to_string());
        assert!(slot.inspect().await.expect("a quorum").is_done());
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_setting_ends_the_schedule() {
    let job = memory_nodes(1).redlock().once("report");
    for (job, field) in [
        (job.clone(), "every"),
        (job.clone().every(Duration::ZERO), "every"),
        (job.clone().slot("1"), "slot"),
        (job.clone().every(MINUTE).remember(MINUTE), "remember"),
        (job.every(MINUTE).ttl(Duration::ZERO), "ttl"),
    ] {
        let ended = job.run_on_schedule(async |_, _| ()).await;
        assert!(matches!(&ended, Err(AcquireError::Settings(error)) if error.field() == field), "{ended:?}");
    }
}

#[tokio::test]
async fn lasting_refusal_ends_the_schedule() {
    let cluster = Cluster::start(1).await;
    let job = cluster.redlock().await.once("report").every(secs(1));
    let forbid = async |_, _| {
        cluster.servers[0]
            .type_in::<()>("ACL SETUSER locks resetkeys ~redlock:* ~redlock#wait* ~redlock#held")
            .await;
        Err::<(), _>(())
    };
    let ended = promptly(job.run_on_schedule(forbid)).await;
    assert!(matches!(ended, Err(AcquireError::Refused(_))), "{ended:?}");
}

#[cfg(feature = "blocking")]
mod blocking {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::thread;

    use super::*;

    /// No test sees the end of this period.
    const LONG: Duration = secs(1_000_000_000);

    #[test]
    fn thread_retries_a_failure_and_returns_at_the_shutdown() {
        let redlock = memory_nodes(1).builder().connect_blocking().expect("in-memory nodes");
        let mut periods = Vec::new();
        let ended = thread::scope(|scope| {
            redlock.once("report").every(LONG).run_on_schedule(|_, period| {
                periods.push(period);
                if periods.len() == 1 {
                    return Err("no mail server");
                }
                scope.spawn(|| redlock.shutdown(MINUTE));
                Ok(())
            })
        });
        assert!(ended.is_ok() && periods == [periods[0]; 2], "{ended:?}, {periods:?}");
        assert!(redlock.once("report").run_on_schedule(|_, _| ()).is_err(), "without a period");
    }

    #[test]
    fn thread_that_hangs_after_a_loss_takes_no_lock_and_its_panic_ends_the_schedule() {
        let nodes = memory_nodes(1);
        let job = || {
            let redlock = nodes.builder().ttl(secs(1)).connect_blocking().expect("in-memory nodes");
            redlock.once("report").every(LONG).hold_at_most(ms(200))
        };
        let is_free_for_long = || {
            let is_free = || nodes.keys(0).is_empty();
            while !is_free() {
                thread::sleep(ms(10));
            }
            (0..200).all(|_| {
                thread::sleep(ms(10));
                is_free()
            })
        };
        let mut stayed_free = false;
        let panicked = catch_unwind(AssertUnwindSafe(|| {
            job().run_on_schedule(|_, _| -> () {
                stayed_free = is_free_for_long();
                panic!("a bug")
            })
        }));
        assert!(panicked.is_err() && stayed_free && is_free_for_long());
    }
}
