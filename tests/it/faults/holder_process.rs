//! The process of a holder is paused, killed, or blocks its thread.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use harness::judge::Moment;
use harness::process::Process;
use harness::{Cluster, PROMPT, SHORT_TTL, UnlessHeld, over, promptly, soon, until};
use redlock_quorum::{LockHandle, Redlock, RedlockBuilder, RunError};
use tokio::time::sleep;

use crate::common::{connected, in_the_end, only_test, released, until_key_on_nodes};

const KEY: &str = "redlock:job";

const NODES_OF_THE_HOLDER: &str = "REDLOCK_TEST_NODES";

/// A child process holds the lock. It is paused until another client has the lock, and then continues.
/// Guarantee: Reported loss
#[test]
fn lengthy_paused_process_knows_its_loss_before_any_request() {
    let name = "lengthy_paused_process_knows_its_loss_before_any_request";
    beside_a_process_that_holds(name, async |cluster, redlock, holder, told| {
        holder.stop();
        let stopped = Moment::now();
        let guard = in_the_end(redlock.mutex("job")).await;
        sleep((SHORT_TTL * 5 / 4).saturating_sub(Moment::now().since(stopped))).await;
        holder.cont();
        let told: Vec<String> = told.collect();
        assert!(told.contains(&"woke valid=false".to_owned()), "{told:?}");
        assert!(told.contains(&"run lost=true".to_owned()), "{told:?}");
        assert!(guard.is_valid(), "the old holder has ended the new lock");
        released(guard).await.expect("the lock was held");
        cluster.assert_nothing_left().await;
    });
}

/// Guarantee: Dead holder
#[test]
fn keys_of_a_killed_holder_expire_within_one_ttl() {
    let name = "keys_of_a_killed_holder_expire_within_one_ttl";
    beside_a_process_that_holds(name, async |cluster, redlock, holder, _told| {
        until_key_on_nodes(cluster, 3).await;
        holder.kill();
        until("the end of the process", async || holder.has_ended()).await;
        // Read the clock before the keys, so that they never seem to end too early.
        let looked = Moment::now();
        let mut left: Vec<Duration> = join_all(cluster.servers.iter().map(|server| server.expiry(KEY)))
            .await
            .into_iter()
            .flatten()
            .collect();
        left.sort_unstable();
        assert!(left.len() == 3 && left[2] <= SHORT_TTL, "{left:?}");
        let guard =
            promptly(redlock.mutex("job").wait_forever().acquire()).await.expect("the lock becomes free");
        let blocked = Moment::now().since(looked);
        // The lock is free when the keys on a majority have expired. The remaining times are rounded.
        assert!(blocked + Duration::from_millis(5) > left[1], "free after {blocked:?} of {left:?}");
        released(guard).await.expect("the lock was held");
        cluster.assert_nothing_left().await;
    });
}

/// Runs the same test in a child process that holds the lock. Then runs the story, which can control the process and read its
/// output.
fn beside_a_process_that_holds(
    test: &str,
    story: impl AsyncFnOnce(&Cluster, &Redlock, &mut Process, &mut dyn Iterator<Item = String>),
) {
    if let Ok(nodes) = std::env::var(NODES_OF_THE_HOLDER) {
        return hold_until_lost(&nodes);
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let cluster = Cluster::start(3).await;
        let redlock = cluster.redlock().await;
        let mut command = only_test(module_path!(), test);
        command.env(NODES_OF_THE_HOLDER, cluster.addresses().join(",")).stdout(Stdio::piped());
        let mut holder = Process::run(&mut command);
        let mut told = BufReader::new(holder.take_stdout()).lines().map(|line| line.expect("text"));
        assert!(told.any(|line| line == "holds"));
        let held =
            promptly(redlock.mutex("job").try_acquire()).await.unless_held().expect("all nodes answer");
        assert!(held.is_none(), "acquired although the child process holds the lock");
        story(&cluster, &redlock, &mut holder, &mut told).await;
    });
}

/// The work of the child process. Under the lock, a separate thread checks the clock and the guard all the time.
fn hold_until_lost(nodes: &str) {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let redlock = connected(over(nodes.split(','))).await;
        let (woke, valid) = std::sync::mpsc::channel();
        let mutex = redlock.mutex("job").ttl(SHORT_TTL);
        let lost = mutex.run(async |guard| {
            let watch = guard.clone();
            std::thread::spawn(move || woke.send(valid_when_time_has_passed(&watch)));
            std::future::pending::<()>().await;
        });
        let lost = soon(PROMPT * 3, lost).await;
        println!("woke valid={}", valid.recv().expect("the thread reports its result"));
        println!("run lost={}", matches!(lost, Err(RunError::Lost(_))));
    });
}

fn valid_when_time_has_passed(watch: &LockHandle) -> bool {
    let mut before = Moment::now();
    println!("holds");
    loop {
        std::thread::sleep(Duration::from_millis(1));
        let now = Moment::now();
        if now.since(before) > SHORT_TTL {
            return !watch.remaining().is_zero();
        }
        before = now;
    }
}

#[tokio::test]
async fn work_that_blocks_a_client_without_a_thread_is_lost() {
    let cluster = Cluster::start(3).await;
    let (ours, theirs) = (connected(cluster.builder().own_thread(false)).await, cluster.builder());
    // The rival has its own runtime, because this one will be blocked.
    let rival = |theirs: RedlockBuilder| {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let redlock = connected(theirs).await;
            let guard = in_the_end(redlock.mutex("job").ttl(SHORT_TTL)).await;
            assert!(guard.is_valid());
            released(guard).await.expect("the lock was held");
        });
    };
    let mutex = ours.mutex("job").ttl(SHORT_TTL);
    let ran = mutex.run(async |guard| {
        let rival = std::thread::spawn(move || rival(theirs));
        rival.join().expect("another client had the lock while this thread was blocked");
        assert!(guard.remaining().is_zero(), "the lock is valid after its end");
        std::future::pending::<()>().await;
    });
    assert!(matches!(soon(PROMPT * 4, ran).await, Err(RunError::Lost(_))));
    // The runtime of the rival ended before all its releases were sent.
    until("no key is left", async || cluster.ours().await.is_empty()).await;
}
