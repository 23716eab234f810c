//! Nodes that refuse connections, pause, or restart without data. A minority of such nodes only means missing votes. Without a
//! majority, calls fail, but they always end in time.

use std::future::IntoFuture;
use std::ops::Range;
use std::time::Duration;

use futures::future::{join, join_all};
use harness::judge::assert_no_violation;
use harness::load::Witness;
use harness::proxy::Proxy;
use harness::{
    Cluster, LONG_TTL, SHORT_TTL, SHORT_WAIT, Server, UnlessHeld, promptly, unprotected, until,
    until_all_have_answered,
};
use redlock_quorum::{AcquireError, ExtendError, Mutex, Redlock, ReleaseError};
use tokio::time::{Instant, sleep};

use super::restart_protection::protected;
use crate::common::backend::{Backend, Fault, Nodes, on_both};
use crate::common::{
    acquired, all_vote, connected, in_the_end, ms, proxies_before, released, secs, works_again,
};

on_both!(extra_lengthy_redis:
    call_without_a_majority_fails_with_reasons_and_leaves_no_keys,
    lock_lost_during_a_long_stall_stays_lost,
    lock_survives_changing_failures_of_a_minority,
);

// ── a minority ──────────────────────────────────────────────────────────────────────────────────────────────────────────

/// Guarantee: Failed nodes
#[tokio::test]
async fn failed_minority_changes_nothing() {
    for fault in Fault::ALL {
        everything_works_without(1, 3, fault).await;
        everything_works_without(2, 5, fault).await;
    }
}

async fn everything_works_without(away: usize, nodes: usize, fault: Fault) {
    let mut cluster = Cluster::start(nodes).await;
    let connected_before = cluster.redlock().await;
    fault.strikes(&mut cluster.servers[..away]);
    let connected_after = promptly(cluster.builder().connect()).await.expect("a majority is reachable");
    for (resource, redlock) in [("before", &connected_before), ("after", &connected_after)] {
        let guard = acquired(redlock.mutex(resource)).await;
        promptly(guard.extend(LONG_TTL)).await.expect("a majority confirms");
        assert!(guard.acquire_report().granted() >= nodes - away, "{:#}", guard.acquire_report());
        released(guard).await.expect("the lock was held");
    }
    cluster.assert_nothing_left().await;
    fault.ends(&mut cluster.servers[..away]).await;
    cluster.assert_nothing_left().await;
}

/// Guarantee: Failed nodes
async fn lock_survives_changing_failures_of_a_minority(backend: Backend) {
    for (count, minority) in [(3, 1), (5, 2)] {
        let (mut nodes, majority) = (backend.start(count).await, count - minority);
        let (ours, theirs) = (nodes.client_for_restarts().await, nodes.client_for_restarts().await);
        nodes.fail(0..minority, Fault::Refused);
        let guard = acquired(ours.mutex("a").ttl(backend.short_ttl())).await;
        let votes = || (guard.acquire_report().granted(), guard.acquire_report().unknown());
        backend.assert_soon("a bare majority", async || votes() == (majority, minority)).await;

        // The first node returns, and replaces the last one.
        nodes.recover(0..1, Fault::Refused).await;
        backend.within(secs(1), until("its key", async || nodes.keys().await.len() > majority)).await;
        until("its vote for the rival", async || theirs.diagnose().await.voting() > majority).await;
        nodes.fail(count - 1..count, Fault::Refused);
        backend.assert_stays_held(&guard, &theirs.mutex("a")).await;
        released(guard).await.expect("the lock was held");
        nodes.recover(1..minority, Fault::Refused).await;
        nodes.recover(count - 1..count, Fault::Refused).await;
        nodes.assert_nothing_left().await;
    }
}

/// After the pause, the answers to all calls arrive at the same time.
#[tokio::test]
async fn single_node_after_a_pause_answers_all_calls() {
    let mut cluster = Cluster::start(1).await;
    let redlock = cluster.redlock().await;
    cluster.servers[0].pause();
    let mutexes: Vec<Mutex> = (0..100).map(|number| redlock.mutex(format!("at-once-{number}"))).collect();
    let acquiring: Vec<_> = mutexes.into_iter().map(|mutex| tokio::spawn(acquired(mutex))).collect();
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(
        acquiring.iter().all(|acquiring| !acquiring.is_finished()),
        "a call completed although the node is paused"
    );
    cluster.servers[0].cont();
    for acquired in acquiring {
        let guard = acquired.await.expect("no panic");
        released(guard).await.expect("the lock was held");
    }
    cluster.assert_nothing_left().await;
}

