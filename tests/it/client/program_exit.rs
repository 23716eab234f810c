//! The end of a program: guards that are dropped with their runtime, or after it.

use std::sync::mpsc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use harness::proxy::Proxy;
use harness::{Cluster, LONG_TTL, PROMPT, Server, over, promptly, until};
use redlock_quorum::{Guard, Redlock, RedlockBuilder};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use crate::common::{acquired, connected};

/// The releases of so many locks do not fit into the buffer of a Unix socket.
const MANY: usize = 1_000;

/// Without its own thread, a client stops with the runtime, and sends its last releases without one.
const OWN_THREAD: [bool; 2] = [true, false];

async fn tcp() -> (Cluster, RedlockBuilder) {
    let cluster = Cluster::start(1).await;
    let builder = cluster.builder();
    (cluster, builder)
}

async fn unix_socket() -> (Cluster, RedlockBuilder) {
    let cluster = Cluster::start(1).await;
    let builder = over([format!("redis+unix://{}", cluster.servers[0].socket().display())]);
    (cluster, builder)
}

fn acquire(runtime: &Runtime, redlock: &Redlock, count: usize) -> Vec<Guard> {
    let calls = (0..count).map(|number| redlock.mutex(number.to_string()).wait_forever().acquire());
    runtime.block_on(promptly(try_join_all(calls))).expect("free")
}

/// Like a struct whose first field is the runtime.
fn field_order(runtime: Runtime, redlock: &Redlock) {
    let guards = acquire(&runtime, redlock, 1);
    drop((runtime, guards));
}

fn many_guards(runtime: Runtime, redlock: &Redlock) {
    let guards = acquire(&runtime, redlock, MANY);
    drop((runtime, guards));
}

/// Returns blocking work that lasts until the runtime has shut down, and a signal that the work has started.
fn work(runtime: &Runtime) -> (impl FnOnce() + Send + use<>, oneshot::Receiver<()>) {
    let (started, has_started) = oneshot::channel();
    let (running, ended) = mpsc::channel::<()>();
    runtime.spawn(async move {
        let _running = running;
        std::future::pending::<()>().await;
    });
    let work = move || {
        let _ = (started.send(()), ended.recv());
        // The I/O driver shuts down after the tasks, and gives no signal.
        std::thread::sleep(Duration::from_millis(100));
    };
    (work, has_started)
}

/// The drop of the runtime waits for the thread, which then drops the guard.
fn spawn_blocking(runtime: Runtime, redlock: &Redlock) {
    let (guards, (work, has_started)) = (acquire(&runtime, redlock, 1), work(&runtime));
    runtime.spawn_blocking(move || {
        work();
        drop(guards);
    });
    runtime.block_on(has_started).expect("the work runs");
    drop(runtime);
}

fn run_blocking(runtime: Runtime, redlock: &Redlock) {
    let (work, has_started) = work(&runtime);
    runtime.spawn(redlock.mutex("job").run_blocking(move |_| work()));
    runtime.block_on(has_started).expect("the work runs");
    drop(runtime);
}

fn assert_each_exit_releases(start: impl Future<Output = (Cluster, RedlockBuilder)>) {
    let servers = Runtime::new().expect("a runtime");
    let (cluster, builder) = servers.block_on(start);
    let exits = [
        ("field order", field_order as fn(Runtime, &Redlock)),
        ("many guards", many_guards),
        ("spawn_blocking", spawn_blocking),
        ("run_blocking", run_blocking),
    ];
    for mut flavor in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        for ((name, exit), own_thread) in exits.iter().flat_map(|exit| OWN_THREAD.map(|own| (exit, own))) {
            let runtime = flavor.enable_all().build().expect("a runtime");
            println!("{:?}: {name}, own thread: {own_thread}", runtime.handle().runtime_flavor());
            let redlock =
                runtime.block_on(builder.clone().own_thread(own_thread).connect()).expect("reachable");
            exit(runtime, &redlock);
            // A client in a `static` is never dropped, so the releases must not depend on that.
            servers.block_on(cluster.assert_nothing_left());
        }
    }
}

#[test]
fn lengthy_guard_dropped_after_its_runtime_is_released_over_tcp() {
    assert_each_exit_releases(tcp());
}

#[test]
fn extra_lengthy_guard_dropped_after_its_runtime_is_released_over_a_unix_socket() {
    assert_each_exit_releases(unix_socket());
}

#[cfg(feature = "tls")]
#[test]
fn extra_lengthy_guard_dropped_after_its_runtime_is_released_over_tls() {
    assert_each_exit_releases(crate::servers::tls::server_and_builder());
}

