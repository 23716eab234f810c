//! Stresses claims, local queues and mailboxes on several threads, with random [`pauses`] at each mutex and
//! each reading of the in-memory clock. Otherwise, these tests use only the public API.
//!
//! `REDLOCK_TEST_SEED` repeats the choices and pauses of each thread, but not the schedule of the operating
//! system.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Barrier, mpsc};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::try_join_all;
use harness::size::sized;
use harness::{Cluster, LONG_TTL, PROMPT, promptly, until};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::{advance, sleep, timeout};

use crate::testing::MemoryNodes;
use crate::tests::pauses::{self, draw, pause};
use crate::tests::random;
use crate::{AcquireError, AnyLock, Redlock, Renewal};

/// Repeats `trial` for two seconds, and until it has once returned `true`: it has reached the situation that
/// it is for.
fn stress(mut trial: impl FnMut() -> bool + Send + 'static) {
    let (seed, duration) = (random::seed(), Duration::from_secs(sized(2, 60)));
    println!("REDLOCK_TEST_SEED={seed}");
    let (progress, heartbeats) = mpsc::channel();
    let trials = thread::spawn(move || {
        pauses::enable(seed);
        let (start, mut is_reached) = (Instant::now(), false);
        while start.elapsed() < duration || !is_reached {
            is_reached |= trial();
            assert!(is_reached || start.elapsed() < 10 * PROMPT, "the trials do not reach their situation");
            let _ = progress.send(());
        }
    });
    // No timer of tokio can end a deadlock of threads.
    let end = (0..).find_map(|_| heartbeats.recv_timeout(4 * PROMPT).err());
    assert_eq!(end, Some(mpsc::RecvTimeoutError::Disconnected), "a thread hangs");
    trials.join().unwrap_or_else(|panic| resume_unwind(panic));
}

/// Starts a thread with pauses.
fn spawn<'a, T: Send + 'a>(
    scope: &'a Scope<'a, '_>,
    work: impl FnOnce() -> T + Send + 'a,
) -> ScopedJoinHandle<'a, T> {
    let seed = draw(u64::MAX);
    scope.spawn(move || {
        pauses::enable(seed);
        work()
    })
}

/// Starts a runtime whose workers pause.
fn runtime() -> Runtime {
    let seed = AtomicU64::new(draw(u64::MAX));
    let enable = move || pauses::enable(seed.fetch_add(1, SeqCst));
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).on_thread_start(enable).enable_all().build().expect("a runtime")
}

/// No lock of this client expires, and no node is too slow for it, even on a busy machine.
fn patient_client(nodes: &MemoryNodes) -> Redlock {
    let builder = nodes.builder().ttl(10 * LONG_TTL).max_ttl(10 * LONG_TTL).node_timeout(PROMPT);
    builder.connect_lazy().expect("valid settings")
}

#[test]
fn guard_dropped_during_answers_is_invalid_and_its_lock_is_free() {
    stress(|| {
        let (runtime, nodes) = (runtime(), MemoryNodes::seeded(3, draw(u64::MAX)));
        let _context = runtime.enter();
        let mutex = patient_client(&nodes).mutex("a");
        let try_acquire = || runtime.block_on(mutex.try_acquire());
        let mut guard = try_acquire().expect("free");
        // The threads end when the test drops the sender, even in a panic.
        let (current, handles) = watch::channel(guard.handle());
        let repeat = |work: &dyn Fn()| {
            let _context = runtime.enter();
            while handles.has_changed().is_ok() {
                work();
            }
        };
        let handle = || handles.borrow().clone();
        thread::scope(|scope| {
            let current = current;
            spawn(scope, || {
                repeat(&|| {
                    nodes.stall(2);
                    nodes.start(2);
                });
            });
            // These calls compete with the drop for the state of the claim.
            for _ in 0..2 {
                spawn(scope, || repeat(&|| drop(handle().last_report())));
            }
            for _ in 0..20 {
                drop(guard);
                assert!(
                    handle().remaining().is_zero() && handle().is_lost(),
                    "a handle is valid after the drop"
                );
                guard = try_acquire().expect("the only caller gets the lock after the drop");
                current.send_replace(guard.handle());
                (0..draw(20)).for_each(|_| pause());
            }
        });
        true
    });
}