// ── a majority ──────────────────────────────────────────────────────────────────────────────────────────────────────────

/// Guarantee: Failed nodes
async fn call_without_a_majority_fails_with_reasons_and_leaves_no_keys(backend: Backend) {
    for fault in Fault::ALL {
        for (count, failed) in [(3, 0..2), (4, 1..3), (5, 0..3)] {
            println!("{failed:?} of {count} nodes: {fault:?}");
            call_fails_and_says_why(backend, count, failed, fault).await;
        }
    }
}

async fn call_fails_and_says_why(backend: Backend, count: usize, failed: Range<usize>, fault: Fault) {
    let mut nodes = backend.start(count).await;
    let (redlock, timeout) = (nodes.client_for_restarts().await, backend.pick(secs(3), SHORT_WAIT));
    nodes.fail(failed.clone(), fault);

    let start = Instant::now();
    let result = promptly(redlock.mutex("a").try_acquire()).await.unless_held();
    assert!(matches!(result, Err(AcquireError::NoQuorum(_))), "{result:?}");
    // Only silent nodes cost the wait for a quorum.
    backend.assert_eq_in_memory(start.elapsed(), ms(if fault == Fault::Silent { 2_253 } else { 0 }));
    nodes.assert_nothing_left().await;

    let start = Instant::now();
    let error =
        promptly(redlock.mutex("a").acquire_timeout(timeout).acquire()).await.expect_err("no majority");
    backend.assert_eq_in_memory(start.elapsed(), timeout);
    let AcquireError::NoQuorum(report) = &error else { panic!("{error:#}") };
    for (number, node) in report.nodes().iter().enumerate() {
        if failed.contains(&number) {
            let reasons = ["not connected", "connection lost", "timed out"];
            assert!(reasons.iter().any(|reason| node.in_words().starts_with(reason)), "{report:#}");
        } else {
            // The call ends as soon as a majority is impossible, even if the remaining nodes have not answered yet.
            assert!(node.is_granted() || node.after().is_none(), "{report:#}");
        }
    }
    if let Nodes::Redis(cluster) = &nodes {
        assert_eq!(report.nodes().iter().map(|node| node.address()).collect::<Vec<_>>(), cluster.addresses());
    } else if (count, fault) == (4, Fault::Refused) {
        let expected = "no majority of the nodes can grant the lock; \"redlock:a\" on 4 nodes: 2 granted, 2 not connected (majority 3); \
                        memory-1, memory-2: not connected: check the server, its address and the login";
        assert_eq!(error.to_string(), expected);
        assert!(format!("{error:#}").contains("memory-1  not connected"), "{error:#}");
    }
    promptly(redlock.mutex("a").inspect()).await.expect_err("no majority");
    nodes.assert_nothing_left().await;

    // Silent nodes now execute each `SET`, and the release that follows it.
    nodes.recover(failed, fault).await;
    released(in_the_end(redlock.mutex("afterwards")).await).await.expect("the lock was held");
    nodes.assert_nothing_left().await;
}

