//! `FaultPlan`: random faults that end in time, can be repeated, and are printed if a test fails.

use std::cell::RefCell;
use std::fmt::Write;
use std::rc::Rc;

use harness::memory_nodes;
use redlock_quorum::testing::{FaultKind, FaultPlan, MemoryNodes};
use tokio::time::{Instant, sleep};

use crate::common::{in_paused_time, ms, only_test, secs};

#[test]
fn fault_plan_ends_by_itself_or_when_dropped() {
    in_paused_time(async {
        let nodes = memory_nodes(5);
        let redlock = nodes.redlock();
        let start = Instant::now();
        let plan = FaultPlan::seeded(3).at_most(5).every(ms(100)).length(secs(20));
        let faults = nodes.disturb(plan.clone());
        faults.finished().await;
        let elapsed = start.elapsed();
        assert!(elapsed > secs(19) && elapsed <= secs(20), "{elapsed:?}");
        let told = nodes.history();
        assert_eq!(
            redlock.mutex("a").acquire().await.expect("free").acquire_report().granted(),
            5,
            "{faults}"
        );
        drop(faults);
        assert_eq!(nodes.history(), told, "dropping a finished plan changed something");
        nodes.assert_nothing_left();

        // If the plan is dropped at any moment, all faults end.
        for millis in 0..200 {
            let nodes = memory_nodes(5);
            let redlock = nodes.redlock();
            let faults = nodes.disturb(plan.clone());
            sleep(ms(millis * 17)).await;
            let told = faults.to_string();
            drop(faults);
            let told_after = nodes.history();
            let guard = redlock.mutex("a").try_acquire().await.expect("free");
            assert_eq!(guard.acquire_report().granted(), 5, "{told}");
            sleep(secs(5)).await;
            assert_eq!(nodes.history(), told_after);
        }
    });
}

#[test]
fn fault_plan_produces_every_kind_of_fault() {
    in_paused_time(async {
        let nodes = memory_nodes(5);
        let redlock = nodes.redlock();
        let all =
            FaultKind::WITHIN_PROMISE.into_iter().chain(FaultKind::BEYOND_PROMISE).chain([FaultKind::Flush]);
        let faults = nodes.disturb(FaultPlan::seeded(1).kinds(all).every(ms(50)).length(secs(60)));
        let start = Instant::now();
        while start.elapsed() < secs(61) {
            let _ = redlock.mutex("a").run(async |_| sleep(ms(100)).await).await;
        }
        let told = faults.to_string();
        for what in [
            "stops",
            "stalls",
            "runs",
            "answers after",
            "drops its replies",
            "commands are lost",
            "answers are lost",
            "commands are held back",
            "is connected",
            "ppm",
            "restarts empty",
            "is flushed",
            "jumps ahead",
            "jumps back",
            "evicts \"redlock:a\"",
        ] {
            assert!(told.contains(what), "{what}: {told}");
        }
        nodes.assert_nothing_left();
    });
}

#[test]
fn failing_test_prints_the_faults() {
    const FAIL: &str = "REDLOCK_TEST_FAIL";
    if std::env::var(FAIL).is_ok() {
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(3, 11);
            let _faults = nodes.disturb(FaultPlan::seeded(12).kinds([FaultKind::Stall]));
            sleep(secs(5)).await;
            panic!("on purpose");
        });
    }
    let failed =
        only_test(module_path!(), "failing_test_prints_the_faults").env(FAIL, "1").output().expect("run");
    let printed = String::from_utf8_lossy(&failed.stderr);
    assert!(!failed.status.success());
    for what in ["FaultPlan { seed: 12, kinds: [Stall]", "3 nodes, seed 11", "stalls"] {
        assert!(printed.contains(what), "{what}: {printed}");
    }
}

/// Returns a log of some clients that compete for some locks while faults happen.
fn log_of(seed: u64) -> String {
    in_paused_time(async {
        let nodes = MemoryNodes::seeded(5, seed);
        let faults = nodes.disturb(FaultPlan::seeded(seed).every(ms(100)).length(secs(20)));
        let start = Instant::now();
        let log = Rc::new(RefCell::new(String::new()));
        let tasks = tokio::task::LocalSet::new();
        for number in 0..4 {
            let (redlock, log, nodes) = (nodes.redlock(), log.clone(), nodes.clone());
            // Separate tasks, as in a service.
            tasks.spawn_local(async move {
                for round in 0..10 {
                    let mutex = redlock.mutex(format!("{}", round % 2)).ttl(ms(500));
                    let seen = mutex.run(async |guard| {
                        sleep(ms(30)).await;
                        guard.remaining()
                    });
                    let seen = seen.await.map_err(|error| format!("{error:#}"));
                    let keys: Vec<_> = (0..5).map(|node| nodes.keys(node)).collect();
                    let at = start.elapsed();
                    writeln!(log.borrow_mut(), "{at:?} {number}.{round}: {seen:?} {keys:?}")
                        .expect("a string");
                }
            });
        }
        tasks.await;
        faults.finished().await;
        let log = log.borrow().clone();
        format!("{log}{faults}")
    })
}

#[test]
fn equal_seeds_produce_equal_histories() {
    for seed in 0..20 {
        let (first, second) = (log_of(seed), log_of(seed));
        assert_eq!(first, second, "seed {seed}");
        assert!(first.contains("cut off") && first.lines().count() > 60, "{first}");
    }
    assert_ne!(log_of(1), log_of(2));
}
