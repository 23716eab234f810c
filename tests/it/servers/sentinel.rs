//! A master and its replica as one node. Real Sentinels replace the master while a lock is held.

mod mistakes;
mod permissions;
mod spares;

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::future::join;
use harness::pausable::PausableClient;
use harness::proxy::Proxy;
use harness::sentinels::{DividedNetwork, MASTER, Watched, address};
use harness::{
    Cluster, PROMPT, SHORT_TTL, UnlessHeld, over, patient_connection, promptly, soon, until, until_within,
};
use redlock_quorum::{
    AcquireError, ConnectError, FencingToken, Finding, Redlock, RedlockBuilder, RestartProtection, Severity,
    Tried,
};

use crate::common::busy_locks::{Busy, PLAIN};
use crate::common::connected;
use crate::repository::tidy::read;

/// The ttl and the `max_ttl` of locks that a failover must end. A test that must keep a lock uses [`SHORT_TTL`].
const TTL: Duration = Duration::from_secs(1);

/// The Sentinels replace a master that does not answer for this time. A stall of the machine can last as long, so a test in which no
/// master fails uses [`PROMPT`].
const DOWN_AFTER: Duration = Duration::from_millis(500);

/// A new master is not used for this time, because not all clients have noticed the failover.
const SETTLED: Duration = Duration::from_secs(2);

/// Upper limit for a failover and the wait after it.
const FAILOVER: Duration = Duration::from_secs(40);

fn builder(address: String) -> RedlockBuilder {
    over([address]).restart_protection(RestartProtection::Strict).ttl(TTL).max_ttl(TTL)
}

/// Connects as soon as the Sentinels name a master that is not too new.
async fn connect(address: String) -> Redlock {
    connect_with_ttl(address, TTL).await
}

async fn connect_with_ttl(address: String, ttl: Duration) -> Redlock {
    let started = Instant::now();
    loop {
        match builder(address.clone()).ttl(ttl).max_ttl(ttl).connect().await {
            Ok(redlock) => return redlock,
            Err(error) => assert!(started.elapsed() < FAILOVER, "{error}"),
        }
    }
}

/// Waits until the node can vote, and has exactly one warning for each of these parts, in this order.
pub(crate) async fn warnings<const N: usize>(redlock: &Redlock, parts: [&str; N]) -> [Finding; N] {
    let mut found = Vec::new();
    until_within(FAILOVER, &format!("the warnings {parts:?}"), async || {
        let diagnosis = redlock.diagnose().await;
        found = diagnosis.findings().to_vec();
        found.retain(|finding| finding.severity() >= Severity::Warning);
        diagnosis.voting() == 1
            && found.len() == N
            && found.iter().zip(parts).all(|(finding, part)| finding.what().contains(part))
    })
    .await;
    for finding in &found {
        assert_eq!(finding.severity(), Severity::Warning, "{finding}");
        assert_leads_to_the_manual(finding.advice());
    }
    found.try_into().expect("the length was checked")
}

/// A remedy can do harm without the checks in the manual, so a message must not give one.
fn assert_leads_to_the_manual(advice: &str) {
    assert!(advice.ends_with(": see deploy/runbook.md#warnings-about-sentinels"), "{advice}");
    assert!(!advice.contains('`') && !advice.contains("SENTINEL"), "{advice}");
}

async fn fencing_token(redlock: &Redlock) -> FencingToken {
    let guard =
        soon(FAILOVER, redlock.fenced_mutex("account").acquire()).await.expect("the master grants it");
    guard.fencing_token()
}

