//! What other clients learn about the leader, and how soon. For a `Follower`, the poll interval and the renewals are far apart, so
//! what it learns in time comes from a notification.

use std::time::Duration;

use harness::proxy::{Direction, Proxy};
use harness::{Cluster, SILENT, UnlessHeld, memory_nodes, over, promptly, until};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{AcquireError, Election, Leader, LeaderChange, ProclaimError, Redlock};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::leadership::{LEASE, RENEW_DEADLINE, candidate, cut_off, elected, looking};
use crate::common::backend::{Backend, Nodes, on_both};
use crate::common::{HOUR, bootstrap_all, connected, ms, secs};

on_both!(followers_see_each_change_within_milliseconds);

/// The name and the text of the leader that an observer has reported last. Empty without a leader.
struct Follower(watch::Receiver<String>);

impl Follower {
    fn start(election: &Election) -> Self {
        let mut observer = election.observe().expect("valid settings");
        let (sender, seen) = watch::channel("unknown".to_owned());
        tokio::spawn(async move {
            loop {
                sender.send_replace(match observer.changed().await {
                    LeaderChange::Leader(leader) => format!("{}{}", leader.candidate(), leader.proclaimed()),
                    LeaderChange::NoLeader => String::new(),
                });
            }
        });
        Follower(seen)
    }
}

async fn all_see(followers: &mut [Follower], expected: &str) {
    for Follower(seen) in followers {
        promptly(seen.wait_for(|seen| seen == expected)).await.expect("the observer runs");
    }
}

/// Each client observes, because the nodes do not report a client's own changes to it.
async fn hand_over(a: &Redlock, b: &Redlock, reader: &Redlock, poll_interval: Duration) {
    let election = |redlock: &Redlock| redlock.election("job").poll_interval(poll_interval);
    let first = promptly(election(a).candidate("a").campaign()).await.expect("elected");
    let followers = &mut [a, b, reader, reader].map(|redlock| Follower::start(&election(redlock)));
    all_see(followers, "a").await;
    promptly(first.proclaim("!")).await.expect("it leads");
    all_see(followers, "a!").await;

    let second = tokio::spawn(election(b).candidate("b").campaign());
    sleep(ms(10)).await;
    drop(first);
    let second = promptly(second).await.expect("no panic").expect("elected");
    all_see(followers, "b").await;
    drop(second);
    all_see(followers, "").await;

    let _third = promptly(election(a).candidate("c").campaign()).await.expect("elected");
    all_see(followers, "c").await;
    promptly(election(b).force_release()).await.expect("answered");
    all_see(followers, "").await;
}

