//! A winner whose rival has the key of the third node, and rolls it back late.

use redlock_quorum::AnyLock;
use redlock_quorum::testing::MemoryNodes;
use tokio::time::sleep;

use crate::common::{ms, secs};

fn with_rival_on_the_third_node(resource: &str) -> MemoryNodes {
    let nodes = MemoryNodes::like_production(3, 1);
    nodes.hold(resource, secs(10));
    (0..2).for_each(|node| nodes.lose_on(node, resource));
    nodes
}

#[tokio::test(start_paused = true)]
async fn contended_winner_survives_one_empty_restart() {
    for kind in ["mutex", "fenced", "set", "permit", "read", "write"] {
        // With the longer delay, the denial arrives after the winner has first looked at its votes.
        for delay in [ms(0), ms(100)] {
            let resource = if kind == "permit" { "semaphore:a:1" } else { "a" };
            let nodes = with_rival_on_the_third_node(resource);
            nodes.delay(2, delay);
            let client = nodes.redlock();
            let lock: AnyLock = match kind {
                "mutex" => client.mutex("a").into(),
                "fenced" => client.fenced_mutex("a").into(),
                "set" => client.mutex_all(["a", "b"]).into(),
                "permit" => client.semaphore("a", 1).into(),
                "read" => client.rwlock("a").read().into(),
                _ => client.rwlock("a").write().into(),
            };
            let work = async |_| {
                sleep(ms(700)).await;
                nodes.lose_on(2, resource);
                sleep(ms(800)).await;
                nodes.restart_empty(0);
                sleep(secs(20)).await;
            };
            assert!(lock.run(work).await.is_ok(), "{kind}, {delay:?}");
        }
    }
}

/// An operator deletes the lock node by node, while the winner still tries to set the third key.
#[tokio::test(start_paused = true)]
async fn slow_deletion_of_a_contended_lock_is_not_undone() {
    let nodes = MemoryNodes::like_production(5, 1);
    nodes.hold("a", secs(10));
    (0..4).for_each(|node| nodes.lose_on(node, "a"));
    let guard = nodes.redlock().mutex("a").acquire().await.expect("four votes");
    for node in 0..4 {
        sleep(ms(400)).await;
        nodes.lose_on(node, "a");
    }
    assert!(guard.is_lost());
}