#[test]
fn guards_of_a_stalled_server_do_not_block_the_exit() {
    for own_thread in OWN_THREAD {
        let runtime = Runtime::new().expect("a runtime");
        let (mut cluster, builder) = runtime.block_on(unix_socket());
        let redlock = runtime.block_on(builder.own_thread(own_thread).connect()).expect("reachable");
        let guards = acquire(&runtime, &redlock, MANY);
        cluster.servers[0].pause();
        let start = Instant::now();
        drop((runtime, guards, redlock));
        assert!(start.elapsed() < PROMPT, "{:?}", start.elapsed());
    }
}

/// If the socket were closed during the stall, the first replies would reset it, and the server would drop the other releases.
fn assert_exit_outlasts_a_stall(start: impl Future<Output = (Cluster, RedlockBuilder)>) {
    const STALL: Duration = Duration::from_millis(600);
    let servers = Runtime::new().expect("a runtime");
    let (mut cluster, builder) = servers.block_on(start);
    for own_thread in OWN_THREAD {
        let runtime = Runtime::new().expect("a runtime");
        let redlock = runtime.block_on(builder.clone().own_thread(own_thread).connect()).expect("reachable");
        let guards = acquire(&runtime, &redlock, 100);
        cluster.servers[0].pause();
        let exit = std::thread::spawn(move || drop((runtime, guards, redlock)));
        std::thread::sleep(STALL);
        cluster.servers[0].cont();
        exit.join().expect("no panic");
        servers.block_on(cluster.assert_nothing_left());
    }
}

#[test]
fn guards_are_released_if_the_server_stalls_briefly_at_the_exit() {
    assert_exit_outlasts_a_stall(tcp());
}

#[cfg(feature = "tls")]
#[test]
fn guards_are_released_if_a_tls_server_stalls_briefly_at_the_exit() {
    assert_exit_outlasts_a_stall(crate::servers::tls::server_and_builder());
}

#[test]
fn guards_are_released_if_the_server_is_paused_at_the_exit() {
    let servers = Runtime::new().expect("a runtime");
    let (cluster, builder) = servers.block_on(tcp());
    for (mode, own_thread) in ["WRITE", "ALL"].into_iter().flat_map(|mode| OWN_THREAD.map(|own| (mode, own)))
    {
        let runtime = Runtime::new().expect("a runtime");
        let redlock = runtime.block_on(builder.clone().own_thread(own_thread).connect()).expect("reachable");
        let guards = acquire(&runtime, &redlock, 10);
        servers.block_on(cluster.servers[0].type_in::<()>(&format!("CLIENT PAUSE 500 {mode}")));
        drop((runtime, guards, redlock));
        servers.block_on(cluster.assert_nothing_left());
    }
}

/// Exits while `FAILOVER` waits for a stopped replica. Calls `finish` with the master and the replica once the release is held back.
fn exit_during_failover(finish: impl AsyncFnOnce(&Cluster, &mut Server)) {
    let [servers, runtime] = [(); 2].map(|()| Runtime::new().expect("a runtime"));
    let (cluster, builder) = servers.block_on(tcp());
    let master = &cluster.servers[0];
    let mut replica = servers.block_on(Server::start());
    servers.block_on(replica.follow(master));
    let is_online = async || master.info("replication", "slave0").await.contains("state=online");
    servers.block_on(until("the replica is online", is_online));
    replica.pause();
    let redlock = runtime.block_on(builder.connect()).expect("reachable");
    let guards = acquire(&runtime, &redlock, 1);
    servers.block_on(async {
        master.type_in::<()>("FAILOVER").await;
        let exit = std::thread::spawn(move || drop((runtime, guards, redlock)));
        until("the release waits", async || master.info("clients", "blocked_clients").await == "1").await;
        finish(&cluster, &mut replica).await;
        until("the exit", async || exit.is_finished()).await;
        exit.join().expect("no panic");
    });
}

#[test]
fn exit_during_an_aborted_failover_releases_the_lock() {
    exit_during_failover(async |cluster, _| {
        cluster.servers[0].type_in::<()>("FAILOVER ABORT").await;
        cluster.assert_nothing_left().await;
    });
}

/// The former master refuses the release, and no runtime is left to connect to the new one.
#[test]
fn exit_during_a_completed_failover_leaves_the_lock_to_expire() {
    exit_during_failover(async |_, replica| {
        replica.cont();
        until("the promotion", async || replica.info("replication", "role").await == "master").await;
        assert!(replica.expiry("redlock:0").await.is_some_and(|left| left <= LONG_TTL));
    });
}

