//! After a random past, only a random majority is healed. Each kind of lock must then get a holder in time.

use std::time::Duration;

use futures::future::join_all;
use harness::size::sized;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AnyLock, Once, Redlock, Tried};
use tokio::time::{sleep, timeout};

use crate::common::{in_paused_time, ms, secs, seeds};

/// `max_ttl` plus 5 s.
const LIMIT: Duration = secs(15);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Lock(&'static str, fn(&Redlock, &str) -> AnyLock),
    Job,
    Election,
}

const KINDS: [Kind; 9] = [
    Kind::Lock("mutex", |client, name| client.mutex(name).into()),
    Kind::Lock("fenced", |client, name| client.fenced_mutex(name).into()),
    Kind::Lock("set", |client, name| client.mutex_all([name, "other"]).into()),
    Kind::Lock("permit", |client, name| client.semaphore(name, 2).into()),
    Kind::Lock("read", |client, name| client.rwlock(name).read().into()),
    Kind::Lock("write", |client, name| client.rwlock(name).write().into()),
    Kind::Lock("fenced write", |client, name| client.rwlock(name).fenced_write().into()),
    Kind::Job,
    Kind::Election,
];

impl Kind {
    /// Returns whether the client has held the lock.
    async fn hold(self, client: &Redlock, waits: bool, length: Duration) -> bool {
        match self {
            Kind::Lock(name, lock) if waits => lock(client, name).run(|_| sleep(length)).await.is_ok(),
            Kind::Lock(name, lock) => {
                matches!(lock(client, name).try_run(|_| sleep(length)).await, Ok(Tried::Ran(())))
            }
            Kind::Job => {
                // It fails, so that it can run again.
                let work = async |_| {
                    sleep(length).await;
                    Err::<(), _>("failed")
                };
                matches!(client.once("job").slot("1", Duration::MAX).wait().run(work).await, Ok(Once::Ran(_)))
            }
            Kind::Election => client.election("election").run(|_| sleep(length)).await.is_ok(),
        }
    }

    /// Like a cron job: a new client that tries once, and ends long before `max_ttl` is over.
    async fn run_script(self, nodes: &MemoryNodes) -> bool {
        timeout(secs(4), self.hold(&nodes.redlock(), false, Duration::ZERO)).await == Ok(true)
    }
}

const FAILURES: [fn(&MemoryNodes, usize); 2] = [MemoryNodes::stop, MemoryNodes::stall];

/// Ends when a majority runs, and all other nodes are down or hang.
async fn random_past(nodes: &MemoryNodes, count: usize, random: &mut StdRng, after_fault: impl AsyncFn()) {
    let faults =
        [FAILURES[0], FAILURES[1], MemoryNodes::start, MemoryNodes::restart, MemoryNodes::restart_empty];
    for _ in 0..random.random_range(0..8) {
        if random.random_bool(0.7) {
            after_fault().await;
        }
        sleep(ms([0, 300, 3_000, 12_000][random.random_range(0..4)])).await;
        faults[random.random_range(0..faults.len())](nodes, random.random_range(0..count));
    }
    let mut order: Vec<_> = (0..count).collect();
    order.shuffle(random);
    let (minority, majority) = order.split_at(count / 2);
    minority.iter().for_each(|node| FAILURES[random.random_range(0..2)](nodes, *node));
    majority.iter().for_each(|node| nodes.start(*node));
}

fn each_history(check: &impl AsyncFn(Kind, &MemoryNodes, usize, &mut StdRng) -> bool) {
    for seed in seeds(sized(20, 1_000)) {
        for kind in KINDS {
            in_paused_time(async {
                let mut random = StdRng::seed_from_u64(seed);
                let count = [1, 3, 3, 3, 5][random.random_range(0..5)];
                let nodes = MemoryNodes::like_production(count, seed);
                (0..count).for_each(|node| nodes.delay(node, ms(random.random_range(1..20))));
                let has_holder = check(kind, &nodes, count, &mut random).await;
                assert!(has_holder, "no holder of {kind:?} on {count} nodes: {}", nodes.history());
            });
        }
    }
}

/// Guarantee: Recovery
#[test]
fn heavy_running_clients_get_each_lock_from_any_majority() {
    each_history(&async |kind, nodes, count, random| {
        let has_held = tokio::sync::Notify::new();
        let compete = async |client: Redlock| loop {
            if kind.hold(&client, true, ms(500)).await {
                has_held.notify_waiters();
            }
            sleep(ms(100)).await;
        };
        let check = async {
            random_past(nodes, count, random, async || {}).await;
            // A hold from before the last fault shows nothing.
            sleep(secs(3)).await;
            timeout(LIMIT - secs(3), has_held.notified()).await.is_ok()
        };
        tokio::select! {
            biased;
            has_holder = check => has_holder,
            _ = join_all([nodes.redlock(), nodes.redlock()].map(&compete)) => unreachable!("they do not end"),
        }
    });
}

/// Guarantee: Recovery
#[test]
fn heavy_short_lived_clients_get_each_lock_from_any_majority() {
    each_history(&async |kind, nodes, count, random| {
        random_past(nodes, count, random, async || _ = kind.run_script(nodes).await).await;
        let scripts = async {
            tokio::join!(kind.run_script(nodes), sleep(secs(12)));
            kind.run_script(nodes).await
        };
        timeout(LIMIT, scripts).await == Ok(true)
    });
}