/// Replaces the master while a lock is held, and checks that a new client gets the lock only after the holder has lost it.
async fn lock_moves_once(mut watched: Watched, replace_master: impl AsyncFnOnce(&mut Watched)) {
    let holder = connect(watched.address()).await;
    let token = fencing_token(&holder).await;
    let guard = soon(PROMPT, holder.mutex("job").acquire()).await.expect("the master grants it");
    let named = async || holder.diagnose().await.nodes()[0].master().map(str::to_owned);
    assert_eq!(named().await, Some(watched.master.address()));

    let started = Instant::now();
    replace_master(&mut watched).await;
    let replaced = started.elapsed();
    let rival = connect(watched.address()).await;
    let second = soon(FAILOVER, rival.mutex("job").acquire()).await.expect("the new master grants it");
    assert!(guard.remaining().is_zero(), "two clients hold the lock");
    assert!(started.elapsed() > SETTLED + TTL, "other clients may still use the former master");
    println!("replaced after {replaced:?}, acquired after {:?}", started.elapsed());
    soon(PROMPT, guard.lost()).await;
    drop(second);

    drop(soon(PROMPT, holder.mutex("job").acquire()).await.expect("the former holder can acquire it again"));
    assert_eq!(named().await, Some(watched.replica.address()));
    assert!(fencing_token(&holder).await > token);
    until("new clients can vote at once", async || {
        let newcomer = builder(watched.address()).connect_lazy().expect("valid settings");
        newcomer.mutex("other").try_acquire().await.unless_held().is_ok()
    })
    .await;

    // The stored marker of a voting server can still have the failover number of another process.
    watched.replica.type_in::<()>("HSET redlock#node epoch 0:another-process").await;
    // By default, a try would wait only a quarter of the short ttl for its reply.
    let newcomer = connected(builder(watched.address()).node_timeout(TTL * 3 / 4)).await;
    let guard =
        newcomer.fenced_mutex("unused").try_acquire().await.unless_held().expect("the master can still vote");
    assert!(guard.is_some());
}

/// Guarantee: Failover with Sentinel
#[tokio::test]
async fn planned_failover_never_has_two_holders() {
    let watched = Watched::start(1, PROMPT).await;
    lock_moves_once(watched, async |watched| watched.fail_over().await).await;
}

/// An operator returns to the former master before it has become a replica. It has neither the key nor the fencing token of the
/// lock that the other master has granted, but it still has the record that lets it vote for fenced locks.
/// Guarantee: Failover with Sentinel
#[tokio::test]
async fn lengthy_master_that_is_promoted_again_cannot_vote_at_once() {
    const TTL: Duration = SHORT_TTL;
    let watched = Watched::start(1, PROMPT).await;
    let connect = async || {
        let connected = async || builder(watched.address()).ttl(TTL).max_ttl(TTL).connect().await;
        until("a connection", async || connected().await.is_ok()).await;
        connected().await.expect("the Sentinel still names the same master")
    };
    let holder = connect().await;
    drop(soon(FAILOVER, holder.fenced_mutex("job").acquire()).await.expect("the first master grants it"));
    // Without this right, the Sentinel cannot make the former master a replica, however long the next steps take.
    watched.master.type_in::<()>("ACL SETUSER default -replicaof -slaveof").await;
    watched.fail_over().await;
    let replica = watched.replica.address();
    until("the second master", async || holder.diagnose().await.nodes()[0].master() == Some(&*replica)).await;
    let guard =
        soon(FAILOVER, holder.fenced_mutex("job").acquire()).await.expect("the second master grants it");
    watched.sentinels[0].fail_over().await;
    let rival = connect().await;
    assert_eq!(rival.diagnose().await.nodes()[0].master(), Some(&*watched.master.address()));
    let second =
        soon(FAILOVER, rival.fenced_mutex("job").acquire()).await.expect("the first master grants it");
    assert!(guard.remaining().is_zero(), "two clients hold the lock");
    assert!(second.fencing_token() > guard.fencing_token());
}

/// The former master would still grant locks.
#[tokio::test]
async fn client_paused_during_a_failover_cannot_use_the_former_master() {
    let watched = Watched::start(1, PROMPT).await;
    let newcomer = connect(watched.address()).await;
    let paused = PausableClient::connect(builder(watched.address())).await;
    paused.pause().await;
    // The Sentinel must not make the former master a replica, however long the next steps take.
    watched.master.type_in::<()>("ACL SETUSER default -replicaof -slaveof").await;
    watched.fail_over().await;
    let guard = soon(FAILOVER, newcomer.mutex("job").acquire()).await.expect("the new master grants it");
    assert_eq!(watched.master.info("replication", "role").await, "master");
    // Stop the Sentinel. Otherwise, it could tell the client about the new master before the former master replies.
    watched.sentinels[0].process.stop();
    let mutex = paused.mutex("job");
    let (second, ()) = join(mutex.try_acquire(), async { paused.resume() }).await;
    assert!(second.is_err(), "two clients hold the lock");
    drop(guard);
}