/// Guarantee: Reported loss
async fn lock_lost_during_a_long_stall_stays_lost(backend: Backend) {
    for stalled in [0..2, 0..3] {
        let (mut nodes, ttl) = (backend.start(3).await, backend.short_ttl());
        let (ours, theirs) = (nodes.redlock().await, nodes.redlock().await);
        let start = Instant::now();
        let guard = acquired(ours.mutex("a").ttl(ttl)).await;
        nodes.fail(stalled.clone(), Fault::Silent);

        promptly(guard.lost()).await;
        assert!(guard.remaining() <= ttl / 10, "the loss was reported too early: {guard:?}");
        // A tenth before the end, which is after 988 ms.
        backend.assert_eq_in_memory(start.elapsed(), ms(890));
        until("the end of the validity", async || guard.remaining().is_zero()).await;
        assert!(matches!(promptly(guard.extend(ttl)).await, Err(ExtendError::Lost)));
        // Wait until all keys have expired, so that all commands from before the pause arrive too late.
        sleep(ttl / 4).await;
        nodes.assert_nothing_left().await;

        // The nodes execute the delayed commands: the extensions, the release, and those of the other client.
        let (next, ()) = tokio::join!(in_the_end(theirs.mutex("a")), async {
            sleep(ms(100)).await;
            nodes.recover(stalled, Fault::Silent).await;
        });
        backend.assert_eq_in_memory(next.acquire_report().granted(), 3);
        assert!(next.is_valid() && guard.remaining().is_zero(), "late answers made the lock valid again");
        assert!(matches!(promptly(guard.extend(ttl)).await, Err(ExtendError::Lost)));
        let error = released(guard).await.expect_err("the lock was lost");
        backend.assert_eq_in_memory(matches!(error, ReleaseError::TakenOver(_)), true);
        released(next).await.expect("the lock was held");
        nodes.assert_nothing_left().await;
    }
}

/// Guarantee: Failed nodes
#[tokio::test]
async fn lengthy_killed_majority_ends_the_lock_and_grants_again_later() {
    let mut cluster = Cluster::start(3).await;
    let (ours, theirs) = join(
        connected(protected(cluster.builder(), SHORT_TTL)),
        connected(protected(cluster.builder(), SHORT_TTL)),
    )
    .await;
    join(all_vote(&ours), all_vote(&theirs)).await;
    let guard = acquired(ours.mutex("job")).await;
    let mut witness = Witness::of(&guard, "job", "ours");
    cluster.servers[..2].iter_mut().for_each(Server::kill);

    let tried = promptly(theirs.mutex("job").try_acquire()).await.unless_held();
    assert!(matches!(tried, Err(AcquireError::NoQuorum(_))), "{tried:?}");
    assert!(!guard.remaining().is_zero(), "the lock was lost before the end of its validity");
    witness.look(&guard);
    promptly(guard.lost()).await;
    assert!(guard.remaining() <= SHORT_TTL / 10, "the loss was reported too early: {guard:?}");
    let mine = witness.ends();

    for server in &mut cluster.servers[..2] {
        server.restart_empty().await;
    }
    let others = in_the_end(theirs.mutex("job")).await;
    let theirs = Witness::of(&others, "job", "theirs").ends();
    assert_no_violation(&[mine, theirs]);
    assert!(guard.remaining().is_zero(), "a lost lock or leadership is valid again");
    released(others).await.expect("the lock was held");
}

// ── recovery ────────────────────────────────────────────────────────────────────────────────────────────────────────────

#[tokio::test]
async fn nodes_restarted_one_by_one_are_used_again() {
    let mut cluster = Cluster::start(3).await;
    let redlock = connected(unprotected(cluster.builder())).await;
    for server in &mut cluster.servers {
        server.restart_empty().await;
        until("three nodes that can vote", async || all_grant(&redlock).await).await;
    }
    let waits = (0..3).map(|job| redlock.mutex(format!("job-{job}")).into_future());
    for acquired in promptly(join_all(waits)).await {
        released(acquired.expect("free")).await.expect("the lock was held");
    }
    cluster.assert_nothing_left().await;
}

async fn all_grant(redlock: &Redlock) -> bool {
    let guard = acquired(redlock.mutex("probe")).await;
    until_all_have_answered(&guard).await;
    let all = guard.acquire_report().granted() == 3;
    released(guard).await.expect("the lock was held");
    all
}

/// Guarantee: Failed nodes
#[tokio::test]
async fn half_open_connections_are_replaced() {
    let cluster = Cluster::start(3).await;
    let proxies = proxies_before(&cluster).await;
    let builder = harness::over(proxies.iter().map(Proxy::address));
    let redlock = promptly(builder.connect()).await.expect("all nodes are reachable");
    for _ in 0..3 {
        let guard = acquired(redlock.mutex("job")).await;
        proxies.iter().for_each(Proxy::lose_bytes_of_open_connections);
        // The client gets no error. It notices that no answers arrive, and opens new connections.
        let _ = released(guard).await;
        works_again(&redlock, &cluster).await;
    }
}
