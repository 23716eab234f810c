//! Who leads, what candidates learn, and how long there is no leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use harness::memory_nodes;
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{
    AcquireError, Election, FencingToken, LeaderHandle, Leadership, ProclaimError, Redlock, ReleaseError,
    Role,
};
use tokio::time::{Instant, sleep, timeout};

use crate::common::backend::{Backend, on_both};
use crate::common::{connected, ms, secs};

on_both!(extra_lengthy_redis: run_in_three_processes_has_one_leader_at_a_time);

pub(super) const LEASE: Duration = secs(10);

/// After this time, a leader that is cut off must stop: two thirds of the lease, in whole nanoseconds.
pub(super) const RENEW_DEADLINE: Duration = Duration::from_nanos(6_666_666_666);

pub(super) fn candidate(redlock: &Redlock, name: &str) -> Election {
    redlock.election("job").candidate(name)
}

/// An election that the client only observes.
pub(super) fn looking(redlock: &Redlock) -> Election {
    redlock.election("job")
}

pub(super) async fn elected(election: &Election) -> Leadership {
    election.campaign().await.expect("waits without a timeout")
}

/// Lets all other tasks run until they have nothing left to do at this moment.
async fn all_run() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}

/// Cuts a client off, so that its renewals are lost.
pub(super) fn cut_off(nodes: &MemoryNodes, client: &Redlock) {
    nodes.partition(client, 0..3, Partition::CommandsLost);
}

#[tokio::test(start_paused = true)]
async fn invalid_settings_are_rejected_with_field_value_and_limit() {
    let nodes = memory_nodes(3);
    let election = || nodes.redlock().election("job").lease(LEASE);
    for (election, message) in [
        (election().lease(ms(7)), "lease is 7ms, but must be longer than drift plus margin (7.07ms)"),
        (
            election().renew_deadline(ms(9_894)),
            "renew_deadline is 9.894s, but must be above the node_timeout of 200ms and at most 9.893s: the lease minus drift and margin",
        ),
        (
            election().renew_deadline(ms(200)),
            "renew_deadline is 200ms, but must be above the node_timeout of 200ms and at most 9.893s: the lease minus drift and margin",
        ),
        (
            election().renew_deadline(secs(5)).retry(ms(4_801)),
            "retry is 4.801s, but must be at least 1ms and at most 4.8s: the renew_deadline less the node_timeout",
        ),
        (
            election().retry(ms(0)),
            "retry is 0ns, but must be at least 1ms and at most 6.466666666s: the renew_deadline less the node_timeout",
        ),
        (
            election().poll_interval(Duration::from_micros(999)),
            "poll_interval is 999µs, but must be at least 1ms",
        ),
        (
            election().lease(secs(15)).renew_deadline(secs(10)).retry(secs(2)),
            "lease is 15s, but must be at most the max_ttl of the client (10s)",
        ),
        (nodes.redlock().election(""), "resource is \"\", but must be at least 1 byte"),
    ] {
        match election.campaign().await {
            Err(AcquireError::Settings(error)) => assert_eq!(error.to_string(), message),
            other => panic!("{message}: {other:?}"),
        }
        assert_eq!(election.observe().expect_err("refused").to_string(), message);
    }
    for (lease, deadline, retry) in
        [(LEASE, ms(9_893), ms(9_693)), (ms(30), ms(20), ms(1)), (secs(1), ms(700), ms(500))]
    {
        let fits = election().lease(lease).renew_deadline(deadline).retry(retry);
        elected(&fits).await.resign().await.expect("still the leader");
    }
    for lease in [ms(12), ms(20), ms(100), secs(1), LEASE, secs(15), Duration::MAX] {
        let fits = election().lease(lease);
        assert!(fits.observe().is_ok(), "the defaults for {lease:?}: {:?}", fits.observe());
    }
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn isolated_leader_is_notified_at_the_renew_deadline() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let leadership = elected(&candidate(&ours, "a")).await;
    let term = leadership.term();
    let next = tokio::spawn(async move {
        let next = elected(&candidate(&theirs, "b")).await;
        (Instant::now(), next)
    });
    // The leader renews every two seconds. The last renewal is right now.
    sleep(secs(6)).await;
    all_run().await;
    let renewed = Instant::now();
    cut_off(&nodes, &ours);
    let watch = leadership.handle();
    assert_eq!(leadership.remaining(), RENEW_DEADLINE);
    sleep(RENEW_DEADLINE - ms(1)).await;
    assert!(leadership.is_leader() && watch.is_leader());
    leadership.lost().await;
    assert!(renewed.elapsed() - RENEW_DEADLINE <= ms(1), "told after {:?}", renewed.elapsed());
    assert!(!leadership.is_leader() && !watch.is_leader() && leadership.remaining().is_zero());

    let (elected_at, next) = next.await.expect("no panic");
    let gap = elected_at - renewed;
    assert!(gap >= LEASE && gap < LEASE + secs(1), "elected {gap:?} after the last renewal");
    assert!(next.term() > term && next.is_leader() && !leadership.is_leader());
    assert!(matches!(leadership.proclaim("still here").await, Err(ProclaimError::Lost)));
    nodes.reconnect(&ours);
    sleep(LEASE).await;
    assert!(next.is_leader() && !leadership.is_leader(), "a lost lock or leadership is valid again");
    assert!(matches!(leadership.resign().await, Err(ReleaseError::TakenOver(_))));
    next.resign().await.expect("still the leader");
    nodes.assert_nothing_left();
}

