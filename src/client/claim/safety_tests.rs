//! Safety rules that the public API shows only in a race. These tests force the order of the steps.

use std::panic::RefUnwindSafe;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};
use std::{fmt, future};

use futures::{FutureExt, poll};
use tokio::time::{sleep, timeout};

use super::ActiveClaim;
use crate::client::call::Call;
use crate::client::kinds::mutex;
use crate::config::client::ClientConfig;
use crate::node::backend::{Backend, Started};
use crate::node::{Deliveries, Node, NodeEvents, ReplySender, ScanFuture, ScanTarget, Watcher};
use crate::protocol::wire::{Command, Key, Value};
use crate::system::sync::lock;
use crate::system::thread::BackgroundThread;
use crate::testing::MemoryNodes;
use crate::{AcquireError, ConnectError, Once, RedlockBuilder};

const MOMENT: Duration = Duration::from_millis(100);

/// Wraps a back end or a node. A command for which `hangs` returns `true` is neither executed nor answered.
struct Filter<T> {
    inner: T,
    hangs: Arc<dyn Fn(&Command) -> bool + Send + Sync + RefUnwindSafe>,
    unanswered: Mutex<Vec<ReplySender>>,
}

impl<T> fmt::Debug for Filter<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Filter")
    }
}

impl Backend for Filter<Arc<dyn Backend>> {
    fn start(&self, settings: &ClientConfig, events: Arc<dyn NodeEvents>) -> Result<Started, ConnectError> {
        // `MemoryNodes` ignores the setting `own_thread`.
        let own_thread =
            settings.has_own_thread.then(|| Arc::new(BackgroundThread::start().expect("a thread")));
        let _context = own_thread.as_ref().map(|thread| thread.runtime.enter());
        let mut started = self.inner.start(settings, events)?;
        started.environment.own_thread.clone_from(&own_thread);
        let wrap = |node: &Arc<dyn Node>| -> Arc<dyn Node> {
            Arc::new(Filter { inner: node.clone(), hangs: self.hangs.clone(), unanswered: Mutex::default() })
        };
        started.environment.nodes = started.environment.nodes.iter().map(wrap).collect();
        Ok(started)
    }
}

impl Node for Filter<Arc<dyn Node>> {
    fn submit(&self, command: Command, reply: ReplySender) -> Deliveries {
        if (self.hangs)(&command) {
            lock(&self.unanswered).push(reply);
            return Deliveries::default();
        }
        self.inner.submit(command, reply)
    }

    fn watch(&self, key: &Key, value: &Value, watcher: Weak<dyn Watcher>) -> Deliveries {
        self.inner.watch(key, value, watcher)
    }

    fn has_scripts(&self) -> bool {
        true
    }

    fn scan(&self, target: ScanTarget, prefix: &Key, limit: usize) -> ScanFuture {
        self.inner.scan(target, prefix, limit)
    }
}

pub(super) fn filtered(
    nodes: &MemoryNodes,
    hangs: impl Fn(&Command) -> bool + Send + Sync + RefUnwindSafe + 'static,
) -> RedlockBuilder {
    let inner: Arc<dyn Backend> = nodes.group.clone();
    RedlockBuilder::with_backend(Arc::new(Filter {
        inner,
        hangs: Arc::new(hangs),
        unanswered: Mutex::default(),
    }))
    .own_thread(false)
}

fn is_release_of(command: &Command, name: &str) -> bool {
    matches!(command, Command::Release { key, .. } if key.as_bytes() == name.as_bytes())
}

#[tokio::test(start_paused = true)]
async fn handle_is_invalid_before_its_release_is_sent() {
    static HOLDER: OnceLock<Arc<ActiveClaim>> = OnceLock::new();
    static IS_INVALID: AtomicBool = AtomicBool::new(false);
    let builder = filtered(&MemoryNodes::seeded(1, 1), |_| {
        if let Some(holder) = HOLDER.get() {
            // `is_valid` would wait for the state of the claim, which is locked here.
            let valid_until = holder.valid_until.load(Ordering::Acquire);
            IS_INVALID.store(valid_until <= holder.now().as_nanos(), Ordering::Release);
        }
        false
    });
    let guard = builder.connect_lazy().expect("valid").mutex("a").acquire().await.expect("free");
    HOLDER.get_or_init(|| guard.handle().first);
    drop(guard);
    assert!(IS_INVALID.load(Ordering::Acquire));
}

