//! Warnings that no Sentinel or replica is spare, while locks still work.

use std::time::Duration;

use harness::proxy::{Direction, Proxy};
use harness::sentinels::{Sentinel, Watched, address};
use harness::{PROMPT, SHORT_TTL, Server, until};

use super::{connect, connect_with_ttl, warnings};

/// Long enough that a busy machine causes no failover.
const DOWN_AFTER: Duration = Duration::from_secs(5);

async fn type_in_all(sentinels: &[Sentinel], line: &str) {
    for sentinel in sentinels {
        sentinel.type_in::<()>(line).await.expect("an operator");
    }
}

/// Waits until these Sentinels consider all others down.
async fn until_usable(sentinels: &[Sentinel]) {
    for sentinel in sentinels {
        until("the others are considered down", async || {
            let usable = sentinel.type_in::<String>("SENTINEL CKQUORUM mymaster").await;
            usable.is_ok_and(|usable| usable.starts_with(&format!("OK {} ", sentinels.len())))
        })
        .await;
    }
}

fn does_not_answer(sentinel: &Sentinel) -> String {
    format!("Sentinel {} does not answer", sentinel.address())
}

#[tokio::test]
async fn dead_sentinels_are_named_only_if_none_is_spare() {
    let watched = Watched::start(5, DOWN_AFTER).await;
    let (redlock, sentinels) = (connect(watched.address()).await, &watched.sentinels);
    sentinels[4].process.kill();
    until_usable(&sentinels[..4]).await;
    warnings(&redlock, []).await;

    sentinels[3].process.kill();
    let mut dead = [&sentinels[3], &sentinels[4]].map(does_not_answer);
    dead.sort_unstable();
    let [warning, _] = warnings(&redlock, [&dead[0], &dead[1]]).await;
    assert!(warning.what().contains("(3 of 5 available, 3 needed)"), "{warning}");
}

/// A new client has not seen its first poll fail. The other Sentinels know it by another address.
#[tokio::test]
async fn extra_lengthy_hung_sentinel_with_a_host_name_is_not_taken_for_a_former_one() {
    let watched = Watched::start(3, DOWN_AFTER).await;
    watched.sentinels[2].process.stop();
    until_usable(&watched.sentinels[..2]).await;
    let name = format!("localhost:{}", watched.sentinels[2].port());
    let redlock = connect(watched.address().replace(&watched.sentinels[2].address(), &name)).await;
    let hung = format!("Sentinel {name} does not answer");
    let diagnosis = redlock.diagnose().await.to_string();
    assert!(diagnosis.contains(&hung) && !diagnosis.contains("still counts"), "{diagnosis}");
    warnings(&redlock, [&hung]).await;
}

/// The other Sentinels still reach it, and `redlock status` asks only once.
#[tokio::test]
async fn sentinel_that_only_the_client_cannot_reach_is_named_at_once() {
    let watched = Watched::start(3, PROMPT).await;
    let proxy = Proxy::before(watched.sentinels[2].port()).await;
    proxy.hold(Direction::BOTH);
    let redlock = connect(watched.address().replace(&watched.sentinels[2].address(), &proxy.address())).await;
    let diagnosis = redlock.diagnose().await.to_string();
    assert!(diagnosis.contains(&format!("Sentinel {} does not answer", proxy.address())), "{diagnosis}");
}

/// Its first reply comes after the node timeout. A busy machine can delay it even beyond the long wait.
#[tokio::test]
async fn late_sentinel_is_not_taken_for_a_silent_one() {
    let watched = Watched::start(3, PROMPT).await;
    until("a new client counts three Sentinels", async || {
        let proxy = Proxy::before(watched.sentinels[2].port()).await;
        proxy.hold(Direction::BOTH);
        let address = watched.address().replace(&watched.sentinels[2].address(), &proxy.address());
        let redlock = connect_with_ttl(address, SHORT_TTL).await;
        let reply_late = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            proxy.release(Direction::BOTH);
        };
        let (diagnosis, ()) = tokio::join!(redlock.diagnose(), reply_late);
        !diagnosis.to_string().contains("does not answer")
    })
    .await;
}

#[tokio::test]
async fn former_sentinel_is_named_until_the_others_forget_it() {
    let watched = Watched::start(4, DOWN_AFTER).await;
    let (remaining, former) = (&watched.sentinels[..3], &watched.sentinels[3]);
    type_in_all(remaining, "SENTINEL SET mymaster quorum 2").await;
    former.process.kill();
    let redlock = connect(address(remaining)).await;
    let counted = format!("still counts peers that are down: {}", former.address());
    warnings(&redlock, [counted.as_str(); 3]).await;
    type_in_all(remaining, "SENTINEL RESET mymaster").await;
    warnings(&redlock, []).await;
}

#[tokio::test]
async fn sentinels_that_reject_each_other_are_named() {
    let watched = Watched::start(3, DOWN_AFTER).await;
    type_in_all(&watched.sentinels, "ACL SETUSER client on >guard +@all").await;
    let redlock = connect(watched.address() + "&sentinel_username=client").await;
    warnings(&redlock, []).await;
    type_in_all(&watched.sentinels, "ACL SETUSER default -ping").await;
    for warning in warnings(&redlock, ["(1 of 3 available, 2 needed)"; 3]).await {
        assert!(warning.what().contains("considers peers down"), "{warning}");
        let names = |sentinel: &Sentinel| warning.what().contains(&sentinel.address());
        assert!(watched.sentinels.iter().all(names), "{warning}");
    }
}

#[tokio::test]
async fn quorum_of_all_sentinels_is_named() {
    let watched = Watched::start(3, PROMPT).await;
    let redlock = connect(watched.address()).await;
    type_in_all(&watched.sentinels[..1], "SENTINEL SET mymaster quorum 3").await;
    let cause = format!("Sentinel {} has a quorum of 3, but a majority is 2", watched.sentinels[0].address());
    warnings(&redlock, [&cause]).await;
    type_in_all(&watched.sentinels[..1], "SENTINEL SET mymaster quorum 2").await;
    warnings(&redlock, []).await;
}

#[tokio::test]
async fn master_without_a_spare_replica_is_named() {
    let mut watched = Watched::start(3, PROMPT).await;
    // One address, as of a Kubernetes Service, is enough to see that a failover is wanted.
    let redlock = connect(address(&watched.sentinels[..1])).await;
    warnings(&redlock, []).await;

    watched.master.type_in::<()>("CONFIG SET min-replicas-to-write 1").await;
    warnings(&redlock, ["min-replicas-to-write"]).await;
    let mut second = Server::start().await;
    second.follow(&watched.master).await;
    warnings(&redlock, []).await;

    watched.master.type_in::<()>("CONFIG SET min-replicas-to-write 0").await;
    second.kill();
    watched.replica.kill();
    warnings(&redlock, [&format!("the master {} has no replica", watched.master.address())]).await;
}

#[tokio::test]
async fn single_sentinel_without_a_replica_has_no_finding() {
    let master = Server::start().await;
    let sentinel = Sentinel::start(&master, 1, PROMPT, |_, _| Vec::new()).await;
    let redlock = connect(address([&sentinel])).await;
    warnings(&redlock, []).await;
    assert_eq!(redlock.diagnose().await.findings(), []);
}
