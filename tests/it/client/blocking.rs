//! The calls for synchronous code, with and without a tokio runtime around them.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use harness::{Cluster, PROMPT, SHORT_TTL, UnlessHeld, memory_nodes};
use redlock_quorum::blocking::{AnyLock, Guard, Redlock};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, Finished, LeaderChange, Once, Role, RunError, Skipped, Tried};
use tokio::task::spawn_blocking;

use crate::common::new_runtime;

/// No thread runs a tokio runtime here.
#[test]
fn threads_without_tokio_lock_one_at_a_time() {
    let nodes = memory_nodes(3);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    let counter = std::sync::Mutex::new(0);
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for _ in 0..5 {
                    let _guard = redlock.mutex("counter").acquire().expect("a lock");
                    let before = *counter.lock().expect("no panic");
                    thread::yield_now();
                    *counter.lock().expect("no panic") = before + 1;
                }
            });
        }
    });
    assert_eq!(*counter.lock().expect("no panic"), 40);
    nodes.assert_nothing_left();
}

#[tokio::test]
async fn extra_lengthy_sleeping_thread_keeps_its_lock_and_a_drop_frees_it_at_once() {
    let cluster = Cluster::start(1).await;
    let builder = cluster.builder();
    let program = move || {
        let (redlock, other) = (builder.clone().connect_blocking()?, builder.connect_blocking()?);
        let guard = redlock.mutex("job").ttl(SHORT_TTL).acquire()?;
        thread::sleep(SHORT_TTL * 5 / 4);
        assert!(guard.is_valid() && other.mutex("job").try_acquire().is_err_and(|error| error.is_held()));
        drop(guard);
        other.mutex("job").try_acquire().expect("the drop waits for the release").release()?;
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(())
    };
    spawn_blocking(program).await.expect("no panic").expect("a lock");
}

/// A web handler may call synchronous code on the thread of its runtime. This blocks the runtime, but the call must not panic or
/// hang.
#[tokio::test]
async fn blocking_call_on_a_runtime_thread_works() {
    let redlock = memory_nodes(1).builder().connect_blocking().expect("in-memory nodes");
    let token = redlock.fenced_mutex("job").acquire().expect("a lock").fencing_token();
    assert!(redlock.fenced_mutex("job").try_acquire().expect("free").fencing_token() > token);
}

#[test]
fn run_reports_a_lock_that_was_lost_during_the_work() {
    let nodes = memory_nodes(3);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    let mutex = redlock.mutex("job");
    assert!(mutex.run(|guard| guard.is_valid()).expect("a lock"));
    let second = mutex.try_run(|_| mutex.try_run(|_| ()).expect("a majority"));
    assert_eq!(second.expect("a majority"), Tried::Ran(Tried::Held));
    let lost = mutex.run(|guard| {
        mutex.force_release().expect("a majority");
        while !guard.is_lost() {
            thread::yield_now();
        }
    });
    assert!(matches!(lost, Err(RunError::Lost(_))), "{lost:?}");
}

#[test]
fn result_of_work_is_kept_if_the_lock_was_lost() {
    let nodes = MemoryNodes::like_production(3, 1);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    let (mutex, fenced, set) = (redlock.mutex("a"), redlock.fenced_mutex("b"), redlock.mutex_all(["c", "d"]));
    let lose = |guard: &Guard, payment: u32| {
        ["a", "b", "c"].iter().for_each(|lock| _ = redlock.mutex(lock).force_release().expect("a majority"));
        while !guard.is_lost() {
            thread::yield_now();
        }
        payment
    };
    assert_eq!(mutex.run_to_end(|_| 1).expect("free"), Finished::Held(1));
    assert_eq!(mutex.run_to_end(|guard| lose(guard, 2)).expect("free"), Finished::Lost(2));
    assert_eq!(fenced.run_to_end(|guard| lose(guard, 3)).expect("free"), Finished::Lost(3));
    assert_eq!(set.run_to_end(|guard| lose(guard, 4)).expect("free"), Finished::Lost(4));
}

