//! The clocks of the nodes run fast or slow, or jump. `locks/fenced.rs` lets the clocks of real servers jump.

use harness::memory_nodes;
use redlock_quorum::Renewal;
use redlock_quorum::testing::{MemoryNodes, Skew};
use tokio::time::sleep;

use crate::common::{ms, secs};

/// The number of nodes that have a key.
fn keys(nodes: &MemoryNodes) -> usize {
    (0..3).filter(|node| !nodes.keys(*node).is_empty()).count()
}

/// Guarantee: One holder
#[tokio::test(start_paused = true)]
async fn clocks_within_the_drift_never_expire_a_valid_lock() {
    for rate in [-10_000, 10_000] {
        let nodes = memory_nodes(3);
        (0..3).for_each(|node| nodes.skew(node, Skew::PartsPerMillion(rate)));
        let guard = nodes.redlock().mutex("a").renewal(Renewal::Never).acquire().await.expect("free");
        sleep(guard.remaining() - ms(1)).await;
        assert_eq!((keys(&nodes), guard.remaining()), (3, ms(1)), "{rate} millionths");
    }
}

#[tokio::test(start_paused = true)]
async fn clocks_beyond_the_drift_allow_two_holders() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    nodes.skew(0, Skew::PartsPerMillion(1_000_000));
    nodes.skew(1, Skew::PartsPerMillion(1_000_000));
    let guard = ours.mutex("a").ttl(secs(2)).renewal(Renewal::Never).acquire().await.expect("free");
    sleep(ms(999)).await;
    assert!(theirs.mutex("a").try_acquire().await.is_err_and(|error| error.is_held()));
    sleep(ms(1)).await;
    assert_eq!(keys(&nodes), 1, "keys expire after half the time if the clock runs twice as fast");
    let taken = theirs.mutex("a").try_acquire().await.expect("free on a majority");
    assert!(guard.is_valid() && taken.is_valid());
    drop((guard, taken));

    nodes.heal();
    let guard = ours.mutex("a").ttl(secs(2)).renewal(Renewal::Never).acquire().await.expect("free");
    nodes.skew(0, Skew::Ahead(secs(2)));
    assert_eq!(keys(&nodes), 2);
    nodes.skew(1, Skew::Ahead(ms(1_999)));
    assert_eq!(keys(&nodes), 2);
    nodes.skew(1, Skew::Ahead(ms(1)));
    assert!(theirs.mutex("a").try_acquire().await.is_ok());
    assert!(guard.is_valid());
}

#[tokio::test(start_paused = true)]
async fn slow_clocks_only_delay_other_clients() {
    let nodes = memory_nodes(3);
    let theirs = nodes.redlock();
    nodes.hold("a", secs(1));
    nodes.skew(0, Skew::Back(secs(5)));
    nodes.skew(1, Skew::PartsPerMillion(-1_000_000));
    sleep(secs(1)).await;
    assert_eq!(keys(&nodes), 2);
    assert!(theirs.mutex("a").try_acquire().await.is_err_and(|error| error.is_held()));
    sleep(secs(5)).await;
    assert_eq!(keys(&nodes), 1, "only the node with the stopped clock has the key");
    let guard = theirs.mutex("a").try_acquire().await.expect("two of three nodes are sufficient");
    assert_eq!(guard.acquire_report().granted(), 2);
    nodes.heal();
    sleep(secs(1)).await;
    assert_eq!(guard.acquire_report().granted(), 2);
    drop(guard);
    nodes.assert_nothing_left();
}
