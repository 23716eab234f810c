//! Leaders and fenced locks while nodes restart, also beside wrong clocks and clients with other settings.

use std::time::Duration;

use harness::UnlessHeld;
use redlock_quorum::testing::{MemoryNodes, Partition, Skew};
use redlock_quorum::{FencingAfterDataLoss, FencingToken, Redlock};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{HOUR, MINUTE, ms, secs};

async fn token(client: &Redlock) -> Result<FencingToken, String> {
    let guard = client.fenced_mutex("a").acquire_timeout(secs(15)).acquire().await;
    guard.map(|guard| guard.fencing_token()).map_err(|error| error.to_string())
}

/// Nodes whose namespace is in use, without a running client.
async fn used_nodes(count: usize) -> MemoryNodes {
    let nodes = MemoryNodes::like_production(count, 1);
    token(&nodes.redlock()).await.expect("a new namespace");
    sleep(secs(1)).await;
    nodes
}

fn with_other_settings(nodes: &MemoryNodes) -> Redlock {
    nodes.builder().max_ttl(secs(11)).connect_lazy().expect("valid settings")
}

/// A client with other settings is the first to reach this restarted node.
async fn capture(nodes: &MemoryNodes, node: usize) {
    let wrong = with_other_settings(nodes);
    nodes.partition(&wrong, (0..3).filter(|other| *other != node), Partition::CommandsLost);
    wrong.fenced_mutex("a").try_acquire().await.unless_held().expect_err("no majority");
}

/// Guarantee: Stable leader
#[tokio::test(start_paused = true)]
async fn restarts_that_lose_no_key_depose_no_leader() {
    let rows: [(usize, Option<usize>, &[usize], Duration); 5] = [
        (1, None, &[0], secs(0)),
        (3, Some(2), &[1], secs(0)),
        (3, Some(2), &[0, 1], secs(0)),
        (3, None, &[0, 1, 2], secs(0)),
        (3, None, &[0, 1, 2], secs(5)),
    ];
    for row @ (count, down, restarted, pause) in rows {
        let nodes = used_nodes(count).await;
        let leader = nodes.redlock().election("e").campaign().await.expect("no other candidate");
        let standby = tokio::spawn(nodes.redlock().election("e").campaign());
        sleep(secs(1)).await;
        if let Some(node) = down {
            nodes.stop(node);
        }
        for node in restarted {
            nodes.restart(*node);
            sleep(pause).await;
        }
        assert!(timeout(MINUTE, leader.lost()).await.is_err() && !standby.is_finished(), "{row:?}");
        let term = leader.term();
        drop(leader);
        let next = timeout(secs(1), standby).await.expect("a hand-over").expect("no panic");
        assert!(next.expect("elected").term() > term, "{row:?}");
    }
}

/// The key that the leader has set again on the empty node proves nothing.
#[tokio::test(start_paused = true)]
async fn restored_key_of_a_waiting_node_renews_no_leader() {
    let nodes = used_nodes(3).await;
    let leader = nodes.redlock().election("e").campaign().await.expect("no other candidate");
    nodes.stop(2);
    nodes.restart_empty(1);
    timeout(secs(10), leader.lost()).await.expect("one vote is left");
}

/// Guarantee: Same settings
#[tokio::test(start_paused = true)]
async fn reconfigure_deposes_the_leader_before_the_wait_ends() {
    let nodes = used_nodes(3).await;
    let leader = nodes.redlock().election("e").campaign().await.expect("no other candidate");
    with_other_settings(&nodes).reconfigure().await.expect("all nodes run");
    timeout(secs(10), leader.lost()).await.expect("waiting nodes refuse its renewals");
}

#[tokio::test(start_paused = true)]
async fn node_that_returns_long_before_the_others_votes_again() {
    let nodes = used_nodes(3).await;
    let client = nodes.redlock();
    let first = token(&client).await.expect("free");
    (0..3).for_each(|node| nodes.stop(node));
    for (node, pause) in [(0, HOUR / 2), (1, secs(0)), (2, MINUTE)] {
        nodes.start(node);
        sleep(pause).await;
    }
    nodes.stop(2);
    assert!(token(&client).await.expect("two healthy nodes") > first);
}

#[tokio::test(start_paused = true)]
async fn fast_clock_in_a_bare_majority_sets_no_floor() {
    let nodes = used_nodes(3).await;
    nodes.stop(0);
    nodes.skew(1, Skew::Ahead(HOUR * 24));
    nodes.restart(1);
    let client = nodes.redlock();
    let refused = token(&client).await.expect_err("one clock would decide");
    assert!(refused.contains("differ by more than 10 minutes"), "{refused}");
    let diagnosis = client.diagnose().await.to_string();
    assert!(diagnosis.contains("differ by more than 10 minutes"), "{diagnosis}");
    nodes.skew(1, Skew::Back(HOUR * 24));
    token(&client).await.expect("the clock is corrected");
}

