//! When the library ends a hold, the next holder starts only after the validity has ended. Default settings, with waiters.

use std::future::pending;
use std::time::Duration;

use harness::{memory_nodes, promptly};
use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::{LockHandle, Once, Redlock, RunError};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// The validity of a new lock: the default ttl minus the drift allowance.
const VALIDITY: Duration = Duration::from_millis(9_898);

/// Each kind of lock, and the resources that it holds.
const KINDS: [(&str, &[&str]); 8] = [
    ("mutex", &["a"]),
    ("fenced", &["a"]),
    ("set", &["a", "b"]),
    ("semaphore", &["semaphore:a:1"]),
    ("once", &["once:a:1", "once:a"]),
    ("election", &["a"]),
    ("read", &["a"]),
    ("write", &["a"]),
];

/// Starts endless work under a lock, and returns when the work has begun.
async fn run(kind: &'static str, redlock: &Redlock) -> JoinHandle<Option<RunError>> {
    let (redlock, (begins, mut begun)) = (redlock.clone(), tokio::sync::mpsc::unbounded_channel());
    let work = move || {
        let _ = begins.send(());
        pending::<()>()
    };
    let task = tokio::spawn(async move {
        match kind {
            "mutex" => redlock.mutex("a").run(|_| work()).await.err(),
            "fenced" => redlock.fenced_mutex("a").run(|_, _| work()).await.err(),
            "set" => redlock.mutex_all(["a", "b"]).run(|_| work()).await.err(),
            "semaphore" => redlock.semaphore("a", 1).run(|_| work()).await.err(),
            "read" => redlock.rwlock("a").read().run(|_| work()).await.err(),
            "write" => redlock.rwlock("a").write().run(|_| work()).await.err(),
            "once" => redlock.once("a").slot("1", Duration::MAX).no_overlap().run(|_| work()).await.err(),
            _ => redlock.election("a").run(|_| work()).await.err().map(RunError::from),
        }
    });
    begun.recv().await.expect("a free lock");
    task
}

/// Starts a waiter for each resource. Each one returns how long it has waited.
fn waiters(redlock: &Redlock, resources: &[&str]) -> Vec<JoinHandle<Duration>> {
    let start = Instant::now();
    // It fails, so that a job leaves no record.
    let work = move |_| async move { Err::<(), _>(start.elapsed()) };
    let wait = move |redlock: Redlock, resource: String| async move {
        let job = redlock.once("a").wait();
        let job = match &*resource {
            "once:a:1" => job.slot("1", Duration::MAX),
            "once:a" => job.slot("2", Duration::MAX).no_overlap(),
            "semaphore:a:1" => return redlock.semaphore("a", 1).run(work).await,
            _ => return redlock.mutex(resource).run(work).await,
        };
        let Once::Ran(waited) = job.run(work).await? else { panic!("{resource} is not done") };
        Ok(waited)
    };
    let waiter = |resource: &&str| {
        let waited = wait(redlock.clone(), resource.to_string());
        tokio::spawn(async { waited.await.expect("the lock becomes free").expect_err("the time") })
    };
    resources.iter().map(waiter).collect()
}

async fn assert_start_when_the_validity_ends(waiters: Vec<JoinHandle<Duration>>, kind: &str) {
    for waiter in waiters {
        let waited = waiter.await.expect("no panic");
        assert!((VALIDITY..VALIDITY + SECOND / 20).contains(&waited), "{kind}: after {waited:?}");
    }
}

/// The release would reach the nodes, because only their replies are lost.
/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn run_without_renewals_keeps_its_keys_to_the_end() {
    for (kind, resources) in KINDS {
        let nodes = MemoryNodes::like_production(3, 1);
        let redlock = nodes.redlock();
        let task = run(kind, &redlock).await;
        let waiters = waiters(&nodes.redlock(), resources);
        nodes.partition(&redlock, 0..3, Partition::AnswersLost);
        sleep(VALIDITY - SECOND / 2).await;
        assert!(task.is_finished() || kind == "election", "{kind}: run waits for the end of the validity");
        assert_start_when_the_validity_ends(waiters, kind).await;
        task.abort();
    }
}

/// Makes the next lock of this client lack its key on the last of three nodes.
async fn client_that_reaches_two_nodes(nodes: &MemoryNodes) -> Redlock {
    let redlock = nodes.redlock();
    drop(redlock.fenced_mutex("opens the namespace").await.expect("free"));
    nodes.partition(&redlock, [2], Partition::CommandsLost);
    redlock
}

