//! When a leader stores its term and its text again: soon after a failure, and rarely otherwise.

use std::time::Duration;

use harness::{Cluster, SILENT, memory_nodes, promptly, until};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{Election, FencingToken, InspectError, LeaderChange, ProclaimError, Redlock};
use tokio::time::{Instant, sleep};

use crate::common::{HOUR, connected, counted_client, ms, reset_stats, secs};

const SOON: Duration = ms(1_010);

async fn client(nodes: &MemoryNodes) -> Redlock {
    connected(nodes.builder().ttl(HOUR).max_ttl(HOUR)).await
}

async fn published(election: &Election) -> Option<(FencingToken, String)> {
    // `leader` would wait for a missing term.
    let LeaderChange::Leader(leader) = election.observe().expect("valid").changed().await else {
        return None;
    };
    Some((leader.term(), leader.proclaimed().to_owned()))
}

#[derive(Clone, Copy, Debug)]
enum Outage {
    Stopped,
    Stalled,
    Partitioned,
}

/// Guarantee: Known leader
#[tokio::test(start_paused = true)]
async fn leader_that_survives_an_outage_is_known_within_a_second() {
    for count in [1, 3] {
        for outage in [Outage::Stopped, Outage::Stalled, Outage::Partitioned] {
            for (lease, length) in [(secs(65), secs(52)), (secs(30), secs(22)), (secs(12), secs(8))] {
                for tenths in 0..10 {
                    assert_known_after(outage, count, lease, lease / 3 * tenths / 10, length).await;
                }
            }
        }
    }
}

async fn assert_known_after(
    outage: Outage,
    count: usize,
    lease: Duration,
    start: Duration,
    length: Duration,
) {
    let nodes = MemoryNodes::seeded(count, 1);
    let (ours, theirs) = (client(&nodes).await, client(&nodes).await);
    let election = ours.election("job").lease(lease).renew_deadline(lease - secs(1)).retry(secs(1));
    let leadership = election.campaign().await.expect("elected");
    leadership.proclaim("a:8080").await.expect("it leads");
    sleep(start).await;
    for node in 0..count {
        match outage {
            Outage::Stopped => nodes.stop(node),
            Outage::Stalled => nodes.stall(node),
            Outage::Partitioned => nodes.partition(&ours, [node], Partition::CommandsLost),
        }
    }
    sleep(length).await;
    nodes.heal();
    sleep(SOON).await;
    let expected = Some((leadership.term(), "a:8080".to_owned()));
    assert_eq!(published(&theirs.election("job")).await, expected, "{lease:?}: {}", nodes.history());
    assert!(leadership.is_leader());
}

#[tokio::test(start_paused = true)]
async fn failed_first_publication_is_repeated_within_a_second() {
    let nodes = memory_nodes(1);
    let election = client(&nodes).await.election("job");
    // The first election prepares the client, so that the next one wins its lock in one round trip.
    drop(election.campaign().await.expect("elected"));
    nodes.delay(0, ms(100));
    let campaign = tokio::spawn(election.campaign());
    sleep(ms(50)).await;
    // The vote is on its way. The publication waits in the node, and is lost with it.
    nodes.stall(0);
    sleep(ms(100)).await;
    nodes.stop(0);
    let leadership = promptly(campaign).await.expect("no panic").expect("elected");
    sleep(ms(100)).await;
    nodes.heal();
    assert_eq!(published(&election).await, None);
    sleep(SOON).await;
    assert_eq!(published(&election).await, Some((leadership.term(), String::new())));
}

#[tokio::test(start_paused = true)]
async fn failed_proclaim_is_repeated_within_a_second() {
    for count in [1, 3] {
        let nodes = memory_nodes(count);
        let election = client(&nodes).await.election("job");
        let leadership = election.campaign().await.expect("elected");
        sleep(secs(5)).await;
        for node in 0..count {
            nodes.stop(node);
        }
        assert!(matches!(leadership.proclaim("new").await, Err(ProclaimError::NoQuorum(_))));
        sleep(ms(2_100)).await;
        nodes.heal();
        sleep(SOON).await;
        assert_eq!(published(&election).await, Some((leadership.term(), "new".to_owned())));
    }
}

