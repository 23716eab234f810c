//! What a call of a client with `own_thread` leaves on the servers if its runtime stalls, or its program ends.

use std::io::{BufRead, BufReader, Read};
use std::pin::pin;
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use harness::process::Process;
use harness::{Cluster, PROMPT, Server, over, promptly, until};
use redlock_quorum::{AnyLock, Redlock};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use crate::common::{new_runtime, only_test};

/// The ttl is longer than the test, so the other client gets only locks that were given back.
/// Guarantee: Sleeping callers
#[tokio::test]
async fn stalled_waiter_keeps_neither_permits_nor_the_gate() {
    type Lock = fn(&Redlock) -> AnyLock;
    let permit: Lock = |redlock| redlock.semaphore("a", 4).into();
    let reader: Lock = |redlock| redlock.rwlock("a").read().into();
    let writer: Lock = |redlock| redlock.rwlock("a").write().into();
    stall_while_waiting(permit, permit, 4).await;
    stall_while_waiting(writer, reader, 1).await;
}

async fn stall_while_waiting(waiter: fn(&Redlock) -> AnyLock, holder: fn(&Redlock) -> AnyLock, count: usize) {
    let cluster = Cluster::start(1).await;
    let (first, last) = (cluster.redlock().await, cluster.redlock().await);
    let take_all = |redlock| try_join_all((0..count).map(move |_| holder(redlock).wait_forever().acquire()));
    let guards = promptly(take_all(&first)).await.expect("free");

    let builder = cluster.builder();
    let ((stall, must_stall), (stalls, has_stalled)) = (oneshot::channel(), oneshot::channel());
    let (resume, must_resume) = mpsc::channel::<()>();
    let stalled = spawn_blocking(move || {
        new_runtime().block_on(async {
            let redlock = builder.connect().await.expect("reachable");
            let mut call = pin!(waiter(&redlock).wait_forever().run(async |_| ()));
            tokio::select! {
                result = &mut call => panic!("the lock is held: {result:?}"),
                _ = must_stall => stalls.send(()).expect("the test runs"),
            }
            let _ = must_resume.recv();
            promptly(call).await
        })
    });
    let server = &cluster.servers[0];
    let waiters = async || {
        let lists = server.keys().await.into_iter().filter(|key| key.contains("#wait:"));
        let length = async |list| server.type_in::<usize>(&format!("ZCARD {list}")).await;
        join_all(lists.map(length)).await.into_iter().sum::<usize>()
    };
    until("the waiter is in each wait list", async || waiters().await >= count).await;
    // The other client waits, too. Otherwise it could be faster than the notified waiter.
    let next = tokio::spawn(take_all(&last));
    until("both clients wait", async || waiters().await >= 2 * count).await;
    stall.send(()).expect("the waiter runs");
    promptly(has_stalled).await.expect("the waiter runs");

    drop(guards);
    let guards = tokio::time::timeout(PROMPT / 2, next).await;
    let guards = guards.unwrap_or_else(|_| panic!("the stalled waiter keeps {:?}", waiter(&last)));
    drop((guards.expect("no panic").expect("given back"), resume));
    promptly(stalled).await.expect("no panic").expect("the call starts again");
    cluster.assert_nothing_left().await;
}

const ADDRESS: &str = "ADDRESS_OF_THE_FROZEN_SERVER";

#[test]
#[ignore = "a child process of another test"]
fn helper_process_times_out_and_exits() {
    let builder = over([std::env::var(ADDRESS).expect("started by another test")]);
    let result = new_runtime().block_on(async {
        let redlock = builder.connect().await.expect("reachable");
        println!("\nconnected");
        std::io::stdin().read_to_end(&mut Vec::new()).expect("the parent closes the input");
        redlock.mutex("a").acquire_timeout(Duration::from_millis(50)).run(async |_| ()).await
    });
    // Like the end of `main`. The test harness would give the client's thread more time.
    std::process::exit(i32::from(result.is_ok()));
}

/// The roll-back races with the exit, so the test has several rounds.
/// Guarantee: Complete roll-back
#[tokio::test]
async fn failed_call_is_rolled_back_before_the_program_ends() {
    let mut server = Server::start().await;
    let clients = server.info("clients", "connected_clients").await;
    for round in 0..5 {
        let mut command = only_test(module_path!(), "helper_process_times_out_and_exits");
        let mut child =
            Process::run(command.env(ADDRESS, server.address()).stdin(Stdio::piped()).stdout(Stdio::piped()));
        let mut lines = BufReader::new(child.take_stdout()).lines();
        assert!(lines.any(|line| line.expect("a string") == "connected"));
        server.pause();
        child.close_input();
        until("the program ends", async || child.has_ended()).await;
        assert!(child.exit().is_some_and(|status| status.success()), "the call must time out");
        server.cont();
        until("the server has read all commands of the program", async || {
            server.info("clients", "connected_clients").await == clients
        })
        .await;
        assert_eq!(server.value("redlock:a").await, None, "round {round}");
    }
    assert!(server.calls("set").await > 0, "no attempt has reached the server");
}
