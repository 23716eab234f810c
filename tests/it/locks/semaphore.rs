//! At most N clients hold a permit. The tests on in-memory nodes run in paused time, and each seed always gives the same result.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::future::{join, join_all, try_join_all};
use harness::size::sized;
use harness::{Cluster, LONG_TTL, PROMPT, SILENT, Server, UnlessHeld, memory_nodes, over, promptly, until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::{FaultPlan, MemoryNodes, Partition};
use redlock_quorum::{AcquireError, Guard, LockHandle, Redlock, RunError, Semaphore, Tried, WaitBy};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::common::{ONE_SEED, connected, in_paused_time, ms, script, seeds};

#[tokio::test(start_paused = true)]
async fn permits_are_ordinary_locks_of_at_most_n_holders() {
    let nodes = memory_nodes(3);
    let client = async |holder: &str| nodes.builder().holder(holder).connect().await.expect("valid settings");
    let (one, other) = (client("one").await.semaphore("a", 3), client("other").await.semaphore("a", 3));
    let mut guards = Vec::new();
    for semaphore in [&one, &other, &one] {
        guards.push(semaphore.acquire().await.expect("free"));
    }
    assert_eq!(nodes.keys(0), ["redlock:semaphore:a:1", "redlock:semaphore:a:2", "redlock:semaphore:a:3"]);
    for semaphore in [&one, &other] {
        assert!(semaphore.try_acquire().await.is_err_and(|error| error.is_held()));
        assert_eq!(semaphore.try_run(async |_| ()).await.expect("answered"), Tried::Held);
    }
    let seen = one.inspect().await.expect("answered");
    let mut holders: Vec<_> = seen.iter().filter_map(|permit| permit.holder()).collect();
    holders.sort_unstable();
    assert_eq!(holders, ["one", "one", "other"]);
    assert!(seen[1].to_string().contains(r#""redlock:semaphore:a:2" on 3 nodes: 3 locked"#), "{}", seen[1]);

    let freed = guards.remove(1);
    freed.release().await.expect("held");
    assert_eq!(
        one.inspect().await.expect("answered").iter().filter(|permit| permit.by_majority()).count(),
        2
    );
    assert!(other.try_acquire().await.is_ok());
    drop(guards);
    nodes.assert_nothing_left();
}

#[tokio::test(start_paused = true)]
async fn errors_speak_of_permits() {
    let nodes = memory_nodes(3);
    let (one, other) = (nodes.redlock(), nodes.redlock());
    for (permits, text) in [(1, "the only permit is held"), (3, "all 3 permits are held")] {
        let _guards = join_all((0..permits).map(|_| one.semaphore("a", permits).into_future())).await;
        // The first client has all permits itself, so it does not ask the nodes.
        for redlock in [&one, &other] {
            let start = Instant::now();
            let waited = redlock.semaphore("a", permits).acquire_timeout(ms(700)).acquire().await;
            let error = waited.expect_err("all permits are held");
            assert_eq!(start.elapsed(), ms(700));
            assert!(matches!(&error, AcquireError::Held(held) if held.holder().is_none()), "{error}");
            assert!(error.to_string().starts_with(text), "{error}");
            assert!(!error.to_string().contains("semaphore:a:1"), "{error}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failure_names_what_the_nodes_replied() {
    let nodes = memory_nodes(3);
    let semaphore = nodes.redlock().semaphore("a", 2);
    for (timeout, max_waiters) in [(ms(50), usize::MAX), (ms(1_000), usize::MAX), (ms(1_000), 0)] {
        (0..2).for_each(|node| nodes.stall(node));
        let start = Instant::now();
        let waiting = semaphore.clone().acquire_timeout(timeout).max_waiters(max_waiters);
        let error = waiting.acquire().await.expect_err("two of three nodes hang");
        assert!(matches!(error, AcquireError::NoQuorum(_)), "{error}");
        assert!(start.elapsed() <= timeout, "{:?}", start.elapsed());
        assert!(matches!(semaphore.try_acquire().await, Err(AcquireError::NoQuorum(_))));
        (0..2).for_each(|node| nodes.start(node));
        assert!(semaphore.acquire().await.is_ok());
        nodes.assert_nothing_left();
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_semaphore_is_rejected_before_anything_is_sent() {
    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    (0..3).for_each(|node| nodes.stop(node));
    for (semaphore, message) in [
        (redlock.semaphore("a", 0), "permits is 0, but must be from 1 to 256"),
        (redlock.semaphore("a", 257), "permits is 257, but must be from 1 to 256"),
        (redlock.semaphore("", 3), "resource is \"\", but must be at least 1 byte"),
        (redlock.semaphore("a", 3).ttl(Duration::ZERO), "ttl is 0ns, but must be at least 1ms"),
    ] {
        let errors = [
            semaphore.acquire().await.expect_err("invalid").to_string(),
            semaphore.try_acquire().await.unless_held().expect_err("invalid").to_string(),
            semaphore.inspect().await.expect_err("invalid").to_string(),
        ];
        assert_eq!(errors, [message; 3]);
    }
}

/// The name of one semaphore can look like a permit of another one.
#[tokio::test(start_paused = true)]
async fn semaphores_with_similar_names_are_independent() {
    let redlock = memory_nodes(3).redlock();
    let (short, long) = (redlock.semaphore("a", 1), redlock.semaphore("a:1", 1));
    let guard = short.acquire().await.expect("free");
    let waiting = short.acquire();
    let mut waiting = std::pin::pin!(waiting);
    assert!(futures::poll!(&mut waiting).is_pending());
    let _other = long.try_acquire().await.expect("another semaphore");
    drop(guard);
    drop(waiting.await.expect("free again"));
}

#[tokio::test(start_paused = true)]
async fn callers_above_max_waiters_are_refused() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let (redlock, other) = (nodes.redlock(), nodes.redlock());
    for most in 0..3 {
        // All of them call at the same time, and need not wait for each other.
        let semaphore = redlock.semaphore("a", 4).max_waiters(most);
        let guards = join_all((0..4).map(|_| semaphore.acquire())).await;
        let guards: Vec<_> = guards.into_iter().map(|guard| guard.expect("free")).collect();
        let calls = (0..5).map(|_| tokio::spawn(semaphore.clone().into_future()));
        let calls: Vec<_> = calls.collect();
        sleep(ms(100)).await;
        let refused = calls.iter().filter(|call| call.is_finished()).count();
        assert_eq!(refused, 5 - most, "max_waiters is {most}");
        drop(guards);
        for call in calls {
            match call.await.expect("no panic") {
                Ok(guard) => drop(guard),
                Err(AcquireError::Full { max_waiters }) => assert_eq!(max_waiters, most),
                Err(error) => panic!("{error}"),
            }
        }
        sleep(ms(10)).await;
        assert!(other.semaphore("a", 1).try_acquire().await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn semaphore_without_waiters_says_why_it_fails() {
    let nodes = memory_nodes(3);
    let _guard = nodes.redlock().semaphore("a", 1).await.expect("free");
    let error = nodes.redlock().semaphore("a", 1).max_waiters(0).await.expect_err("held");
    assert!(matches!(error, AcquireError::Full { max_waiters: 0 }), "{error}");
    assert!(error.to_string().contains("max_waiters is 0, so the call does not wait"), "{error}");
}

/// The limit for all clients is the largest number, until the last client with this number has ended.
#[tokio::test(start_paused = true)]
async fn largest_number_of_permits_is_the_limit() {
    let nodes = memory_nodes(3);
    let (old, new) = (nodes.redlock().semaphore("a", 3), nodes.redlock().semaphore("a", 2));
    let mut guards = [new.await.expect("free"), old.clone().await.expect("free"), old.await.expect("free")];
    guards.sort_by_key(|guard| guard.key().into_owned());
    let [.., last] = guards;
    assert_eq!(last.key(), "redlock:semaphore:a:3");
}

/// A rate limit: `hold_at_least` keeps each permit for a second.
#[tokio::test(start_paused = true)]
async fn hold_at_least_limits_the_starts_in_each_second() {
    const LIMIT: usize = 10;
    let nodes = MemoryNodes::seeded(3, 1);
    let starts = RefCell::new(Vec::new());
    let work = async |redlock: Redlock| {
        let calls = redlock.semaphore("api", LIMIT).hold_at_least(ms(1_000));
        for _ in 0..3 {
            calls.run(async |_| starts.borrow_mut().push(Instant::now())).await.expect("a permit");
        }
    };
    let start = Instant::now();
    join_all((0..20).map(|_| work(nodes.redlock()))).await;
    let starts = starts.into_inner();
    for (early, late) in starts.iter().zip(&starts[LIMIT..]) {
        assert!(*late - *early >= ms(1_000), "more than {LIMIT} starts in {:?}", *late - *early);
    }
    // 60 calls need five seconds after the first ten.
    assert!(start.elapsed() < ms(6_000), "{:?}", start.elapsed());
}

#[cfg(feature = "metrics")]
#[tokio::test(start_paused = true)]
async fn metrics_count_one_call() {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};

    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let nodes = memory_nodes(3);
    let (one, other) = (nodes.redlock().semaphore("a", 3), nodes.redlock().semaphore("a", 3));
    let guards = join_all((0..3).map(|_| one.acquire())).await;
    let (waited, ()) = join(other.acquire(), async {
        sleep(ms(500)).await;
        drop(guards);
    })
    .await;
    drop(waited.expect("free again"));
    let mut calls = Vec::new();
    for (metric, _, _, value) in recorder.snapshotter().snapshot().into_vec() {
        if let (DebugValue::Counter(count @ 1..), "redlock_acquire_total") = (value, metric.key().name()) {
            calls.push((
                metric.key().labels().map(|label| label.value().to_owned()).collect::<Vec<_>>(),
                count,
            ));
        }
    }
    assert_eq!(calls, [(vec!["semaphore".to_owned(), "acquired".to_owned()], 4)]);
}

// ── many clients ────────────────────────────────────────────────────────────────────────────────────────────────────

/// Returns the largest number of holders at the same time, while random faults happen. Each client uses one of `permits`.
fn most_holders_under_faults(seed: u64, permits: &[usize]) -> usize {
    in_paused_time(async {
        let nodes = MemoryNodes::seeded(3, seed);
        (0..3).for_each(|node| nodes.delay(node, ms(node as u64)));
        let plan = FaultPlan::seeded(seed)
            .at_most(3)
            .every(ms(150))
            .lasting(ms(1_500))
            .length(Duration::from_secs(20));
        let faults = nodes.disturb(plan);
        let (holders, most) = (RefCell::new(Vec::<LockHandle>::new()), Cell::new(0));
        // Three callers share a client.
        let work = async |semaphore: Semaphore, caller: u64| {
            let mut random = StdRng::seed_from_u64(seed * 100 + caller);
            for _ in 0..4 {
                // Some callers give up, and some do not wait.
                let patience =
                    if random.random_bool(0.3) { ms(random.random_range(0..300)) } else { Duration::MAX };
                let acquired = match random.random_bool(0.2) {
                    true => semaphore.try_acquire().await.ok(),
                    false => timeout(patience, semaphore.acquire())
                        .await
                        .ok()
                        .map(|guard| guard.expect("it waits")),
                };
                let Some(guard) = acquired else { continue };
                holders.borrow_mut().retain(|holder| !holder.remaining().is_zero());
                holders.borrow_mut().push(guard.handle());
                most.set(most.get().max(holders.borrow().len()));
                sleep(ms(random.random_range(0..400))).await;
            }
        };
        let wait_by = if seed % 4 == 3 { WaitBy::Polling(ms(50)) } else { WaitBy::Notification };
        let semaphores = permits.iter().map(|permits| {
            nodes.redlock().semaphore("a", *permits).ttl(ms(500)).wait_forever().wait_by(wait_by)
        });
        let callers = semaphores.flat_map(|semaphore| std::iter::repeat_n(semaphore, 3)).zip(0..);
        let all = join_all(callers.map(|(semaphore, caller)| work(semaphore, caller)));
        timeout(Duration::from_secs(300), all).await.unwrap_or_else(|_| panic!("no progress: {faults}"));
        drop(faults);
        nodes.heal();
        nodes.assert_nothing_left();
        most.get()
    })
}

/// Guarantee: Limited number
#[test]
fn heavy_random_faults_allow_at_most_n_holders() {
    let mut reached = 0;
    for seed in seeds(sized(20, 2_000)) {
        println!("{ONE_SEED}={seed}");
        let permits = 1 + usize::try_from(seed % 5).expect("a small number");
        let most = most_holders_under_faults(seed, &[permits; 4]);
        assert!(most <= permits, "{most} holders of {permits} permits");
        reached += usize::from(most == permits);
    }
    assert!(reached > 0, "the permits were never all held");
}

/// The planted mistake: one client allows one more permit.
#[test]
fn client_with_another_number_admits_one_more_holder() {
    let is_found = (0..20).any(|seed| most_holders_under_faults(seed, &[2, 2, 2, 3]) == 3);
    assert!(is_found, "the test above would not notice another holder");
}

/// The commands of each client reach some nodes late, so that clients split the votes.
#[test]
fn heavy_n_clients_that_try_at_once_get_n_permits() {
    for seed in seeds(sized(100, 10_000)) {
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(3, seed);
            let mut random = StdRng::seed_from_u64(seed);
            (0..3).for_each(|node| nodes.delay(node, ms(random.random_range(0..4))));
            let permits = random.random_range(1..=6);
            let tries: Vec<_> = (0..permits)
                .map(|_| {
                    let redlock = nodes.redlock();
                    let (late, delay) = (random.random_range(0..8), ms(random.random_range(1..4)));
                    let late = (0..3).filter(|node| late >> node & 1 == 1);
                    nodes.partition(&redlock, late, Partition::CommandsHeld);
                    let nodes = &nodes;
                    async move {
                        let semaphore = redlock.semaphore("a", permits);
                        let arriving = async {
                            sleep(delay).await;
                            nodes.reconnect(&redlock);
                        };
                        join(semaphore.try_acquire(), arriving)
                            .await
                            .0
                            .unless_held()
                            .expect("all nodes answer")
                    }
                })
                .collect();
            let tried = join_all(tries).await;
            let acquired = tried.iter().flatten().count();
            assert_eq!(acquired, permits, "{ONE_SEED}={seed}");
            drop(tried);
            nodes.assert_nothing_left();
        });
    }
}

/// Guarantee: Limited number
#[test]
fn heavy_burst_of_tries_gets_all_permits() {
    const PERMITS: usize = 256;
    for (seed, clients) in seeds(sized(3, 30)).zip([4, 32, PERMITS].into_iter().cycle()) {
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(1, seed);
            nodes.delay(0, ms(1));
            let semaphores: Vec<_> = (0..clients).map(|_| nodes.redlock().semaphore("a", PERMITS)).collect();
            let tried = join_all(semaphores.iter().cycle().take(PERMITS).map(Semaphore::try_acquire)).await;
            let acquired = tried.iter().filter(|tried| tried.is_ok()).count();
            assert_eq!(acquired, PERMITS, "{clients} clients, {ONE_SEED}={seed}");
        });
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_is_as_fast_as_looping_tasks() {
    let nodes = MemoryNodes::seeded(1, 1);
    nodes.delay(0, ms(10));
    let redlock = nodes.redlock();
    for permits in [16, 100] {
        let semaphore = redlock.semaphore("a", permits);
        let jobs = 400;
        let work = async |tasks: usize| {
            let start = Instant::now();
            let task = |semaphore: Semaphore| async move {
                for _ in 0..jobs / tasks {
                    semaphore.run(|_| sleep(ms(50))).await.expect("a permit");
                }
            };
            (0..tasks).map(|_| task(semaphore.clone())).collect::<JoinSet<_>>().join_all().await;
            start.elapsed()
        };
        let (looping, backlog) = (work(permits).await, work(jobs).await);
        println!("{permits} permits: {backlog:?} for a backlog, {looping:?} in loops");
        assert!(backlog <= looping.mul_f64(1.3), "{permits} permits: {backlog:?}, but {looping:?} in loops");
        nodes.assert_nothing_left();
    }
}

/// The waiters of a client pass their claims on. A caller must not get a permit that was requested with other settings.
#[tokio::test(start_paused = true)]
async fn waiters_with_different_settings_get_their_own() {
    let nodes = MemoryNodes::seeded(3, 1);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let (holder, redlock) = (nodes.redlock().semaphore("a", 4), nodes.redlock());
    let mut guards: Vec<_> = join_all((0..4).map(|_| holder.acquire())).await.into_iter().flatten().collect();
    guards.sort_by_key(|guard| guard.key().into_owned());
    let settings = [(4, 9_000, "x"), (4, 9_000, "y"), (4, 5_000, "y"), (1, 5_000, "y")];
    let calls = settings.map(|(permits, ttl, metadata)| {
        tokio::spawn(redlock.semaphore("a", permits).ttl(ms(ttl)).metadata(metadata).acquire())
    });
    let mut served = Vec::new();
    for (call, (_, ttl, metadata)) in calls.into_iter().zip(settings).take(3) {
        sleep(ms(100)).await;
        guards.pop();
        served.push(call.await.expect("no panic").expect("a permit"));
        let permit = holder.inspect().await.expect("answered").swap_remove(guards.len());
        assert_eq!(permit.metadata(), Some(metadata));
        assert!(
            permit.expires_in().is_some_and(|left| (ms(ttl - 100)..=ms(ttl)).contains(&left)),
            "{permit}"
        );
    }
    // The last caller only knows the first permit, which is still held.
    drop(served);
    sleep(ms(100)).await;
    assert_eq!(nodes.keys(0), ["redlock:semaphore:a:1"]);
}

/// Guarantee: Complete roll-back
#[tokio::test(start_paused = true)]
async fn permits_won_for_a_cancelled_waiter_are_released() {
    let nodes = MemoryNodes::seeded(3, 1);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let (holder, semaphore) = (nodes.redlock().semaphore("a", 3), nodes.redlock().semaphore("a", 3));
    let guards = join_all((0..3).map(|_| holder.acquire())).await;
    let (mut first, mut second) = (Box::pin(semaphore.acquire()), Box::pin(semaphore.acquire()));
    timeout(ms(100), join(&mut first, &mut second)).await.expect_err("all permits are held");
    drop(guards);
    sleep(ms(10)).await;
    let guard = first.await.expect("a permit");
    assert_eq!(nodes.keys(0).len(), 3, "the others are kept for the second caller");
    drop(second);
    assert_eq!(nodes.keys(0), [guard.key()]);
}

/// Guarantee: Limited wait
#[tokio::test(start_paused = true)]
async fn default_timeout_of_a_permit_outlasts_a_restart() {
    let nodes = MemoryNodes::like_production(3, 1);
    let guard = nodes.redlock().semaphore("a", 1).await.expect("free");
    let start = Instant::now();
    let (waited, ()) = join(nodes.redlock().semaphore("a", 1).acquire(), async {
        sleep(ms(25_000)).await;
        (0..2).for_each(|node| nodes.restart_empty(node));
        drop(guard);
    })
    .await;
    let _guard = waited.expect("the nodes can vote again");
    assert!(start.elapsed() > ms(35_000), "{:?}", start.elapsed());
}

/// Connected, but silent: the attempt after a notification needs the votes of all other nodes, so it must not begin too early.
#[test]
fn silent_node_does_not_delay_hand_overs() {
    const JOB: Duration = ms(100);
    for (permits, delay) in [(0, 0), (0, 1), (1, 0), (1, 1), (2, 0), (2, 1), (3, 1)] {
        in_paused_time(async {
            let nodes = MemoryNodes::seeded(3, 1);
            (0..3).for_each(|node| nodes.delay(node, ms(delay)));
            nodes.stall(2);
            let start = Instant::now();
            let holders = permits.max(1);
            let work = async |redlock: Redlock| {
                for _ in 0..5 {
                    let work = async |_| sleep(JOB).await;
                    match permits {
                        0 => redlock.mutex("a").run(work).await.expect("free"),
                        _ => redlock.semaphore("a", permits).run(work).await.expect("free"),
                    }
                }
            };
            join_all((0..2 * holders).map(|_| work(nodes.redlock()))).await;
            println!("{permits} permits, {delay} ms: {:?}", start.elapsed());
            assert!(start.elapsed() < JOB * 12, "{permits} permits: {:?} for ten rounds", start.elapsed());
        });
    }
}

#[tokio::test(start_paused = true)]
async fn lost_permit_stops_the_work() {
    let nodes = memory_nodes(3);
    let semaphore = nodes.redlock().semaphore("a", 1);
    let ran = semaphore.run(async |_| {
        nodes.lose("semaphore:a:1");
        std::future::pending::<()>().await;
    });
    let ran = timeout(ms(20_000), ran).await.expect("the loss is reported at the next renewal");
    assert!(matches!(ran, Err(RunError::Lost(_))));
    nodes.assert_nothing_left();
}

// ── real servers ────────────────────────────────────────────────────────────────────────────────────────────────────

/// Another client takes all permits. Their `ttl` is so long that it sends no renewals.
async fn take_all(cluster: &Cluster, permits: usize) -> Vec<Guard> {
    let semaphore = cluster.redlock().await.semaphore("a", permits).ttl(LONG_TTL);
    try_join_all((0..permits).map(|_| promptly(semaphore.acquire()))).await.expect("free")
}

/// With its own thread, timing would decide which commands of a client share a batch.
async fn batching_client(cluster: &Cluster) -> Redlock {
    connected(cluster.builder().node_timeout(PROMPT).own_thread(false)).await
}

async fn wait_lists(server: &Server) -> usize {
    server.type_in::<Vec<String>>("KEYS redlock#wait:*").await.len()
}

#[tokio::test]
async fn last_free_permit_is_found_in_one_call() {
    let cluster = Cluster::start_with(1, &SILENT).await;
    let (server, mut guards) = (&cluster.servers[0], take_all(&cluster, 256).await);
    promptly(guards.remove(0).release()).await.expect("held");
    let semaphore = batching_client(&cluster).await.semaphore("a", 256);
    server.type_in::<()>("CONFIG RESETSTAT").await;
    let _guard = promptly(semaphore.acquire()).await.expect("one is free");
    let commands: u64 = server.info("stats", "total_commands_processed").await.parse().expect("a number");
    // About a dozen, and some checks of the witness, whose number depends on timing.
    assert!(commands <= 32, "{commands} commands, including those in scripts");
    let (searches, attempts) = (server.calls("mget").await, server.calls("set").await);
    assert!(searches <= 1 && attempts <= 2, "{searches} searches and {attempts} attempts");
}

/// Guarantee: Cheap waiting
#[tokio::test]
async fn waiter_joins_polls_and_leaves_all_wait_lists_together() {
    const PERMITS: usize = 256;
    let cluster = Cluster::start_with(1, &SILENT).await;
    let (server, _guards) = (&cluster.servers[0], take_all(&cluster, PERMITS).await);
    let semaphore = batching_client(&cluster).await.semaphore("a", PERMITS);
    server.type_in::<()>("CONFIG RESETSTAT").await;
    let waiting = tokio::spawn(semaphore.acquire());
    until("three polls of each permit", async || server.calls("zadd").await >= 4 * PERMITS as u64).await;
    assert_eq!(wait_lists(server).await, PERMITS);
    waiting.abort();
    until("it has left", async || wait_lists(server).await == 0).await;
    // Seven calls for four rounds, if nothing interrupts the client. On a slow machine, it polls for longer.
    let (calls, rounds) = (server.calls("evalsha").await, server.calls("zadd").await / PERMITS as u64);
    assert!(calls <= 8 * rounds, "{calls} calls for {rounds} rounds");
}

#[tokio::test]
async fn server_that_refuses_batches_gets_one_command_for_each_permit() {
    const PERMITS: usize = 32;
    let cluster = Cluster::start_with(1, &SILENT).await;
    let server = &cluster.servers[0];
    let scripts = ["acquire", "exists", "inspect", "join_wait_list", "release"].map(script);
    // The permissions, and whether the client is notified.
    let conditions = [
        ("~* -mget", true),
        ("~redlock:* ~redlock#held", false),
        ("~* -subscribe", false),
        ("~* -eval -script", true),
    ];
    let address = server.address();
    for (permissions, is_notified) in conditions {
        println!("{permissions}");
        let mut guards = take_all(&cluster, PERMITS).await;
        server.type_in::<()>(&format!("ACL SETUSER app reset on >secret &* +@all {permissions}")).await;
        server.type_in::<()>("SCRIPT FLUSH").await;
        for script in &scripts {
            server.ask::<String>(redis::cmd("SCRIPT").arg("LOAD").arg(script)).await;
        }
        let redlock = over([format!("redis://app:secret@{address}")]).connect().await.expect("it replies");
        let semaphore = redlock.semaphore("a", PERMITS).ttl(LONG_TTL);
        assert!(promptly(semaphore.try_acquire()).await.is_err_and(|error| error.is_held()));

        server.type_in::<()>("CONFIG RESETSTAT").await;
        let waiting = tokio::spawn(semaphore.acquire());
        until("it polls", async || server.calls("getrange").await > PERMITS as u64).await;
        assert_eq!(wait_lists(server).await, if is_notified { PERMITS } else { 0 });
        let calls = server.info("commandstats", "cmdstat_evalsha").await;
        assert!(
            ["0", "1"].iter().any(|first| calls.ends_with(&format!("rejected_calls=0,failed_calls={first}"))),
            "a refused batch was tried again: {calls}"
        );
        drop(guards.pop());
        let guard = promptly(waiting).await.expect("no panic").expect("a permit");
        until("it has left the lists", async || wait_lists(server).await == 0).await;
        promptly(guard.release()).await.expect("held");

        guards.extend(promptly(semaphore.try_acquire()).await.unless_held().expect("it replies"));
        assert_eq!(guards.len(), PERMITS, "the last free permit");
        drop(guards);
        cluster.assert_nothing_left().await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_with_fewer_permits_inherits_no_claim_for_another() {
    let nodes = memory_nodes(1);
    nodes.hold("semaphore:a:1", Duration::from_secs(60));
    nodes.hold("semaphore:a:2", Duration::from_secs(3));
    let redlock = nodes.redlock();
    let acquire =
        |permits, seconds| timeout(Duration::from_secs(seconds), redlock.semaphore("a", permits).acquire());
    let (of_two, of_one) = join(acquire(2, 1), async {
        sleep(Duration::from_millis(500)).await;
        acquire(1, 6).await
    })
    .await;
    assert!(of_two.is_err() && of_one.is_err(), "{of_one:?}");
}