#[test]
fn guard_of_a_thread_names_its_lock() {
    let redlock = memory_nodes(1).builder().holder("shop").connect_blocking().expect("in-memory nodes");
    let guard = redlock.mutex("job").metadata("nightly").acquire().expect("free");
    assert_eq!((&*guard.key(), &*guard.holder()), ("redlock:job", "shop"));
    assert_eq!(guard.metadata().as_deref(), Some("nightly"));
    assert_eq!((guard.acquire_report().granted(), guard.last_report().granted()), (1, 1));
    assert!(guard.handle().is_valid());
    assert!(format!("{guard:?}").starts_with("Guard { key: \"redlock:job\", remaining: "), "{guard:?}");
}

#[test]
fn thread_runs_a_job_once() {
    let nodes = memory_nodes(3);
    let client = || nodes.builder().connect_blocking().expect("in-memory nodes");
    let (redlock, other) = (client(), client());
    let job = |redlock: &Redlock| redlock.once("migrate").slot("v42", Duration::MAX);
    let failed = job(&redlock).run(|_| Err::<u32, _>("no disk space"));
    assert_eq!(failed.expect("a majority"), Once::Ran(Err("no disk space")));
    let panicked =
        std::panic::catch_unwind(AssertUnwindSafe(|| job(&redlock).run(|_| -> () { panic!("a bug") })));
    assert!(panicked.is_err());
    let done = job(&other).wait().run(|lock| {
        assert!(lock.is_valid());
        assert_eq!(job(&redlock).run(|_| ()).expect("a majority"), Once::Skipped(Skipped::Running));
        Ok::<_, &str>(7)
    });
    assert_eq!(done.expect("a majority"), Once::Ran(Ok(7)));
    assert_eq!(job(&redlock).run(|_| ()).expect("a majority"), Once::Skipped(Skipped::Done));
    assert!(redlock.once("migrate").run(|_| ()).is_err(), "without a slot");
}

/// The job cannot be stopped, so its result must not get lost.
#[test]
fn job_of_a_thread_returns_its_result_if_the_lock_was_lost() {
    let nodes = MemoryNodes::like_production(3, 1);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    for (slot, result, expected) in
        [("1", Ok(7), Once::NotRecorded(Ok(7))), ("2", Err("failed"), Once::Ran(Err("failed")))]
    {
        let outcome = redlock.once("pay").slot(slot, Duration::MAX).run(|lock| {
            redlock.mutex(format!("once:pay:{slot}")).force_release().expect("a majority");
            while !lock.remaining().is_zero() {
                thread::yield_now();
            }
            result
        });
        assert_eq!(outcome.expect("a majority"), expected);
    }
}

#[test]
fn thread_can_lock_several_resources() {
    let nodes = memory_nodes(3);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    let pair = redlock.mutex_all(["a", "b"]).acquire_timeout(PROMPT);
    let single = redlock.mutex("b");
    let is_free = || single.try_acquire().unless_held().expect("a majority").is_some();
    assert!(!pair.run(|_| is_free()).expect("free") && is_free());
    drop(pair.try_acquire().expect("free"));
    nodes.assert_nothing_left();
}

#[test]
fn threads_share_the_permits_of_a_semaphore() {
    let nodes = memory_nodes(3);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    let semaphore = redlock.semaphore("job", 2).acquire_timeout(PROMPT);
    let working = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| {
                let ran = semaphore.run(|_| {
                    assert!(working.fetch_add(1, Ordering::SeqCst) < 2, "three threads have a permit");
                    thread::yield_now();
                    working.fetch_sub(1, Ordering::SeqCst);
                });
                ran.expect("a permit");
            });
        }
    });
    let _guards = [semaphore.acquire(), semaphore.acquire()].map(|guard| guard.expect("free"));
    assert_eq!(semaphore.try_run(|_| ()).expect("a majority"), Tried::Held);
    assert!(semaphore.inspect().expect("a majority").iter().all(|permit| permit.by_majority()));
}

#[test]
fn invalid_setting_is_reported_by_its_name() {
    let redlock = memory_nodes(1).builder().connect_blocking().expect("in-memory nodes");
    let error = redlock.mutex("job").ttl(Duration::ZERO).acquire().expect_err("invalid");
    assert!(error.to_string().starts_with("ttl is 0ns"), "{error}");
}

