//! Mistakes in the set-up of Sentinels, most of which would show only in a failover.

use futures::future::join_all;
use harness::proxy::Proxy;
use harness::sentinels::{MASTER, Sentinel, Watched, address};
use harness::{PROMPT, Server, until};
use redlock_quorum::Finding;

use super::{DOWN_AFTER, FAILOVER, builder, connect, warnings};

/// Most of these tests need no replica.
const NO_REPLICA: &str = "has no replica";

/// The id consists of one digit.
async fn sentinel(master_port: u16, id: &str) -> Sentinel {
    let settings = [
        format!("sentinel monitor {MASTER} 127.0.0.1 {master_port} 2"),
        format!("sentinel myid {}", id.repeat(40)),
    ];
    Sentinel::start_with(&settings, |_, _| Vec::new()).await
}

fn named(finding: &Finding, sentinels: &[Sentinel]) -> Vec<bool> {
    sentinels.iter().map(|sentinel| finding.what().contains(&sentinel.address())).collect()
}

#[tokio::test]
async fn sentinel_without_the_password_is_named_until_it_has_it() {
    let master = Server::start().await;
    master.type_in::<()>("CONFIG SET requirepass admin").await;
    // No failover begins with this quorum.
    let mut sentinels = vec![Sentinel::start(&master, 2, DOWN_AFTER, |_, _| Vec::new()).await];
    sentinels.push(Sentinel::start(&master, 2, FAILOVER * 3, |_, _| Vec::new()).await);
    // Otherwise, its first ping would be unanswered since its start, a day ago.
    sentinels[1].type_in::<()>("SENTINEL RESET mymaster").await.expect("an operator");
    let redlock = connect(address(&sentinels)).await;

    let (strangers, two) = ("do not all know each other", "only two Sentinels");
    let [warning, ..] = warnings(&redlock, ["considers the master", strangers, two, NO_REPLICA]).await;
    assert_eq!(named(&warning, &sentinels), [true, false], "{warning}");
    assert!(warning.what().contains(&master.address()), "{warning}");

    sentinels[0].type_in::<()>("SENTINEL SET mymaster auth-pass admin").await.expect("an operator");
    warnings(&redlock, [strangers, two, NO_REPLICA]).await;
}

#[tokio::test]
async fn extra_lengthy_sentinel_is_not_blamed_for_a_silent_master() {
    let mut master = Server::start().await;
    let sentinels = [
        Sentinel::start(&master, 2, DOWN_AFTER, |_, _| Vec::new()).await,
        Sentinel::start(&master, 2, FAILOVER * 3, |_, _| Vec::new()).await,
    ];
    let redlock = connect(address(&sentinels)).await;
    master.pause();
    until("a closed connection", async || {
        let diagnosis = redlock.diagnose().await;
        assert!(!format!("{diagnosis:#}").contains("considers the master"), "{diagnosis:#}");
        diagnosis.nodes()[0].master().is_none()
    })
    .await;
}

#[tokio::test]
async fn sentinel_with_another_address_of_the_master_is_named() {
    let master = Server::start().await;
    let alias = Proxy::before(master.port()).await;
    let sentinels =
        join_all([sentinel(master.port(), "1"), sentinel(alias.port(), "2"), sentinel(master.port(), "3")])
            .await;
    let redlock = connect(address(&sentinels)).await;
    let [warning, _] = warnings(&redlock, ["the majority names", NO_REPLICA]).await;
    assert_eq!(named(&warning, &sentinels), [false, true, false], "{warning}");
    assert!(
        warning.what().contains(&master.address()) && warning.what().contains(&alias.address()),
        "{warning}"
    );
}

#[tokio::test]
async fn sentinels_with_one_id_are_named_with_and_without_a_majority() {
    let master = Server::start().await;
    let sentinels = join_all(["1", "1", "2"].map(|id| sentinel(master.port(), id))).await;
    let redlock = connect(address(&sentinels)).await;
    let [warning, _] = warnings(&redlock, ["same id", NO_REPLICA]).await;
    assert_eq!(named(&warning, &sentinels), [true, true, false], "{warning}");

    sentinels[2].process.kill();
    let error = builder(address(&sentinels)).connect().await.expect_err("the two count as one");
    assert!(error.to_string().contains(warning.what()), "{error}");
    let redlock = builder(address(&sentinels)).connect_lazy().expect("valid settings");
    until("the warning", async || redlock.diagnose().await.findings().contains(&warning)).await;
}

#[tokio::test]
async fn extra_lengthy_failover_leaves_no_warning() {
    let watched = Watched::start(3, PROMPT).await;
    let redlock = connect(watched.address()).await;
    watched.fail_over().await;
    let promoted = watched.replica.address();
    until("the new master", async || redlock.diagnose().await.nodes()[0].master() == Some(&promoted)).await;
    warnings(&redlock, []).await;
}