/// Guarantee: Detected data loss
#[tokio::test(start_paused = true)]
async fn clock_step_does_not_shorten_the_wait_of_stricter_clients() {
    for choice in [FencingAfterDataLoss::WaitForAll, FencingAfterDataLoss::WaitForAnOperator] {
        let nodes = used_nodes(3).await;
        let client =
            || nodes.builder().fencing_after_data_loss(choice).connect_lazy().expect("valid settings");
        nodes.restart_empty(0);
        token(&client()).await.expect("two nodes vote");
        nodes.skew(0, Skew::Ahead(MINUTE));
        let second = client();
        token(&second).await.expect("two nodes vote");
        for (pause, voting) in [(secs(10), 2), (secs(1), 3)] {
            sleep(pause).await;
            assert_eq!(second.diagnose().await.voting_for_elections(), Some(voting), "{choice:?}");
        }
    }
}

/// Guarantee: Same settings
#[tokio::test(start_paused = true)]
async fn voting_node_with_other_settings_forbids_the_clocks() {
    let nodes = used_nodes(3).await;
    (1..3).for_each(|node| nodes.restart_empty(node));
    let refused = token(&with_other_settings(&nodes)).await.expect_err("the first node is not outvoted");
    assert!(refused.contains("while memory-0 has the settings of other clients"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn captured_node_is_outvoted_and_waits_again() {
    let nodes = used_nodes(3).await;
    nodes.restart(0);
    capture(&nodes, 0).await;
    sleep(MINUTE).await;
    let outvoted = Instant::now();
    token(&nodes.redlock()).await.expect("two nodes vote");
    nodes.stop(1);
    token(&nodes.redlock()).await.expect("the first node votes again");
    assert!(outvoted.elapsed() >= secs(10), "{:?}", outvoted.elapsed());
}

/// The captured node may have renewed a lock of the other clients until it was outvoted.
#[tokio::test(start_paused = true)]
async fn clocks_are_not_used_during_the_wait_of_an_outvoted_node() {
    let nodes = used_nodes(3).await;
    (0..3).for_each(|node| nodes.restart(node));
    nodes.redlock().fenced_mutex("a").try_acquire().await.unless_held().expect_err("the waits begin");
    nodes.restart(0);
    capture(&nodes, 0).await;
    sleep(MINUTE).await;
    let outvoted = Instant::now();
    token(&nodes.redlock()).await.expect("a waiting majority outvotes it");
    assert!(outvoted.elapsed() >= secs(10), "{:?}", outvoted.elapsed());
}

/// The nodes answer one after the other, so the old client sees one refusal while it remembers two votes.
#[tokio::test(start_paused = true)]
async fn running_old_client_does_not_undo_reconfigure() {
    let nodes = used_nodes(3).await;
    let (old, new) = (nodes.redlock(), with_other_settings(&nodes));
    token(&old).await.expect("free");
    (0..3).for_each(|node| nodes.delay(node, ms(20) * (node as u32 + 1)));
    with_other_settings(&nodes).reconfigure().await.expect("all nodes run");
    token(&old).await.expect_err("other settings");
    sleep(secs(1)).await;
    let diagnosis = new.diagnose().await.to_string();
    assert!(!diagnosis.contains("other clients"), "{diagnosis}");
}

#[tokio::test(start_paused = true)]
async fn captured_node_stays_so_with_wait_for_all() {
    let nodes = used_nodes(3).await;
    nodes.restart(0);
    capture(&nodes, 0).await;
    let builder = nodes.builder().fencing_after_data_loss(FencingAfterDataLoss::WaitForAll);
    let client = builder.connect_lazy().expect("valid settings");
    token(&client).await.expect("two nodes vote");
    sleep(MINUTE).await;
    assert_eq!(client.diagnose().await.voting_for_elections(), Some(2));
}

/// Guarantee: Recovery
#[tokio::test(start_paused = true)]
async fn clients_that_stay_for_a_second_recover_beside_a_hung_node() {
    let nodes = used_nodes(3).await;
    nodes.stall(2);
    nodes.restart(0);
    let script =
        async || nodes.redlock().fenced_mutex("a").acquire_timeout(secs(1)).acquire().await.map(drop);
    script().await.expect_err("the wait begins");
    sleep(secs(10)).await;
    script().await.expect("the wait is over");
}
