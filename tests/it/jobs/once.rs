//! Jobs that run once, although several machines start them.
//!
//! Random tests print their seed.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::future::join_all;
use harness::size::sized;
use harness::{Cluster, Server, memory_nodes, promptly};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::{FaultPlan, MemoryNodes};
use redlock_quorum::{AcquireError, InspectError, LockHandle, Once, Redlock, RunError, Skipped};
use tokio::time::{Instant, sleep};

use crate::common::{MINUTE, in_paused_time, ms, secs};

const FIVE_MINUTES: Duration = secs(300);

#[tokio::test(start_paused = true)]
async fn scheduled_job_runs_once_in_each_period() {
    let nodes = memory_nodes(3);
    let machines: Vec<Redlock> = (0..5).map(|_| nodes.redlock()).collect();
    let runs = Cell::new(0);
    for period in 1..=3 {
        // The machines start one after the other. When the second one starts, the job is already done.
        for (late, machine) in machines.iter().enumerate() {
            sleep(secs(late as u64)).await;
            let done =
                machine.once("report").every(FIVE_MINUTES).run(async |_lock| runs.set(runs.get() + 1)).await;
            let expected = if late == 0 { Once::Ran(()) } else { Once::Skipped(Skipped::Done) };
            assert_eq!(done.expect("a majority"), expected);
        }
        assert_eq!(runs.get(), period);
        sleep(FIVE_MINUTES - secs(10)).await;
    }
}

/// The job takes longer than two periods. Two machines start it in each period.
#[tokio::test(start_paused = true)]
async fn period_is_skipped_while_an_earlier_run_continues() {
    const PERIOD: Duration = secs(5);
    let nodes = memory_nodes(3);
    let machines = [nodes.redlock(), nodes.redlock()];
    let (running, starts) = (Cell::new(0), RefCell::new(Vec::new()));
    let begin = Instant::now();
    let runs = (0..12).flat_map(|period| machines.iter().zip([0, 100]).map(move |machine| (period, machine)));
    join_all(runs.map(async |(period, (machine, late))| {
        sleep(PERIOD * period + ms(late)).await;
        let job = machine.once("import").every(PERIOD).no_overlap();
        let ended = job.run(async |_lock| {
            starts.borrow_mut().push(begin.elapsed().as_secs());
            let _running = Running::begin(&running);
            sleep(secs(12)).await;
        });
        let ended = ended.await.expect("a majority");
        assert!(matches!(ended, Once::Ran(()) | Once::Skipped(_)), "{ended:?}");
    }))
    .await;
    assert_eq!(*starts.borrow(), [0, 15, 30, 45]);
}

/// A machine that only finds out that its slot is done does not need the lock that all slots share.
#[tokio::test(start_paused = true)]
async fn job_without_overlap_waits_for_the_other_slot_on_request() {
    let nodes = memory_nodes(3);
    let (first, second) = (nodes.redlock(), nodes.redlock());
    let running = Cell::new(0);
    let work = async |_lock| {
        let _running = Running::begin(&running);
        sleep(secs(60)).await;
    };
    let job = |redlock: &Redlock, slot: &str| redlock.once("migrate").slot(slot, Duration::MAX).no_overlap();
    assert_eq!(job(&first, "v41").run(work).await.expect("a majority"), Once::Ran(()));
    let (older, newer, done) = tokio::join!(
        job(&first, "v42").run(work),
        async {
            sleep(secs(1)).await;
            job(&second, "v43").wait().run(work).await
        },
        async {
            sleep(secs(2)).await;
            job(&second, "v41").wait().run(work).await
        },
    );
    assert_eq!(older.expect("a majority"), Once::Ran(()));
    assert_eq!(newer.expect("a majority"), Once::Ran(()));
    assert_eq!(done.expect("a majority"), Once::Skipped(Skipped::Done));
}

/// The job must stop if another machine could start the next slot.
#[tokio::test(start_paused = true)]
async fn job_without_overlap_stops_if_the_shared_lock_is_lost() {
    let nodes = memory_nodes(3);
    let job = nodes.redlock().once("import").slot("1", Duration::MAX).no_overlap();
    let ended = job.run(async |_lock| {
        nodes.lose("once:import");
        sleep(secs(60)).await;
    });
    assert!(matches!(ended.await, Err(RunError::Lost(_))));
}