/// On Redis, the clients have only the documented ACL permissions.
/// Guarantee: Known leader
async fn followers_see_each_change_within_milliseconds(backend: Backend) {
    let nodes = match backend {
        // Only these nodes notify observers.
        Backend::Memory => Nodes::Memory { nodes: MemoryNodes::like_production(3, 1), count: 3 },
        Backend::Redis => backend.start(3).await,
    };
    let builder = || nodes.builder().ttl(HOUR).max_ttl(HOUR);
    let (a, b, reader) =
        tokio::join!(connected(builder()), connected(builder()), connected(builder().read_only()));
    // Otherwise, the first election of the namespace would wait for an hour.
    bootstrap_all(&a).await;
    let start = Instant::now();
    hand_over(&a, &b, &reader, HOUR).await;
    assert!(backend == Backend::Redis || start.elapsed() < ms(30), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn follower_that_reconnects_asks_at_once() {
    let nodes = MemoryNodes::like_production(3, 1);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let leadership = ours.election("job").candidate("a").campaign().await.expect("elected");
    let followers = &mut [Follower::start(&theirs.election("job").poll_interval(HOUR))];
    all_see(followers, "a").await;
    nodes.partition(&theirs, 0..3, Partition::CommandsLost);
    drop(leadership);
    sleep(ms(500)).await;
    nodes.reconnect(&theirs);
    let start = Instant::now();
    all_see(followers, "").await;
    assert!(start.elapsed() < ms(5), "{:?}", start.elapsed());
}

#[tokio::test]
async fn followers_poll_servers_without_key_tracking() {
    let cluster = Cluster::start_with(1, &SILENT).await;
    let connect = || over(cluster.addresses()).connect();
    let (a, b, reader) = tokio::try_join!(connect(), connect(), connect()).expect("the node runs");
    hand_over(&a, &b, &reader, ms(50)).await;
}

#[tokio::test]
async fn follower_does_not_join_the_wait_list() {
    let cluster = Cluster::start(1).await;
    let (a, b, c) = tokio::join!(cluster.redlock(), cluster.redlock(), cluster.redlock());
    let _leadership = promptly(a.election("job").candidate("a").campaign()).await.expect("elected");
    all_see(&mut [Follower::start(&b.election("job"))], "a").await;
    let waiters = async || cluster.servers[0].type_in::<u32>("ZCARD redlock#wait:job").await;
    assert_eq!(waiters().await, 0);
    tokio::spawn(c.election("job").campaign());
    until("a candidate on the wait list", async || waiters().await == 1).await;
}

/// The commands of the leader are slow, and those of the reader are not.
///
/// Guarantee: Known leader
#[tokio::test]
async fn leader_is_found_as_soon_as_campaign_returns() {
    let cluster = Cluster::start(1).await;
    let proxy = Proxy::before(cluster.servers[0].port()).await;
    let ours = over([proxy.address()]).connect().await.expect("the node runs");
    let theirs = cluster.redlock().await;
    proxy.delay([Direction::ToServer], ms(100));
    let leadership = promptly(ours.election("job").campaign()).await.expect("elected");
    let seen = promptly(theirs.election("job").leader()).await.expect("answered");
    assert_eq!(seen.map(|leader| leader.term()), Some(leadership.term()));
}

#[tokio::test(start_paused = true)]
async fn leadership_that_ends_before_it_is_published_is_not_returned() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    let election = redlock.election("job");
    // The first election prepares the client, so that each later one takes two round trips.
    drop(election.campaign().await.expect("elected"));
    nodes.delay(0, ms(100));
    let short = election.clone().lease(ms(10_000)).renew_deadline(ms(5_000)).hold_at_most(ms(5_050));
    let result = short.try_campaign().await.unless_held();
    assert!(matches!(result, Err(AcquireError::TooLate(_))), "{result:?}");
    nodes.assert_nothing_left();

    sleep(ms(1_000)).await;
    let campaign = tokio::spawn(election.campaign());
    sleep(ms(150)).await;
    assert_eq!(redlock.shutdown(HOUR).await, [""; 0]);
    assert!(matches!(campaign.await.expect("no panic"), Err(AcquireError::Closed)));
    nodes.assert_nothing_left();
}

fn leader(change: LeaderChange) -> Leader {
    match change {
        LeaderChange::Leader(leader) => leader,
        LeaderChange::NoLeader => panic!("no leader"),
    }
}

#[tokio::test(start_paused = true)]
async fn observer_reports_each_leader_and_each_gap() {
    let nodes = memory_nodes(3);
    let (a, b, c) = (nodes.redlock(), nodes.redlock(), nodes.redlock());
    let mut observer = looking(&c).observe().expect("valid settings");
    let (first, second) = (candidate(&a, "a").metadata("rack 4"), candidate(&b, "b"));
    assert_eq!(observer.changed().await, LeaderChange::NoLeader);

    let leadership = elected(&first).await;
    let seen = leader(observer.changed().await);
    assert_eq!((seen.candidate(), seen.term(), seen.metadata()), ("a", leadership.term(), Some("rack 4")));
    assert_eq!((seen.proclaimed(), seen.to_string()), ("", format!("a, term {}", leadership.term())));

    // Without a change, nothing is reported. The nodes keep fencing tokens for a shorter time than this.
    assert!(timeout(secs(3 * 3_600), observer.changed()).await.is_err());
    assert_eq!(looking(&c).leader().await.expect("answered").as_ref(), Some(&seen));

    leadership.proclaim("http://a:8080").await.expect("still the leader");
    let begin = Instant::now();
    let seen = leader(observer.changed().await);
    assert_eq!((seen.candidate(), seen.proclaimed()), ("a", "http://a:8080"));
    assert!(begin.elapsed() <= secs(1), "seen after {:?}", begin.elapsed());

    leadership.resign().await.expect("still the leader");
    assert_eq!(observer.changed().await, LeaderChange::NoLeader);
    let next = elected(&second).await;
    let begin = Instant::now();
    let seen = leader(observer.changed().await);
    assert_eq!((seen.candidate(), seen.term(), seen.proclaimed()), ("b", next.term(), ""));
    assert!(begin.elapsed() <= ms(20), "while nobody leads, it looks often: {:?}", begin.elapsed());

    // The leader dies. This is reported as soon as its lease has ended.
    cut_off(&nodes, &b);
    let begin = Instant::now();
    assert_eq!(observer.changed().await, LeaderChange::NoLeader);
    assert!(begin.elapsed() <= LEASE + ms(20), "seen after {:?}", begin.elapsed());
    drop(next);
}

#[tokio::test(start_paused = true)]
async fn isolated_observer_reports_no_leader_after_the_lease() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let mut observer = looking(&theirs).observe().expect("valid settings");
    let leadership = elected(&candidate(&ours, "a")).await;
    assert_eq!(leader(observer.changed().await).term(), leadership.term());
    cut_off(&nodes, &theirs);
    let begin = Instant::now();
    assert_eq!(
        timeout(LEASE * 3, observer.changed()).await,
        Ok(LeaderChange::NoLeader),
        "the observer still reports a leader"
    );
    assert!(begin.elapsed() > RENEW_DEADLINE && begin.elapsed() < LEASE + secs(1), "{:?}", begin.elapsed());
    nodes.reconnect(&theirs);
    assert_eq!(leader(observer.changed().await).term(), leadership.term());
}

