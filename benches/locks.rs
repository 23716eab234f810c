//! `cargo bench`: how many locks per second one caller and 64 callers acquire and release on in-memory nodes.
//! Each caller has its own lock. Then `delays` measures how soon clients learn about changes.

use std::time::{Duration, Instant};

use harness::blocking::Servers;
use redlock_quorum::Mutex;
use redlock_quorum::testing::MemoryNodes;

mod delays;

/// The median of these rounds is printed.
const ROUNDS: usize = 11;
const ROUND_TIME: Duration = Duration::from_secs(1);
const CALLERS: [usize; 2] = [1, 64];

#[tokio::main(flavor = "current_thread")]
async fn main() {
    // `cargo test --benches` starts this program too, but without this argument.
    if !std::env::args().any(|argument| argument == "--bench") {
        return;
    }
    let in_memory = MemoryNodes::new(3).redlock();
    for callers in CALLERS {
        let mut rates = Vec::new();
        for _ in 0..ROUNDS {
            rates.push(
                run_round(callers, |caller, start| use_library(in_memory.mutex(name(caller)), start)).await,
            );
        }
        println!("3 in-memory nodes, {}: {} locks/s", in_words(callers), median(&mut rates));
    }
    delays::measure(&Servers::start_new(3, &[])).await;
}

fn in_words(callers: usize) -> String {
    if callers == 1 { "1 caller".to_owned() } else { format!("{callers} callers") }
}

fn median(values: &mut [u128]) -> u128 {
    values.sort_unstable();
    values[values.len() / 2]
}

/// Returns the locks per second of all callers together. `run_caller` returns the locks of one caller.
async fn run_round<F>(callers: usize, run_caller: impl Fn(usize, Instant) -> F) -> u128
where
    F: Future<Output = u128> + Send + 'static,
{
    let start = Instant::now();
    let tasks: Vec<_> = (0..callers).map(|caller| tokio::spawn(run_caller(caller, start))).collect();
    let mut locks = 0;
    for task in tasks {
        locks += task.await.expect("the task does not panic");
    }
    locks * 1_000 / start.elapsed().as_millis()
}

fn name(caller: usize) -> String {
    format!("bench/{caller}")
}

async fn use_library(mutex: Mutex, start: Instant) -> u128 {
    let mut locks = 0;
    while start.elapsed() < ROUND_TIME {
        let guard = mutex.acquire().await.expect("no other caller excludes this one");
        guard.release().await.expect("the lock was held");
        locks += 1;
    }
    locks
}