#[tokio::test(start_paused = true)]
async fn finished_job_is_shown_and_can_be_forgotten() {
    let nodes = memory_nodes(3);
    let (redlock, other) =
        (nodes.builder().holder("host-1").connect().await.expect("valid"), nodes.redlock());
    let job = |redlock: &Redlock| redlock.once("migrate").slot("v42", Duration::MAX);
    let before = job(&other).inspect().await.expect("a majority");
    assert!(!before.is_done() && before.done_since().is_none() && before.to_string() == "not done");
    let ran = job(&redlock).run(async |_lock| {
        let running = job(&other).inspect().await.expect("a majority");
        assert_eq!((running.is_done(), running.lock().holder()), (false, Some("host-1")));
    });
    assert_eq!(ran.await.expect("a majority"), Once::Ran(()));

    // A node that has lost its data gets the same record again.
    nodes.restart_empty(0);
    assert_eq!(job(&other).run(async |_lock| ()).await.expect("a majority"), Once::Skipped(Skipped::Done));
    let after = job(&other).inspect().await.expect("a majority");
    assert!(after.is_done() && after.done_since().is_some(), "{after:?}");
    assert_eq!((after.done_by(), after.lock_name()), (Some("host-1"), "once:migrate:v42"));

    // One record is enough to skip the job, so all nodes must answer.
    nodes.stop(2);
    let error = job(&other).forget().await.expect_err("a node is down");
    assert!(matches!(&error, InspectError::NotForgotten(_)), "{error}");
    nodes.start(2);
    assert_eq!(job(&other).run(async |_lock| ()).await.expect("a majority"), Once::Skipped(Skipped::Done));
    job(&other).forget().await.expect("all nodes answer");
    assert_eq!(job(&redlock).run(async |_lock| ()).await.expect("a majority"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn other_machine_waits_and_runs_the_job_if_the_first_one_fails() {
    let nodes = memory_nodes(3);
    let (first, second, third) = (nodes.redlock(), nodes.redlock(), nodes.redlock());
    let job = |redlock: &Redlock| redlock.once("migrate").slot("v42", Duration::MAX);
    let fails = async |_lock: LockHandle| {
        sleep(secs(60)).await;
        Err::<(), _>("no disk space")
    };
    let works = async |_lock: LockHandle| {
        sleep(secs(60)).await;
        Ok::<_, &str>(())
    };
    let start = Instant::now();
    let (failed, waited, skipped) = tokio::join!(
        async { job(&first).run(fails).await },
        async {
            sleep(secs(1)).await;
            job(&second).wait().run(works).await
        },
        async {
            sleep(secs(2)).await;
            job(&third).run(works).await
        },
    );
    assert_eq!(failed.expect("a majority"), Once::Ran(Err("no disk space")));
    assert_eq!(waited.expect("a majority"), Once::Ran(Ok(())));
    assert_eq!(skipped.expect("a majority"), Once::Skipped(Skipped::Running));
    assert!(start.elapsed() < secs(122), "the second machine waited for {:?}", start.elapsed());
    assert_eq!(job(&third).wait().run(works).await.expect("a majority"), Once::Skipped(Skipped::Done));
    assert_eq!(
        third.once("migrate").slot("v43", Duration::MAX).run(works).await.expect("a majority"),
        Once::Ran(Ok(()))
    );
}

#[tokio::test(start_paused = true)]
async fn job_that_lost_its_lock_is_stopped_and_not_recorded() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let ended = Cell::new(false);
    let stopped = redlock.once("report").slot("v1", Duration::MAX).run(async |_lock| {
        (0..3).for_each(|node| nodes.restart_empty(node));
        sleep(secs(60)).await;
        ended.set(true);
    });
    assert!(matches!(stopped.await, Err(RunError::Lost(_))));
    assert!(!ended.get());
    assert_eq!(
        redlock
            .once("report")
            .slot("v1", Duration::MAX)
            .wait()
            .run(async |_lock| ())
            .await
            .expect("a majority"),
        Once::Ran(())
    );
}

/// A job that blocks its thread cannot be stopped.
#[tokio::test]
async fn result_of_a_job_that_outlives_its_lock_is_kept() {
    const TTL: Duration = ms(100);
    let redlock = memory_nodes(3).builder().ttl(TTL).max_ttl(TTL).connect().await.expect("valid settings");
    let payment = redlock.once("pay").slot("v1", Duration::MAX).run(async |_lock| {
        std::thread::sleep(TTL * 2);
        Ok::<_, ()>(42)
    });
    assert_eq!(payment.await.expect("a majority"), Once::NotRecorded(Ok(42)));
}

#[tokio::test(start_paused = true)]
async fn job_that_may_run_at_most_once_is_recorded_first() {
    let nodes = memory_nodes(3);
    let (first, second) = (nodes.redlock(), nodes.redlock());
    let fails = async |_lock: LockHandle| Err::<(), _>("half done");
    assert_eq!(
        first.once("pay").slot("v1", Duration::MAX).at_most_once().run(fails).await.expect("a majority"),
        Once::Ran(Err("half done"))
    );
    assert_eq!(
        second.once("pay").slot("v1", Duration::MAX).run(fails).await.expect("a majority"),
        Once::Skipped(Skipped::Done)
    );
    // Without a majority, the job does not start.
    (0..2).for_each(|node| nodes.stop(node));
    let refused = first.once("other").slot("v1", Duration::MAX).at_most_once().run(fails).await;
    assert!(matches!(refused, Err(RunError::Acquire(AcquireError::NoQuorum(_)))), "{refused:?}");
}

/// All machines start the job at the same time. If each of them gave up, the job would not run at all.
#[tokio::test(start_paused = true)]
async fn job_runs_after_a_short_failure_of_the_server() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    nodes.stop(0);
    let restart = async {
        sleep(secs(1)).await;
        nodes.start(0);
    };
    let (run, ()) =
        tokio::join!(redlock.once("report").slot("v1", Duration::MAX).run(async |_lock| ()), restart);
    assert_eq!(run.expect("the server answers again"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn success_without_a_majority_is_reported_as_not_recorded() {
    let nodes = memory_nodes(3);
    let result = nodes
        .redlock()
        .once("report")
        .slot("v1", Duration::MAX)
        .run(async |_lock| (0..2).for_each(|node| nodes.stop(node)))
        .await;
    assert_eq!(result.expect("the lock is still valid"), Once::NotRecorded(()));
}

/// Node 0 was down when the job was recorded, and node 1 has lost the record. Node 2 answers last.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn last_answer_with_a_record_skips_the_job() {
    let nodes = memory_nodes(3);
    let (first, second) = (nodes.redlock(), nodes.redlock());
    nodes.stop(0);
    assert_eq!(
        first.once("report").slot("v1", Duration::MAX).run(async |_lock| ()).await.expect("a majority"),
        Once::Ran(())
    );
    nodes.start(0);
    nodes.restart_empty(1);
    sleep(secs(11)).await; // node 1 can vote again
    nodes.delay(2, ms(100));
    let skipped = second.once("report").slot("v1", Duration::MAX).run(async |_lock| ()).await;
    assert_eq!(skipped.expect("a majority"), Once::Skipped(Skipped::Done));
}

#[tokio::test]
async fn invalid_slot_is_refused() {
    let job = memory_nodes(1).redlock().once("report");
    let error = job.clone().every(ms(1)).run(async |_lock| ()).await;
    assert_eq!(error.expect_err("invalid").to_string(), "every is 1ms, but must be at least 1s");
    for (job, expected) in [
        (job.clone(), "every is not set, but must be set for a job without a slot: call"),
        (job.clone().slot("", Duration::MAX), "slot is \"\", but must be at least 1 byte"),
        (job.clone().every(FIVE_MINUTES).slot("a", Duration::MAX), "every is set together with `slot`"),
        (
            job.clone().slot("a", Duration::MAX).every(FIVE_MINUTES).every(FIVE_MINUTES),
            "every is set together with `slot`",
        ),
    ] {
        let error = job.run(async |_lock| ()).await.expect_err("invalid");
        assert!(error.to_string().starts_with(expected), "{error}");
    }
    for job in
        [job.clone().slot("", Duration::MAX).slot("a", Duration::MAX), job.every(ms(1)).every(FIVE_MINUTES)]
    {
        assert_eq!(job.run(async |_lock| ()).await.expect("the later value counts"), Once::Ran(()));
    }
}

#[tokio::test]
async fn jobs_with_colons_in_their_names_have_their_own_slots() {
    let redlock = memory_nodes(1).redlock();
    for (name, slot) in [("db:users", "v1"), ("db", "users:v1"), ("db%3Ausers", "v1")] {
        let done = redlock.once(name).slot(slot, Duration::MAX).run(async |_lock| ()).await;
        assert_eq!(done.expect("a majority"), Once::Ran(()), "{name} {slot}");
    }
}

/// Six machines try until the slot is done, while nodes crash and messages are lost. The job takes up to a second, and sometimes
/// it fails.
/// Guarantee: One run of a job
#[test]
fn heavy_slot_is_never_done_twice_under_random_faults() {
    for seed in 0..sized(40, 2_000) {
        println!("seed {seed}");
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(5, seed);
            let faults = nodes.disturb(FaultPlan::seeded(seed).at_most(5));
            let successes = RefCell::new(Vec::new());
            let is_done = Cell::new(false);
            let running = Cell::new(0);
            join_all((0..6).map(|machine| {
                let (redlock, successes, is_done, running) =
                    (nodes.redlock(), &successes, &is_done, &running);
                let mut random = StdRng::seed_from_u64(seed * 6 + machine);
                async move {
                    loop {
                        sleep(ms(random.random_range(0..500))).await;
                        let (takes, is_success) = (random.random_range(0..1_000), random.random_bool(0.7));
                        let job = redlock.once("job").slot("v1", Duration::MAX).run(async |_lock| {
                            assert!(successes.borrow().is_empty(), "started again after {successes:?}");
                            let running = Running::begin(running);
                            sleep(ms(takes)).await;
                            drop(running);
                            is_done.set(is_done.get() || is_success);
                            is_success.then_some(()).ok_or("failed")
                        });
                        match job.await {
                            Ok(Once::Ran(Ok(()))) => successes.borrow_mut().push(machine),
                            Ok(Once::Skipped(Skipped::Done)) => {
                                assert!(is_done.get(), "no machine was successful");
                                break;
                            }
                            // Another machine may run the slot again.
                            Ok(
                                Once::Ran(Err(_)) | Once::Skipped(Skipped::Running) | Once::NotRecorded(_),
                            )
                            | Err(_) => {}
                        }
                    }
                }
            }))
            .await;
            assert!(successes.borrow().len() <= 1, "{successes:?}: {faults}");
        });
    }
}

/// Counts the machines that run the job now.
struct Running<'a>(&'a Cell<u32>);

