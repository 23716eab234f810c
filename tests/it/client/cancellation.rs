//! Drops each future of the API after every possible number of polls, in several situations. No key may be left. The nodes are in
//! memory and answer late, and time is paused, so each run is the same.

use std::future::Future;
use std::pin::{Pin, pin};

use futures::poll;
use harness::{UnlessHeld, memory_nodes};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Backoff, Guard, Mutex, Redlock};
use tokio::time::sleep;

use crate::common::{ms, slow_nodes};

/// The state of the nodes when a future is created.
#[derive(Clone, Copy, Debug)]
enum Situation {
    Free,
    /// Another client holds the lock, and its keys expire soon.
    Held,
    /// One node is stopped.
    MinorityAway,
    /// Two of three nodes are stopped: every attempt fails.
    MajorityAway,
    /// A majority answers only after the validity has ended.
    TooSlow,
}

impl Situation {
    const ALL: [Situation; 5] = [
        Situation::Free,
        Situation::Held,
        Situation::MinorityAway,
        Situation::MajorityAway,
        Situation::TooSlow,
    ];

    fn nodes(self) -> MemoryNodes {
        let nodes = memory_nodes(3);
        // Each answer arrives at its own time, so that futures are also dropped between two answers.
        (0..3).for_each(|node| nodes.delay(node, ms(1 + node as u64)));
        match self {
            Situation::Free => {}
            Situation::Held => nodes.hold("a", ms(20)),
            Situation::MinorityAway => nodes.stop(1),
            Situation::MajorityAway => [0, 1].into_iter().for_each(|node| nodes.stop(node)),
            Situation::TooSlow => (1..3).for_each(|node| nodes.delay(node, ms(150))),
        }
        nodes
    }

    fn client(self, nodes: &MemoryNodes) -> Redlock {
        let builder =
            nodes.builder().ttl(ms(100)).max_ttl(ms(100)).node_timeout(ms(100)).acquire_timeout(ms(60));
        builder.backoff(Backoff::constant(ms(3))).connect_lazy().expect("valid settings")
    }

    fn mutex(self, nodes: &MemoryNodes) -> Mutex {
        self.client(nodes).mutex("a")
    }
}

/// Drops a future after 0, 1, 2, ... polls until it completes, and checks that no key is left.
async fn drop_after_every_number_of_polls<T>(
    what: &str,
    mut begin: impl AsyncFnMut(&MemoryNodes, Situation) -> Option<Pin<Box<dyn Future<Output = T>>>>,
) {
    let mut passed_through = 0;
    for situation in Situation::ALL {
        for polls in 0.. {
            let nodes = situation.nodes();
            let Some(mut future) = begin(&nodes, situation).await else { break };
            let mut completed = false;
            for _ in 0..polls {
                if futures::poll!(&mut future).is_ready() {
                    completed = true;
                    break;
                }
                // Before the next poll, an answer can arrive, or a timer can end.
                sleep(ms(1)).await;
            }
            drop(future);
            (0..3).for_each(|node| nodes.start(node));
            // By now, the keys of the other holder have expired. Keys of the dropped future would still exist.
            sleep(ms(30)).await;
            let left: Vec<_> = (0..3).flat_map(|node| nodes.keys(node)).collect();
            assert!(left.is_empty(), "{what}, {situation:?}, dropped after {polls} polls: {left:?}");
            if completed {
                println!("{what}, {situation:?}: {polls} polls");
                passed_through += 1;
                break;
            }
            assert!(polls < 1_000, "{what}, {situation:?}: never completes");
        }
    }
    // Some futures need a held lock. They are not tested in situations in which no lock can be acquired.
    assert!(passed_through >= 3, "{what}: only {passed_through} situations");
}

async fn held(nodes: &MemoryNodes, situation: Situation) -> Option<Guard> {
    situation.mutex(nodes).acquire().await.ok()
}

