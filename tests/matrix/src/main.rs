//! Runs each deployment through each event that applies to it, on real servers, always with the same [load] and the same judge.
//!
//! ```text
//! cargo run -p redlock-matrix                      # each cell once
//! cargo run -p redlock-matrix -- --short           # each deployment, with the events that move or lose its keys
//! cargo run -p redlock-matrix -- --seconds 3600    # starts cells for an hour
//! cargo run -p redlock-matrix -- Sentinel/ Reshard # the cells with one of these words in their names
//! ```
//!
//! `--jobs` sets how many cells run at once. Each needs up to a tenth of a core. With less, its clients exceed their timeouts, and
//! make no progress. A cell `Shipped/` counts as three.
//!
//! `--planted` runs only a cell with a [planted fault](PLANTED), which must fail.
//!
//! The matrix needs `redis-server` 7 or later, or the server program in `REDLOCK_TEST_SERVER`. The cells
//! `Shipped/` also run on Redis 6.2.

mod cells;
mod clients;
mod events;
mod holds;
mod load;
mod readers;
mod run;
mod servers;
mod shipped;
mod slots;

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use futures::executor::block_on;
use tokio::sync::Semaphore;

use self::cells::{Cell, PLANTED, SHORT};

/// The first arguments of the child processes.
const LOAD: &str = "load";
const HOLDS: &str = "holds";

const USAGE: &str =
    "usage: redlock-matrix [--short | --planted] [--seconds NUMBER] [--jobs NUMBER] [WORD...]";

const LEGEND: &str = "\
plain/fenced   4 kinds (mutex, set, semaphore, job) / 2 kinds (fenced mutex, election)
lost           of how many kinds the holder lost its lock
no lock        the longest time in which no client got a busy lock; new clients: the same for those that start every 3 s
during→after   commands and connects per second and node; open: connections per node at the end
rwlock         the holds of readers and writers
restart        the longest time from the stop of a server until it had loaded its data";

struct Options {
    cells: Vec<Cell>,
    /// After the first round, cells start again until this time has passed.
    length: Duration,
    jobs: usize,
}

fn main() -> ExitCode {
    match std::env::args().nth(1).as_deref() {
        Some(LOAD) => load::main(),
        Some(HOLDS) => holds::main(),
        _ => return matrix(),
    }
    ExitCode::SUCCESS
}

fn matrix() -> ExitCode {
    let Some(Options { cells, length, jobs }) = options(std::env::args().skip(1)) else {
        eprintln!("{USAGE}\ncells:");
        Cell::all().for_each(|cell| eprintln!("  {cell}"));
        return ExitCode::from(2);
    };
    // The report has the message of each panic.
    std::panic::set_hook(Box::new(|_| {}));
    println!("{LEGEND}\n");
    let (started, next, passed) = (Instant::now(), AtomicUsize::new(0), AtomicUsize::new(0));
    let failed = Mutex::new(Vec::new());
    let free_jobs = Semaphore::new(jobs);
    let work = || loop {
        let number = next.fetch_add(1, Ordering::Relaxed);
        if number >= cells.len() && started.elapsed() >= length {
            return;
        }
        let cell = cells[number % cells.len()];
        let _jobs = block_on(free_jobs.acquire_many(cell.jobs().min(jobs) as u32)).expect("never closed");
        match run_apart(cell) {
            Ok(Some(outcome)) => {
                println!("ok      {cell:39} {outcome}");
                passed.fetch_add(1, Ordering::Relaxed);
            }
            Ok(None) => println!("skipped {cell:39} needs Redis 8.4 or Valkey 9"),
            Err(reason) => {
                let line = format!("FAILED  {cell:39} {reason}");
                println!("{line}");
                failed.lock().expect("not poisoned").push(line);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
            // The start of a cell takes the most CPU time.
            thread::sleep(Duration::from_millis(500));
        }
    });
    let failed = failed.into_inner().expect("not poisoned");
    let (passed, seconds) = (passed.into_inner(), started.elapsed().as_secs());
    println!("\n{passed} cells passed and {} failed in {seconds} s", failed.len());
    // Repeated at the end, because CI may truncate a long report.
    for line in &failed {
        eprintln!("{line}");
    }
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs a cell on its own thread, so that a panic ends only this cell.
fn run_apart(cell: Cell) -> Result<Option<String>, String> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(run::run(cell))
    };
    let builder = thread::Builder::new().name(cell.to_string());
    let (started, started_by_wall_clock) = (Instant::now(), SystemTime::now());
    let result = thread::scope(|scope| builder.spawn_scoped(scope, run).expect("a thread").join());
    result.map_err(|panic| {
        let reason = match panic.downcast::<String>() {
            Ok(message) => *message,
            Err(panic) => panic.downcast_ref::<&str>().copied().unwrap_or("a panic").to_owned(),
        };
        // Servers expire keys by the wall clock, so a jump can cause any violation.
        let expected = started_by_wall_clock + started.elapsed();
        let jump = SystemTime::now().duration_since(expected).unwrap_or_else(|behind| behind.duration());
        if jump < Duration::from_secs(1) {
            return reason;
        }
        format!("this machine's clock jumped by {jump:.1?}; {reason}")
    })
}

fn options(mut arguments: impl Iterator<Item = String>) -> Option<Options> {
    let mut options = Options { cells: Cell::all().collect(), length: Duration::ZERO, jobs: 10 };
    let mut words = Vec::new();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--short" => (options.cells, options.jobs) = (SHORT.to_vec(), options.jobs.min(5)),
            "--planted" => options.cells = vec![PLANTED],
            "--seconds" => options.length = Duration::from_secs(arguments.next()?.parse().ok()?),
            "--jobs" => options.jobs = arguments.next()?.parse().ok().filter(|jobs| *jobs > 0)?,
            _ => words.push(argument),
        }
    }
    let is_named = |cell: &Cell, word: &String| cell.to_string().contains(word);
    if !words.iter().all(|word| options.cells.iter().any(|cell| is_named(cell, word))) {
        return None;
    }
    options.cells.retain(|cell| words.is_empty() || words.iter().any(|word| is_named(cell, word)));
    Some(options)
}
