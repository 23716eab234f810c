//! The reader-writer lock. `tests/exploration/guarantees/rwlock.rs` has the tests with random faults, and those of fairness.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{OptionFuture, join_all, try_join_all};
use harness::cluster::RedisCluster;
use harness::{
    Cluster, LONG_TTL, SHORT_TTL, SHORT_WAIT, UnlessHeld, memory_nodes, over, promptly, renewed, unprotected,
    until,
};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Guard, Mutex, Redlock, Renewal};
use tokio::time::{Instant, sleep};

use crate::common::backend::{Backend, on_both};
use crate::common::{all_vote, connected};

on_both!(readers_with_the_documented_permissions_exclude_writers);

const TTL: Duration = Duration::from_secs(10);

/// Without a poll.
const AT_ONCE: Duration = Duration::from_millis(10);

async fn is_free(lock: Mutex) -> bool {
    let guard = lock.try_acquire().await.unless_held().expect("a quorum");
    OptionFuture::from(guard.map(Guard::release)).await.map(|release| release.expect("held")).is_some()
}

/// Uses both sides from two clients.
async fn exclude_each_other(one: &Redlock, other: &Redlock) {
    let (ours, theirs) = (one.rwlock("a"), other.rwlock("a"));
    let mut readers =
        try_join_all([ours.read(), ours.read(), theirs.read()].map(Mutex::into_future)).await.expect("free");
    assert_eq!(theirs.write().inspect().await.expect("a quorum").holder(), Some("readers"));
    while let Some(reader) = readers.pop() {
        for writer in [ours.write(), theirs.write(), other.mutex("a")] {
            assert!(!is_free(writer).await, "{} readers", readers.len() + 1);
        }
        reader.extend(TTL).await.expect("held");
        reader.release().await.expect("held");
    }
    for writer in [ours.write(), one.mutex("a")] {
        let guard = writer.await.expect("free");
        for side in [ours.read(), theirs.read(), ours.write(), theirs.write()] {
            assert!(!is_free(side).await);
        }
        guard.release().await.expect("held");
    }
    theirs.read().run(async |lock| assert_eq!(lock.fencing_token(), None)).await.expect("free");
}

/// On Redis, the clients have only the documented permissions.
/// Guarantee: Readers or one writer
async fn readers_with_the_documented_permissions_exclude_writers(backend: Backend) {
    for count in [1, 3] {
        let nodes = backend.start(count).await;
        exclude_each_other(&nodes.redlock().await, &nodes.redlock().await).await;
        backend.assert_soon("no key is left", async || nodes.keys().await.is_empty()).await;
        let writer = nodes.redlock().await.rwlock("a").fenced_write();
        let token = async || writer.run(async |_, token| token).await.expect("free");
        assert!(token().await < token().await);
        backend.assert_eq_in_memory(nodes.keys().await, [""; 0]);
    }
}

#[tokio::test]
async fn readers_in_a_redis_cluster_exclude_writers() {
    let cluster = RedisCluster::start(3, Duration::from_secs(600)).await;
    let address = cluster.address().replace("://", "://locks:secret@") + "?votes=3";
    let [one, other] = [(); 2].map(|()| over([&*address]).connect_lazy().expect("valid settings"));
    for redlock in [&one, &other] {
        until("all masters are connected", async || redlock.diagnose().await.voting() == 3).await;
    }
    exclude_each_other(&one, &other).await;
}

/// On one thread, the release of the gate and the reader's command reach the task of a node together.
#[tokio::test]
async fn reader_right_after_a_writer_of_its_client_is_not_denied() {
    let mut denied = Vec::new();
    for servers in [1, 3] {
        let cluster = Cluster::start(servers).await;
        let (ours, theirs) = (cluster.redlock().await, cluster.redlock().await);
        for end in ["timeout", "dropped future", "failed try", "dropped guard"] {
            let (lock, other) = (ours.rwlock(end), theirs.rwlock(end));
            let reader = other.read().await.expect("free");
            match end {
                "timeout" => drop(lock.write().acquire_timeout(SHORT_WAIT).await.expect_err("a reader")),
                "dropped future" => {
                    let list = redis::cmd("EXISTS").arg(format!("redlock#wait:{end}")).clone();
                    tokio::select! {
                        result = lock.write().wait_forever().acquire() => panic!("{result:?}"),
                        () = until("the writer waits", async || cluster.servers[0].ask(&list).await) => {}
                    }
                }
                "failed try" => assert!(lock.write().try_acquire().await.is_err_and(|error| error.is_held())),
                _ => {
                    reader.release().await.expect("held");
                    drop(lock.write().await.expect("free"));
                }
            }
            if lock.read().try_acquire().await.is_err_and(|error| error.is_held()) {
                denied.push((servers, end));
            }
        }
    }
    assert_eq!(denied, []);
}