/// Guarantee: New leader
#[tokio::test(start_paused = true)]
async fn resignation_or_drop_elects_the_next_leader_at_once() {
    let nodes = memory_nodes(3);
    let mut leadership = elected(&candidate(&nodes.redlock(), "first")).await;
    for turn in 0..10 {
        let redlock = nodes.redlock();
        let next = tokio::spawn(async move { elected(&candidate(&redlock, "next")).await });
        sleep(secs(1)).await;
        assert!(!next.is_finished() && leadership.is_leader());
        let (begin, term) = (Instant::now(), leadership.term());
        match turn % 2 {
            0 => leadership.resign().await.expect("still the leader"),
            _ => drop(leadership),
        }
        leadership = next.await.expect("no panic");
        assert!(begin.elapsed() < ms(1), "{:?} without a leader", begin.elapsed());
        assert!(leadership.term() > term);
    }
    drop(leadership);
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn dropped_campaign_does_not_block_others() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let leadership = elected(&candidate(&ours, "a")).await;
    let rival = candidate(&theirs, "b");
    for wait in [0, 1, 50, 15_000] {
        assert!(
            timeout(ms(wait), rival.campaign()).await.is_err(),
            "elected although another candidate leads"
        );
        assert_eq!(rival.status().role(), Role::Idle);
    }
    leadership.resign().await.expect("still the leader");
    nodes.assert_nothing_left();
    let begin = Instant::now();
    drop(elected(&rival).await);
    assert_eq!(begin.elapsed(), Duration::ZERO);
}

