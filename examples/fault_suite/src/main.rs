//! The service that `tests/faults.rs` tests. A thread of its leader appends to a journal every 50 ms.
//!
//! It reads `REDLOCK_NODES` and the other settings of the library, its name from `REPLICA`, and the address
//! of the Redis server with the journal from `STORE`.

use std::time::Duration;
use std::{env, thread};

use redlock_quorum::{AcquireError, Election, FencingToken, LeaderHandle, RedlockBuilder};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;

const STEP: Duration = Duration::from_millis(50);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const GRACE: Duration = Duration::from_secs(10);

/// The store checks the term and writes in one step, because a leader can be paused after its own check.
const APPEND: &str = "
    if tonumber(ARGV[1]) < tonumber(redis.call('GET', KEYS[1]) or 0) then return 0 end
    redis.call('SET', KEYS[1], ARGV[1])
    redis.call('RPUSH', KEYS[2], ARGV[1] .. ' ' .. ARGV[2])
    return 1";

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let replica = env::var("REPLICA").map_err(|_| "set REPLICA to the name of this process")?;
    let store = env::var("STORE").map_err(|_| "set STORE to the address of a Redis server")?;
    let journal = Journal { store: redis::Client::open(store)?, replica };
    let redlock = RedlockBuilder::from_env()?.connect_lazy()?;

    let mut candidate = tokio::spawn(campaign(redlock.election("journal"), journal));
    tokio::select! {
        ended = &mut candidate => return Ok(ended??),
        _ = terminate.recv() => {}
    }
    redlock.shutdown(GRACE).await;
    Ok(candidate.await??)
}

/// Campaigns again after each loss, until the shutdown.
async fn campaign(election: Election, journal: Journal) -> Result<(), AcquireError> {
    loop {
        let journal = journal.clone();
        // Unlike `run`, this waits for the thread after a loss.
        match election.run_to_end(|leader| spawn_blocking(move || lead(&leader, &journal))).await {
            Ok(_) => {}
            Err(AcquireError::Closed) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// Nothing can cancel a thread, so it checks its leadership before each step.
fn lead(leader: &LeaderHandle, journal: &Journal) {
    let replica = &journal.replica;
    println!("{replica} leads in term {}", leader.term());
    while leader.is_leader() && !leader.is_shutting_down() {
        thread::sleep(STEP); // stands in for the work
        match journal.append(leader.term()) {
            Ok(true) => {}
            Ok(false) => println!("{replica}: write rejected in term {}", leader.term()),
            Err(error) => println!("{replica}: write failed: {error}"),
        }
    }
    println!("{replica} stops leading");
}

#[derive(Clone)]
struct Journal {
    store: redis::Client,
    replica: String,
}

impl Journal {
    /// Returns `false` if the store has seen a later term.
    fn append(&self, term: FencingToken) -> redis::RedisResult<bool> {
        let mut connection = self.store.get_connection_with_timeout(STORE_TIMEOUT)?;
        connection.set_read_timeout(Some(STORE_TIMEOUT))?;
        let script = redis::Script::new(APPEND);
        script.key("term").key("journal").arg(term.as_u64()).arg(&self.replica).invoke(&mut connection)
    }
}
