//! Workers that come and go share 24 partitions evenly. Each partition is a fenced lock, so it has one owner at a time. Each worker
//! holds a permit of a semaphore, so the workers can count each other.
//!
//! Runs on in-memory nodes: `cargo run --example partitions`

use std::collections::BTreeMap;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, FencedGuard, FencingToken, Guard, Redlock, Semaphore};
use tokio::time::{sleep, timeout};

const PARTITIONS: usize = 24;

/// The pause between two rounds, and the most that one call of `process` takes.
const ROUND: Duration = Duration::from_secs(1);

/// Calls `process` for each partition of this worker in each round, until the client is shut down. Each worker needs its own `name`.
pub(crate) async fn work(
    redlock: &Redlock,
    name: &str,
    process: impl AsyncFn(usize, FencingToken),
) -> Result<(), AcquireError> {
    let workers = redlock.semaphore("workers", PARTITIONS).metadata(name).wait_forever();
    loop {
        let permit = match workers.acquire().await {
            Err(AcquireError::Closed) => return Ok(()),
            permit => permit?,
        };
        let mut owned = BTreeMap::<usize, FencedGuard>::new();
        while !permit.is_lost() && !permit.is_shutting_down() {
            owned.retain(|_, guard| !guard.is_lost());
            // Between rounds, no partition is in use, so it is safe to give one up.
            let share = share(&workers, &permit).await.unwrap_or(owned.len());
            while owned.len() > share {
                owned.pop_last();
            }
            for partition in 0..PARTITIONS {
                if owned.len() < share && !owned.contains_key(&partition) {
                    match redlock.fenced_mutex(format!("partition/{partition}")).try_acquire().await {
                        Ok(guard) => _ = owned.insert(partition, guard),
                        Err(error) if error.is_held() => {}
                        Err(error) => eprintln!("{name}: partition {partition}: {error}"),
                    }
                }
            }
            for (partition, guard) in &owned {
                if guard.ensure_valid_for(ROUND).is_ok() {
                    process(*partition, guard.fencing_token()).await;
                }
            }
            let _ = timeout(ROUND, permit.shutting_down()).await;
        }
    }
}

/// How many partitions this worker should own. The first workers take the remainder. `None` if the nodes do not tell.
async fn share(workers: &Semaphore, permit: &Guard) -> Option<usize> {
    let mut permits = workers.inspect().await.ok()?;
    permits.retain(|state| state.by_majority());
    let rank = permits.iter().position(|state| state.metadata() == permit.metadata().as_deref())?;
    Some(PARTITIONS / permits.len() + usize::from(rank < PARTITIONS % permits.len()))
}

#[tokio::main]
async fn main() {
    let nodes = MemoryNodes::new(3);
    // Each worker joins after some seconds, and leaves six seconds later.
    let workers = [("a", 0), ("b", 2), ("c", 4)].map(async |(name, start)| {
        sleep(ROUND * start).await;
        let redlock = nodes.redlock();
        let process = async |partition, token| println!("{name}: partition {partition}, token {token}");
        let leave = async {
            sleep(ROUND * 6).await;
            redlock.shutdown(ROUND * 5).await
        };
        tokio::join!(work(&redlock, name, process), leave).0.expect("valid settings");
    });
    futures::future::join_all(workers).await;
}
