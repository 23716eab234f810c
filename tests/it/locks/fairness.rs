//! Waiters for locks and permits get their turn at a bounded cost, although other clients are busy or paused, or a node is down.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use harness::pausable::PausableClient;
use harness::proxy::{Direction, Proxy};
use harness::size::sized;
use harness::{Cluster, LONG_TTL, PROMPT, memory_nodes, over, promptly, until};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Redlock, Semaphore};
use tokio::sync::Notify;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep};

use crate::common::{in_paused_time, ms, secs, seeds};

async fn until_listed(cluster: &Cluster, resource: &str, waiters: u64) {
    let count = format!("ZCARD redlock#wait:{resource}");
    for server in &cluster.servers {
        until("all waiters are listed", async || server.type_in::<u64>(&count).await == waiters).await;
    }
}

/// The ttl is longer than `promptly` waits, so a key for the paused waiter fails the test.
/// Guarantee: Order of waiters
#[tokio::test]
async fn paused_waiter_blocks_no_lock_and_no_permit() {
    for (holders, resource) in [(1, "job"), (4, "semaphore:job:4")] {
        let acquire = |redlock: &Redlock| match holders {
            1 => redlock.mutex("job").ttl(LONG_TTL).into_future(),
            _ => redlock.semaphore("job", holders).ttl(LONG_TTL).into_future(),
        };
        let cluster = Cluster::start(3).await;
        let (holder, healthy) = (cluster.redlock().await, cluster.redlock().await);
        let guards = try_join_all((0..holders).map(|_| acquire(&holder))).await.expect("free");
        let paused = PausableClient::connect(cluster.builder()).await;
        let mut first = acquire(&paused);
        let second = tokio::select! {
            _ = &mut first => panic!("the lock is held"),
            (second, ()) = async {
                until_listed(&cluster, resource, 1).await;
                (tokio::spawn(acquire(&healthy)), until_listed(&cluster, resource, 2).await)
            } => second,
        };
        paused.pause().await;
        drop(guards);
        let guard = promptly(second).await.expect("no panic").expect("the healthy waiter goes next");
        assert!(guard.is_valid());
    }
}

/// Guarantee: Fair share
#[tokio::test(start_paused = true)]
async fn busy_client_with_a_node_down_starves_no_waiter() {
    const JOB: Duration = Duration::from_millis(1_200);
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, Duration::from_millis(1)));
    nodes.stop(2);
    let (busy, other) = (nodes.redlock().mutex("a"), nodes.redlock().mutex("a"));
    for busy in [busy.clone(), busy] {
        tokio::spawn(async move { while busy.run(|_| sleep(JOB)).await.is_ok() {} });
    }
    for _ in 0..10 {
        sleep(JOB / 12).await;
        let start = Instant::now();
        let _guard = other.acquire().await.expect("its turn comes");
        assert!(start.elapsed() < 3 * JOB, "after {:?}", start.elapsed());
    }
}

/// A slow machine only lowers the count.
#[tokio::test]
async fn waiter_that_finds_a_minority_free_does_not_spin() {
    let cluster = Cluster::start(3).await;
    let proxy = Proxy::before(cluster.servers[2].port()).await;
    let nodes = [cluster.servers[0].address(), cluster.servers[1].address(), proxy.address()];
    let holder = over(nodes).connect().await.expect("all nodes are reachable");
    proxy.swallow(Direction::BOTH);
    let _guard = promptly(holder.mutex("job").ttl(LONG_TTL).acquire()).await.expect("a quorum");
    let waiter = cluster.redlock().await.mutex("job").acquire_timeout(Duration::from_secs(3));
    let before = cluster.servers[0].calls("evalsha").await;
    waiter.acquire().await.expect_err("the lock is held");
    let scripts = cluster.servers[0].calls("evalsha").await - before;
    assert!(scripts <= 15, "{scripts} scripts in 3 s");
}