/// The closure ignores the handle, as many programs do at first. The servers are new, and restart protection has its default.
/// Guarantee: One leader
async fn run_in_three_processes_has_one_leader_at_a_time(backend: Backend) {
    for count in [1, 3] {
        let nodes = backend.start(count).await;
        let (leading, start) = (AtomicU32::new(0), Instant::now());
        let work = async |_| {
            assert_eq!(leading.fetch_add(1, Ordering::SeqCst), 0, "two leaders");
            sleep(backend.pick(secs(30), ms(300))).await;
            leading.fetch_sub(1, Ordering::SeqCst);
        };
        let run = async |_| {
            connected(nodes.default_builder()).await.election("job").run(work).await.expect("elected");
        };
        futures::future::join_all((0..3).map(run)).await;
        backend.assert_eq_in_memory(start.elapsed().as_secs(), 90);
        backend.assert_eq_in_memory(nodes.keys().await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn run_after_a_loss_stops_the_work_and_leads_again() {
    /// Counts how often the work ended, finished or not.
    struct Work(Arc<AtomicU32>);
    impl Drop for Work {
        fn drop(&mut self) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    let nodes = memory_nodes(3);
    let election = candidate(&nodes.redlock(), "a");
    let ended = Arc::new(AtomicU32::new(0));
    let running = {
        let (election, ended) = (election.clone(), ended.clone());
        tokio::spawn(async move {
            let mut terms: Vec<FencingToken> = Vec::new();
            let work = |leader: LeaderHandle| {
                terms.push(leader.term());
                let (turn, work) = (terms.len(), Work(ended.clone()));
                async move {
                    let _work = work;
                    if turn == 1 {
                        std::future::pending::<()>().await;
                    }
                    (leader, "done")
                }
            };
            let result = election.run(work).await;
            (terms, result)
        })
    };
    sleep(secs(1)).await;
    assert!(election.status().is_leader() && ended.load(Ordering::SeqCst) == 0);
    // In-memory nodes do not report deleted keys, so the leader learns about the loss at its next renewal.
    nodes.lose("job");
    let (terms, result) = running.await.expect("no panic");
    let (kept, result) = result.expect("elected again");
    assert_eq!((result, ended.load(Ordering::SeqCst)), ("done", 2));
    assert!(terms.len() == 2 && terms[0] < terms[1], "{terms:?}");
    assert!(!kept.is_leader(), "a handle keeps the leadership after the end of the work");
    assert_eq!(election.status().role(), Role::Idle);
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn status_describes_each_state_of_a_candidate() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let election = candidate(&ours, "a");
    let line = || election.status().to_string();
    assert_eq!(line(), "a is not a candidate for job");
    let rival = elected(&candidate(&theirs, "b")).await;
    let campaign = {
        let election = election.clone();
        tokio::spawn(async move { elected(&election).await })
    };
    sleep(secs(3)).await;
    assert_eq!(line(), "a has been a candidate for job for 3.0s");
    (0..2).for_each(|node| nodes.stop(node));
    sleep(secs(20)).await;
    let status = election.status();
    assert!(status.last_error().is_some_and(|error| error.contains("no majority")), "{status}");
    (0..2).for_each(|node| nodes.start(node));
    drop(rival);
    let leadership = campaign.await.expect("no panic");
    sleep(secs(1)).await;
    let term = leadership.term();
    let told = format!("a has led job for 1.0s, term {term}; lost in ");
    assert!(line().starts_with(&told) && line().ends_with(" if not renewed"), "{}", line());
    assert_eq!((election.status().role(), election.status().last_error()), (Role::Leader, None));
    cut_off(&nodes, &ours);
    leadership.lost().await;
    assert_eq!(line(), format!("a has lost the leadership of job, term {term}"));
    drop(leadership);
    assert_eq!(line(), "a is not a candidate for job");
    #[cfg(feature = "serde")]
    {
        let map = serde_json::to_value(election.status()).expect("a map");
        assert_eq!((map["role"].as_str(), map["candidate"].as_str()), (Some("idle"), Some("a")));
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_second_campaign_does_not_change_the_status() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (candidate(&nodes.redlock(), "a"), candidate(&nodes.redlock(), "b"));
    let _leadership = elected(&ours).await;
    tokio::spawn(theirs.campaign());
    all_run().await;
    for (election, role, since) in [(ours, Role::Leader, secs(1)), (theirs, Role::Candidate, secs(2))] {
        timeout(secs(1), election.campaign()).await.expect_err("there is a leader");
        assert_eq!((election.status().role(), election.status().since()), (role, since));
    }
}

#[tokio::test(start_paused = true)]
async fn address_as_a_name_is_read_back_beside_the_metadata() {
    let nodes = memory_nodes(3);
    for (name, stored) in
        [("10.0.0.7:80", r"10.0.0.7\x3a80"), ("[::1]", r"[\x3a\x3a1]"), ("a%3A80", "a%3A80")]
    {
        let election = candidate(&nodes.redlock(), name).metadata("rack:4");
        let _leadership = elected(&election).await;
        let seen = looking(&nodes.redlock()).leader().await.expect("answered").expect("it leads");
        assert_eq!((seen.candidate(), seen.metadata()), (name, Some("rack:4")));
        assert_eq!(election.status().candidate(), name);
        // In the stored value, the first colon after the name begins the metadata.
        let state = nodes.redlock().mutex("job").inspect().await.expect("answered");
        assert_eq!(&state.value().expect("held")[32..], format!(":{stored}:rack:4").as_bytes());
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_campaigns_and_leaderships() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let leadership = elected(&candidate(&ours, "a")).await;
    let campaign = candidate(&theirs, "b");
    let campaign = tokio::spawn(async move { campaign.campaign().await.map(drop) });
    all_run().await;
    theirs.shutdown(Duration::ZERO).await;
    let campaign = timeout(secs(60), campaign).await.expect("ends").expect("no panic");
    assert!(matches!(campaign, Err(AcquireError::Closed)));
    ours.shutdown(secs(1)).await;
    assert!(!leadership.is_leader());
    drop(leadership);
    nodes.assert_nothing_left();
}

/// The nodes do not report an eviction, so only the replies to `proclaim` show the loss.
#[tokio::test(start_paused = true)]
async fn run_campaigns_again_after_proclaim_has_returned_lost() {
    let (nodes, terms) = (memory_nodes(3), AtomicU32::new(0));
    let leading = candidate(&nodes.redlock(), "a").run(async |leader| {
        if terms.fetch_add(1, Ordering::Relaxed) == 0 {
            sleep(ms(500)).await;
            (0..3).for_each(|node| nodes.lose_on(node, "job"));
        }
        leader.proclaim("ready").await
    });
    leading.await.expect("elected").expect("the second term is not lost");
    assert_eq!(terms.into_inner(), 2);
}