/// Lets a node answer a renewal on one thread, while paused time jumps by `jump` and another thread polls
/// `has_ended`. No result may change from `true` to `false`. Returns the last results.
fn renew_at_the_last_moment(
    runtime: &Runtime,
    nodes: &MemoryNodes,
    jump: impl FnOnce() -> Duration,
    has_ended: impl Fn() -> [bool; 2],
) -> [bool; 2] {
    nodes.stall(0);
    runtime.block_on(sleep(RENEWAL * 3 / 2));
    let (jump, barrier, poller_jumps) = (jump(), Barrier::new(2), draw(2) == 0);
    // The first poll moves the clock. The timers fire later, as on a busy runtime.
    let jump_if = |jumps: bool| jumps.then(|| advance(jump).now_or_never());
    let run_tasks = || (0..3).for_each(|_| runtime.block_on(yield_now()));
    let mut seen = Vec::new();
    thread::scope(|scope| {
        spawn(scope, || {
            let _context = runtime.enter();
            barrier.wait();
            nodes.start(0);
            run_tasks();
            jump_if(!poller_jumps);
        });
        barrier.wait();
        seen.extend((0..draw(8)).map(|_| has_ended()));
        jump_if(poller_jumps);
        seen.extend((0..4).map(|_| has_ended()));
    });
    run_tasks();
    seen.push(has_ended());
    seen.dedup();
    let is_final = |place: usize| seen.iter().map(|ended| ended[place]).is_sorted();
    assert!(is_final(0) && is_final(1), "a loss was not final. [is invalid, is lost]: {seen:?}");
    has_ended()
}

const RENEWAL: Duration = Duration::from_secs(1);

#[test]
fn loss_during_the_answer_to_a_renewal_is_final() {
    let (mut trials, mut outcomes) = (0, [[false; 2]; 2]);
    stress(move || {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime");
        let _context = runtime.enter();
        let nodes = MemoryNodes::seeded(1, draw(u64::MAX));
        let builder = nodes.builder().ttl(10 * RENEWAL).node_timeout(2 * RENEWAL);
        let redlock = builder.connect_lazy().expect("valid settings");
        let is_election = draw(2) == 0;
        let [is_invalid, _] = if is_election {
            let leader = runtime.block_on(redlock.election("a").retry(RENEWAL).campaign()).expect("free");
            let has_ended = || [!leader.is_leader(), leader.is_lost()];
            renew_at_the_last_moment(&runtime, &nodes, || leader.remaining(), has_ended)
        } else {
            let mutex = redlock.mutex("a").renewal(Renewal::Every(RENEWAL));
            let guard = runtime.block_on(mutex.acquire()).expect("free");
            // The loss is reported before the validity ends. Jump to either moment.
            let jump = || guard.remaining() - RENEWAL / 2 * (draw(2) * draw(6)) as u32;
            renew_at_the_last_moment(&runtime, &nodes, jump, || {
                [guard.remaining().is_zero(), guard.is_lost()]
            })
        };
        outcomes[usize::from(is_election)][usize::from(is_invalid)] = true;
        trials += 1;
        // Few trials hit the race, so a busy machine must not run fewer.
        trials >= 250 && outcomes == [[true; 2]; 2]
    });
}