/// Guarantee: Fair share
#[tokio::test]
async fn clients_in_a_tight_loop_starve_no_distant_waiter() {
    let cluster = Cluster::start(1).await;
    let proxy = Proxy::before(cluster.servers[0].port()).await;
    let distant = over([proxy.address()]).connect().await.expect("reachable");
    proxy.delay(Direction::BOTH, Duration::from_millis(40));
    // Clients, callers of each, and how long they hold the lock and pause, in milliseconds.
    for (clients, callers, hold, pause) in [(1, 1, 100, 0), (1, 1, 300, 10), (1, 4, 100, 0), (2, 1, 100, 0)] {
        let name = format!("{clients} x {callers}, {hold} ms, {pause} ms");
        let (mut busy, holding) = (JoinSet::new(), Arc::new(Notify::new()));
        for _ in 0..clients {
            let mutex = cluster.redlock().await.mutex(&name);
            for (mutex, holding) in vec![(mutex, holding.clone()); callers] {
                busy.spawn(async move {
                    loop {
                        let guard = mutex.acquire().await.expect("its turn comes");
                        holding.notify_one();
                        sleep(Duration::from_millis(hold)).await;
                        let _ = guard.release().await;
                        if pause > 0 {
                            sleep(Duration::from_millis(pause)).await;
                        }
                    }
                });
            }
        }
        holding.notified().await;
        let waited = distant.mutex(&name).acquire_timeout(PROMPT).acquire().await;
        assert!(waited.is_ok(), "{name}: {waited:?}");
    }
}

/// Each turn of a busy client changes its place in all wait lists. That must not end its yield, or take a permit from a notified waiter.
/// Guarantee: Fair share
#[tokio::test]
async fn busy_clients_of_a_semaphore_starve_no_distant_waiter() {
    const PERMITS: usize = 4;
    let cluster = Cluster::start(1).await;
    let proxy = Proxy::before(cluster.servers[0].port()).await;
    let distant = over([proxy.address()]).connect().await.expect("reachable");
    proxy.delay(Direction::BOTH, Duration::from_millis(60));
    let mut busy = JoinSet::new();
    for _ in 0..2 {
        for semaphore in vec![cluster.redlock().await.semaphore("a", PERMITS); 6] {
            busy.spawn(
                async move { while semaphore.run(|_| sleep(Duration::from_millis(10))).await.is_ok() {} },
            );
        }
    }
    let distant = distant.semaphore("a", PERMITS).acquire_timeout(PROMPT);
    for _ in 0..6 {
        distant.run(async |_| ()).await.expect("its turn comes");
    }
    assert!(busy.try_join_next().is_none(), "a busy client has starved");
}