/// The exit does not wait for a client in a `static`, and the server executes only the releases in its next reads.
#[test]
fn last_releases_are_short_and_need_no_loaded_script() {
    const ONE_READ_OF_THE_SERVER: usize = 16 * 1024;
    let [servers, runtime] = [(); 2].map(|()| Runtime::new().expect("a runtime"));
    let cluster = servers.block_on(Cluster::start(1));
    let proxy = servers.block_on(Proxy::before(cluster.servers[0].port()));
    let redlock = runtime
        .block_on(over([proxy.address()]).holder("host/1").own_thread(false).connect())
        .expect("reachable");
    let readers = (0..15).map(|number| redlock.rwlock(format!("page {number}")));
    let readers = try_join_all(readers.map(async |lock| lock.read().acquire().await));
    let guards = (runtime.block_on(promptly(readers)).expect("free"), acquire(&runtime, &redlock, 15));
    servers.block_on(cluster.servers[0].type_in::<()>("SCRIPT FLUSH"));
    drop(runtime);
    let [before, _] = proxy.bytes_of_clients();
    drop(guards);
    servers.block_on(cluster.assert_nothing_left());
    let sent = proxy.bytes_of_clients()[0] - before;
    assert!((1..ONE_READ_OF_THE_SERVER).contains(&sent), "{sent} bytes");
}

#[test]
fn releases_in_flight_at_the_exit_need_no_loaded_script() {
    let servers = Runtime::new().expect("a runtime");
    let cluster = servers.block_on(Cluster::start(1));
    let server = &cluster.servers[0];
    // One release, and a batch.
    for count in [1, 10] {
        let runtime = crate::common::new_runtime();
        let redlock = runtime.block_on(connected(cluster.builder().own_thread(false)));
        let guards = acquire(&runtime, &redlock, count);
        runtime.block_on(async {
            server.type_in::<()>("SCRIPT FLUSH").await;
            server.pause_writes(PROMPT).await;
            drop(guards);
            harness::until("a release waits", async || {
                server.info("clients", "blocked_clients").await != "0"
            })
            .await;
        });
        drop(runtime);
        servers.block_on(server.type_in::<()>("CLIENT UNPAUSE"));
        servers.block_on(cluster.assert_nothing_left());
    }
}

/// When a process ends, `main` returns, and its runtime drops all tasks in any order.
#[test]
fn guard_dropped_with_its_runtime_is_released() {
    let servers = tokio::runtime::Runtime::new().expect("a runtime");
    let cluster = servers.block_on(Cluster::start(3));
    for mut runtime in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        for round in 0..20 {
            let runtime = runtime.enable_all().build().expect("a runtime");
            let in_a_task = round % 2 == 0;
            // Without the right to send scripts, the client sends their hashes.
            let right = if round % 4 < 2 { "+eval" } else { "-eval" };
            runtime.block_on(async {
                for server in &cluster.servers {
                    server.type_in::<()>(&format!("ACL SETUSER locks {right}")).await;
                }
                let redlock = connected(cluster.builder().own_thread(round % 8 < 4)).await;
                let guard = acquired(redlock.mutex("job")).await;
                if in_a_task {
                    let (started, has_started) = tokio::sync::oneshot::channel();
                    tokio::spawn(async move {
                        let _guard = guard;
                        let _ = started.send(());
                        std::future::pending::<()>().await;
                    });
                    has_started.await.expect("the task runs");
                }
            });
            drop(runtime);
            println!("round {round}");
            servers.block_on(cluster.assert_nothing_left());
        }
    }
}

/// The server is still reading the releases when the connection is closed.
#[test]
fn extra_lengthy_many_guards_dropped_with_their_runtime_are_released() {
    let servers = tokio::runtime::Runtime::new().expect("a runtime");
    let cluster = servers.block_on(Cluster::start(1));
    for mut runtime in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        for own_thread in OWN_THREAD.repeat(3) {
            let runtime = runtime.enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let redlock = connected(cluster.builder().own_thread(own_thread)).await;
                for number in 0..300 {
                    let guard = acquired(redlock.mutex(number.to_string())).await;
                    tokio::spawn(async move {
                        let _guard = guard;
                        std::future::pending::<()>().await;
                    });
                }
            });
            drop(runtime);
            servers.block_on(cluster.assert_nothing_left());
        }
    }
}