/// Pauses a client for longer than a confirmation of its master lasts, as a serverless platform does between two calls.
pub(crate) async fn thawed_client_needs_one_call(builder: RedlockBuilder) {
    // The tasks of the client may continue at once. Or they need longer to reconnect than a round lasts: a call
    // waits for that up to the `connect_timeout`.
    let patient = builder.clone().connect_timeout(Duration::from_secs(5));
    for (builder, delay) in [(builder, Duration::ZERO), (patient, Duration::from_secs(2))] {
        let client = PausableClient::connect(builder).await;
        until("all nodes can vote", async || {
            client.diagnose().await.nodes().iter().all(|node| node.can_vote())
        })
        .await;
        drop(soon(FAILOVER, client.fenced_mutex("fenced").acquire()).await.expect("free"));
        client.pause().await;
        tokio::time::sleep(SETTLED).await;
        let (plain, fenced, state, ()) = tokio::join!(
            client.mutex(format!("plain-{delay:?}")).try_run(async |_| ()),
            client.fenced_mutex(format!("fenced-{delay:?}")).try_run(async |_, _| ()),
            client.mutex(PLAIN).inspect(),
            async {
                tokio::time::sleep(delay).await;
                client.resume();
            }
        );
        assert!(
            matches!((&plain, &fenced, &state), (Ok(Tried::Ran(())), Ok(Tried::Ran(())), Ok(_))),
            "{plain:?}, {fenced:?}, {state:?}"
        );
    }
}

#[tokio::test]
async fn extra_lengthy_thawed_client_gets_a_lock_with_its_first_call() {
    const TTL: Duration = SHORT_TTL;
    let watched = Watched::start(1, PROMPT).await;
    let builder = builder(watched.address()).ttl(TTL).max_ttl(TTL);
    let busy = Busy::start([(); 2].map(|()| builder.clone().connect_lazy().expect("valid settings"))).await;
    thawed_client_needs_one_call(builder).await;
    busy.finish().await;
}

/// The master has never changed, but the Sentinels no longer know this.
#[tokio::test]
async fn extra_lengthy_sentinel_reset_is_named_and_ends_no_lock() {
    const TTL: Duration = SHORT_TTL;
    let watched = Watched::start(1, PROMPT).await;
    let client = || builder(watched.address()).ttl(TTL).max_ttl(TTL).connect_lazy().expect("valid settings");
    let mut busy = Busy::start([client(), client()]).await;
    until("the master is older than max_ttl", async || {
        watched
            .master
            .info("server", "uptime_in_seconds")
            .await
            .parse()
            .is_ok_and(|age: u64| age > TTL.as_secs() + 2)
    })
    .await;
    let guard = promptly(client().mutex("held").acquire()).await.expect("free");
    watched.sentinels[0].type_in::<()>("SENTINEL RESET mymaster").await.expect("an operator");
    let newcomer = client();
    until("a connection", async || newcomer.diagnose().await.nodes()[0].master().is_some()).await;
    let (refused, diagnosis) = join(newcomer.mutex("job").try_acquire(), newcomer.diagnose()).await;
    let error = refused.expect_err("there may have been a failover");
    for text in [error.to_string(), format!("{error:#}"), diagnosis.to_string()] {
        let cause = text.replace("restart_protection", "");
        assert!(cause.contains("SENTINEL RESET") && !cause.contains("restart"), "{text}");
    }
    let AcquireError::NotReady { ready_in, .. } = error else { panic!("{error}") };
    tokio::time::sleep(ready_in).await;
    assert!(newcomer.mutex("job").try_acquire().await.is_ok());
    busy.add(&newcomer);
    busy.progress().await;
    assert!(guard.is_valid());
    busy.finish().await;
}

