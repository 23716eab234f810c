//! Eight processes take turns with the first program of the README, while an operator moves their lock to another server. All
//! clients have the default settings.
//!
//! After a move, the release reaches the new master while the waiters are still subscribed to the former one. Redis delivers the
//! notification to them, but `PUBLISH` counts no subscriber.

use std::collections::HashMap;
use std::error::Error;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::cluster::RedisCluster;
use harness::process::{Directory, Process};
use harness::proxy::Proxy;
use harness::sentinels::Watched;
use harness::size::sized;
use harness::turns::Turns;
use harness::{PROMPT, Server, until_within};
use redlock_quorum::Redlock;
use tokio::time::sleep;

const PROCESSES: usize = 8;

/// Long enough that a second holder would begin before the first one ends.
const WORK: Duration = Duration::from_millis(50);

/// No server fails in these tests. But a cluster promotes the same replica again only after four times this timeout.
const DOWN_AFTER: Duration = Duration::from_secs(5);

/// Longer than the 500 ms after which a client looks for a new master.
const LAG: Duration = Duration::from_millis(700);

/// While a file with this name exists, a service that holds the lock continues its work. A script would end before it finds
/// the new master, so its lock would only expire.
const HOLD: &str = "hold";

/// The holder creates a file with this name when it has seen [`HOLD`].
const HOLDING: &str = "holding";

#[tokio::test]
#[ignore = "a child process of the other tests"]
async fn helper_worker() {
    let variable = |name| std::env::var(name).expect("started by another test");
    let (address, directory) = (variable("WORKER_ADDRESS"), PathBuf::from(variable("WORKER_DIRECTORY")));
    let number: usize = variable("WORKER_NUMBER").parse().expect("a number");
    let turns = Turns::open(&directory);
    // Half of the processes keep their client, like a service. The others connect for each turn, like a script.
    let is_service = number < PROCESSES / 2;
    let work = async || {
        let _turn = turns.begin(number);
        sleep(WORK).await;
        while is_service && directory.join(HOLD).exists() {
            std::fs::write(directory.join(HOLDING), "").expect("a writable directory");
            sleep(Duration::from_millis(2)).await;
        }
    };
    let turns_per_client = if is_service { usize::MAX } else { 1 };
    let program = async || -> Result<(), Box<dyn Error>> {
        let redlock = Redlock::connect(&address).await?;
        for _ in 0..turns_per_client {
            redlock.mutex("invoices/42").run(async |_lock| work().await).await?;
        }
        Ok(())
    };
    loop {
        // A failover may end a lock, or refuse a new client.
        if let Err(error) = program().await {
            eprintln!("process {number}: {error}");
            sleep(10 * WORK).await;
        }
    }
}

/// Calls `move_lock` repeatedly. Checks that no turns overlap, and that each process gets a turn after each move.
async fn take_turns(address: &str, moves: usize, mut move_lock: impl AsyncFnMut()) {
    let directory = Directory::new();
    let turns = Turns::open(directory.path());
    let start = |number: usize| {
        let mut command = Command::new(std::env::current_exe().expect("this program"));
        command
            .args(["--ignored", "--exact", "servers::change_of_master::helper_worker", "--nocapture"])
            .stdout(Stdio::null());
        command.env("WORKER_ADDRESS", address).env("WORKER_DIRECTORY", directory.path());
        Process::run(command.env("WORKER_NUMBER", number.to_string()))
    };
    let workers: Vec<Process> = (0..PROCESSES).map(start).collect();
    // Clients can still use the former master for up to 2 s, so the turns must last longer than that.
    let all_take_turns = async || {
        let before = turns.checked().len();
        until_within(3 * PROMPT, "turns of all processes", async || {
            sleep(WORK).await;
            let turns = turns.checked();
            let later = turns.get(before + 40..).unwrap_or_default();
            (0..PROCESSES).all(|number| later.contains(&number))
        })
        .await;
    };
    all_take_turns().await;
    let (hold, holding) = (directory.path().join(HOLD), directory.path().join(HOLDING));
    for number in 0..moves {
        // Two of three moves happen during one turn, which ends right after the move. The third meets the hand-overs.
        if number % 3 == 2 {
            move_lock().await;
        } else {
            let _ = std::fs::remove_file(&holding);
            std::fs::write(&hold, "").expect("a writable directory");
            until_within(PROMPT, "a holder", async || holding.exists()).await;
            let holder = turns.checked().pop().expect("a turn");
            move_lock().await;
            // In the first of them, the waiters lag, so that the holder is the first to find the new master.
            let lagging = (0..PROCESSES).filter(|other| number % 3 == 0 && *other != holder);
            lagging.clone().for_each(|waiter| workers[waiter].stop());
            std::fs::remove_file(&hold).expect("our own file");
            sleep(LAG).await;
            lagging.for_each(|waiter| workers[waiter].cont());
        }
        all_take_turns().await;
    }
    println!("{moves} moves, {} turns, no overlap", turns.checked().len());
}

/// The commands of `redis-cli --cluster reshard`.
/// Guarantee: One holder
#[tokio::test]
async fn extra_lengthy_turns_during_slot_moves_never_overlap() {
    let cluster = RedisCluster::start(3, DOWN_AFTER).await;
    let (mut from, mut to) = (&cluster.masters[0], &cluster.masters[1]);
    take_turns(&cluster.address(), sized(4, 20), async || {
        cluster.move_slot("redlock", from, to).await;
        (from, to) = (to, from);
    })
    .await;
}

/// Guarantee: Failover of a Redis Cluster
#[tokio::test]
async fn lengthy_turns_during_cluster_failovers_never_overlap() {
    let mut cluster = RedisCluster::start(3, DOWN_AFTER).await;
    take_turns(&cluster.address(), sized(1, 20), async || {
        cluster.fail_over(0).await;
        cluster.swap_roles(0).await;
    })
    .await;
}

/// Guarantee: Failover with Sentinel
#[tokio::test]
async fn lengthy_turns_during_sentinel_failovers_never_overlap() {
    let mut watched = Watched::start(3, DOWN_AFTER).await;
    take_turns(&watched.address(), sized(1, 20), async || {
        for sentinel in &watched.sentinels {
            until_within(2 * PROMPT, "the former master is a replica", async || {
                let replicas =
                    sentinel.type_in::<Vec<HashMap<String, String>>>("SENTINEL REPLICAS mymaster").await;
                replicas.is_ok_and(|all| all.iter().any(|replica| replica["master-link-status"] == "ok"))
            })
            .await;
        }
        watched.fail_over().await;
        std::mem::swap(&mut watched.master, &mut watched.replica);
    })
    .await;
}

/// Master and replica swap their roles behind an address that moves like a DNS name: open connections stay where they are.
/// Guarantee: One holder
#[tokio::test]
async fn extra_lengthy_turns_during_role_swaps_never_overlap() {
    let (mut master, mut replica) = tokio::join!(Server::start(), Server::start());
    replica.follow(&master).await;
    let name = Proxy::before(master.port()).await;
    take_turns(&name.address(), sized(2, 20), async || {
        replica.type_in::<()>("REPLICAOF NO ONE").await;
        master.follow(&replica).await;
        name.lead_to(replica.port());
        std::mem::swap(&mut master, &mut replica);
    })
    .await;
}
