//! An operator moves hash slots while locks are busy.

use std::time::Instant;

use harness::cluster::RedisCluster;
use harness::{SHORT_WAIT, Server, UnlessHeld, promptly, renewed, soon, until, until_within};
use redlock_quorum::{AcquireError, AnyLock, ConnectError, Redlock, Severity};

use super::number_of_votes::COPIES;
use super::{FAILOVER, NEVER_DOWN, TTL, builder, busy, connect};
use crate::common::all_vote;

/// Begins to move the slot of a tag, moves the keys that `is_moved` accepts, and leaves the slot open. Returns the slot.
async fn open_slot(tag: &str, from: &Server, to: &Server, is_moved: impl Fn(&str) -> bool) -> u16 {
    let slot: u16 = from.type_in(&format!("CLUSTER KEYSLOT {tag}")).await;
    let (source, target): (String, String) =
        (from.type_in("CLUSTER MYID").await, to.type_in("CLUSTER MYID").await);
    to.type_in::<()>(&format!("CLUSTER SETSLOT {slot} IMPORTING {source}")).await;
    from.type_in::<()>(&format!("CLUSTER SETSLOT {slot} MIGRATING {target}")).await;
    let keys: Vec<String> = from.type_in(&format!("CLUSTER GETKEYSINSLOT {slot} 100")).await;
    for key in keys.iter().filter(|key| is_moved(key)) {
        from.type_in::<()>(&format!("MIGRATE 127.0.0.1 {} {key} 0 5000", to.port())).await;
    }
    slot
}

/// Returns the problem of a node, as soon as it contains `text`.
async fn trouble_with(redlock: &Redlock, text: &str) -> String {
    let mut found = None;
    until(text, async || {
        let diagnosis = redlock.diagnose().await;
        found = diagnosis
            .nodes()
            .iter()
            .filter_map(|node| node.trouble())
            .find(|why| why.contains(text))
            .map(str::to_owned);
        found.is_some()
    })
    .await;
    found.expect("found")
}

#[tokio::test]
async fn extra_lengthy_open_slot_with_three_votes_stops_no_lock() {
    let cluster = RedisCluster::start(3, NEVER_DOWN).await;
    let address = cluster.address().replace("://", "://locks:secret@") + "?votes=3";
    let mut busy = busy(&address).await;
    let holder = connect(&address).await;
    let guard = promptly(holder.mutex("held").acquire()).await.expect("free");

    // Without copies, a new client must find the key on the importing master.
    open_slot("redlock", &cluster.masters[0], &cluster.masters[1], |_| true).await;
    until("the replica is in step", async || {
        cluster.replicas[0].all_keys().await.iter().all(|key| key != "{redlock}#votes")
    })
    .await;
    for (master, copy) in cluster.masters.iter().zip(COPIES) {
        master.delete(copy).await;
    }
    busy.add(&connect(&address).await);

    let slot = open_slot("redlock2", &cluster.masters[2], &cluster.masters[1], |_| true).await;
    busy.add(&connect(&address).await);
    busy.progress().await;
    trouble_with(&holder, &format!("ASK: the hash slot {slot} is being moved")).await;
    promptly(renewed(&guard)).await;
    let imported = cluster.masters[1].all_keys().await;
    assert!(guard.is_valid() && imported.iter().any(|key| key.ends_with(":held")), "{imported:?}");
    busy.finish().await;
}

#[tokio::test]
async fn extra_lengthy_open_slot_with_one_vote_is_named_with_its_remedy() {
    let cluster = RedisCluster::start(3, NEVER_DOWN).await;
    let address = cluster.address();
    let mut busy = busy(&address).await;
    // With the marker still on the source, it refuses the commands of a fenced lock with `TRYAGAIN`, which names no slot.
    let slot =
        open_slot("redlock", &cluster.masters[0], &cluster.masters[1], |key| !key.ends_with("#node")).await;
    let newcomer = connect(&address).await;
    let plain = promptly(newcomer.mutex("job").try_acquire()).await.unless_held().map(drop);
    let fenced = promptly(newcomer.fenced_mutex("job").try_acquire()).await.unless_held().map(drop);
    for error in [plain, fenced].map(|result| result.expect_err("no vote").to_string()) {
        assert!(error.contains(&format!("ASK: the hash slot {slot} is being moved")), "{error}");
        assert!(error.contains("redis-cli --cluster fix"), "{error}");
    }
    let mut fix = tokio::process::Command::new("redis-cli");
    let fixed = promptly(fix.args(["--cluster", "fix", &cluster.masters[0].address()]).output()).await;
    assert!(fixed.as_ref().is_ok_and(|fixed| fixed.status.success()), "{fixed:?}");
    busy.add(&newcomer);
    busy.progress().await;
    busy.finish().await;
}