#[test]
fn thread_leads_proclaims_and_resigns() {
    let nodes = memory_nodes(3);
    let election = || nodes.builder().connect_blocking().expect("in-memory nodes").election("a");
    let (ours, theirs) = (election().candidate("ours"), election());
    let mut observer = theirs.observe().expect("valid settings");
    assert_eq!(observer.changed(PROMPT), Some(LeaderChange::NoLeader));
    assert_eq!(observer.changed(Duration::from_millis(1)), None);

    let leadership = ours.campaign().expect("elected");
    leadership.proclaim("here").expect("the leader");
    assert!(
        matches!(observer.changed(PROMPT), Some(LeaderChange::Leader(leader)) if leader.candidate() == "ours")
    );
    assert_eq!(theirs.leader().expect("a majority").expect("elected").proclaimed(), "here");
    assert_eq!(theirs.try_run(|_| ()).expect("a majority"), Tried::Held);
    drop(leadership);
    assert_eq!(ours.status().role(), Role::Idle);
    theirs.try_campaign().expect("the drop waits").resign().expect("the leader");
    assert_eq!(theirs.run_to_end(|leader| leader.is_leader()).expect("elected"), Finished::Held(true));
}

#[test]
fn thread_that_loses_its_leadership_leads_again() {
    let nodes = MemoryNodes::like_production(3, 1);
    let election = nodes.builder().connect_blocking().expect("in-memory nodes").election("a");
    let mut terms = Vec::new();
    let calls = election.run(|leader| {
        terms.push(leader.term());
        if terms.len() == 1 {
            election.force_release().expect("a majority");
            while leader.is_leader() {
                thread::yield_now();
            }
        }
        terms.len()
    });
    assert_eq!(calls.expect("elected"), 2);
    assert!(terms[0] < terms[1], "{terms:?}");
}

/// Guarantee: Time to stop
#[test]
fn thread_that_leads_during_a_shutdown_keeps_its_keys() {
    let nodes = memory_nodes(1);
    let redlock = nodes.builder().max_ttl(PROMPT).ttl(PROMPT).connect_blocking().expect("in-memory nodes");
    let led = redlock.election("a").run(|_| redlock.shutdown(Duration::ZERO));
    assert!(matches!(led, Err(AcquireError::Closed)), "{led:?}");
    assert!(nodes.keys(0).contains(&"redlock:a".to_owned()), "{:?}", nodes.keys(0));
}

#[test]
fn one_function_of_a_thread_runs_under_any_kind_of_lock() {
    let redlock = memory_nodes(3).builder().connect_blocking().expect("in-memory nodes");
    let locks: [AnyLock; 4] = [
        redlock.mutex("a").into(),
        redlock.fenced_mutex("a").into(),
        redlock.mutex_all(["a", "b"]).into(),
        redlock.semaphore("a", 1).into(),
    ];
    let has_token = |lock: AnyLock| lock.run(|guard| guard.handle().fencing_token().is_some()).expect("free");
    assert_eq!(locks.map(has_token), [false, true, false, false]);
}

#[test]
fn guard_of_a_thread_reports_its_real_validity() {
    let redlock = memory_nodes(1).builder().max_ttl(PROMPT * 4).connect_blocking().expect("in-memory nodes");
    let guard = redlock.mutex("a").ttl(PROMPT).acquire().expect("free");
    assert!(guard.remaining() <= PROMPT);
    assert!(guard.ensure_valid_for(PROMPT * 3).is_err());
    guard.extend(PROMPT * 4).expect("held");
    assert!(guard.ensure_valid_for(PROMPT * 3).is_ok());
}

#[test]
fn calls_of_a_thread_fail_if_their_lock_is_gone() {
    let nodes = memory_nodes(1);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    let guard = redlock.mutex("a").acquire().expect("free");
    let fenced = redlock.fenced_mutex("b").acquire().expect("free");
    let leadership = redlock.election("c").campaign().expect("elected");
    for resource in ["a", "b", "c"] {
        nodes.lose(resource);
    }
    assert!(guard.extend(Duration::from_secs(10)).is_err());
    assert!(guard.release().is_err());
    assert!(fenced.release().is_err());
    assert!(leadership.resign().is_err());
    assert_eq!(redlock.election("d").run_to_end(|_| nodes.lose("d")).expect("elected"), Finished::Lost(()));
}

