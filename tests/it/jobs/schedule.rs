//! A job that starts itself in each period. `tests/warnings.rs` has the reports of missed periods.

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use harness::{Cluster, memory_nodes, promptly, until};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, LockHandle, Once, OnceJob, Period, Redlock, Skipped};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::common::{HOUR, MINUTE, ms, secs};

fn job(redlock: &Redlock) -> OnceJob {
    redlock.once("report").every(MINUTE)
}

/// Nodes that know the schedule and whose clock is at the start of a period, and the runs of all machines since then.
struct Machines {
    nodes: MemoryNodes,
    begin: Instant,
    first: Period,
    runs: Arc<Mutex<Vec<(u64, u64)>>>,
}

impl Machines {
    async fn new() -> Self {
        let nodes = memory_nodes(3);
        let earlier = job(&nodes.redlock()).run_on_schedule(async |_, _| ());
        timeout(secs(1), earlier).await.expect_err("it does not end");
        let (sender, mut periods) = tokio::sync::mpsc::unbounded_channel();
        let ticks = nodes.redlock().once("clock").every(MINUTE);
        let ticks =
            tokio::spawn(ticks.run_on_schedule(move |_, period| std::future::ready(sender.send(period))));
        let first = periods.recv().await.expect("a period");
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
            let earlier = runs.len() - 1;
            drop(runs);
            work(earlier, lock)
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
async fn one_machine_makes_up_for_the_present_period_and_then_runs_each_full_one() {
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
    machines.start(machines.job(), async |run, _| if run < 7 { Err(()) } else { Ok(()) });
    let first = [0, 1, 5, 20, 35, 50].map(|second| (0, second));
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

/// A period that begins soon on the clock of in-memory nodes which are new, and whose end no test sees.
fn from_1970_to_next_second() -> Duration {
    Duration::from_nanos(1 << 62) + secs(1)
}

/// The job cannot be cancelled between the loss and its return, because it blocks its thread.
#[tokio::test]
async fn success_after_a_seen_loss_is_repeated() {
    let redlock = memory_nodes(1).redlock();
    let job = redlock.once("report").every(from_1970_to_next_second()).hold_at_most(ms(200));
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
        let slot =
            machines.nodes.redlock().once("report").slot(machines.first.number().to_string(), Duration::MAX);
        assert!(slot.inspect().await.expect("a quorum").is_done());
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_setting_ends_the_schedule() {
    let job = memory_nodes(1).redlock().once("report");
    for (job, field) in [
        (job.clone(), "every"),
        (job.clone().every(Duration::ZERO), "every"),
        (job.clone().slot("1", Duration::MAX), "slot"),
        (job.every(MINUTE).ttl(Duration::ZERO), "ttl"),
    ] {
        let ended = job.run_on_schedule(async |_, _| ()).await;
        assert!(matches!(&ended, Err(AcquireError::Settings(error)) if error.field() == field), "{ended:?}");
    }
}

const WITHOUT_RECORDS: &str =
    "ACL SETUSER locks resetkeys ~redlock:* ~redlock#wait* ~redlock#polls* ~redlock#held";

#[tokio::test]
async fn refusal_at_the_start_ends_the_schedule() {
    let cluster = Cluster::start(1).await;
    let job = cluster.redlock().await.once("report").every(HOUR);
    cluster.servers[0].type_in::<()>(WITHOUT_RECORDS).await;
    let ended = promptly(job.run_on_schedule(async |_, _| ())).await;
    assert!(matches!(ended, Err(AcquireError::Refused(_))), "{ended:?}");
}

#[tokio::test]
async fn later_refusal_does_not_end_the_schedule() {
    let cluster = Cluster::start(1).await;
    let (server, job) = (&cluster.servers[0], cluster.redlock().await.once("report").every(secs(1)));
    let (sender, mut periods) = tokio::sync::mpsc::unbounded_channel();
    let task = tokio::spawn(job.run_on_schedule(move |_, period| std::future::ready(sender.send(period))));
    promptly(periods.recv()).await;
    server.type_in::<()>(WITHOUT_RECORDS).await;
    until("the record of the schedule is refused twice", async || {
        let log: Vec<HashMap<String, redis::Value>> = server.type_in("ACL LOG 100").await;
        let text = |value: &redis::Value| redis::from_redis_value_ref::<String>(value).expect("a string");
        let of_schedule = log.iter().find(|entry| text(&entry["object"]) == "redlock#done:report:");
        of_schedule.is_some_and(|entry| text(&entry["count"]).parse::<u32>().expect("a number") >= 6)
    })
    .await;
    while periods.try_recv().is_ok() {}
    server.type_in::<()>("ACL SETUSER locks ~redlock#*").await;
    assert!(promptly(periods.recv()).await.is_some() && !task.is_finished());
}

#[tokio::test(start_paused = true)]
async fn panic_is_a_failed_run() {
    let machines = Machines::new().await;
    machines.start(machines.job(), |run, _| {
        assert!(run != 0, "before the future");
        async move {
            sleep(secs(1)).await;
            assert!(run != 1, "in the future");
            Ok(())
        }
    });
    assert_eq!(machines.runs_at(70).await, [(0, 0), (0, 1), (0, 6), (1, 60)]);
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn deployment_after_a_flush_does_not_repeat_the_period() {
    let machines = Machines::new().await;
    for _ in 0..3 {
        let task = machines.start(machines.job(), async |_, _| Ok(()));
        sleep(secs(15)).await;
        task.abort();
        (0..3).for_each(|node| machines.nodes.flush(node));
    }
    // The second process finds the record of the first.
    let task = machines.start(machines.job(), async |_, _| Ok(()));
    sleep(secs(5)).await;
    task.abort();
    machines.start(machines.job(), async |_, _| Ok(()));
    assert_eq!(machines.runs_at(70).await, [(0, 0), (1, 60)]);
}

#[tokio::test(start_paused = true)]
async fn new_or_changed_schedule_waits_and_is_then_known() {
    for was_another in [false, true] {
        let machines = Machines::new().await;
        (0..3).filter(|_| !was_another).for_each(|node| machines.nodes.flush(node));
        let hourly = machines.nodes.redlock().once("report").every(HOUR).run_on_schedule(async |_, _| ());
        let _ = timeout(secs(10), async { if was_another { hourly.await } else { pending().await } }).await;
        let task = machines.start(machines.job(), async |_, _| Ok(()));
        sleep(secs(10)).await;
        task.abort();
        assert_eq!(machines.runs_at(90).await, []);
        machines.start(machines.job(), async |_, _| Ok(()));
        assert_eq!(machines.runs_at(100).await, [(1, 90)]);
    }
}

/// The record of the period is on the first two nodes, and only the third keeps that of the schedule.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn node_that_has_not_lost_its_data_vouches_for_no_other() {
    let machines = Machines::new().await;
    let task = machines.start(machines.job(), async |_, _| {
        sleep(secs(1)).await;
        Ok(())
    });
    sleep(ms(500)).await;
    machines.nodes.stop(2);
    sleep(secs(2)).await;
    task.abort();
    machines.nodes.start(2);
    [0, 1].into_iter().for_each(|node| machines.nodes.flush(node));
    for _ in 0..2 {
        let task = machines.start(machines.job(), async |_, _| Ok(()));
        sleep(secs(20)).await;
        task.abort();
    }
    assert_eq!(machines.runs_at(50).await, [(0, 0)]);
}

#[tokio::test(start_paused = true)]
async fn schedule_asks_again_while_a_silent_node_could_vouch() {
    let machines = Machines::new().await;
    machines.nodes.flush(0);
    machines.nodes.stall(1);
    machines.start(machines.job(), async |_, _| Ok(()));
    assert_eq!(machines.runs_at(30).await, []);
    machines.nodes.start(1);
    let runs = machines.runs_at(50).await;
    assert!(matches!(runs[..], [(0, 30..50)]), "{runs:?}");
}

/// After an outage, the job can be done and flushed before the record of its schedule is renewed.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn late_renewal_does_not_vouch_for_a_period_that_is_done() {
    for outage in 20..26 {
        let (machines, is_done) = (Machines::new().await, Arc::new(Notify::new()));
        let tell = is_done.clone();
        let task = machines.start(machines.job(), move |_, _| {
            tell.notify_one();
            std::future::ready(Ok(()))
        });
        is_done.notified().await;
        sleep(secs(50)).await;
        (0..3).for_each(|node| machines.nodes.stop(node));
        machines.runs_at(60 + outage).await;
        machines.nodes.heal();
        is_done.notified().await;
        sleep(ms(100)).await;
        (0..3).for_each(|node| machines.nodes.flush(node));
        sleep(secs(10)).await;
        task.abort();
        machines.start(machines.job(), async |_, _| Ok(()));
        assert_eq!(machines.runs_at(119).await.len(), 2, "{outage}");
    }
}

/// Another machine may have succeeded before the flush.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn flush_ends_the_attempts_to_make_up_for_a_period() {
    let machines = Machines::new().await;
    sleep(ms(500)).await;
    machines.start(machines.job(), async |run, _| if run < 2 { Err(()) } else { Ok(()) });
    assert_eq!(machines.runs_at(3).await, [(0, 0), (0, 1)]);
    (0..3).for_each(|node| machines.nodes.flush(node));
    assert_eq!(machines.runs_at(61).await[2..], [(1, 60)]);
}

/// Runs a daily schedule for this time, with this result. Returns the minutes of its attempts, counted from
/// the first.
async fn daily_attempts(nodes: &MemoryNodes, time: Duration, result: Result<(), ()>) -> Vec<u64> {
    let mut attempts = Vec::new();
    let schedule = nodes.redlock().once("digest").every(24 * HOUR).run_on_schedule(|_, _| {
        attempts.push(Instant::now());
        std::future::ready(result)
    });
    timeout(time, schedule).await.expect_err("it does not end");
    attempts.iter().map(|at| (*at - attempts[0]).as_secs() / 60).collect()
}

#[tokio::test(start_paused = true)]
async fn failing_daily_job_gets_eleven_attempts() {
    let minutes = daily_attempts(&memory_nodes(1), 24 * HOUR, Err(())).await;
    assert_eq!(minutes, [0, 0, 0, 0, 1, 5, 22, 91, 364, 724, 1_084]);
}

/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn machine_in_a_backoff_sees_a_success_before_a_flush() {
    let nodes = memory_nodes(1);
    let (failed, fixed) = tokio::join!(daily_attempts(&nodes, 12 * HOUR, Err(())), async {
        sleep(2 * HOUR).await;
        let attempts = daily_attempts(&nodes, 6 * MINUTE, Ok(())).await;
        nodes.flush(0);
        attempts
    });
    assert_eq!((failed.last(), fixed), (Some(&91), vec![0]));
}

#[tokio::test(start_paused = true)]
async fn job_that_could_not_start_is_tried_within_five_minutes() {
    let nodes = MemoryNodes::like_production(1, 1);
    let (redlock, begin) = (nodes.redlock(), Instant::now());
    redlock.mutex("a").run(async |_| ()).await.expect("free");
    let (sender, mut runs) = tokio::sync::mpsc::unbounded_channel();
    sleep_until(begin + 6 * MINUTE).await;
    nodes.evict_ledger(0);
    let job = redlock.once("digest").every(24 * HOUR);
    tokio::spawn(job.run_on_schedule(move |_, _| std::future::ready(sender.send(()))));
    assert!(timeout(8 * HOUR, runs.recv()).await.is_err(), "the ledger is too young");
    redlock.bootstrap().await.expect("the node runs");
    assert!(timeout(5 * MINUTE, runs.recv()).await.is_ok());
}

#[cfg(feature = "blocking")]
mod blocking {
    use std::thread;

    use super::*;

    #[test]
    fn thread_retries_a_failure_and_a_panic_and_returns_at_the_shutdown() {
        let redlock = memory_nodes(1).builder().connect_blocking().expect("in-memory nodes");
        let mut periods = Vec::new();
        let ended = thread::scope(|scope| {
            redlock.once("report").every(from_1970_to_next_second()).run_on_schedule(|_, period| {
                periods.push(period);
                assert!(periods.len() != 2, "a bad row");
                if periods.len() == 1 {
                    return Err("no mail server");
                }
                scope.spawn(|| redlock.shutdown(MINUTE));
                Ok(())
            })
        });
        assert!(ended.is_ok() && periods == [periods[0]; 3], "{ended:?}, {periods:?}");
        assert!(redlock.once("report").run_on_schedule(|_, _| ()).is_err(), "without a period");
    }

    #[test]
    fn thread_that_hangs_after_a_loss_takes_no_lock() {
        let nodes = memory_nodes(1);
        let redlock = nodes.builder().ttl(secs(1)).connect_blocking().expect("in-memory nodes");
        let job = redlock.once("report").every(from_1970_to_next_second()).hold_at_most(ms(200));
        let is_free_for_long = || {
            let is_free = || nodes.keys(0).iter().all(|key| !key.contains("once:"));
            while !is_free() {
                thread::sleep(ms(10));
            }
            (0..200).all(|_| {
                thread::sleep(ms(10));
                is_free()
            })
        };
        let mut stayed_free = false;
        let ended = thread::scope(|scope| {
            job.run_on_schedule(|_, _| {
                stayed_free = is_free_for_long();
                scope.spawn(|| redlock.shutdown(MINUTE));
            })
        });
        assert!(ended.is_ok() && stayed_free);
    }
}