/// With this lease, no renewal is due, and this server tracks no key. So each script is a publication.
#[tokio::test]
async fn refused_publication_is_repeated_once_a_second_until_stored() {
    let cluster = Cluster::start_with(1, &SILENT).await;
    let server = &cluster.servers[0];
    let redlock = counted_client(cluster.builder().ttl(HOUR).max_ttl(HOUR)).await;
    redlock.bootstrap().await.expect("no lock is held");
    let start = Instant::now();
    let leadership = promptly(redlock.election("job").campaign()).await.expect("elected");
    let scripts = async || server.calls("evalsha").await + server.calls("eval").await;

    server.type_in::<()>("CONFIG SET maxmemory 1").await;
    assert!(matches!(leadership.proclaim("new").await, Err(ProclaimError::NoQuorum(_))));
    reset_stats(&cluster).await;
    until("four more publications", async || scripts().await >= 4).await;
    assert!(start.elapsed() >= secs(4), "{:?}", start.elapsed());

    server.type_in::<()>("CONFIG SET maxmemory 0").await;
    let is_stored = async || server.value("redlock#leader:job").await.is_some_and(|it| it.ends_with("new"));
    until("the new text", is_stored).await;
    reset_stats(&cluster).await;
    // A publication would be an event, but its absence is none.
    sleep(secs(3)).await;
    assert_eq!(scripts().await, 0);
}

#[tokio::test]
async fn leader_whose_term_a_full_server_refuses_is_an_error() {
    let cluster = Cluster::start(1).await;
    let (server, election) = (&cluster.servers[0], cluster.redlock().await.election("job"));
    let leadership = promptly(election.campaign()).await.expect("no other candidate");
    server.type_in::<()>("CONFIG SET maxmemory-policy noeviction maxmemory 1").await;
    // As when it expires.
    server.delete("redlock#leader:job").await;
    let error = promptly(election.leader()).await.expect_err("the lock is held");
    assert!(matches!(error, InspectError::TermMissing(_)), "{error}");
    assert!(error.to_string().contains("out of memory") && leadership.is_leader(), "{error}");
    promptly(leadership.resign()).await.expect("still the leader");
    assert_eq!(promptly(election.leader()).await.expect("a quorum"), None);
}

/// Between its keys and its term, a winner looks like one whose term was refused.
#[tokio::test(start_paused = true)]
async fn question_during_a_campaign_is_no_error() {
    for millis in 0..100 {
        let nodes = memory_nodes(3);
        let (candidate, asker) = (client(&nodes).await.election("job"), client(&nodes).await.election("job"));
        (0..3).for_each(|node| nodes.delay(node, ms(10)));
        let asked = async {
            sleep(ms(millis)).await;
            asker.leader().await
        };
        let (_leadership, leader) = tokio::join!(candidate.campaign(), asked);
        assert!(leader.is_ok(), "{millis}: {leader:?}");
    }
}

/// The last renewal of the lock can be a third of a lease later than the last publication.
#[tokio::test(start_paused = true)]
async fn question_after_the_death_of_a_leader_is_no_error() {
    for tenths in 0..10 {
        let nodes = memory_nodes(3);
        let (dying, asker) = (client(&nodes).await, client(&nodes).await.election("job"));
        let election = dying.election("job").lease(secs(30)).retry(secs(1));
        let _leadership = election.campaign().await.expect("elected");
        sleep(secs(10) * tenths / 10).await;
        nodes.partition(&dying, 0..3, Partition::CommandsLost);
        while asker.leader().await.expect("the term outlasts the lock").is_some() {
            sleep(ms(500)).await;
        }
    }
}