/// Guarantee: No starvation of either side
#[tokio::test(start_paused = true)]
async fn waiting_writer_keeps_out_new_readers_and_all_are_notified() {
    for is_local in [true, false] {
        let nodes = memory_nodes(3);
        let lock = nodes.redlock().rwlock("a");
        let other = if is_local { lock.clone() } else { nodes.redlock().rwlock("a") };
        let first = lock.read().await.expect("free");
        let writer = tokio::spawn(other.write().wait_forever().acquire());
        sleep(AT_ONCE).await;
        let readers = tokio::spawn(try_join_all([(); 3].map(|()| lock.read().wait_forever().acquire())));
        sleep(TTL * 3).await;
        assert!(first.is_valid() && !writer.is_finished() && !readers.is_finished());

        let start = Instant::now();
        drop(first);
        let writer = writer.await.expect("no panic").expect("its turn");
        assert!(start.elapsed() < AT_ONCE && !readers.is_finished());
        drop(writer);
        drop(readers.await.expect("no panic").expect("their turn"));
        assert!(start.elapsed() < AT_ONCE * 2, "{:?}", start.elapsed());
        nodes.assert_nothing_left();
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_mutex_keeps_out_new_readers() {
    let nodes = memory_nodes(3);
    let lock = nodes.redlock().rwlock("a");
    let first = lock.read().await.expect("free");
    let mutex = tokio::spawn(nodes.redlock().mutex("a").acquire());
    sleep(AT_ONCE).await;
    assert!(!is_free(lock.read()).await);
    let second = tokio::spawn(lock.read().acquire());
    sleep(AT_ONCE).await;
    drop(first);
    drop(mutex.await.expect("no panic").expect("its turn"));
    drop(second.await.expect("no panic").expect("its turn"));
}

/// Guarantee: No starvation of either side
#[tokio::test(start_paused = true)]
async fn backlog_of_readers_enters_in_one_turn() {
    const JOB: Duration = Duration::from_secs(1);
    for is_mutex in [false, true] {
        let nodes = memory_nodes(3);
        (0..3).for_each(|node| nodes.delay(node, AT_ONCE));
        for _ in 0..2 {
            let client = nodes.redlock();
            let writer = if is_mutex { client.mutex("a") } else { client.rwlock("a").write() };
            tokio::spawn(async move { while writer.run(async |_| sleep(JOB).await).await.is_ok() {} });
        }
        sleep(JOB / 2).await;
        let reader = nodes.redlock().rwlock("a").read().acquire_timeout(JOB * 3);
        let readers = (0..200).map(|_| tokio::spawn(reader.run(async |_| ())));
        for read in join_all(readers).await {
            read.expect("no panic").expect("its turn");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn mutex_that_gives_up_lets_readers_in() {
    let nodes = memory_nodes(3);
    let lock = nodes.redlock().rwlock("a");
    let _first = lock.read().await.expect("free");
    let mutex = tokio::spawn(nodes.redlock().mutex("a").acquire_timeout(TTL).acquire());
    sleep(AT_ONCE).await;
    let start = Instant::now();
    let _second = lock.read().await.expect("no writer waits");
    assert!(mutex.is_finished() && start.elapsed() < TTL + Duration::from_secs(2), "{:?}", start.elapsed());
    assert!(is_free(lock.read()).await);
}

#[tokio::test(start_paused = true)]
async fn paused_mutex_keeps_out_readers_only_until_its_wait_list_expires() {
    let nodes = memory_nodes(3);
    let lock = nodes.redlock().rwlock("a");
    let _first = lock.read().await.expect("free");
    let mut mutex = Box::pin(nodes.redlock().mutex("a").acquire());
    tokio::time::timeout(AT_ONCE, &mut mutex).await.expect_err("it waits");
    assert!(!is_free(lock.read()).await);
    drop(lock.read().acquire_timeout(Duration::from_secs(4)).await.expect("the list has expired"));
}

#[tokio::test(start_paused = true)]
async fn readers_that_time_out_one_after_the_other_report_the_holder() {
    let nodes = memory_nodes(1);
    nodes.delay(0, AT_ONCE);
    let _holder = nodes.redlock().mutex("a").await.expect("free");
    let reader = nodes.redlock().rwlock("a").read();
    let calls =
        (0..20).map(|number| reader.clone().acquire_timeout(TTL + AT_ONCE / 4 * number * number).acquire());
    for result in join_all(calls).await {
        assert!(matches!(result, Err(AcquireError::Held(_))), "{result:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn caller_behind_a_waiting_local_caller_names_the_holder() {
    let nodes = memory_nodes(3);
    let _holder = nodes.redlock().mutex("a").metadata("import").await.expect("free");
    let lock = nodes.redlock().rwlock("a");
    for first in [lock.read(), lock.write()] {
        let first = tokio::spawn(first.acquire());
        sleep(AT_ONCE).await;
        for next in [lock.read(), lock.write()] {
            let error = next.acquire_timeout(TTL).await.expect_err("held");
            assert!(
                matches!(&error, AcquireError::Held(held) if held.metadata() == Some("import")),
                "{error}"
            );
        }
        first.await.expect("no panic").expect_err("held");
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_behind_a_writer_names_the_lock_and_not_its_gate() {
    let nodes = memory_nodes(3);
    let anna = nodes.builder().holder("anna").connect().await.expect("valid settings");
    let _writer = anna.rwlock("a").write().await.expect("free");
    let lock = nodes.redlock().rwlock("a");
    for side in [lock.read(), lock.write()] {
        let error = side.acquire_timeout(TTL).await.expect_err("held").to_string();
        assert!(error.contains("anna") && error.contains(r#""redlock:a""#), "{error}");
    }
    let error = anna.rwlock("a").write().acquire_timeout(TTL).await.expect_err("not reentrant");
    assert!(matches!(&error, AcquireError::Held(held) if held.is_local()), "{error}");
}

/// The local reader has the gate, and polls, because a mutex waits for the readers of another client.
#[tokio::test(start_paused = true)]
async fn timeout_behind_a_polling_local_reader_is_not_a_local_hold() {
    let nodes = memory_nodes(3);
    let _reader = nodes.redlock().rwlock("a").read().await.expect("free");
    let _mutex = tokio::spawn(nodes.redlock().mutex("a").wait_forever().acquire());
    sleep(AT_ONCE).await;
    let lock = nodes.redlock().rwlock("a");
    let _first = tokio::spawn(lock.read().wait_forever().acquire());
    sleep(AT_ONCE).await;
    let error = lock.write().acquire_timeout(TTL).await.expect_err("held");
    assert!(matches!(&error, AcquireError::Held(held) if !held.is_local()), "{error}");
    assert!(error.to_string().ends_with(r#"still waits for it; "redlock:a""#), "{error}");
}

#[tokio::test(start_paused = true)]
async fn writer_that_gives_up_lets_readers_in() {
    let nodes = memory_nodes(3);
    let lock = nodes.redlock().rwlock("a");
    let _first = lock.read().await.expect("free");
    let writer = nodes.redlock().rwlock("a").write();
    let error = writer.clone().acquire_timeout(TTL).await.expect_err("held");
    assert!(matches!(&error, AcquireError::Held(held) if held.holder() == Some("readers")), "{error}");
    assert!(is_free(lock.read()).await);
    assert!(writer.acquire().now_or_never().is_none());
    assert!(is_free(lock.read()).await);
}

/// The guard stays alive, like that of a holder that hangs.
#[tokio::test(start_paused = true)]
async fn writer_that_has_lost_its_lock_blocks_nobody() {
    for ending in ["hold_at_most", "no renewal", "deleted"] {
        let nodes = memory_nodes(3);
        let writer = nodes.redlock().rwlock("a").write();
        let guard = match ending {
            "hold_at_most" => writer.hold_at_most(TTL).await,
            "no renewal" => writer.renewal(Renewal::Never).await,
            _ => writer.await.inspect(|_| nodes.lose("a")),
        };
        let _reader = nodes.redlock().rwlock("a").read().acquire_timeout(TTL * 2).await.expect(ending);
        assert!(guard.expect("free").remaining().is_zero(), "{ending}");
    }
}

#[tokio::test(start_paused = true)]
async fn lost_gate_ends_no_hold() {
    let nodes = MemoryNodes::like_production(3, 0);
    let (lock, other) = (nodes.redlock().rwlock("a"), nodes.redlock().rwlock("a"));
    let writer = lock.write().await.expect("free");
    nodes.lose("rwlock:a");
    assert!(matches!(other.read().await, Err(AcquireError::Held(_))));
    writer.release().await.expect("held");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn force_release_ends_all_readers_and_frees_the_gate() {
    let nodes = memory_nodes(3);
    let lock = nodes.redlock().rwlock("a");
    let former = lock.read().await.expect("free");
    lock.read().force_release().await.expect("a quorum");
    let next = lock.read().await.expect("free");
    sleep(TTL / 2).await;
    assert!(former.remaining().is_zero() && next.is_valid());
    drop(next);
    let _writer = lock.write().await.expect("free");
    lock.write().force_release().await.expect("a quorum");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn shutdown_reports_each_side_without_its_gate() {
    let redlock = memory_nodes(3).redlock();
    let guards =
        [redlock.rwlock("a").read().await.expect("free"), redlock.rwlock("b").write().await.expect("free")];
    let mut left = redlock.shutdown(Duration::ZERO).await;
    left.sort();
    assert_eq!(left, ["redlock:a", "redlock:b"]);
    assert!(guards.iter().all(|guard| guard.remaining().is_zero()));
}

#[tokio::test(start_paused = true)]
async fn settings_of_a_reader_apply_or_are_refused() {
    let lock = memory_nodes(3).redlock().rwlock("a");
    let error = lock.read().hold_at_least(TTL / 2).await.expect_err("invalid");
    assert_eq!(error.to_string(), "hold_at_least is 5s, but must be zero for a reader");
    let _writer = lock.write().await.expect("free");
    assert!(matches!(lock.read().max_waiters(0).await, Err(AcquireError::Full { max_waiters: 0 })));
    let start = Instant::now();
    assert!(matches!(lock.read().acquire_timeout(TTL).await, Err(AcquireError::Held(_))));
    assert_eq!(start.elapsed(), TTL);
}

#[tokio::test(start_paused = true)]
async fn free_lock_takes_one_round_trip_to_read_and_two_to_write() {
    const ROUND_TRIP: Duration = Duration::from_millis(20);
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ROUND_TRIP));
    let lock = nodes.redlock().rwlock("a");
    for (side, round_trips) in [(lock.read(), 1), (lock.write(), 2)] {
        let start = Instant::now();
        let guard = side.await.expect("free");
        guard.release().await.expect("held");
        assert_eq!(start.elapsed(), ROUND_TRIP * (round_trips + 1));
    }
}

#[tokio::test(start_paused = true)]
async fn failed_try_of_a_writer_denies_no_later_reader() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, AT_ONCE));
    let lock = nodes.redlock().rwlock("a");
    let _reader = lock.read().await.expect("free");
    let start = Instant::now();
    assert!(!is_free(lock.write()).await);
    // The gate, the lock, and its holder.
    assert_eq!(start.elapsed(), AT_ONCE * 3);
    assert!(is_free(lock.read()).await);
}

#[tokio::test]
async fn thousand_readers_hold_one_lock() {
    let cluster = Cluster::start(1).await;
    let lock = cluster.redlock().await.rwlock("a");
    let readers = try_join_all((0..1_000).map(|_| lock.read().acquire())).await.expect("free");
    assert_eq!(cluster.servers[0].type_in::<usize>("ZCARD redlock#readers:a").await, 1_000);
    try_join_all(readers.iter().map(|reader| reader.extend(LONG_TTL))).await.expect("held");
    let writer = tokio::spawn(lock.write().acquire());
    try_join_all(readers.into_iter().map(Guard::release)).await.expect("held");
    drop(promptly(writer).await.expect("no panic").expect("its turn"));
}

#[tokio::test]
async fn missing_permission_of_a_reader_is_named_and_leaves_no_key() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    for command in ["zrange", "zadd", "zrem", "pexpire"] {
        server.type_in::<()>(&format!("ACL SETUSER locks -{command}")).await;
        let error = cluster.redlock().await.rwlock("a").read().await.expect_err(command);
        let text = error.to_string();
        let is_named = text.contains(&format!("+{command}:")) || text.contains(&format!("'{command}'"));
        assert!(matches!(error, AcquireError::Refused(_)) && is_named, "{error}");
        assert_eq!(server.keys().await, [""; 0]);
        server.type_in::<()>(&format!("ACL SETUSER locks +{command}")).await;
    }
}

#[tokio::test]
async fn full_server_renews_and_releases_readers_but_adds_none() {
    let cluster = Cluster::start(1).await;
    let lock = cluster.redlock().await.rwlock("a");
    let readers = [lock.read().ttl(SHORT_TTL).await.expect("free"), lock.read().await.expect("free")];
    cluster.servers[0].type_in::<()>("CONFIG SET maxmemory 1").await;
    let error = lock.read().try_acquire().await.expect_err("full");
    assert!(error.to_string().contains("OOM"), "{error}");
    renewed(&readers[0]).await;
    try_join_all(readers.map(Guard::release)).await.expect("held");
    assert_eq!(cluster.servers[0].keys().await, [""; 0]);
}

/// No renewal is due during this test.
#[tokio::test]
async fn each_reader_checks_its_key_after_a_restart() {
    for servers in [1, 3] {
        let mut cluster = Cluster::start(servers).await;
        let redlock = cluster.redlock().await;
        all_vote(&redlock).await;
        let lock = redlock.rwlock("a");
        let readers =
            try_join_all((0..3).map(|_| lock.read().renewal(Renewal::Never).acquire())).await.expect("free");
        let count = async |cluster: &Cluster| {
            let counts =
                cluster.servers.iter().map(|server| server.type_in::<usize>("ZCARD redlock#readers:a"));
            join_all(counts).await.into_iter().sum::<usize>()
        };
        cluster.servers[0].restart_empty().await;
        if servers == 1 {
            promptly(join_all(readers.iter().map(Guard::lost))).await;
            assert_eq!(count(&cluster).await, 0);
        } else {
            until("all readers are restored", async || count(&cluster).await == 9).await;
            assert!(readers.iter().all(Guard::is_valid));
        }
    }
}

#[cfg(feature = "blocking")]
#[tokio::test]
async fn blocking_readers_exclude_writers() {
    let cluster = Cluster::start(1).await;
    let builder = cluster.builder();
    let test = tokio::task::spawn_blocking(|| {
        let lock = builder.connect_blocking().expect("reachable").rwlock("a");
        let readers = [(); 2].map(|()| lock.read().expect("free"));
        assert!(lock.writer().try_acquire().is_err_and(|error| error.is_held()));
        drop(readers);
        let writer = lock.write().expect("free");
        assert!(lock.reader().try_acquire().is_err_and(|error| error.is_held()));
        drop(writer);
        let _writer = lock.fenced_write().expect("free");
        assert!(lock.reader().try_acquire().is_err_and(|error| error.is_held()));
    });
    promptly(test).await.expect("no panic");
}

#[tokio::test(start_paused = true)]
async fn hold_at_least_of_a_writer_does_not_keep_its_gate() {
    let nodes = memory_nodes(1);
    let writer = nodes.redlock().rwlock("a").write().hold_at_least(Duration::from_secs(5));
    writer.run(async |_| ()).await.expect("free");
    assert_eq!(nodes.keys(0), ["redlock:a"]);
}

/// Without `ZRANGE`, a server refuses only the script of the readers, as Redis 6.0 does.
#[tokio::test]
async fn refused_reader_pauses_and_lets_writers_through() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::start(nodes).await;
        cluster.servers[0].restart_empty_with(&["--rename-command", "ZRANGE", ""]).await;
        // Of three nodes, one refuses, one is down, and one works.
        if let Some(second) = cluster.servers.get_mut(1) {
            second.kill();
        }
        let (reading, writing) = (
            connected(unprotected(cluster.builder())).await,
            connected(unprotected(cluster.builder())).await,
        );
        let server = &cluster.servers[0];
        let begin = Instant::now();
        let reader = tokio::spawn(reading.rwlock("a").read().wait_forever().acquire());
        // Each connect, and each attempt of a reader, calls this once.
        until("some attempts", async || server.calls("zadd").await >= 5).await;
        let writer = promptly(writing.rwlock("a").write().wait_forever().acquire()).await.expect("free");
        let attempts = server.calls("zadd").await;
        assert!(attempts < 20 + 5 * begin.elapsed().as_secs(), "{attempts} in {:?}", begin.elapsed());
        promptly(writer.release()).await.expect("held");

        if let Some(second) = cluster.servers.get_mut(1) {
            second.restart_empty().await;
            drop(promptly(reader).await.expect("no panic").expect("two nodes accept readers"));
        }
    }
}

/// The reader has the gate, and waits for a mutex. The node becomes silent at each step after its release.
#[tokio::test(start_paused = true)]
async fn reader_keeps_its_turn_while_the_nodes_are_silent() {
    for moment in (5..80).step_by(10) {
        let nodes = MemoryNodes::seeded(1, moment);
        nodes.delay(0, Duration::from_millis(10));
        let holder = nodes.redlock().mutex("a").acquire().await.expect("free");
        let reader = tokio::spawn(nodes.redlock().rwlock("a").read().acquire());
        sleep(Duration::from_millis(200)).await;
        let writer = tokio::spawn(nodes.redlock().rwlock("a").write().acquire());
        sleep(Duration::from_millis(200)).await;
        drop(holder);
        sleep(Duration::from_millis(moment)).await;
        nodes.stall(0);
        sleep(Duration::from_secs(3)).await;
        nodes.start(0);
        let _guard = reader.await.expect("no panic").expect("it was first");
        assert!(!writer.is_finished(), "{moment} ms");
    }
}
