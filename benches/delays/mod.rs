//! How long it takes until a client learns about a change, on three Redis servers.

use std::time::{Duration, Instant};

use harness::blocking::{Servers, send};
use redlock_quorum::Redlock;
use tokio::time::sleep;

/// The median of these rounds is printed.
const ROUNDS: usize = 51;

/// After this pause, the other client has joined the wait lists, or the servers track the key.
const PAUSE: Duration = Duration::from_millis(80);

pub(crate) async fn measure(servers: &Servers) {
    let connect = async || Redlock::connect(&servers.addresses).await.expect("the servers reply");
    let (ours, theirs) = (connect().await, connect().await);

    report("release until the next waiter has the lock", async || {
        let guard = ours.mutex("job").acquire().await.expect("free");
        let waiter = theirs.mutex("job");
        let waiting = in_background(async move { drop(waiter.acquire().await.expect("free")) }).await;
        let released = Instant::now();
        guard.release().await.expect("the lock was held");
        waiting.await.expect("no panic") - released
    })
    .await;

    report("the same behind 2 000 forged entries on the wait lists", async || {
        let guard = ours.mutex("job").acquire().await.expect("free");
        let forge = "for i = 1, 2000 do redis.call('ZADD', KEYS[1], 0, 'redlock#wake:' .. i) end";
        to_all(servers, &format!("EVAL \"{forge}\" 1 redlock#wait:job"));
        let waiter = theirs.mutex("job");
        let waiting = in_background(async move { drop(waiter.acquire().await.expect("free")) }).await;
        let released = Instant::now();
        guard.release().await.expect("the lock was held");
        waiting.await.expect("no panic") - released
    })
    .await;

    report("deletion of a lock until its holder knows", async || {
        let guard = ours.mutex("job").acquire().await.expect("free");
        let handle = guard.handle();
        let knowing = in_background(async move { handle.lost().await }).await;
        to_all(servers, "HDEL redlock#held =redlock:job");
        let deleted = Instant::now();
        to_all(servers, "DEL redlock:job");
        knowing.await.expect("no panic") - deleted
    })
    .await;

    report("resignation until the next leader is elected", async || {
        let leadership = ours.election("leader").campaign().await.expect("no timeout");
        let candidate = theirs.election("leader");
        let campaign = async move { drop(candidate.campaign().await.expect("no timeout")) };
        let waiting = in_background(campaign).await;
        let resigned = Instant::now();
        leadership.resign().await.expect("still the leader");
        waiting.await.expect("no panic") - resigned
    })
    .await;
}

/// Starts a task that waits for a change. It returns the time at which it has ended.
async fn in_background(task: impl Future<Output = ()> + Send + 'static) -> tokio::task::JoinHandle<Instant> {
    let task = tokio::spawn(async move {
        task.await;
        Instant::now()
    });
    sleep(PAUSE).await;
    task
}

fn to_all(servers: &Servers, command: &str) {
    for address in &servers.addresses {
        send(address, command).expect("the server replies");
    }
}

async fn report(what: &str, round: impl AsyncFn() -> Duration) {
    let mut delays = Vec::new();
    for _ in 0..ROUNDS {
        delays.push(round().await);
    }
    delays.sort_unstable();
    let (median, slowest) = (delays[ROUNDS / 2], delays[ROUNDS - 1]);
    println!("3 Redis servers, {what}: {median:.1?} (at most {slowest:.1?})");
}