/// Guarantee: Failover with Sentinel
#[tokio::test]
async fn killed_master_is_replaced_by_its_replica() {
    let watched = Watched::start(1, DOWN_AFTER).await;
    lock_moves_once(watched, async |watched| {
        watched.master.kill();
        watched.is_promoted().await;
    })
    .await;
}

/// Guarantee: Failover with Sentinel
#[tokio::test]
async fn lengthy_failover_of_one_of_three_nodes_loses_no_lock() {
    let (mut watched, others) = join(Watched::start(1, DOWN_AFTER), Cluster::start(2)).await;
    let nodes = [vec![watched.address()], others.addresses()].concat();
    let redlock =
        promptly(over(nodes).ttl(SHORT_TTL).max_ttl(SHORT_TTL).connect()).await.expect("a majority");
    let node = async || redlock.diagnose().await.nodes()[0].clone();
    until("all nodes can vote", async || node().await.can_vote()).await;
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    watched.master.kill();
    let replica = watched.replica.address();
    until("the new master can vote", async || {
        let node = node().await;
        node.can_vote() && node.master() == Some(&*replica)
    })
    .await;
    assert!(guard.is_valid());
    until("the new master has the key", async || watched.replica.value("redlock:job").await.is_some()).await;
    drop(guard);
}

/// Cuts the network in two while a client holds a lock. The master, the client and one Sentinel are on one side. Checks that a
/// client on the other side gets the lock only after the holder has lost it.
async fn holder_beyond_the_cut_loses_its_lock_first(promote: impl AsyncFnOnce(&DividedNetwork)) {
    let network = DividedNetwork::start().await;
    let (here, there) = network.watched.sentinels.split_at(1);
    let holder = connect(address(here)).await;
    let guard = soon(PROMPT, holder.mutex("job").acquire()).await.expect("the master grants it");
    network.cut(&[0], &[1, 2]);
    promote(&network).await;
    let rival = connect(address(there)).await;
    let second = soon(FAILOVER, rival.mutex("job").acquire()).await.expect("the new master grants it");
    assert!(guard.remaining().is_zero(), "two clients hold the lock");
    drop(second);
}

/// Guarantee: Failover with Sentinel
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
async fn operator_replaces_a_master_that_is_cut_off_with_a_holder() {
    holder_beyond_the_cut_loses_its_lock_first(async |network| network.fail_over_at(1).await).await;
}

/// The Sentinels wait for 30 s before they replace the master, and 30 s more after each election without a winner.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
async fn lengthy_sentinels_replace_a_master_that_is_cut_off_with_a_holder() {
    let promote = async |network: &DividedNetwork| network.is_promoted_at(1, 3 * FAILOVER).await;
    holder_beyond_the_cut_loses_its_lock_first(promote).await;
}

/// `SENTINEL FAILOVER` needs no votes. So one Sentinel can name another master than the majority for a long time.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs several loopback addresses")]
async fn lengthy_master_that_a_minority_has_promoted_is_not_used() {
    let network = DividedNetwork::start().await;
    let (here, there) = network.watched.sentinels.split_at(2);
    let holder = connect_with_ttl(address(here), SHORT_TTL).await;
    let guard = soon(PROMPT, holder.mutex("job").acquire()).await.expect("the master grants it");
    network.cut(&[0, 1], &[2]);
    network.fail_over_at(2).await;
    // By then, the promoted server's copy of the key has expired, too.
    until_within(FAILOVER, "a client would trust a majority", async || {
        let master: HashMap<String, String> =
            there[0].type_in("SENTINEL MASTER mymaster").await.expect("the Sentinel answers");
        // Until the end of the failover, this reply is about the former master.
        let is_promoted = master["port"] == network.proxies[1].port().to_string();
        let age = master["role-reported-time"].parse().map(Duration::from_millis);
        is_promoted && age.is_ok_and(|age| age > SHORT_TTL)
    })
    .await;
    assert_eq!(network.watched.replica.value("redlock:job").await, None);
    let Err(error) = builder(address(there)).connect().await else { panic!("connected") };
    assert!(error.to_string().contains("2 of 3 Sentinels must confirm the master"), "{error}");
    assert!(guard.is_valid(), "the holder can still reach a majority");

    // The first Sentinel learns about the new master later than the second one.
    network.cut(&[0], &[2]);
    let rival = connect_with_ttl(address(there), SHORT_TTL).await;
    let second = soon(FAILOVER, rival.mutex("job").acquire()).await.expect("the new master grants it");
    assert!(guard.remaining().is_zero(), "two clients hold the lock");
    drop(second);
}