/// Each waiter is gone before the busy client returns, so it yields in vain.
#[tokio::test(start_paused = true)]
async fn yields_in_vain_cost_a_busy_client_at_most_a_fifth() {
    const JOB: Duration = Duration::from_millis(48);
    let nodes = memory_nodes(3);
    let (busy, other) = (nodes.redlock().mutex("a"), nodes.redlock().mutex("a"));
    tokio::spawn(async move {
        while other.run(async |_| {}).await.is_ok() {
            sleep(Duration::from_millis(310)).await;
        }
    });
    let (start, mut waited) = (Instant::now(), Duration::ZERO);
    for _ in 0..500 {
        let called = Instant::now();
        busy.run(|_| {
            waited += called.elapsed();
            sleep(JOB)
        })
        .await
        .expect("its turn comes");
        sleep(Duration::from_millis(2)).await;
    }
    assert!(waited <= start.elapsed() / 5, "{waited:?} of {:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn yield_in_vain_leaves_time_for_an_attempt() {
    let nodes = memory_nodes(3);
    let (busy, other) = (nodes.redlock().mutex("a"), nodes.redlock().mutex("a"));
    let guard = busy.acquire().await.expect("free");
    let waiter = tokio::spawn(async move { other.run(async |_| {}).await });
    sleep(Duration::from_secs(2)).await;
    guard.release().await.expect("held until now");
    waiter.await.expect("no panic").expect("its turn");
    let _guard = busy.acquire_timeout(Duration::from_millis(50)).acquire().await.expect("free");
}

#[derive(Clone, Copy, Debug)]
enum Release {
    /// The client asks for the lock again when the other client has already been notified.
    Awaited,
    /// The client asks again at once, so that it reaches the nodes before any other client.
    Dropped,
}

/// Lets clients compete for a lock until one of them has had it `most` times. Returns how often each client had it. `tasks`
/// contains the number of tasks of each client. Uses in-memory nodes and paused time, because the shares depend on the speed of
/// the nodes.
async fn shares(tasks: &[usize], most: u64, release: Release) -> Vec<u64> {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, Duration::from_micros(200)));
    let shares = Rc::new(RefCell::new(vec![0; tasks.len()]));
    let local = LocalSet::new();
    for (client, tasks) in tasks.iter().enumerate() {
        let redlock = nodes.redlock();
        for _ in 0..*tasks {
            let (mutex, shares) = (redlock.mutex("job"), shares.clone());
            local.spawn_local(async move {
                while shares.borrow().iter().all(|share| *share < most) {
                    let guard = mutex.acquire().await.expect("the lock becomes free");
                    shares.borrow_mut()[client] += 1;
                    match release {
                        Release::Awaited => guard.release().await.expect("the lock was held"),
                        Release::Dropped => drop(guard),
                    }
                    tokio::task::yield_now().await;
                }
            });
        }
    }
    local.await;
    shares.take()
}

/// Guarantee: Order of waiters
#[tokio::test(start_paused = true)]
async fn client_that_reacquires_lets_others_go_first() {
    for release in [Release::Awaited, Release::Dropped] {
        let shares = shares(&[1, 1], 300, release).await;
        assert!(shares.iter().all(|share| *share >= 240), "{release:?}: {shares:?}");
    }
}

/// Guarantee: Order of waiters
#[tokio::test(start_paused = true)]
async fn client_with_many_tasks_lets_others_acquire() {
    for release in [Release::Awaited, Release::Dropped] {
        let shares = shares(&[8, 1], 800, release).await;
        assert!(shares[0] >= 400 && shares[1] >= 20, "{release:?}: {shares:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn callers_of_one_client_acquire_in_order() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let guard = redlock.mutex("a").acquire().await.expect("free");
    let (order, mut taken) = tokio::sync::mpsc::unbounded_channel();
    for number in 0..5 {
        let (redlock, order) = (redlock.clone(), order.clone());
        tokio::spawn(async move {
            let guard = redlock.mutex("a").acquire().await.expect("the waiter gets the lock");
            order.send(number).expect("the receiver exists");
            drop(guard);
        });
        tokio::task::yield_now().await;
    }
    drop((guard, order));
    let mut seen = Vec::new();
    while let Some(number) = taken.recv().await {
        seen.push(number);
    }
    assert_eq!(seen, [0, 1, 2, 3, 4]);
    nodes.assert_nothing_left();
}

/// 50 callers in five clients share three permits. The waits are similar, and the permits are rarely unused.
/// Guarantee: Limited number
#[test]
fn heavy_callers_of_several_clients_wait_for_similar_times() {
    const PERMITS: u32 = 3;
    const JOB: Duration = ms(100);
    const LENGTH: Duration = Duration::from_secs(10);
    for seed in seeds(sized(1, 20)) {
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(3, seed);
            (0..3).for_each(|node| nodes.delay(node, ms(1)));
            let start = Instant::now();
            let work = async |semaphore: Semaphore| {
                let mut waits = Vec::new();
                while start.elapsed() < LENGTH {
                    let asked = Instant::now();
                    let guard = semaphore.acquire().await.expect("the permits become free");
                    waits.push(asked.elapsed());
                    sleep(JOB).await;
                    drop(guard);
                }
                waits
            };
            let semaphores = (0..5).map(|_| nodes.redlock().semaphore("a", PERMITS as usize));
            let callers = semaphores.flat_map(|semaphore| std::iter::repeat_n(semaphore, 10));
            let mut waits = join_all(callers.map(work)).await.concat();
            waits.sort_unstable();
            let (median, p99) = (waits[waits.len() / 2], waits[waits.len() * 99 / 100]);
            let longest = waits.last().expect("a wait");
            let share = JOB * u32::try_from(waits.len()).expect("a small number") * 100 / PERMITS;
            let used = share.as_millis() / start.elapsed().as_millis();
            println!(
                "seed {seed}: {} jobs, {used} % of the time used, {median:.1?}, {p99:.1?}, {longest:.1?}",
                waits.len()
            );
            assert!(used > 90, "the permits were used for {used} % of the time");
            assert!(p99 < median * 3, "one call in 100 waits for {p99:?}, and half of them for {median:?}");
        });
    }
}