/// The process may end after the release.
#[tokio::test(start_paused = true)]
async fn release_of_a_writer_waits_for_its_gate() {
    let builder = filtered(&MemoryNodes::seeded(1, 1), |command| is_release_of(command, "redlock:rwlock:a"));
    let guard = builder.connect_lazy().expect("valid").rwlock("a").write().acquire().await.expect("free");
    assert!(timeout(MOMENT, guard.release()).await.is_err());
}

#[test]
fn exit_with_an_own_thread_waits_for_gates_and_unused_locks() {
    for hanging in ["redlock:rwlock:a", "redlock:b"] {
        let nodes = MemoryNodes::seeded(1, 1);
        let builder = filtered(&nodes, move |command| is_release_of(command, hanging)).own_thread(true);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let redlock = runtime.block_on(builder.connect()).expect("valid");
        let writer = runtime.block_on(redlock.rwlock("a").write().acquire()).expect("free");
        let call = Call::trying(&redlock.mutex("b").request).expect("valid");
        let unused = runtime.block_on(mutex::try_acquire(call)).expect("free");
        let node_timeout = unused.config.node_timeout;
        let start = Instant::now();
        drop((writer, unused));
        assert!(start.elapsed() >= node_timeout, "{hanging}");
    }
}

#[test]
fn busy_own_thread_does_not_shorten_the_wait_for_a_roll_back() {
    static HANGS: AtomicBool = AtomicBool::new(false);
    let builder = filtered(&MemoryNodes::seeded(1, 1), |_| HANGS.load(Ordering::Acquire)).own_thread(true);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let redlock = runtime.block_on(builder.connect()).expect("valid");
    let earlier = runtime.block_on(redlock.mutex("a").acquire()).expect("free").handle().first;
    let node_timeout = earlier.config.node_timeout;
    HANGS.store(true, Ordering::Release);
    let mut call = Box::pin(redlock.mutex("b").acquire());
    assert!(runtime.block_on(async { poll!(&mut call) }).is_pending());

    let start = Instant::now();
    let thread = earlier.context.own_thread.as_ref().expect("an own thread");
    thread.runtime.spawn(async move { std::thread::sleep(node_timeout) });
    drop(call);
    assert!(start.elapsed() >= 2 * node_timeout, "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn failed_node_is_no_part_of_the_quorum_of_a_release() {
    let nodes = MemoryNodes::seeded(3, 1);
    let guard = nodes.redlock().mutex("a").acquire().await.expect("free");
    let claim = guard.handle().first;
    nodes.stop(0);
    nodes.stall(1);
    drop(guard);
    sleep(MOMENT).await;
    assert!(claim.release_lacks_quorum());
    nodes.start(1);
    sleep(MOMENT).await;
    assert!(!claim.release_lacks_quorum());
}

#[tokio::test(start_paused = true)]
async fn drop_behind_an_overdue_release_lets_the_nodes_write() {
    let nodes = MemoryNodes::seeded(1, 1);
    let guard = nodes.redlock().mutex("a").acquire().await.expect("free");
    let claim = guard.handle().first;
    nodes.stall(0);
    guard.release().await.expect_err("no reply");
    let task_of_node = tokio::spawn(async {});
    timeout(MOMENT, claim.wait_in_drop(future::pending::<()>())).await.expect("the drop does not wait");
    assert!(task_of_node.is_finished());
}

/// Without `Call::run`, the call has missed the signal, as if another thread had just begun the shutdown.
#[tokio::test(start_paused = true)]
async fn call_that_races_with_a_shutdown_keeps_no_lock() {
    for has_asked in [false, true] {
        let nodes = MemoryNodes::seeded(1, 1);
        nodes.delay(0, MOMENT);
        let redlock = nodes.redlock();
        let mut call = pin!(mutex::try_acquire(Call::trying(&redlock.mutex("a").request).expect("valid")));
        if has_asked {
            assert!(poll!(&mut call).is_pending());
        }
        redlock.shutdown(Duration::ZERO).now_or_never();
        let result = if has_asked { call.await } else { call.now_or_never().expect("no node is asked") };
        assert!(matches!(result, Err(AcquireError::Closed)), "asked: {has_asked}");
        nodes.assert_nothing_left();
    }
}

#[tokio::test(start_paused = true)]
async fn lock_that_is_lost_before_it_gets_its_gate_releases_it() {
    let nodes = MemoryNodes::seeded(1, 1);
    let redlock = nodes.redlock();
    let gate = redlock.mutex("gate").acquire().await.expect("free");
    let writer = redlock.mutex("a").acquire().await.expect("free");
    nodes.lose("a");
    writer.lost().await;
    writer.handle().first.keep_gate(gate.handle().first);
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn job_that_loses_the_lock_of_all_slots_starts_only_when_it_is_free_again() {
    let nodes = MemoryNodes::like_production(1, 1);
    // The check of the scripts is the last step before the start.
    let probe = Value::from_wire(b"script-check:extend");
    let builder = filtered(&nodes, move |command| command.written_value() == Some(&probe));
    let job = builder.connect_lazy().expect("valid").once("report").slot("today", Duration::MAX).no_overlap();
    let take_over = async {
        while !nodes.keys(0).contains(&"redlock:once:report".to_owned()) {
            sleep(MOMENT).await;
        }
        nodes.lose("once:report");
        nodes.hold("once:report", Duration::from_secs(60));
    };
    let begin = tokio::time::Instant::now();
    let run =
        job.run_to_end(async |_| assert!(begin.elapsed() > Duration::from_secs(59), "{:?}", begin.elapsed()));
    let (result, _) = tokio::join!(run, timeout(Duration::from_secs(60), take_over));
    assert_eq!(result.expect("a quorum"), Once::Ran(()));
}

/// Behind the checks of all locks, the renewals that are due would come too late.
#[tokio::test(start_paused = true)]
async fn reconnect_does_not_check_all_locks_at_once() {
    const LOCKS: usize = 5_000;
    static CHECKS: AtomicUsize = AtomicUsize::new(0);
    let nodes = MemoryNodes::like_production(1, 1);
    let builder = filtered(&nodes, |command| {
        CHECKS.fetch_add(usize::from(matches!(command, Command::Extend { .. })), Ordering::Relaxed);
        false
    });
    let (redlock, mut guards) = (builder.connect_lazy().expect("valid"), Vec::new());
    for number in 0..LOCKS {
        guards.push(redlock.mutex(number.to_string()).acquire().await.expect("free"));
    }
    sleep(MOMENT).await;
    nodes.restart(0);
    nodes.delay(0, 3 * MOMENT);
    sleep(MOMENT).await;
    assert!((1..LOCKS).contains(&CHECKS.load(Ordering::Relaxed)), "{CHECKS:?}");
    // The others follow the first answers, long before their next renewal.
    sleep(10 * MOMENT).await;
    assert_eq!(CHECKS.load(Ordering::Relaxed), LOCKS);
    assert!(guards.iter().all(|guard| !guard.is_lost()));
}

/// The renewal task has not told the former holder yet.
#[tokio::test(start_paused = true)]
async fn receiver_of_a_lease_restores_its_keys_after_an_earlier_reconnect() {
    let redlock = MemoryNodes::seeded(3, 1).redlock();
    let guard = redlock.mutex("a").acquire().await.expect("free");
    let mut next = Box::pin(redlock.mutex("a").acquire());
    assert!(poll!(&mut next).is_pending());
    redlock.client.claims.reconnected();
    drop(guard);
    let next = next.await.expect("passed");
    assert!(next.last_report().to_string().contains("extended"), "{}", next.last_report());
}

/// After a suspend of the machine, the timer of the renewal task is late.
/// Guarantee: One holder
#[tokio::test(start_paused = true)]
async fn passed_lease_that_has_expired_is_not_received() {
    let redlock = MemoryNodes::seeded(3, 1).redlock();
    let guard = redlock.mutex("a").acquire().await.expect("free");
    let mut next = Box::pin(redlock.mutex("a").wait_forever().acquire());
    assert!(poll!(&mut next).is_pending());
    drop(guard);
    // Only the first poll moves the clock, so no other task runs.
    tokio::time::advance(Duration::from_millis(9_950)).now_or_never();
    let next = next.await.expect("a new lease");
    assert!(next.remaining() > Duration::from_secs(9), "{next:?}");
}