/// The node without a key and the restarted node are a quorum of missing keys. Only the last key keeps out the waiters.
/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn lock_lost_in_one_restart_keeps_its_last_key() {
    for (kind, resources) in KINDS {
        let nodes = MemoryNodes::like_production(3, 1);
        let redlock = client_that_reaches_two_nodes(&nodes).await;
        let start = Instant::now();
        let task = run(kind, &redlock).await;
        let (before, waiters) = (start.elapsed(), waiters(&nodes.redlock(), resources));
        sleep(SECOND / 2).await;
        nodes.stop(1);
        nodes.restart_empty(1);
        nodes.reconnect(&redlock);
        sleep(4 * SECOND).await;
        assert!(task.is_finished() || kind == "election", "{kind}: the loss is not reported");
        task.abort();
        for waiter in waiters {
            let waited = before + waiter.await.expect("no panic");
            assert!((VALIDITY..VALIDITY + SECOND).contains(&waited), "{kind}: after {waited:?}");
        }
        nodes.assert_nothing_left();
    }
}

#[tokio::test(start_paused = true)]
async fn guard_without_a_quorum_of_keys_is_invalid_and_its_drop_deletes() {
    let nodes = MemoryNodes::like_production(3, 1);
    let redlock = client_that_reaches_two_nodes(&nodes).await;
    let guard = redlock.mutex("a").await.expect("free");
    nodes.stop(1);
    nodes.restart_empty(1);
    nodes.reconnect(&redlock);
    guard.lost().await;
    assert!(guard.remaining().is_zero() && guard.ensure_valid_for(Duration::ZERO).is_err());
    assert!(nodes.keys(0).contains(&"redlock:a".to_owned()));
    drop(guard);
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn force_release_lets_a_waiter_start_at_once() {
    for (kind, is_local) in
        ["mutex", "fenced", "write"].into_iter().flat_map(|kind| [(kind, false), (kind, true)])
    {
        let nodes = MemoryNodes::like_production(3, 1);
        let redlock = nodes.redlock();
        let _task = run(kind, &redlock).await;
        let waiter = waiters(&if is_local { redlock.clone() } else { nodes.redlock() }, &["a"]).remove(0);
        sleep(SECOND / 10).await;
        nodes.redlock().mutex("a").force_release().await.expect("all nodes run");
        let waited = waiter.await.expect("no panic");
        assert!(waited < SECOND / 8, "{kind}, local: {is_local}: after {waited:?}");
    }
}

/// Guarantee: Time to stop
/// Guarantee: Restart protection
#[tokio::test(start_paused = true)]
async fn waiter_that_sees_all_nodes_restart_lets_the_validity_end() {
    for (count, (kind, resources)) in [1, 3].into_iter().flat_map(|count| KINDS.map(|kind| (count, kind))) {
        let nodes = MemoryNodes::like_production(count, 1);
        let task = run(kind, &nodes.redlock()).await;
        let waiters = waiters(&nodes.redlock(), resources);
        sleep(SECOND / 2).await;
        (0..count).for_each(|node| nodes.stop(node));
        (0..count).for_each(|node| nodes.restart_empty(node));
        sleep(SECOND).await;
        task.abort();
        for waiter in waiters {
            let waited = waiter.await.expect("no panic");
            assert!((VALIDITY..VALIDITY + 2 * SECOND).contains(&waited), "{kind}: after {waited:?}");
        }
    }
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn hold_at_most_leaves_the_same_margin_as_an_outage() {
    let margin = VALIDITY / 10;
    for (limit, has_outage) in [(60 * SECOND, true), (60 * SECOND, false), (SECOND / 10, false)] {
        let nodes = memory_nodes(1);
        let guard = nodes.redlock().mutex("a").hold_at_most(limit).await.expect("free");
        let start = Instant::now();
        if has_outage {
            nodes.stop(0);
        }
        guard.lost().await;
        let (end, remaining) = (if has_outage { VALIDITY } else { limit + margin }, guard.remaining());
        assert_eq!(start.elapsed() + remaining, end);
        assert!(margin.abs_diff(remaining) < Duration::from_millis(1), "{limit:?}: {remaining:?} to stop");
    }
}

/// The second interval is the longest that is accepted.
/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn renewal_interval_leaves_the_usual_margin() {
    for interval in [3_000, 9_693].map(Duration::from_millis) {
        let nodes = memory_nodes(1);
        let mutex = nodes.redlock().mutex("a").renewal(redlock_quorum::Renewal::Every(interval));
        let guard = mutex.await.expect("free");
        sleep(60 * SECOND).await;
        assert!(!guard.is_lost(), "{interval:?}");
        nodes.stop(0);
        guard.lost().await;
        let error = guard.remaining().abs_diff(VALIDITY / 10);
        assert!(error < Duration::from_millis(1), "{interval:?}: {guard:?}");
    }
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn advised_margin_applies_to_each_renewal_and_limit() {
    use redlock_quorum::Renewal::{Every, Never, WhileHeld};

    let second = Duration::from_secs(1);
    for (renewal, limit) in [(Never, 60 * second), (Every(3 * second), 60 * second), (WhileHeld, 5 * second)]
    {
        let nodes = memory_nodes(1);
        let redlock = nodes.builder().margin(second).connect().await.expect("a node");
        let guard = redlock.mutex("a").renewal(renewal).hold_at_most(limit).await.expect("free");
        nodes.stop(0);
        guard.lost().await;
        assert!(guard.remaining() >= Duration::from_millis(990), "{renewal:?}: {guard:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_returns_in_time_and_keeps_the_keys() {
    for (kind, resources) in KINDS {
        // At the end of `main`, the task is dropped before it sees the loss.
        for is_dropped in [false, true] {
            let nodes = MemoryNodes::like_production(3, 1);
            let redlock = nodes.redlock();
            let task = run(kind, &redlock).await;
            let (start, waiters) = (Instant::now(), waiters(&nodes.redlock(), resources));
            assert_eq!(redlock.shutdown(SECOND).await.len(), resources.len(), "{kind}");
            if is_dropped {
                task.abort();
            }
            let _ = promptly(task).await;
            assert_eq!(start.elapsed(), SECOND, "{kind}");
            assert_start_when_the_validity_ends(waiters, kind).await;
            nodes.assert_nothing_left();
        }
    }
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn run_that_loses_one_lock_keeps_the_others() {
    for (kind, resources) in KINDS.into_iter().filter(|(_, resources)| resources.len() == 2) {
        for lost in 0..2 {
            let nodes = memory_nodes(3);
            let redlock = nodes.redlock();
            let (kept, mut both) = ([resources[1 - lost]], Vec::new());
            let work = async |lock: LockHandle| {
                both.extend(
                    [&redlock, &nodes.redlock()].into_iter().flat_map(|client| waiters(client, &kept)),
                );
                nodes.lose(resources[lost]);
                let _shows_the_loss = lock.extend(SECOND).await;
                pending::<()>().await;
            };
            let error = match kind {
                "set" => redlock.mutex_all(resources).run(work).await.err(),
                _ => redlock.once("a").slot("1", Duration::MAX).no_overlap().run(work).await.err(),
            };
            assert!(matches!(error, Some(RunError::Lost(_))), "{kind}");
            assert_start_when_the_validity_ends(both, kind).await;
            nodes.assert_nothing_left();
        }
    }
}

/// The release would reach the nodes, because only their replies are lost.
/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn guard_dropped_after_run_until_lost_keeps_its_keys() {
    for kind in ["fenced", "set", "spawned", "unpolled", "election"] {
        let nodes = MemoryNodes::like_production(3, 1);
        let redlock = nodes.redlock();
        let disturb = |resources| {
            nodes.partition(&redlock, 0..3, Partition::AnswersLost);
            waiters(&nodes.redlock(), resources)
        };
        let waiters = if kind == "election" {
            let leadership = redlock.election("a").campaign().await.expect("the only candidate");
            let waiters = disturb(&["a"]);
            assert!(!leadership.is_lost());
            leadership.run_until_lost(pending::<()>()).await.expect_err("lost");
            assert!(leadership.is_lost());
            waiters
        } else if kind == "fenced" {
            let guard = redlock.fenced_mutex("a").await.expect("free");
            let waiters = disturb(&["a"]);
            guard.run_until_lost(pending::<()>()).await.expect_err("lost");
            waiters
        } else {
            let guard = redlock.mutex_all(["a", "b"]).await.expect("free");
            let (waiters, work) = (disturb(&["a", "b"]), guard.handle().run_until_lost(pending::<()>()));
            match kind {
                "set" => _ = work.await.expect_err("lost"),
                "spawned" => _ = tokio::spawn(work).await.expect("no panic").expect_err("lost"),
                _ => {
                    _ = futures::future::select(Box::pin(sleep(VALIDITY - SECOND / 2)), Box::pin(work)).await;
                }
            }
            assert!(guard.is_lost() && guard.handle().is_lost() && !guard.remaining().is_zero(), "{kind}");
            waiters
        };
        assert_start_when_the_validity_ends(waiters, kind).await;
        nodes.assert_nothing_left();
    }
}

#[tokio::test(start_paused = true)]
async fn guard_after_run_until_lost_can_still_delete_its_keys() {
    let nodes = memory_nodes(3);
    let locks = nodes.redlock().mutex_all(["a", "b"]);
    let guard = locks.acquire().await.expect("free");
    assert_eq!(guard.run_until_lost(async { 7 }).await, Ok(7));
    drop(guard);
    nodes.assert_nothing_left();

    let guard = locks.acquire().await.expect("free");
    nodes.lose("a");
    guard.run_until_lost(pending::<()>()).await.expect_err("lost");
    guard.run_until_lost(async { panic!("work without the lock") }).await.expect_err("lost");
    promptly(guard.release()).await.expect_err("a key was gone");
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn work_that_ends_without_a_valid_lock_is_reported_as_lost() {
    let redlock = memory_nodes(1).redlock();
    let guard = redlock.mutex("a").await.expect("free");
    let work = async { futures::FutureExt::now_or_never(redlock.shutdown(Duration::ZERO)) };
    guard.run_until_lost(work).await.expect_err("lost");
}

#[tokio::test(start_paused = true)]
async fn shutdown_does_not_wait_for_a_lock_left_to_expire() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let task = run("set", &redlock).await;
    nodes.lose("a");
    task.await.expect("no panic");
    let start = Instant::now();
    assert!(redlock.shutdown(5 * SECOND).await.is_empty());
    assert_eq!((start.elapsed(), nodes.keys(0)), (Duration::ZERO, vec!["redlock:b".to_owned()]));
}

/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn leader_that_resigns_after_a_shutdown_is_replaced_at_once() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    let leadership = redlock.election("a").campaign().await.expect("the only candidate");
    let next = tokio::spawn(nodes.redlock().election("a").run(|_| async { Instant::now() }));
    redlock.shutdown(5 * SECOND).await;
    promptly(leadership.lost()).await;
    sleep(SECOND).await;
    let stopped = Instant::now();
    drop(leadership);
    assert_eq!(next.await.expect("no panic").expect("elected"), stopped);
}

/// On another thread, the loss can come between the check of `run` and the end of the work.
/// Guarantee: Time to stop
#[tokio::test(start_paused = true)]
async fn leader_that_returns_after_its_loss_keeps_its_keys() {
    let nodes = memory_nodes(1);
    let redlock = nodes.redlock();
    let lead = |_| async { futures::FutureExt::now_or_never(redlock.shutdown(Duration::ZERO)) };
    redlock.election("a").run(lead).await.expect("the work has returned");
    assert_start_when_the_validity_ends(waiters(&nodes.redlock(), &["a"]), "election").await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_respects_hold_at_least() {
    for ttl in [SECOND, 10 * SECOND] {
        let nodes = memory_nodes(1);
        let redlock = nodes.redlock();
        let guard = redlock.mutex("a").ttl(ttl).hold_at_least(5 * SECOND).await.expect("free");
        redlock.shutdown(Duration::ZERO).await;
        sleep(2 * SECOND).await;
        drop(guard);
        sleep(3 * SECOND).await;
        assert_eq!(nodes.keys(0), ["redlock:a"], "{ttl:?}");
        sleep(SECOND).await;
        nodes.assert_nothing_left();
    }
}

/// Guarantee: Fair share
#[tokio::test(start_paused = true)]
async fn client_whose_jobs_all_hang_lets_another_client_go_next() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, Duration::from_millis(1)));
    let busy = nodes.redlock().mutex("a").hold_at_most(SECOND);
    for _ in 0..10 {
        tokio::spawn(busy.run(|_| pending::<()>()));
    }
    sleep(SECOND / 2).await;
    let waited = waiters(&nodes.redlock(), &["a"]).remove(0).await.expect("no panic");
    assert!(waited < SECOND + VALIDITY / 10, "after {waited:?}");
}

/// Guarantee: Time to stop
#[cfg(feature = "blocking")]
#[tokio::test]
async fn blocking_run_after_a_loss_keeps_its_keys() {
    let cluster = harness::Cluster::start(1).await;
    for name in ["plain", "fenced"] {
        let redlock = cluster.builder().connect_blocking().expect("a server");
        let ran = match name {
            "plain" => redlock.mutex(name).run(|_| redlock.shutdown(Duration::ZERO)),
            _ => redlock.fenced_mutex(name).run(|_| redlock.shutdown(Duration::ZERO)),
        };
        assert!(matches!(ran, Err(RunError::Lost(_))), "{ran:?}");
        drop(redlock);
        assert!(cluster.servers[0].expiry(&format!("redlock:{name}")).await.is_some(), "{name}");
    }
}

/// Another future of the task can use up the budget that tokio gives to each poll.
/// Guarantee: Reported loss
#[tokio::test(start_paused = true)]
async fn work_in_a_task_without_budget_is_not_polled_after_a_loss() {
    let redlock = memory_nodes(1).redlock();
    let guard = redlock.mutex("a").await.expect("free");
    let work = std::future::poll_fn(|_| {
        assert!(!guard.is_lost(), "the work is polled after the loss");
        std::task::Poll::<()>::Pending
    });
    let mut call = std::pin::pin!(guard.run_until_lost(work));
    assert!(futures::poll!(&mut call).is_pending());
    redlock.shutdown(Duration::ZERO).await;
    while tokio::task::coop::has_budget_remaining() {
        tokio::task::coop::consume_budget().await;
    }
    call.await.expect_err("lost");
}