/// Without answers, the observer cannot know whether a client leads.
#[tokio::test(start_paused = true)]
async fn observer_without_a_majority_waits_for_a_lease() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let leadership = elected(&candidate(&ours, "a")).await;
    let mut observer = looking(&theirs).observe().expect("valid settings");
    cut_off(&nodes, &theirs);
    assert!(timeout(LEASE / 2, observer.changed()).await.is_err(), "reported without an answer");
    nodes.reconnect(&theirs);
    assert_eq!(leader(observer.changed().await).term(), leadership.term());
}

/// A key does not make a client a leader. Only elected clients write the record of a leader.
#[tokio::test(start_paused = true)]
async fn lock_holder_without_an_election_is_not_a_leader() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let looks_on = looking(&theirs);
    let is_no_leader = async || {
        assert_eq!(looks_on.observe().expect("valid").changed().await, LeaderChange::NoLeader);
        // On the nodes, this holder looks like a leader whose term they have refused.
        assert!(matches!(looks_on.leader().await, Err(redlock_quorum::InspectError::TermMissing(_))));
    };
    let guard = ours.mutex("job").acquire().await.expect("free");
    is_no_leader().await;
    drop(guard);

    // The record of a former leader is still there, but it does not belong to the next holder.
    elected(&candidate(&ours, "a")).await.resign().await.expect("still the leader");
    let guard = ours.fenced_mutex("job").acquire().await.expect("free");
    is_no_leader().await;
    drop(guard);

    nodes.hold("job", LEASE);
    is_no_leader().await;
    nodes.lose("job");
    assert_eq!(looks_on.leader().await.expect("answered"), None);
    nodes.stop(0);
    nodes.stop(1);
    assert!(looks_on.leader().await.is_err(), "only one of three nodes answers");
}