/// Guarantee: Time to stop
#[test]
fn thread_is_told_to_stop_at_the_same_time_as_its_handle() {
    let nodes = memory_nodes(1);
    let redlock = nodes.builder().max_ttl(SHORT_TTL).connect_blocking().expect("in-memory nodes");
    let guard = redlock.mutex("a").acquire().expect("free");
    let leadership = redlock.election("b").campaign().expect("elected");
    assert!(leadership.remaining() <= SHORT_TTL);
    nodes.stop(0);
    new_runtime().block_on(async {
        tokio::join!(
            async {
                guard.handle().lost().await;
                assert!(guard.is_lost());
            },
            async {
                leadership.handle().lost().await;
                assert!(leadership.is_lost() && !leadership.is_leader());
            }
        );
    });
}

/// Guarantee: Time to stop
#[test]
fn thread_that_tries_to_lead_during_a_shutdown_keeps_its_keys() {
    let nodes = memory_nodes(1);
    let redlock = nodes.builder().max_ttl(PROMPT).ttl(PROMPT).connect_blocking().expect("in-memory nodes");
    let led = redlock.election("a").try_run(|_| redlock.shutdown(Duration::ZERO));
    assert!(matches!(led, Err(RunError::Lost(_))), "{led:?}");
    assert!(nodes.keys(0).contains(&"redlock:a".to_owned()), "{:?}", nodes.keys(0));
}

/// The process may end after the drop.
#[test]
fn drop_on_a_thread_waits_for_the_release() {
    const DELAY: Duration = Duration::from_millis(100);
    let nodes = memory_nodes(1);
    let redlock = nodes.builder().connect_blocking().expect("in-memory nodes");
    let leadership = redlock.election("a").campaign().expect("elected");
    let guard = redlock.mutex("b").acquire().expect("free");
    nodes.delay(0, DELAY);
    let start = Instant::now();
    drop(leadership);
    assert!(start.elapsed() >= DELAY);
    let start = Instant::now();
    drop(guard);
    assert!(start.elapsed() >= DELAY);
}

#[test]
fn job_of_a_thread_follows_its_settings() {
    const LIMIT: Duration = Duration::from_secs(8);
    let redlock = memory_nodes(1).builder().connect_blocking().expect("in-memory nodes");
    let job =
        |slot| redlock.once("pay").slot(slot, Duration::MAX).at_most_once().no_overlap().hold_at_most(LIMIT);
    let failed = job("1").run(|lock| {
        assert!(lock.remaining() <= LIMIT + Duration::from_secs(1));
        assert_eq!(job("2").run(|_| ()).expect("a majority"), Once::Skipped(Skipped::Running));
        Err::<(), _>("declined")
    });
    assert_eq!(failed.expect("a majority"), Once::Ran(Err("declined")));
    assert_eq!(job("1").run(|_| ()).expect("a majority"), Once::Skipped(Skipped::Done));
}

/// A lease that is passed on keeps its value. The drop of a blocking guard ends the hold on another thread,
/// which knows nothing of a panic or a cancellation.
#[test]
fn thread_passes_its_lease_on_unless_it_panics_or_is_cancelled() {
    let (nodes, runtime) = (memory_nodes(1), new_runtime());
    // A lease is young for 50 ms then.
    nodes.delay(0, Duration::from_millis(10));
    let mutex = nodes.builder().connect_blocking().expect("in-memory nodes").mutex("busy");
    let outer = runtime.block_on(async { memory_nodes(1).redlock().mutex("outer") });
    let value = || mutex.inspect().expect("it answers").value().map(<[u8]>::to_vec);
    let is_passed = |end: &dyn Fn(Guard)| {
        let first = mutex.acquire().expect("free");
        thread::scope(|scope| {
            let next = scope.spawn(|| mutex.acquire().map(|_guard| value()));
            // A round trip, in which the other thread usually joins the queue.
            let first_value = value();
            let _ = std::panic::catch_unwind(AssertUnwindSafe(|| end(first)));
            next.join().expect("no panic").expect("its turn") == first_value
        })
    };
    let cancel = |inner: Guard| {
        runtime.block_on(async {
            let guard = outer.acquire().await.expect("free");
            let handle = guard.handle();
            let work = handle.run_until_lost(async move {
                let _inner = inner;
                drop(guard);
                std::future::pending::<()>().await;
            });
            let _lost = work.await;
        });
    };
    assert!((0..50).any(|_| is_passed(&drop)));
    assert!(!(0..5).any(|_| is_passed(&|_guard| std::panic::resume_unwind(Box::new(())))));
    assert!(!(0..5).any(|_| is_passed(&cancel)));
}