impl<'a> Running<'a> {
    fn begin(count: &'a Cell<u32>) -> Self {
        assert_eq!(count.replace(1), 0, "two machines run the job");
        Running(count)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.set(0);
    }
}

/// A scheduler such as cron does not start the job again soon, so the call must wait until the server can vote.
#[tokio::test]
async fn job_runs_although_the_server_has_just_started() {
    let server = Server::start().await;
    let redlock = Redlock::builder().nodes(server.address()).connect_lazy().expect("valid settings");
    let run = promptly(redlock.once("report").slot("v1", Duration::MAX).run(async |_lock| ())).await;
    assert_eq!(run.expect("the server can vote soon"), Once::Ran(()));
}

/// After ten rounds, a node loses its data.
/// Guarantee: One run of a job
#[tokio::test]
async fn one_of_twenty_clients_runs_each_slot_on_real_servers() {
    let mut cluster = Cluster::start(3).await;
    let clients = join_all((0..20).map(|_| cluster.redlock())).await;
    for round in 0..sized(20, 100) {
        if round == 10 {
            cluster.servers[0].restart_empty().await;
        }
        let slot = round.to_string();
        let runs = clients
            .iter()
            .map(|client| client.once("race").slot(&*slot, Duration::MAX).run(async |_lock| ()));
        let runs = promptly(join_all(runs)).await;
        let ran = runs.iter().filter(|run| matches!(run, Ok(Once::Ran(())))).count();
        assert_eq!(ran, 1, "round {round}: {runs:?}");
        // The slots of earlier rounds stay done, although a node has lost its data.
        let again = clients[round % 20].once("race").slot("0", Duration::MAX).run(async |_lock| ()).await;
        assert_eq!(again.expect("a majority"), Once::Skipped(Skipped::Done));
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_behind_an_earlier_slot_runs_after_an_outage() {
    let nodes = memory_nodes(1);
    let job = |slot| nodes.redlock().once("import").slot(slot, Duration::MAX).no_overlap().wait();
    tokio::spawn(job("1").run(|_| sleep(FIVE_MINUTES)));
    sleep(secs(1)).await;
    let waiter = tokio::spawn(job("2").run(|_| async {}));
    sleep(secs(1)).await;
    nodes.stall(0);
    sleep(secs(11)).await;
    nodes.start(0);
    assert_eq!(waiter.await.expect("no panic").expect("no timeout"), Once::Ran(()));
}

#[tokio::test(start_paused = true)]
async fn period_that_no_server_can_record_is_refused() {
    let job = memory_nodes(3).redlock().once("a");
    let error = job.clone().every(Duration::MAX).run(async |_| ()).await.expect_err("too long");
    assert!(error.to_string().contains("every is") && error.to_string().contains("million years"), "{error}");
    let century = job.every(Duration::from_secs(100 * 365 * 86_400));
    assert_eq!(century.run(async |_| ()).await.expect("valid"), Once::Ran(()));
}

/// The compiler easily fails to prove `Send` for futures with such types.
#[tokio::test]
async fn job_with_references_and_a_boxed_error_can_be_spawned() {
    let job = memory_nodes(1).redlock().once("a").slot("1", Duration::MAX);
    let task = tokio::spawn(async move {
        let text = String::from("sent");
        let ran = job.run(async |_| Ok::<&str, Box<dyn std::error::Error + Send + Sync>>(&text)).await;
        matches!(ran, Ok(Once::Ran(Ok("sent"))))
    });
    assert!(task.await.expect("no panic"));
}

#[tokio::test(start_paused = true)]
async fn job_with_a_timeout_of_zero_waits_for_a_distant_node() {
    let nodes = memory_nodes(1);
    nodes.delay(0, Duration::from_millis(300));
    let job = nodes.redlock().once("a").slot("1", Duration::MAX).acquire_timeout(Duration::ZERO);
    let outcome = job.run(async |_| ()).await;
    assert!(matches!(outcome, Ok(Once::Ran(()))), "{outcome:?}");
}

/// As in a `buffered` stream whose loop body is slow, or a `select!` that ends.
#[tokio::test(start_paused = true)]
async fn finished_job_is_recorded_and_released_without_a_poll() {
    for is_dropped in [false, true] {
        let nodes = MemoryNodes::like_production(3, 1);
        (0..3).for_each(|node| nodes.delay(node, ms(20)));
        let job = |slot| nodes.redlock().once("import").slot(slot, Duration::MAX).no_overlap();
        let (end, has_ended) = tokio::sync::oneshot::channel();
        let mut first = Box::pin(job("1").run(async |_| _ = end.send(())));
        tokio::select! {
            biased;
            _ = has_ended => {}
            _ = &mut first => panic!("the record takes a round trip"),
        }
        let first = (!is_dropped).then_some(first);
        sleep(secs(1)).await;
        assert_eq!(job("2").run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
        assert!(job("1").inspect().await.expect("a quorum").is_done());
        if let Some(first) = first {
            sleep(FIVE_MINUTES).await;
            assert_eq!(first.await.expect("a quorum"), Once::Ran(()));
        }
    }
}

/// With `at_most_once`, the run begins with its record, so it is like any other run that hangs.
#[tokio::test(start_paused = true)]
async fn job_that_is_unpolled_since_its_first_record_keeps_its_locks_until_its_limit() {
    let nodes = memory_nodes(1);
    let job = |slot| nodes.redlock().once("import").slot(slot, Duration::MAX).no_overlap().at_most_once();
    nodes.delay(0, ms(20));
    let mut first = Box::pin(job("1").hold_at_most(MINUTE).run(async |_| Err::<(), _>("not reached")));
    while !nodes.keys(0).iter().any(|key| key.contains("#done:")) {
        assert!(futures::poll!(&mut first).is_pending());
        sleep(ms(1)).await;
    }
    sleep(MINUTE / 2).await;
    assert_eq!(job("2").run(async |_| ()).await.expect("a quorum"), Once::Skipped(Skipped::Running));
    sleep(MINUTE).await;
    assert_eq!(job("2").run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
    assert!(matches!(first.await, Err(RunError::Lost(_))));
}
