//! Each fault of `MemoryNodes`, and its effect on locks. Time is paused, so that each test is fast and always gives the same
//! result.

use harness::{UnlessHeld, memory_nodes};
use redlock_quorum::AcquireError;
use redlock_quorum::testing::{MemoryNodes, Partition, Skew};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{ms, secs};

/// The number of nodes that have a key.
fn keys(nodes: &MemoryNodes) -> usize {
    (0..3).filter(|node| !nodes.keys(*node).is_empty()).count()
}

#[tokio::test(start_paused = true)]
async fn majority_stalled_for_less_than_the_ttl_keeps_the_lock() {
    let nodes = memory_nodes(3);
    let guard = nodes.redlock().mutex("a").ttl(secs(1)).acquire().await.expect("free");
    for _ in 0..10 {
        (0..3).for_each(|node| nodes.stall(node));
        sleep(ms(500)).await;
        (0..3).for_each(|node| nodes.start(node));
        sleep(ms(500)).await;
    }
    assert!(guard.is_valid());
    guard.release().await.expect("the lock was held");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn commands_to_a_node_that_stops_are_lost() {
    let nodes = memory_nodes(3);
    nodes.stall(2);
    let guard = nodes.redlock().mutex("a").acquire().await.expect("two of three nodes are sufficient");
    nodes.stop(2);
    assert!(
        guard.acquire_report().to_string().contains("1 connection lost"),
        "heard at once: {}",
        guard.acquire_report()
    );
    nodes.start(2);
    assert_eq!(keys(&nodes), 2, "the command was not executed");

    // The command is executed, but its answer is lost.
    nodes.delay(2, ms(100));
    let other = nodes.redlock().mutex("b").acquire().await.expect("two of three nodes are sufficient");
    nodes.restart(2);
    assert!(other.acquire_report().to_string().contains("1 connection lost"), "{}", other.acquire_report());
    assert_eq!(nodes.keys(2), ["redlock:b"]);
    drop((guard, other));
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn release_during_an_outage_is_done_after_it() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    for (what, away) in [
        ("stopped", &(|| nodes.stop(1)) as &dyn Fn()),
        ("stalled", &|| nodes.stall(1)),
        ("stopped, then stalled", &|| {
            nodes.stop(1);
            nodes.stall(1);
        }),
        ("cut off", &|| nodes.partition(&redlock, [1], Partition::CommandsLost)),
        ("held", &|| nodes.partition(&redlock, [1], Partition::CommandsHeld)),
        ("held, and then it restarts", &|| nodes.partition(&redlock, [1], Partition::CommandsHeld)),
    ] {
        let guard = redlock.mutex("a").acquire().await.expect("free");
        away();
        guard.release().await.expect("the lock was held");
        assert_eq!((keys(&nodes), nodes.keys(1).len()), (1, 1), "{what}");
        if what.ends_with("restarts") {
            nodes.restart(1);
            assert_eq!(keys(&nodes), 1, "{what}: what was held is lost");
        }
        nodes.heal();
        assert_eq!(keys(&nodes), 0, "{what}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_drops_its_replies_executes_the_commands() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    nodes.drop_replies(0);
    let guard = redlock.mutex("a").acquire().await.expect("two of three nodes are sufficient");
    assert_eq!((keys(&nodes), guard.acquire_report().granted()), (3, 2));
    drop(guard);
    assert_eq!(keys(&nodes), 0, "the release was executed, too");

    nodes.drop_replies(1);
    let error = redlock.mutex("a").try_acquire().await.expect_err("one of three");
    assert!(matches!(error, AcquireError::NoQuorum(_)), "{error}");
    assert_eq!(keys(&nodes), 0);
    nodes.start(0);
    assert!(redlock.mutex("a").try_acquire().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn acquire_does_not_wait_for_late_answers() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    nodes.delay(0, ms(150));
    nodes.delay(1, ms(50));
    let start = Instant::now();
    let guard = redlock.mutex("a").acquire().await.expect("free");
    assert_eq!(start.elapsed(), ms(50), "the delay of the second node");
    assert_eq!(guard.remaining(), ms(9_898 - 50), "the validity begins before the request");
    assert_eq!(guard.acquire_report().granted(), 2);
    sleep(ms(101)).await;
    assert_eq!(guard.acquire_report().granted(), 3);
    guard.release().await.expect("the lock was held");

    // The validity ends before a majority has answered.
    nodes.delay(1, ms(150));
    let short = redlock.mutex("a").ttl(ms(150)).acquire_timeout(ms(140));
    assert!(short.acquire().await.is_err());
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn commands_in_a_one_way_partition_are_executed() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    nodes.partition(&ours, [0, 1], Partition::AnswersLost);
    let trying = tokio::spawn({
        let mutex = ours.mutex("a");
        async move { mutex.try_acquire().await.unless_held() }
    });
    sleep(ms(100)).await;
    assert_eq!(keys(&nodes), 3, "all nodes have the key");
    assert!(theirs.mutex("a").try_acquire().await.is_err_and(|error| error.is_held()));
    let error = trying.await.expect("no panic").expect_err("only one of three nodes answers");
    assert!(matches!(error, AcquireError::NoQuorum(_)), "{error}");
    assert_eq!(keys(&nodes), 0, "the roll-back was executed");

    // The client cannot see whether a node is down.
    nodes.stop(0);
    let start = Instant::now();
    assert!(ours.mutex("a").try_acquire().await.unless_held().is_err());
    assert_eq!(start.elapsed(), ms(2_253), "the call waits for a quorum");
}

#[tokio::test(start_paused = true)]
async fn delayed_commands_arrive_late_and_in_order() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    nodes.partition(&ours, 0..3, Partition::CommandsHeld);
    let error = ours.mutex("a").acquire_timeout(ms(500)).acquire().await.expect_err("no node answers");
    assert!(matches!(error, AcquireError::NoQuorum(_)), "{error}");
    let taken = theirs.mutex("a").acquire().await.expect("nothing has arrived");
    assert_eq!(keys(&nodes), 3);
    nodes.reconnect(&ours);
    assert_eq!(keys(&nodes), 3, "a late SET has changed a key");
    assert!(taken.is_valid());

    nodes.partition(&ours, 0..3, Partition::CommandsHeld);
    assert!(ours.mutex("a").acquire_timeout(ms(500)).acquire().await.is_err());
    drop(taken);
    nodes.reconnect(&ours);
    nodes.assert_nothing_left(); // the key was set, and then released
}

#[tokio::test(start_paused = true)]
async fn new_partition_replaces_the_old_one_for_all_clones() {
    let nodes = memory_nodes(3);
    let ours = nodes.redlock();
    let same = ours.clone().namespace("other");
    nodes.partition(&same, [0, 1], Partition::CommandsHeld);
    assert!(ours.mutex("a").try_acquire().await.unless_held().is_err());
    nodes.partition(&ours, [1], Partition::AnswersLost);
    assert!(ours.mutex("a").try_acquire().await.unless_held().is_err());
    assert_eq!(keys(&nodes), 0);
    nodes.reconnect(&same);
    assert!(ours.mutex("a").try_acquire().await.is_ok());
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn restart_with_data_loses_no_lock() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let guard = ours.mutex("a").ttl(secs(1)).acquire().await.expect("free");
    for _ in 0..5 {
        (0..3).for_each(|node| nodes.restart(node));
        assert!(theirs.mutex("a").try_acquire().await.is_err_and(|error| error.is_held()));
        sleep(ms(500)).await;
    }
    guard.release().await.expect("the lock was held");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn restart_without_data_loses_held_locks() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    nodes.stop(2);
    let guard = ours.mutex("a").ttl(secs(1)).acquire().await.expect("two of three nodes are sufficient");
    nodes.start(2);
    nodes.restart_empty(1);
    let taken = theirs.mutex("a").acquire().await.expect("two of three nodes are sufficient");
    assert!(guard.is_valid() && taken.is_valid(), "there is only one holder, so this history shows nothing");
    // The first holder learns about the loss at its next renewal.
    timeout(ms(400), guard.lost()).await.expect("a majority holds another's key");
    assert!(guard.remaining().is_zero());
    drop((guard, taken));
    nodes.assert_nothing_left();

    // If the nodes lose their data one by one, with a renewal in between, the lock survives.
    let guard = ours.mutex("a").ttl(secs(1)).acquire().await.expect("free");
    for node in 0..3 {
        nodes.restart_empty(node);
        sleep(secs(1)).await;
    }
    assert_eq!((keys(&nodes), guard.is_valid()), (3, true));
    (0..3).for_each(|node| nodes.restart_empty(node));
    timeout(ms(400), guard.lost()).await.expect("no majority is left");
}

#[tokio::test(start_paused = true)]
async fn evicted_key_and_ledger_on_two_nodes_are_a_loss() {
    let nodes = memory_nodes(3);
    let guard = nodes.redlock().mutex("a").ttl(secs(1)).acquire().await.expect("free");
    nodes.evict(0, "a");
    nodes.evict(2, "b"); // does not exist
    nodes.evict(1, "a");
    assert_eq!(keys(&nodes), 3, "the shadows stay");
    nodes.evict_ledger(0);
    nodes.evict_ledger(1);
    timeout(ms(700), guard.lost()).await.expect("the loss is reported at the next renewal");
    assert!(guard.remaining().is_zero());
    assert_eq!(keys(&nodes), 1, "the holder may still be stopping");
    sleep(ms(700)).await;
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn history_names_the_namespace_of_each_hold_and_loss() {
    let nodes = MemoryNodes::seeded(3, 7);
    let billing = nodes.namespace("billing");
    let ours = nodes.builder().holder("shop").connect().await.expect("valid settings");
    let theirs = billing.redlock();
    billing.hold("a", secs(60));
    assert!(theirs.mutex("a").try_acquire().await.is_err_and(|error| error.is_held()));
    let guard = ours.mutex("a").acquire().await.expect("another lock");
    sleep(ms(1_250)).await;
    billing.lose("a");
    assert!(guard.is_valid());
    assert!(theirs.mutex("a").try_acquire().await.is_ok());

    nodes.partition(&theirs, [0, 2], Partition::CommandsHeld);
    nodes.partition(&ours, [1], Partition::AnswersLost);
    nodes.reconnect(&ours);
    nodes.skew(1, Skew::PartsPerMillion(-500));
    nodes.evict(1, "a");
    nodes.heal();
    let expected = "3 nodes, seed 7
     0.000 s  another client locks \"billing:a\" for 60s
     1.250 s  \"billing:a\" is deleted
     1.250 s  client-2 is cut off from the nodes [0, 2]: commands are held back
     1.250 s  shop is cut off from the nodes [1]: answers are lost
     1.250 s  shop is connected to the nodes [0, 1, 2]
     1.250 s  node 1: clock rate changes to -500 ppm
     1.250 s  node 1 evicts \"redlock:a\"
     1.250 s  all faults end
";
    assert_eq!(nodes.history(), expected);
}

#[tokio::test(start_paused = true)]
async fn clients_with_the_same_name_keep_separate_keys() {
    let nodes = MemoryNodes::seeded(3, 1);
    let client = || nodes.builder().holder("twin").connect_lazy().expect("valid settings");
    let (ours, theirs) = (client(), client());
    let guard = ours.mutex("a").acquire().await.expect("free");
    nodes.drop_replies(0);
    nodes.drop_replies(1);
    let error = theirs.mutex("a").try_acquire().await.expect_err("only one of three nodes answers");
    assert!(matches!(error, AcquireError::NoQuorum(_)), "{error}");
    assert_eq!(keys(&nodes), 3, "the roll-back deleted the keys of the other client");
    drop(guard);
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "a client of these nodes")]
async fn partition_of_a_foreign_client_panics() {
    let others = memory_nodes(3);
    memory_nodes(3).partition(&others.redlock(), [0], Partition::CommandsLost);
}

#[tokio::test(start_paused = true)]
async fn call_on_dropped_stalled_nodes_fails_at_once() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    (0..2).for_each(|node| nodes.stall(node));
    let start = Instant::now();
    let mutex = redlock.mutex("a");
    let trying = mutex.try_acquire();
    let dropping = async {
        sleep(ms(10)).await;
        drop(nodes);
    };
    let (tried, ()) = tokio::join!(trying, dropping);
    assert!(matches!(tried, Err(AcquireError::NoQuorum(_))), "{tried:?}");
    assert_eq!(start.elapsed(), ms(10));
    assert!(mutex.try_acquire().await.unless_held().is_err());
    assert_eq!(start.elapsed(), ms(10));
}