/// While a new text spreads, an observer may read the previous one again. The observer must not report the old text.
#[tokio::test(start_paused = true)]
async fn observer_does_not_report_an_older_proclamation_again() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let mut observer = looking(&theirs).observe().expect("valid settings");
    let leadership = elected(&candidate(&ours, "a")).await;
    leadership.proclaim("one").await.expect("still the leader");
    assert_eq!(leader(observer.changed().await).proclaimed(), "one");
    // The new text reaches only the first node. When this node stops, the other two still have the old text.
    nodes.stop(2);
    nodes.partition(&ours, [1, 2], Partition::CommandsLost);
    assert!(matches!(leadership.proclaim("two").await, Err(ProclaimError::NoQuorum(_))));
    assert_eq!(leader(observer.changed().await).proclaimed(), "two");
    nodes.start(2);
    nodes.stop(0);
    assert!(timeout(secs(2), observer.changed()).await.is_err(), "an older text was reported again");
}

/// A minority of the nodes may have missed the record, or lost it.
#[tokio::test(start_paused = true)]
async fn leader_is_reported_while_a_majority_has_its_record() {
    let nodes = memory_nodes(3);
    let (ours, theirs) = (nodes.redlock(), nodes.redlock());
    let looks_on = looking(&theirs);
    nodes.stop(0);
    let leadership = elected(&candidate(&ours, "a")).await;
    leadership.proclaim("one").await.expect("still the leader");
    let seen =
        async || looks_on.leader().await.expect("answered").map(|leader| leader.proclaimed().to_owned());
    assert_eq!(seen().await.as_deref(), Some("one"));
    nodes.start(0);
    nodes.stop(1);
    assert!(looks_on.leader().await.is_err(), "a leader was reported without a majority");
    sleep(LEASE / 2).await;
    assert_eq!(seen().await.as_deref(), Some("one"), "the record is complete again");
    leadership.proclaim("two").await.expect("still the leader");
    nodes.start(1);
    for node in [0, 2] {
        nodes.stop(node);
        assert_eq!(seen().await.as_deref(), Some("two"), "the newer of two texts is reported");
        nodes.start(node);
    }
    nodes.stop(0);
    nodes.stop(2);
    match leadership.proclaim("three").await {
        Err(ProclaimError::NoQuorum(report)) => assert_eq!(report.granted(), 1, "{report:#}"),
        other => panic!("only one of three nodes answers, but: {other:?}"),
    }
    nodes.start(0);
    sleep(LEASE / 2).await;
    assert_eq!(seen().await.as_deref(), Some("three"), "tried again");
    let long = "x".repeat(4_097);
    let error = leadership.proclaim(long).await.expect_err("too long");
    assert_eq!(error.to_string(), "proclaim is \"4097 bytes\", but must be at most 4096 bytes");
}

#[tokio::test(start_paused = true)]
async fn unpolled_proclaim_blocks_no_later_publication() {
    let nodes = crate::common::slow_nodes();
    let leadership = candidate(&nodes.redlock(), "a").campaign().await.expect("no other candidate");
    let election = looking(&nodes.redlock());
    let text = async || election.leader().await.expect("a quorum").expect("a leader").proclaimed().to_owned();
    let mut unpolled = Box::pin(leadership.proclaim("step 1"));
    assert!(futures::poll!(&mut unpolled).is_pending());
    sleep(3 * LEASE).await;
    assert_eq!(text().await, "step 1");
    promptly(leadership.proclaim("draining")).await.expect("it leads");
    unpolled.await.expect("it was stored");
    assert_eq!(text().await, "draining");
}

/// Each wake-up without a leader doubles the pause.
#[tokio::test(start_paused = true)]
async fn observer_with_the_longest_poll_interval_does_not_panic() {
    let election = looking(&memory_nodes(1).redlock()).poll_interval(Duration::MAX);
    let mut observer = election.observe().expect("valid settings");
    assert_eq!(observer.changed().await, LeaderChange::NoLeader);
    for _ in 0..100 {
        election.force_release().await.expect("a quorum");
        timeout(ms(100), observer.changed()).await.expect_err("nothing changes");
    }
    let _leadership = election.campaign().await.expect("no other candidate");
    assert!(matches!(promptly(observer.changed()).await, LeaderChange::Leader(_)));
}

