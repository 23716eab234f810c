//! Clients with new settings, before and after `reconfigure`. `servers/reconfigure.rs` has the whole procedures.

use harness::{Cluster, LONG_TTL, UnlessHeld, memory_nodes, promptly};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, AnyLock, Redlock, RedlockBuilder};
use tokio::time::{Instant, sleep, timeout};

use crate::common::{MINUTE, bootstrap_all, connected, ms, reset_stats, secs};

async fn used_nodes(count: usize) -> MemoryNodes {
    let nodes = MemoryNodes::like_production(count, 1);
    nodes.redlock().fenced_mutex("a").run(async |_, _| ()).await.expect("a new namespace");
    sleep(secs(1)).await;
    nodes
}

fn new_settings(nodes: &MemoryNodes) -> RedlockBuilder {
    nodes.builder().max_ttl(secs(11))
}

fn waiting_client(nodes: &MemoryNodes) -> Redlock {
    new_settings(nodes).wait_for_reconfigure().connect_lazy().expect("valid settings")
}

async fn reconfigure(nodes: &MemoryNodes) {
    connected(new_settings(nodes)).await.reconfigure().await.expect("a majority runs");
}

fn fenced_kinds(client: &Redlock) -> [AnyLock; 2] {
    [client.fenced_mutex("a").into(), client.rwlock("b").fenced_write().into()]
}

#[tokio::test(start_paused = true)]
async fn refusal_by_default_is_final_and_names_the_setting() {
    let nodes = used_nodes(3).await;
    let client = connected(new_settings(&nodes)).await;
    let result = timeout(secs(1), client.election("e").campaign()).await.expect("at once");
    let Err(error @ AcquireError::Refused(_)) = result else { panic!("{result:?}") };
    assert!(error.to_string().contains("wait_for_reconfigure"), "{error}");
}

/// Guarantee: Limited wait
#[tokio::test(start_paused = true)]
async fn refusal_with_the_setting_is_an_outage_with_its_cause() {
    let nodes = used_nodes(3).await;
    for lock in fenced_kinds(&waiting_client(&nodes)) {
        let tried = timeout(secs(1), lock.try_acquire()).await.expect("at once").map(drop);
        let start = Instant::now();
        let waited = lock.acquire().await.map(drop);
        assert_eq!(start.elapsed().as_secs(), 30, "{lock:?}");
        for result in [tried, waited] {
            let Err(error @ AcquireError::NoQuorum(_)) = result else { panic!("{lock:?}: {result:?}") };
            assert!(error.to_string().contains("another max_ttl"), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn other_refusals_stay_final_with_the_setting() {
    let client = connected(memory_nodes(3).builder().wait_for_reconfigure().read_only()).await;
    let result = promptly(client.election("e").campaign()).await;
    assert!(matches!(result, Err(AcquireError::Refused(_))), "{result:?}");
}

/// Guarantee: Recovery
#[tokio::test(start_paused = true)]
async fn waiting_campaign_leads_after_reconfigure_beside_a_broken_node() {
    let faults: [fn(&MemoryNodes, usize); 3] = [MemoryNodes::restart, MemoryNodes::stop, MemoryNodes::stall];
    for (number, fault) in faults.into_iter().enumerate() {
        let nodes = used_nodes(3).await;
        let old = nodes.redlock().election("e").campaign().await.expect("no other candidate");
        let election = waiting_client(&nodes).election("e");
        let campaign = tokio::spawn(election.campaign());
        sleep(MINUTE).await;
        let status = election.status();
        assert!(status.last_error().is_some_and(|cause| cause.contains("another max_ttl")), "{status:?}");
        assert!(old.is_leader() && !campaign.is_finished());

        let term = old.term();
        drop(old);
        sleep(secs(1)).await;
        fault(&nodes, 2);
        sleep(secs(3)).await;
        reconfigure(&nodes).await;
        for _ in 0..3 {
            assert!(!campaign.is_finished(), "fault {number}");
            sleep(secs(5)).await;
            fault(&nodes, 2);
        }
        assert!(campaign.is_finished(), "fault {number}");
        assert!(campaign.await.expect("no panic").expect("elected").term() > term);
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_fenced_writer_blocks_no_reader_or_old_writer() {
    let nodes = used_nodes(3).await;
    let new = waiting_client(&nodes).rwlock("b");
    let writer = tokio::spawn(new.fenced_write().wait_forever().acquire());
    sleep(secs(5)).await;
    let old = nodes.redlock().rwlock("b");
    let others: [AnyLock; 3] = [old.read().into(), new.read().into(), old.fenced_write().into()];
    for lock in others {
        lock.acquire_timeout(ms(500)).run(async |_| ()).await.expect("free");
    }
    let reader = old.read().acquire().await.expect("free");
    reconfigure(&nodes).await;
    sleep(MINUTE).await;
    assert!(!writer.is_finished());
    drop(reader);
    drop(timeout(secs(2), writer).await.expect("its turn").expect("no panic").expect("acquired"));
}

/// Guarantee: Cheap waiting
#[tokio::test]
async fn campaign_that_waits_for_reconfigure_sends_few_commands() {
    let cluster = Cluster::start(3).await;
    bootstrap_all(&cluster.redlock().await).await;
    let client = connected(cluster.builder().max_ttl(LONG_TTL * 2).wait_for_reconfigure()).await;
    client.election("e").try_campaign().await.unless_held().expect_err("other settings");
    let start = Instant::now();
    reset_stats(&cluster).await;
    timeout(secs(5), client.election("e").campaign()).await.expect_err("it waits");
    let calls = cluster.servers[0].calls("evalsha").await;
    // At most one attempt per second, with its roll-back, one question, and one dispute for each node.
    assert!((1..=6 * (start.elapsed().as_secs() + 1)).contains(&calls), "{calls}");
}

/// After a reconnect, the renewal arrives before the question about the marker.
/// Guarantee: Same settings
#[tokio::test]
async fn restart_after_reconfigure_lets_no_old_holder_renew() {
    let cluster = Cluster::start(1).await;
    let old = cluster.redlock().await;
    old.bootstrap().await.expect("the server runs");
    let guard = old.fenced_mutex("a").acquire().await.expect("free");
    // The marker as a new process finds it. A running new client would replace it.
    let server = &cluster.servers[0];
    let fields = "process former observed former max_ttl 1000 had_other_settings 1700000000000";
    server.type_in::<()>(&format!("HSET redlock#node {fields}")).await;
    let refused = promptly(guard.extend(LONG_TTL)).await.expect_err("other settings");
    assert!(refused.to_string().contains("OTHERRULES"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn diagnosis_reports_an_outage_only_if_a_try_fails() {
    // The number of nodes, and when `reconfigure` reaches the last one.
    for (count, late) in [(1, None), (3, None), (3, Some(secs(8)))] {
        for pause in [secs(5), secs(12)] {
            let nodes = used_nodes(count).await;
            if let Some(late) = late {
                nodes.stop(2);
                reconfigure(&nodes).await;
                sleep(late).await;
                nodes.start(2);
            }
            reconfigure(&nodes).await;
            sleep(pause).await;
            let client = connected(new_settings(&nodes)).await;
            let diagnosis = client.diagnose().await;
            assert_eq!(diagnosis.voting_for_elections(), Some(0));
            let fails = client.fenced_mutex("a").try_acquire().await.unless_held().is_err();
            assert_eq!(fails, pause < secs(11), "{diagnosis}");
            assert_eq!(diagnosis.to_string().contains("no new ones are possible"), fails, "{diagnosis}");
        }
    }
}