/// The votes `redlock1`, `redlock3` and `redlock2` begin on the masters 0, 1 and 2.
async fn moved_vote_counts_once(moved: &str, from: usize, to: usize) {
    let mut cluster = RedisCluster::start(3, NEVER_DOWN).await;
    let address = cluster.address() + "?votes=3";
    let mut busy = busy(&address).await;
    let holder = connect(&address).await;
    // A master also stores the key while it cannot vote yet.
    all_vote(&holder).await;
    let guard = soon(FAILOVER, holder.fenced_mutex("held").acquire()).await.expect("free");
    for master in &cluster.masters {
        until("each node has the key", async || {
            master.all_keys().await.iter().any(|key| key.ends_with(":held"))
        })
        .await;
    }
    let started = Instant::now();
    cluster.move_slot(moved, &cluster.masters[from], &cluster.masters[to]).await;

    let slot = cluster.masters[to].slot_of(moved).await;
    let trouble = trouble_with(&holder, "is the same server as").await;
    // After a reconnect, either of the two votes can be the one that counts.
    let forms = [format!("hash slots {slot} and"), format!(" and {slot}:")];
    assert!(forms.iter().any(|form| trouble.contains(form)), "{trouble}");
    let diagnosis = holder.diagnose().await;
    assert_eq!(
        (diagnosis.voting(), diagnosis.findings()[0].severity()),
        (2, Severity::Error),
        "{diagnosis:#}"
    );

    // A new client may count the moved vote, so this vote must get its marker again.
    let handshakes = cluster.masters[to].calls("subscribe").await;
    let run_id = cluster.masters[to].info("server", "run_id").await;
    let owner = format!("HGET {{{moved}}}redlock#node process");
    until("the moved vote has a marker", async || {
        cluster.masters[to].type_in::<Option<String>>(&owner).await.as_ref() == Some(&run_id)
    })
    .await;
    assert!(started.elapsed() > TTL, "the moved vote has not waited");
    let handshakes = cluster.masters[to].calls("subscribe").await - handshakes;
    assert!(handshakes < 20, "three clients have connected {handshakes} times");
    for _ in 0..3 {
        busy.add(&connect(&address).await);
    }
    busy.progress().await;
    assert!(guard.is_valid(), "{:#}", guard.last_report());
    drop(guard);

    cluster.masters[2].pause();
    for lock in [AnyLock::from(holder.mutex("job")), holder.fenced_mutex("job").into()] {
        // After a stall of this process, a call can spend all its time on the reconnect to the paused master.
        until("an error that names the remedy", async || {
            let result = lock.clone().acquire_timeout(SHORT_WAIT).acquire().await.map(drop);
            let error = result.expect_err("one server is no majority");
            assert!(matches!(error, AcquireError::NoQuorum(_)), "{error}");
            error.to_string().contains("move one of these hash slots to a master without a vote")
        })
        .await;
    }
    cluster.masters[2].cont();

    // The operator moves the vote that has counted, so the other one must count now.
    let stayed = if moved == "redlock1" { "redlock3" } else { "redlock1" };
    cluster.move_slot(stayed, &cluster.masters[to], &cluster.masters[from]).await;
    until_within(FAILOVER, "three votes", async || holder.diagnose().await.voting() == 3).await;
    busy.progress().await;
    busy.finish().await;
}

#[tokio::test]
async fn extra_lengthy_vote_moved_to_a_later_one_counts_once() {
    moved_vote_counts_once("redlock1", 0, 1).await;
}

#[tokio::test]
async fn extra_lengthy_vote_moved_to_an_earlier_one_counts_once() {
    moved_vote_counts_once("redlock3", 1, 0).await;
}

#[tokio::test]
async fn lengthy_three_votes_on_one_master_give_no_lock() {
    let cluster = RedisCluster::start(3, NEVER_DOWN).await;
    let address = cluster.address() + "?votes=3";
    let mut busy = busy(&address).await;
    let running = connect(&address).await;
    let [first, second, third] = &cluster.masters[..] else { panic!("three masters") };
    cluster.move_slot("redlock3", second, first).await;
    cluster.move_slot("redlock2", third, first).await;
    until("one vote", async || {
        let diagnosis = running.diagnose().await;
        diagnosis
            .nodes()
            .iter()
            .filter_map(|node| node.trouble())
            .filter(|why| why.contains("same server"))
            .count()
            == 2
    })
    .await;
    // Longer than the wait of the moved votes.
    let refused = running.mutex("job").acquire_timeout(2 * TTL).acquire().await;
    assert!(matches!(refused, Err(AcquireError::NoQuorum(_))), "{refused:?}");
    let error = promptly(builder(&*address).connect()).await.expect_err("one vote");
    assert!(matches!(error, ConnectError::Unfit { .. }), "{error}");
    assert!(error.to_string().contains("move two of the hash slots 252, 12447 and 8382"), "{error}");

    cluster.move_slot("redlock1", first, second).await;
    cluster.move_slot("redlock2", first, third).await;
    busy.add(&connect(&address).await);
    busy.progress().await;
    busy.finish().await;
}

#[tokio::test]
async fn cluster_with_thousands_of_slot_ranges_grants_locks() {
    let cluster = RedisCluster::start_fragmented(3, NEVER_DOWN).await;
    let redlock = connect(&cluster.address()).await;
    drop(soon(FAILOVER, redlock.mutex("job").wait_forever().acquire()).await.expect("free"));
}