#[tokio::test]
async fn observers_of_one_client_share_their_polls() {
    const OBSERVERS: u64 = 200;
    let cluster = Cluster::start(1).await;
    let client = async || connected(cluster.builder().ttl(HOUR).max_ttl(HOUR)).await;
    client().await.bootstrap().await.expect("no lock is held");
    let leadership = promptly(client().await.election("job").campaign()).await.expect("elected");
    let election = client().await.election("job").poll_interval(ms(100));
    let followers: Vec<_> = (0..OBSERVERS).map(|_| Follower::start(&election)).collect();
    let all_see = async |text: &str| {
        let has_seen = |follower: &Follower| follower.0.borrow().contains(text);
        until("the same news for all", async || followers.iter().all(has_seen)).await;
    };
    promptly(leadership.proclaim("first")).await.expect("it leads");
    all_see("first").await;
    let scripts = async || cluster.servers[0].calls("evalsha").await;
    let (start, before) = (Instant::now(), scripts().await);
    until("five polls", async || scripts().await >= before + 5).await;
    promptly(leadership.proclaim("second")).await.expect("it leads");
    all_see("second").await;
    let (count, intervals) = (scripts().await - before, start.elapsed().as_millis() as u64 / 100);
    assert!(count <= 2 * intervals + 10, "{count} scripts in {intervals} intervals");
}

/// These nodes report no changes, so only the age of a poll shows that it is outdated.
#[tokio::test(start_paused = true)]
async fn observer_uses_no_old_poll_of_another_one() {
    let nodes = memory_nodes(3);
    let election = nodes.redlock().election("job");
    let [mut early, mut other] = [(); 2].map(|()| election.observe().expect("valid"));
    let first = nodes.redlock().election("job").campaign().await.expect("elected");
    assert!(matches!(early.changed().await, LeaderChange::Leader(_)));
    first.proclaim("old").await.expect("it leads");
    assert!(matches!(other.changed().await, LeaderChange::Leader(leader) if leader.proclaimed() == "old"));
    first.proclaim("new").await.expect("it leads");
    let mut late = election.observe().expect("valid");
    assert!(matches!(late.changed().await, LeaderChange::Leader(leader) if leader.proclaimed() == "new"));
    first.proclaim("newest").await.expect("it leads");
    sleep(secs(2)).await;
    assert!(matches!(early.changed().await, LeaderChange::Leader(leader) if leader.proclaimed() == "newest"));
}

#[tokio::test(start_paused = true)]
async fn observer_that_is_not_polled_delays_no_other_one() {
    let nodes = memory_nodes(3);
    let election = nodes.redlock().election("job");
    let [mut stuck, mut other] = [(); 2].map(|()| election.observe().expect("valid"));
    assert_eq!(other.changed().await, LeaderChange::NoLeader);
    let _leadership = nodes.redlock().election("job").campaign().await.expect("elected");
    (0..3).for_each(|node| nodes.delay(node, ms(20)));
    let mut asking = Box::pin(stuck.changed());
    assert!(futures::poll!(&mut asking).is_pending());
    let change = timeout(ms(100), other.changed()).await.expect("in time");
    assert!(matches!(change, LeaderChange::Leader(_)));
}

#[tokio::test(start_paused = true)]
async fn woken_observer_uses_no_earlier_poll_of_another_one() {
    let election = memory_nodes(3).redlock().election("job");
    let leadership = election.campaign().await.expect("elected");
    let [mut woken, mut other] = [(); 2].map(|()| election.observe().expect("valid"));
    assert_eq!(woken.changed().await, other.changed().await);
    leadership.proclaim("new").await.expect("it leads");
    let change = timeout(ms(100), woken.changed()).await.expect("before its next poll");
    assert_eq!(leader(change).proclaimed(), "new");
}
