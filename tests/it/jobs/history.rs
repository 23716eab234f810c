//! The last ten periods of a job, and whether it is overdue. The simulated clock starts 382 s before
//! midnight.

use std::future::pending;
use std::time::{Duration, UNIX_EPOCH};

use harness::memory_nodes;
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{InspectError, JobHealth, JobHistory, Once, OnceJob, PeriodState};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::common::{HOUR, MINUTE, ms, secs};

const GRACE: Duration = Duration::from_mins(5);

/// A [`JobHealth`] without its period.
#[derive(Debug, PartialEq)]
enum Health {
    Ok,
    Overdue,
    Unknown(String),
}

fn backup(nodes: &MemoryNodes) -> OnceJob {
    nodes.builder().holder("web-2").connect_lazy().expect("valid").once("db:backup").every(HOUR)
}

async fn history(nodes: &MemoryNodes) -> Option<JobHistory> {
    nodes.redlock().once("db:backup").history().await.expect("a quorum")
}

/// Returns the marks of `redlock jobs`, and the health.
async fn shown(nodes: &MemoryNodes, grace: Duration) -> (String, Health) {
    let history = history(nodes).await.expect("a schedule");
    let marks = history.periods().iter().map(|period| match period.state() {
        PeriodState::Done => '+',
        PeriodState::Running => '>',
        PeriodState::NoRecord => '-',
        PeriodState::Unknown => '?',
    });
    let health = match history.health(grace) {
        JobHealth::Ok => Health::Ok,
        JobHealth::Overdue(_) => Health::Overdue,
        JobHealth::Unknown(why) => Health::Unknown(why),
    };
    (marks.collect(), health)
}

/// Calls the job at each full hour, where it succeeds for `+`, and fails for `-`. Returns ten minutes after
/// the last.
async fn call_hourly(nodes: &MemoryNodes, results: &str) {
    let mut time = Instant::now() + secs(382);
    for result in results.chars().map(|mark| if mark == '+' { Ok(()) } else { Err(()) }) {
        sleep_until(time).await;
        assert_eq!(backup(nodes).run(async |_| result).await.expect("a quorum"), Once::Ran(result));
        time += HOUR;
    }
    sleep(10 * MINUTE).await;
}

