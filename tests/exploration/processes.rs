//! Faults of processes that a test causes by a call.

use std::sync::Arc;

use redlock_quorum::testing::{Partition, Process, Simulation};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::{ms, secs};

/// When the timeline has this text, in milliseconds.
fn times(simulation: &Simulation, text: &str) -> Vec<u64> {
    let time = |line: &str| line.split_whitespace().next()?.replace('.', "").parse().ok();
    simulation.timeline().lines().filter(|line| line.contains(text)).filter_map(time).collect()
}

struct NoteOnDrop(Process);

impl Drop for NoteOnDrop {
    fn drop(&mut self) {
        self.0.note("destructor");
    }
}

/// After 2.5 s, `a` holds the lock and `b` waits. Each has a task that ticks once per second.
fn busy_lock() -> Simulation {
    let mut simulation = Simulation::new(3, 0);
    for name in ["a", "b"] {
        simulation.start([name], async |process| {
            let ticker = NoteOnDrop(process.clone());
            tokio::spawn(async move {
                loop {
                    sleep(secs(1)).await;
                    ticker.0.note("tick");
                }
            });
            let guard = process.redlock().mutex("x").wait_forever().acquire().await.expect("no timeout");
            guard.lost().await;
        });
        simulation.run_for(ms(1_250));
    }
    simulation
}

#[test]
fn pause_stops_tasks_and_renewals_of_one_process() {
    let mut simulation = busy_lock();
    simulation.pause("a");
    // A client that reacted to this would set its key again.
    simulation.nodes().lose_on(0, "x");
    simulation.run_for(secs(1));
    assert!(simulation.nodes().keys(0).is_empty());
    simulation.run_for(secs(14));
    simulation.resume("a");
    simulation.run_for(secs(1));
    assert_eq!(times(&simulation, "a: tick"), [1_000, 2_000, 17_500, 18_500]);
    assert_eq!(times(&simulation, "b: tick").len(), 17);
    assert!(matches!(times(&simulation, "b acquires")[..], [10_000..10_100]));
    assert_eq!(times(&simulation, "a has lost"), [17_500]);
}

#[test]
fn crash_releases_nothing_and_restart_begins_anew() {
    let mut simulation = busy_lock();
    simulation.crash("a");
    simulation.run_for(secs(1));
    simulation.restart("a");
    simulation.run_for(secs(10));
    assert_eq!(times(&simulation, "a: tick")[..4], [1_000, 2_000, 4_500, 5_500]);
    assert!(times(&simulation, "destructor").is_empty());
    assert!(matches!(times(&simulation, "acquires")[..], [1, 10_000..10_100]));
}

#[test]
fn partition_outlasts_a_restart_until_the_reconnect() {
    let mut simulation = busy_lock();
    simulation.crash("b");
    simulation.partition("a", [0, 1], Partition::CommandsLost);
    simulation.run_for(secs(10));
    assert!(matches!(times(&simulation, "a has lost")[..], [8_000..10_000]));
    simulation.restart("a");
    simulation.run_for(secs(10));
    simulation.reconnect("a");
    simulation.run_for(secs(2));
    assert!(matches!(times(&simulation, "a acquires")[..], [1, 22_500..24_000]));
}

#[test]
fn timers_of_all_processes_are_exact() {
    let mut simulation = Simulation::new(1, 0);
    simulation.start(["a", "b", "c"], async |process| {
        let (start, mut slept) = (Instant::now(), ms(0));
        for _ in 0..100 {
            let pause = ms(process.random(0..200));
            tokio::spawn(sleep(pause)).await.expect("no panic");
            tokio::task::yield_now().await;
            tokio::task::spawn_blocking(|| ()).await.expect("no panic");
            slept += pause;
            assert_eq!((start.elapsed(), process.elapsed()), (slept, slept));
        }
    });
    simulation.run_to_end(secs(20));
}

/// After the pause, the work is ready before tokio has fired the timer of the loss.
#[test]
fn run_woken_during_a_long_pause_does_not_continue() {
    let (mut simulation, reply) = (Simulation::new(1, 0), Arc::new(Notify::new()));
    let awaited = reply.clone();
    simulation.start(["a"], async move |process| {
        let work = async |_lock| {
            awaited.notified().await;
            process.note("continues");
        };
        process.redlock().mutex("x").run(work).await.expect_err("lost");
    });
    simulation.run_for(secs(1));
    simulation.pause("a");
    reply.notify_one();
    simulation.run_for(secs(20));
    simulation.resume("a");
    simulation.run_to_end(secs(1));
    assert!(times(&simulation, "continues").is_empty());
}

#[test]
#[should_panic(expected = "in a: nobody joins this task")]
fn panic_of_a_detached_task_fails_the_test() {
    let mut simulation = Simulation::new(1, 0);
    simulation.start(["a"], async |_| drop(tokio::spawn(async { panic!("nobody joins this task") })));
    simulation.run_for(secs(1));
}

#[test]
#[should_panic(expected = "enters the critical section \"x\" while")]
fn critical_section_without_a_lock_overlaps() {
    let mut simulation = Simulation::new(1, 0);
    simulation.start(["a", "b"], async |process| process.critical_section("x", std::future::pending()).await);
    simulation.run_for(secs(1));
}

#[test]
#[should_panic(expected = "[\"a\", \"b\"] have not ended within 1s")]
fn run_to_end_names_the_processes_that_hang() {
    busy_lock().run_to_end(secs(1));
}

#[tokio::test]
#[should_panic(expected = "use #[test], not #[tokio::test]")]
async fn simulation_inside_a_runtime_is_refused() {
    Simulation::new(1, 0);
}