/// Guarantee: Order of waiters
#[tokio::test(start_paused = true)]
async fn later_callers_of_a_served_client_do_not_overtake() {
    let nodes = MemoryNodes::seeded(3, 1);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let [holder, busy, lone] = [(); 3].map(|()| nodes.redlock().semaphore("a", 4));
    let mut guards = join_all((0..4).map(|_| holder.acquire())).await;
    let mut calls = Vec::new();
    for semaphore in [&busy, &lone, &busy, &busy] {
        calls.push(tokio::spawn(semaphore.acquire()));
        sleep(ms(100)).await;
    }
    for served in 1..=4 {
        guards.pop();
        // Each waiter polls once in this time.
        sleep(ms(1_100)).await;
        let finished: Vec<_> = calls.iter().map(|call| call.is_finished()).collect();
        assert_eq!(finished, [0, 1, 2, 3].map(|call| call < served));
    }
}

/// A client that takes permits again and again does not keep others away.
#[tokio::test(start_paused = true)]
async fn busy_client_lets_others_acquire() {
    let nodes = MemoryNodes::seeded(3, 1);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let (busy, lone) = (nodes.redlock().semaphore("a", 2), nodes.redlock().semaphore("a", 2));
    let busy = join_all((0..20).map(|_| async {
        loop {
            busy.run(async |_| sleep(ms(10)).await).await.expect("a permit");
        }
    }));
    let waits = async {
        for _ in 0..20 {
            sleep(ms(50)).await;
            let start = Instant::now();
            drop(lone.acquire().await.expect("a permit"));
            assert!(start.elapsed() < ms(1_000), "waited for {:?}", start.elapsed());
        }
    };
    tokio::select! {
        _ = busy => unreachable!("an endless loop"),
        () = waits => {}
    }
}

/// The advice in "Cancel safety" of `acquire`.
#[tokio::test(start_paused = true)]
async fn call_pinned_outside_a_select_loop_gets_a_busy_lock() {
    let nodes = MemoryNodes::like_production(3, 1);
    let mutex = nodes.redlock().mutex("a");
    drop(mutex.acquire().await.expect("free"));
    for _ in 0..2 {
        let rival = nodes.redlock().mutex("a");
        tokio::spawn(async move {
            loop {
                rival.run(|_lock| sleep(secs(2))).await.expect("its turn");
            }
        });
    }
    sleep(ms(500)).await;

    for _ in 0..35 {
        tokio::select! {
            result = mutex.acquire() => panic!("a new call for each tick has ended: {result:?}"),
            () = sleep(secs(1)) => {}
        }
    }

    let mut call = std::pin::pin!(mutex.acquire());
    let mut ticks = 0;
    let _guard = loop {
        tokio::select! {
            result = &mut call => break result.expect("its turn"),
            () = sleep(secs(1)) => ticks += 1,
        }
    };
    assert!((2..=4).contains(&ticks), "{ticks} ticks for one turn of each rival");
}