/// A lock, the resources that it covers, and how many of the [`SHARES`] of each one its holder uses.
type Kind = (AnyLock, &'static [usize], u64);

const SHARES: u64 = 100;

fn kinds(redlock: &Redlock, family: u64) -> Vec<Kind> {
    let (mutex, rwlock) = (|name| redlock.mutex(name).into(), redlock.rwlock("a"));
    let set = |names| redlock.mutex_all(names).into();
    match family {
        0 => vec![(mutex("a"), &[0], SHARES)],
        1 => vec![(redlock.semaphore("a", 2).into(), &[0], SHARES / 2)],
        2 => vec![(rwlock.read().into(), &[0], 1), (rwlock.write().into(), &[0], SHARES)],
        _ => vec![(set(["a", "b"]), &[0, 1], SHARES), (mutex("a"), &[0], SHARES), (mutex("b"), &[1], SHARES)],
    }
}

/// Makes one call that waits, tries, times out or is cancelled.
async fn call((lock, resources, shares): &Kind, used: &[AtomicU64; 2]) {
    let (short, patient) = (Duration::from_micros(1 + draw(3_000)), lock.clone().wait_forever());
    let guard = match draw(5) {
        0 => Some(promptly(patient.acquire()).await),
        1 => Some(promptly(lock.try_acquire()).await)
            .filter(|result| !matches!(result, Err(AcquireError::Held(_)))),
        2 => Some(promptly(lock.clone().acquire_timeout(short).acquire()).await)
            .filter(|result| !matches!(result, Err(AcquireError::Held(_) | AcquireError::NoQuorum(_)))),
        3 => timeout(short, patient.acquire()).await.ok(),
        _ => patient.acquire().now_or_never(),
    };
    let Some(guard) = guard.transpose().expect("healthy nodes") else { return };
    for resource in *resources {
        assert!(used[*resource].fetch_add(*shares, SeqCst) + shares <= SHARES, "holders overlap: {lock:?}");
    }
    sleep(Duration::from_millis(draw(2))).await;
    resources.iter().for_each(|resource| _ = used[*resource].fetch_sub(*shares, SeqCst));
    if draw(2) == 0 {
        promptly(guard.release()).await.expect("held");
    }
}

#[test]
fn callers_that_give_up_never_overlap_hang_or_leave_keys() {
    let mut trials = 0;
    stress(move || {
        let (runtime, nodes) = (runtime(), MemoryNodes::seeded(3, draw(u64::MAX)));
        let _context = runtime.enter();
        let (clients, used) = ([(); 2].map(|()| patient_client(&nodes)), Default::default());
        thread::scope(|scope| {
            for client in [0, 0, 0, 1, 1] {
                let (kinds, runtime, used) = (kinds(&clients[client], trials % 4), &runtime, &used);
                spawn(scope, move || {
                    (0..10).for_each(|_| {
                        runtime.block_on(call(&kinds[draw(kinds.len() as u64) as usize], used));
                    });
                });
            }
        });
        runtime.block_on(until("no key is left", async || (0..3).all(|node| nodes.keys(node).is_empty())));
        trials += 1;
        trials >= 4
    });
}

#[test]
fn guards_dropped_while_their_runtime_ends_leave_no_key() {
    let servers = Runtime::new().expect("a runtime");
    let cluster = servers.block_on(Cluster::start(1));
    stress(move || {
        let runtime = runtime();
        // A client from the harness would be of another copy of this crate, without the pauses.
        let builder = Redlock::builder().nodes(cluster.addresses());
        let redlock = runtime.block_on(builder.ttl(LONG_TTL).max_ttl(LONG_TTL).connect()).expect("a server");
        let barrier = Barrier::new(4);
        let guards = ["a", "b", "c"].map(|name| {
            let calls =
                (0..10).map(|number| redlock.mutex(format!("{name}{number}")).wait_forever().acquire());
            runtime.block_on(promptly(try_join_all(calls))).expect("free")
        });
        thread::scope(|scope| {
            for guards in guards {
                spawn(scope, || {
                    barrier.wait();
                    guards.into_iter().for_each(drop);
                });
            }
            barrier.wait();
            (0..draw(100)).for_each(|_| pause());
            drop(runtime);
        });
        servers.block_on(cluster.assert_nothing_left());
        true
    });
}