/// The other Sentinels could have promoted another server.
#[tokio::test]
async fn sentinel_without_a_majority_is_not_trusted() {
    let watched = Watched::start(3, PROMPT).await;
    // The client finds the other Sentinels.
    let redlock = connect(address(&watched.sentinels[..1])).await;
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    let problem = async || redlock.diagnose().await.nodes()[0].trouble().map(str::to_owned);
    watched.sentinels[2].process.stop();
    drop(connect(address(&watched.sentinels[..1])).await);
    watched.sentinels[1].process.stop();
    until("the node is not used", async || {
        problem().await.is_some_and(|why| why.starts_with("2 of 3 Sentinels must confirm the master: "))
    })
    .await;
    watched.sentinels[1].process.cont();
    until("the node is used again", async || problem().await.is_none()).await;
    drop(guard);
}

/// Two of five Sentinels have started with a master of their own.
/// Guarantee: Failover with Sentinel
#[tokio::test]
async fn minority_of_the_listed_sentinels_is_not_trusted() {
    let (three, two) = join(Watched::start(3, PROMPT), Watched::start(2, PROMPT)).await;
    let all = address(three.sentinels.iter().chain(&two.sentinels));
    // Each group is ready to confirm its master.
    drop(join(connect(three.address()), connect(two.address())).await);

    three.sentinels.iter().for_each(|sentinel| sentinel.process.stop());
    let error = builder(all.clone()).connect().await.expect_err("only two Sentinels answer");
    assert!(error.to_string().contains("3 of 5 Sentinels must confirm the master"), "{error}");
    three.sentinels.iter().for_each(|sentinel| sentinel.process.cont());

    let holder = connect(all.clone()).await;
    let _guard = promptly(holder.mutex("job").acquire()).await.expect("three Sentinels agree");
    for _ in 0..10 {
        let diagnosis = connect(all.clone()).await.diagnose().await;
        assert_eq!(diagnosis.nodes()[0].master(), Some(&*three.master.address()));
    }
}