#[tokio::test(start_paused = true)]
async fn job_is_overdue_unless_a_period_from_the_due_one_on_is_done() {
    for (results, grace, marks, health) in [
        ("+++++++++++", GRACE, "++++++++++", Health::Ok),
        ("++---", GRACE, "?????++---", Health::Overdue),
        ("++-", GRACE, "???????++-", Health::Overdue),
        ("++-", HOUR, "???????++-", Health::Ok),
        ("+-+", HOUR, "???????+-+", Health::Ok),
        // The first call vouches only from the next scheduled time.
        ("-", GRACE, "??????????", Health::Ok),
        ("--", GRACE, "?????????-", Health::Overdue),
        ("+---------", Duration::MAX, "+---------", Health::Ok),
        ("+----------", Duration::MAX, "----------", Health::Overdue),
    ] {
        let nodes = memory_nodes(1);
        call_hourly(&nodes, results).await;
        assert_eq!(shown(&nodes, grace).await, (marks.to_owned(), health), "{results}, {grace:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn history_names_the_schedule_the_last_run_and_the_next_time() {
    let nodes = memory_nodes(3);
    call_hourly(&nodes, "+-").await;
    nodes.stop(1);
    let history = history(&nodes).await.expect("a schedule");
    let last = history.last_done().expect("a success");
    assert_eq!((history.schedule(), last.status().done_by()), ("every 1h", Some("web-2")));
    assert_eq!(last.period().date(), "2116-02-21");
    assert_eq!(last.period().start(), UNIX_EPOCH + HOUR * last.period().number().try_into().expect("small"));
    assert_eq!(history.next_time(), Some(last.period().start() + 2 * HOUR));
    assert_eq!(history.health(GRACE), JobHealth::Overdue(history.periods()[9].period()));
    nodes.stop(2);
    assert!(matches!(backup(&nodes).history().await, Err(InspectError::NoQuorum(_))));
}

#[tokio::test(start_paused = true)]
async fn hung_run_and_its_waiters_excuse_nothing() {
    let nodes = memory_nodes(1);
    for _ in 0..2 {
        tokio::spawn(backup(&nodes).every(MINUTE).run_on_schedule(|_, _| pending::<()>()));
    }
    sleep(3 * MINUTE).await;
    assert_eq!(shown(&nodes, secs(5)).await, ("???????>->".to_owned(), Health::Overdue));
}

#[tokio::test(start_paused = true)]
async fn job_that_nobody_starts_is_overdue_and_gone_after_two_periods_and_a_week() {
    let nodes = memory_nodes(1);
    assert!(history(&nodes).await.is_none());
    call_hourly(&nodes, "+").await;
    sleep((7 * 24 + 1) * HOUR).await;
    assert_eq!(shown(&nodes, GRACE).await.1, Health::Overdue);
    sleep(HOUR).await;
    assert!(history(&nodes).await.is_none());
}

/// The refused call stores the schedule anew, so the job looks like a new one.
#[tokio::test(start_paused = true)]
async fn job_that_an_eviction_refuses_is_not_healthy() {
    let nodes = MemoryNodes::like_production(1, 1);
    sleep(secs(382) + MINUTE).await;
    nodes.redlock().mutex("a").run(async |_| ()).await.expect("free");
    nodes.evict_ledger(0);
    backup(&nodes).wait().run(async |_| ()).await.expect_err("the ledger is too young");
    sleep(10 * MINUTE).await;
    let (marks, health) = shown(&nodes, GRACE).await;
    assert!(
        marks == "??????????" && matches!(&health, Health::Unknown(why) if why.contains("evicted")),
        "{health:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn silent_node_that_could_vouch_leaves_the_health_unknown() {
    let nodes = memory_nodes(3);
    call_hourly(&nodes, "+-").await;
    nodes.flush(0);
    nodes.stop(1);
    assert!(matches!(shown(&nodes, GRACE).await.1, Health::Unknown(_)));
}

#[tokio::test(start_paused = true)]
async fn skip_and_timeout_store_the_schedule_before_they_return_and_a_named_slot_does_not() {
    for case in ["done", "held", "named"] {
        let nodes = memory_nodes(1);
        let (job, period) = backup(&nodes).pin_period().expect("periodic");
        let named = nodes.redlock().once("db:backup").slot(period.number().to_string(), HOUR);
        tokio::spawn(named.run(move |_| sleep(if case == "held" { HOUR } else { Duration::ZERO })));
        sleep(secs(1)).await;
        nodes.delay(0, ms(50));
        if case != "named" {
            let outcome = job.wait().acquire_timeout(secs(5)).run(async |_| ()).await;
            assert_eq!(outcome.is_ok(), case == "done", "{outcome:?}");
        }
        assert_eq!(
            nodes.keys(0).contains(&"redlock#done:db%3Abackup:".to_owned()),
            case != "named",
            "{case}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_is_stored_beside_the_job_and_delays_neither_its_start_nor_its_end() {
    let mut times = Vec::new();
    for is_periodic in [false, true] {
        let nodes = memory_nodes(3);
        // Not a late start, which reads the schedule first.
        sleep(secs(382)).await;
        nodes.stall(2);
        (0..2).for_each(|node| nodes.delay(node, ms(10)));
        let job = nodes.redlock().once("db:backup");
        let job = if is_periodic { job.every(HOUR) } else { job.slot("1", HOUR) };
        let begin = Instant::now();
        let started = job.run(async |_| Ok::<_, ()>(begin.elapsed().as_millis())).await.expect("a quorum");
        times.push((started, begin.elapsed()));
    }
    assert_eq!(times[0], times[1]);
}

#[tokio::test(start_paused = true)]
async fn call_that_is_dropped_in_its_job_has_stored_the_schedule() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    let run = redlock.once("db:backup").every(HOUR).run(|_| pending::<()>());
    timeout(secs(1), run).await.expect_err("it hangs");
    nodes.partition(&redlock, [0], Partition::CommandsLost);
    assert!(history(&nodes).await.is_some());
}

/// The stored name is parsed again.
#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn each_form_of_cron_has_the_same_periods_in_its_history_with_tzdata() {
    for schedule in [
        "@weekly UTC",
        "*/15 8-17 * JAN,JUL MON-FRI europe/berlin",
        "0 3 L * * America/New_York",
        "0 3 15W * ? UTC",
        "0 3 * * FRI#2 UTC",
        "0 3 * * SUNL UTC",
        "0 3 1-7 * +MON UTC",
        "0 3 13 * FRI-SUN UTC",
        "0 0 29 2 * UTC",
    ] {
        let nodes = memory_nodes(1);
        let job = nodes.redlock().once("db:backup").cron(schedule).expect(schedule);
        let (job, period) = job.pin_period().expect("periodic");
        assert_eq!(job.run(async |_| ()).await.expect("a quorum"), Once::Ran(()));
        let history = history(&nodes).await.expect("a schedule");
        assert_eq!(history.last_done().map(|last| last.period()), Some(period), "{schedule}");
        assert_eq!(history.periods().len(), 10, "{schedule}");
    }
}

#[cfg(feature = "blocking")]
#[test]
fn blocking_job_has_a_history_and_a_period() {
    let redlock = memory_nodes(1).builder().connect_blocking().expect("in-memory nodes");
    let (job, period) = redlock.once("report").every(HOUR).run_if_unknown().pin_period().expect("periodic");
    assert_eq!(job.run(|_| ()).expect("a quorum"), Once::Ran(()));
    let history = redlock.once("report").history().expect("a quorum").expect("a schedule");
    assert_eq!(history.last_done().map(|last| last.period()), Some(period));
}
