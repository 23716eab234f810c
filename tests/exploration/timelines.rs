//! The timeline explains each kind of lock.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use harness::UnlessHeld;
use redlock_quorum::testing::{Process, Simulation};
use tokio::time::sleep;

use crate::{assert_found, ms, secs};

/// The processes start 100 ms after each other. Times and tokens are removed.
#[track_caller]
fn assert_timeline(names: &[&str], program: impl AsyncFn(Process) + Copy + 'static, expected: &[&str]) {
    let mut simulation = Simulation::new(3, 0);
    for name in names {
        simulation.start([name], program);
        simulation.run_for(ms(100));
    }
    simulation.run_to_end(secs(60));
    let timeline = simulation.timeline();
    let without_token = |line: &str| line.trim_end_matches(char::is_numeric).trim_end().to_owned();
    let lines: Vec<_> = timeline
        .lines()
        .filter_map(|line| line.split_once(" s   "))
        .map(|(_, line)| without_token(line))
        .collect();
    assert_eq!(lines, expected, "{timeline}");
}

#[test]
fn timeline_shows_readers_and_writers_without_their_gate() {
    let program = async |process: Process| {
        let lock = process.redlock().rwlock("x");
        let side = if process.name() == "w" { lock.write() } else { lock.read() };
        side.run(|_lock| sleep(secs(1))).await.expect("no faults");
    };
    assert_timeline(
        &["a", "b", "w", "c"],
        program,
        &[
            r#"a acquires "redlock:x" as a reader"#,
            r#"b acquires "redlock:x" as a reader"#,
            r#"w waits for "redlock:x" as a writer, held by a and b"#,
            r#"c waits for "redlock:x" as a reader, behind the waiting writer w"#,
            r#"a releases "redlock:x" as a reader"#,
            r#"b releases "redlock:x" as a reader"#,
            r#"w acquires "redlock:x" as a writer"#,
            r#"w releases "redlock:x" as a writer"#,
            r#"c acquires "redlock:x" as a reader"#,
            r#"c releases "redlock:x" as a reader"#,
        ],
    );
}

#[test]
fn timeline_shows_permits_timeouts_and_tries() {
    let program = async |process: Process| {
        let semaphore = process.redlock().semaphore("x", 1).acquire_timeout(ms(500));
        match process.name() {
            "c" => drop(semaphore.try_acquire().await.unless_held()),
            _ => drop(semaphore.run(|_lock| sleep(secs(1))).await),
        }
    };
    assert_timeline(
        &["a", "b", "c"],
        program,
        &[
            r#"a acquires the permit "redlock:semaphore:x:1" (limit 1)"#,
            r#"b waits for a permit of "redlock:semaphore:x:*" (limit 1), held by a"#,
            r#"c tries in vain to get a permit of "redlock:semaphore:x:*" (limit 1): held"#,
            r#"b gives up after 500ms on a permit of "redlock:semaphore:x:*" (limit 1): held"#,
            r#"a releases the permit "redlock:semaphore:x:1" (limit 1)"#,
        ],
    );
}

#[test]
fn timeline_shows_terms_and_a_long_campaign_as_one_wait() {
    let program = async |process: Process| {
        process.redlock().election("x").run(|_leader| sleep(secs(25))).await.expect("no faults");
    };
    assert_timeline(
        &["a", "b"],
        program,
        &[
            r#"a acquires the leadership of "redlock:x" in term"#,
            r#"b waits for the leadership of "redlock:x", held by a"#,
            r#"a releases the leadership of "redlock:x""#,
            r#"b acquires the leadership of "redlock:x" in term"#,
            r#"b releases the leadership of "redlock:x""#,
        ],
    );
}

#[test]
fn timeline_shows_jobs_that_fail_are_recorded_or_are_skipped() {
    let program = async |process: Process| {
        let job = async |_lock| {
            sleep(ms(if process.name() == "a" { 150 } else { 10 })).await;
            if process.name() == "a" { Err(()) } else { Ok(()) }
        };
        let _ = process.redlock().once("x").slot("may", Duration::MAX).run(job).await;
    };
    assert_timeline(
        &["a", "b", "c", "d"],
        program,
        &[
            r#"a acquires "redlock:once:x:may""#,
            r#"a starts the job "x:may""#,
            r#"b tries in vain to get "redlock:once:x:may": held"#,
            r#"a returns an error from the job "x:may""#,
            r#"a releases "redlock:once:x:may""#,
            r#"b skips the job "x:may": it does not have the lock"#,
            r#"c acquires "redlock:once:x:may""#,
            r#"c starts the job "x:may""#,
            r#"c returns success from the job "x:may", so it is marked as done"#,
            r#"c has recorded the job "x:may" as done"#,
            r#"c releases "redlock:once:x:may""#,
            r#"d acquires "redlock:once:x:may""#,
            r#"d skips the job "x:may": it is done"#,
            r#"d releases "redlock:once:x:may""#,
        ],
    );
}

#[test]
fn report_shows_a_job_that_is_marked_as_done_too_early() {
    assert_found(
        &["marks the job \"x:may\" as done before its start", "skips the job \"x:may\": it is done"],
        |simulation| {
            let sent = Rc::new(Cell::new(false));
            let flag = sent.clone();
            simulation.start(["a", "b"], async move |process| {
                let job = async |_lock| {
                    sleep(secs(1)).await;
                    flag.set(true);
                };
                while process
                    .redlock()
                    .once("x")
                    .slot("may", Duration::MAX)
                    .at_most_once()
                    .wait()
                    .run(job)
                    .await
                    .is_err()
                {}
            });
            simulation.run_to_end(secs(300));
            assert!(sent.get(), "the invoice is sent");
        },
    );
}
