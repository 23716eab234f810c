//! `cargo bench`: how many locks per second one caller and 64 callers acquire and release. Each caller has its own lock. Then
//! `delays` measures how soon clients learn about changes.
//!
//! The results on one Redis server are also compared with a lock that is written by hand with the `redis` crate. This ratio
//! depends on the machine, so compare it only with a run of another commit on the same one.

use std::time::{Duration, Instant};

use harness::blocking::Servers;
use redis::Script;
use redis::aio::MultiplexedConnection;
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Mutex, Redlock};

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
    compare_with_redis_crate(&Servers::start_new(1, &[]).addresses[0]).await;
    compare_readers_with_mutexes(&Servers::start_new(1, &[]).addresses[0]).await;
    delays::measure(&Servers::start_new(3, &[])).await;
}

async fn compare_with_redis_crate(address: &str) {
    let redlock = Redlock::connect(address).await.expect("the server replies");
    let client = redis::Client::open(format!("redis://{address}")).expect("a valid address");
    let connection = client.get_multiplexed_async_connection().await.expect("the server replies");
    for callers in CALLERS {
        let (mut rates, mut ratios) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            // Both in the same second, so that a slow moment of the machine affects both.
            let by_hand =
                run_round(callers, |caller, start| use_redis_crate(connection.clone(), caller, start)).await;
            let rate =
                run_round(callers, |caller, start| use_library(redlock.mutex(name(caller)), start)).await;
            rates.push(rate);
            ratios.push(rate * 100 / by_hand);
        }
        let (rate, ratio) = (median(&mut rates), median(&mut ratios));
        println!("1 Redis server, {}: {rate} locks/s, {ratio} % of the redis crate", in_words(callers));
    }
}

/// All readers share one lock, but each mutex has its own.
async fn compare_readers_with_mutexes(address: &str) {
    let redlock = Redlock::connect(address).await.expect("the server replies");
    let reader = redlock.rwlock("shared").read();
    for callers in [1, 64, 1_000] {
        let mut ratios = Vec::new();
        for _ in 0..ROUNDS / 2 {
            let mutexes =
                run_round(callers, |caller, start| use_library(redlock.mutex(name(caller)), start)).await;
            let readers = run_round(callers, |_, start| use_library(reader.clone(), start)).await;
            ratios.push(readers * 100 / mutexes);
        }
        println!("1 Redis server, {}: readers reach {} % of mutexes", in_words(callers), median(&mut ratios));
    }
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

/// The lock that many programs contain: it is not renewed, and no waiter is notified.
async fn use_redis_crate(mut connection: MultiplexedConnection, caller: usize, start: Instant) -> u128 {
    let release = Script::new(
        "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
    );
    let (key, mut locks) = (format!("by-hand/{caller}"), 0);
    while start.elapsed() < ROUND_TIME {
        let value = rand::random::<u64>();
        let set = redis::cmd("SET").arg(&key).arg(value).arg(&["NX", "PX", "10000"]).to_owned();
        set.exec_async(&mut connection).await.expect("no other caller uses this lock");
        let deleted: u8 = release.key(&key).arg(value).invoke_async(&mut connection).await.expect("a reply");
        assert_eq!(deleted, 1, "the lock was held");
        locks += 1;
    }
    locks
}