/// Guarantee: Complete roll-back
#[tokio::test(start_paused = true)]
async fn dropped_acquire_leaves_no_keys() {
    drop_after_every_number_of_polls("acquire", async |nodes, situation| {
        let mutex = situation.mutex(nodes);
        Some(Box::pin(async move { mutex.acquire().await.map(drop) }) as _)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn dropped_try_acquire_leaves_no_keys() {
    drop_after_every_number_of_polls("try_acquire", async |nodes, situation| {
        let mutex = situation.mutex(nodes);
        Some(Box::pin(async move { mutex.try_acquire().await.unless_held().map(drop) }) as _)
    })
    .await;
}

/// While another client holds `a`, the dropped client holds `A`, and has tried `b`.
#[tokio::test(start_paused = true)]
async fn dropped_acquire_of_a_set_leaves_no_keys() {
    drop_after_every_number_of_polls("acquire of a set", async |nodes, situation| {
        let mutex = situation.client(nodes).mutex_all(["A", "a", "b"]);
        Some(Box::pin(async move { mutex.acquire().await.map(drop) }) as _)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn dropped_acquire_of_a_semaphore_leaves_no_keys() {
    drop_after_every_number_of_polls("acquire of a semaphore", async |nodes, situation| {
        if let Situation::Held = situation {
            // The permits become free one after the other.
            (1..=2).for_each(|permit| nodes.hold(format!("semaphore:a:{permit}"), ms(15 + 5 * permit)));
        }
        let semaphore = situation.client(nodes).semaphore("a", 2);
        Some(Box::pin(async move { semaphore.acquire().await.map(drop) }) as _)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn dropped_run_leaves_no_keys() {
    drop_after_every_number_of_polls("run", async |nodes, situation| {
        let mutex = situation.mutex(nodes);
        Some(Box::pin(async move { mutex.run(async |_| sleep(ms(10)).await).await }) as _)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn dropped_release_leaves_no_keys() {
    drop_after_every_number_of_polls("release", async |nodes, situation| {
        let guard = held(nodes, situation).await?;
        Some(Box::pin(async move { guard.release().await }) as _)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn dropped_extend_leaves_no_keys() {
    drop_after_every_number_of_polls("extend", async |nodes, situation| {
        let guard = held(nodes, situation).await?;
        // The future owns the guard, so the lock is released with it.
        Some(Box::pin(async move { guard.extend(ms(100)).await }) as _)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn dropped_shutdown_leaves_no_keys() {
    drop_after_every_number_of_polls("shutdown", async |nodes, _| {
        let builder = nodes.builder().ttl(ms(100)).max_ttl(ms(100)).node_timeout(ms(100));
        let redlock = builder.connect_lazy().expect("valid settings");
        let guard = redlock.mutex("a").acquire_timeout(ms(60)).acquire().await.ok()?;
        Some(Box::pin(async move {
            let _guard = guard;
            redlock.shutdown(ms(5)).await
        }) as _)
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn acquire_dropped_at_any_poll_leaves_no_keys() {
    // Another client holds the lock for 35 ms. So the call goes through several phases: a denied attempt, an inspection, a wait,
    // and another inspection when the lock has expired.
    for polls in 0..40 {
        let nodes = memory_nodes(3);
        let redlock = nodes.redlock();
        nodes.hold("a", ms(35));
        let mutex = redlock.mutex("a").backoff(Backoff::exponential(ms(1), ms(10)));
        let mut future = Box::pin(mutex.acquire());
        for _ in 0..polls {
            if futures::poll!(&mut future).is_ready() {
                break;
            }
            sleep(ms(1)).await;
        }
        drop(future);
        nodes.lose("a");
        nodes.assert_nothing_left();
        assert!(redlock.mutex("a").try_acquire().await.is_ok(), "after {polls} polls");
    }
}

#[tokio::test(start_paused = true)]
async fn try_behind_a_cancelled_call_gets_the_lock() {
    let mutex = slow_nodes().redlock().mutex("a");
    let (mut first, mut second) = (Box::pin(mutex.acquire()), pin!(mutex.try_acquire()));
    assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
    drop(first);
    assert!(second.await.is_ok());
}