/// A Sentinel of another group has got the address of one of three, and answers before the others.
/// Guarantee: Failover with Sentinel
#[tokio::test]
async fn foreign_sentinel_at_a_listed_address_is_not_followed() {
    let (own, foreign) = join(Watched::start(3, PROMPT), Watched::start(3, PROMPT)).await;
    drop(join(connect(own.address()), connect(foreign.address())).await);
    let listed = address(own.sentinels[..2].iter().chain(&foreign.sentinels[..1]));

    own.sentinels.iter().for_each(|sentinel| sentinel.process.stop());
    let error = builder(listed.clone()).connect().await.expect_err("only the foreign Sentinel answers");
    assert!(error.to_string().contains("at least half of the 3 Sentinels in the address"), "{error}");
    own.sentinels.iter().for_each(|sentinel| sentinel.process.cont());

    for _ in 0..10 {
        let diagnosis = connect(listed.clone()).await.diagnose().await;
        assert_eq!(diagnosis.nodes()[0].master(), Some(&*own.master.address()));
    }
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn status_with_separate_groups_of_sentinels_fails() {
    let (two, one) = join(Watched::start(2, PROMPT), Watched::start(1, PROMPT)).await;
    let status = async |address: String| {
        let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.arg("status").env("REDLOCK_NODES", address);
        let output = promptly(command.output()).await.expect("started");
        (output.status.code(), String::from_utf8(output.stdout).expect("UTF-8"))
    };
    let client = Redlock::builder().nodes(two.address()).connect_lazy().expect("valid settings");
    drop(promptly(client.mutex("job").acquire()).await.expect("the master can vote"));
    until("one group is healthy", async || status(two.address()).await.0 == Some(0)).await;
    let stray = format!("{} names {}", one.sentinels[0].address(), one.master.address());
    let fails_with = async |state: &str| {
        let (code, text) = status(address(two.sentinels.iter().chain(&one.sentinels))).await;
        assert_eq!(code, Some(1), "{text}");
        assert!(["separate groups", &stray, state].iter().all(|part| text.contains(part)), "{text}");
        let advice = text.lines().skip_while(|line| !line.contains("separate groups")).nth(1);
        assert_leads_to_the_manual(advice.expect("a line of advice"));
    };
    fails_with("can grant locks, answered").await;
    two.sentinels[1].type_in::<()>("SENTINEL REMOVE mymaster").await.expect("an operator");
    fails_with("2 of 3 Sentinels must confirm").await;
}

#[tokio::test]
async fn sentinel_with_two_addresses_counts_once() {
    let watched = Watched::start(1, PROMPT).await;
    let proxy = Proxy::before(watched.sentinels[0].port()).await;
    let redlock = connect(watched.address().replace('@', &format!("@{},", proxy.address()))).await;
    drop(promptly(redlock.mutex("job").acquire()).await.expect("one of one Sentinel confirms"));
}

#[tokio::test]
async fn documented_sentinel_user_can_lock_but_not_remove_the_master() {
    const PERMISSIONS: &str = "+sentinel|myid +sentinel|master +sentinel|sentinels";
    assert!(read("docs/failover.md").contains(&format!("grant it `{PERMISSIONS}`")));
    let watched = Watched::start(3, PROMPT).await;
    for sentinel in &watched.sentinels {
        let rule = format!("ACL SETUSER client on >guard {PERMISSIONS}");
        sentinel.type_in::<()>(&rule).await.expect("an operator");
    }
    // With only one address, the client must ask for the other Sentinels.
    let redlock = connect(address(&watched.sentinels[..1]) + "&sentinel_username=client").await;
    drop(promptly(redlock.mutex("job").acquire()).await.expect("a majority confirms"));

    let client = redis::Client::open(format!("redis://client:guard@{}", watched.sentinels[0].address()));
    let mut connection = patient_connection(&client.expect("valid")).await.expect("logged in");
    let removed = redis::cmd("SENTINEL").arg("REMOVE").arg(MASTER).exec_async(&mut connection).await;
    assert_eq!(removed.expect_err("forbidden").code(), Some("NOPERM"));
}

#[tokio::test]
async fn sentinel_user_may_be_forbidden_to_ask_for_other_sentinels() {
    let watched = Watched::start(3, PROMPT).await;
    for sentinel in &watched.sentinels {
        let rights = "on >guard +sentinel|myid +sentinel|master";
        sentinel.type_in::<()>(&format!("ACL SETUSER client {rights}")).await.expect("an operator");
    }
    let address = |sentinels| address(sentinels) + "&sentinel_username=client";
    drop(connect(address(&watched.sentinels[..2])).await);
    let Err(error) = builder(address(&watched.sentinels[..1])).connect().await else { panic!("connected") };
    assert!(error.to_string().contains("does not name the other Sentinels: NOPERM"), "{error}");
}

#[tokio::test]
async fn wrong_settings_are_reported_for_each_sentinel() {
    let watched = Watched::start(1, PROMPT).await;
    let sentinel = watched.sentinels[0].address();
    for (address, expected) in [
        (watched.address().replace("guard", "other"), "wrong user name or password"),
        (watched.address().replace("?sentinel_password=guard", ""), "a password is required"),
        (watched.address().replace(MASTER, "other"), "ERR No such master with that name"),
    ] {
        let Err(ConnectError::NoQuorum { nodes }) = over([address]).connect().await else {
            panic!("connected")
        };
        let reason = nodes[0].1.as_deref().unwrap_or_default();
        assert!(reason.starts_with(&format!("Sentinel {sentinel}: {expected}")), "{reason}");
    }
}
