//! A contended lock goes to its waiters in order: the release reserves it for the first one.

use std::cell::RefCell;
use std::time::Duration;

use futures::future::join_all;
use harness::pausable::PausableClient;
use harness::proxy::{Direction, Proxy};
use harness::{Cluster, Server, memory_nodes, over, promptly, soon, until};
use redlock_quorum::testing::{MemoryNodes, Partition, Skew};
use redlock_quorum::{AcquireError, Guard, NodeConfig, Once, Redlock, WaitBy};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use crate::common::{acquired, connected, ms, secs};

const RESERVATION: &str = "00000000000000000000000000000000:next waiter:redlock#wake:gone";

async fn until_queued(cluster: &Cluster, waiters: u64) {
    for server in &cluster.servers {
        until("all are queued", async || server.type_in::<u64>("ZCARD redlock#wait:job").await == waiters)
            .await;
    }
}

/// Lets a client wait for the lock `job`, and returns when the lists have reached this `length`.
async fn queued(cluster: &Cluster, client: &Redlock, length: u64) -> JoinHandle<Result<Guard, AcquireError>> {
    let waiter = tokio::spawn(client.mutex("job").acquire());
    until_queued(cluster, length).await;
    waiter
}

/// Keeps the lock `job` busy, with holds of 10 ms.
fn keep_busy(clients: impl IntoIterator<Item = Redlock>) -> JoinSet<()> {
    let mutexes = clients.into_iter().map(|client| client.mutex("job"));
    mutexes.map(|mutex| async move { while mutex.run(|_| sleep(ms(10))).await.is_ok() {} }).collect()
}

/// Guarantee: Order of waiters
#[tokio::test(start_paused = true)]
async fn waiters_acquire_in_the_order_of_their_arrival_despite_clocks_and_faults() {
    let faults: [fn(&MemoryNodes); 4] = [|_| (), |it| it.stop(0), |it| it.stall(0), |it| it.delay(0, ms(40))];
    for (number, fault) in faults.iter().enumerate() {
        for is_fenced in [false, true] {
            let nodes = memory_nodes(3);
            (0..3).for_each(|node| nodes.delay(node, ms(1)));
            nodes.skew(1, Skew::Ahead(secs(50)));
            nodes.skew(2, Skew::Back(secs(20)));
            let clients: Vec<_> = (0..6).map(|_| nodes.redlock()).collect();
            fault(&nodes);
            let order = RefCell::new(Vec::new());
            let take_turns = async |index: usize| {
                sleep(ms(100) * index as u32).await;
                let work = || {
                    order.borrow_mut().push(index);
                    sleep(ms(700))
                };
                for _ in 0..3 {
                    let result = match is_fenced {
                        true => clients[index].fenced_mutex("job").run(|_, _| work()).await,
                        false => clients[index].mutex("job").run(|_| work()).await,
                    };
                    result.expect("its turn comes");
                }
            };
            join_all((0..6).map(take_turns)).await;
            assert_eq!(order.into_inner(), [[0, 1, 2, 3, 4, 5]; 3].concat(), "fault {number}, {is_fenced}");
        }
    }
}

/// By the clocks of the majority, the younger waiter has come first.
#[tokio::test(start_paused = true)]
async fn only_the_clock_of_the_first_node_decides_the_order() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let [holder, older, younger] = [(); 3].map(|()| nodes.redlock());
    let guard = holder.mutex("job").acquire().await.expect("free");
    let older_waits = tokio::spawn(older.mutex("job").acquire());
    sleep(ms(20)).await;
    (1..3).for_each(|node| nodes.skew(node, Skew::Back(secs(1))));
    let younger_waits = tokio::spawn(younger.mutex("job").acquire());
    sleep(ms(20)).await;
    guard.release().await.expect("held until now");
    let _guard = soon(ms(20), older_waits).await.expect("no panic").expect("its turn");
    assert!(!younger_waits.is_finished());
}

/// Each of two waiters is first on one node, and the third node is down.
#[tokio::test(start_paused = true)]
async fn split_reservations_go_to_the_older_ticket() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let [holder, older, younger] = [(); 3].map(|()| nodes.redlock());
    let guard = holder.mutex("job").acquire().await.expect("free");
    nodes.partition(&older, [1], Partition::CommandsLost);
    let older_waits = tokio::spawn(older.mutex("job").acquire());
    sleep(ms(20)).await;
    let younger_waits = tokio::spawn(younger.mutex("job").acquire());
    sleep(ms(20)).await;
    nodes.stop(2);
    guard.release().await.expect("held until now");
    nodes.reconnect(&older);
    let guard = soon(secs(1), older_waits).await.expect("no panic").expect("its turn");
    guard.release().await.expect("held until now");
    let _guard = soon(ms(20), younger_waits).await.expect("no panic").expect("its turn");
}

/// Guarantee: Fair share
#[tokio::test]
async fn distant_waiter_beside_busy_clients_needs_one_turn_each_time() {
    let cluster = Cluster::start(1).await;
    let proxy = Proxy::before(cluster.servers[0].port()).await;
    let distant = connected(over([proxy.address()])).await;
    proxy.delay(Direction::BOTH, ms(200));
    let mut busy = keep_busy(join_all((0..3).map(|_| cluster.redlock())).await);
    for _ in 0..3 {
        // Three round trips are enough. The rest is for a slow machine.
        distant.mutex("job").acquire_timeout(secs(5)).run(async |_| ()).await.expect("its turn comes");
    }
    assert!(busy.try_join_next().is_none(), "a busy client has starved");
}

/// Guarantee: Order of waiters
#[tokio::test]
async fn waiter_without_notifications_gets_a_busy_lock() {
    let cluster = Cluster::start(3).await;
    for server in &cluster.servers {
        server.type_in::<()>("ACL SETUSER deaf on >secret ~* &* +@all -subscribe").await;
    }
    let node = |server: &Server| NodeConfig::new(server.address()).username("deaf").password("secret");
    let deaf = connected(over(cluster.servers.iter().map(node))).await;
    let polling = cluster.redlock().await.mutex("job").wait_by(WaitBy::Polling(secs(2)));
    let _busy = keep_busy(join_all((0..3).map(|_| cluster.redlock())).await);
    for mutex in [deaf.mutex("job"), deaf.mutex("job").wait_by(WaitBy::Polling(secs(2))), polling] {
        for _ in 0..3 {
            promptly(mutex.run(async |_| ())).await.expect("its turn comes");
        }
    }
}

/// The reservation is no vote: its waiter must not act on it after a pause.
/// Guarantee: Order of waiters
#[tokio::test]
async fn paused_waiter_loses_its_reservation_and_keeps_its_ticket() {
    let cluster = Cluster::start(3).await;
    let guard = acquired(cluster.redlock().await.mutex("job")).await;
    let paused = PausableClient::connect(cluster.builder()).await;
    let first = queued(&cluster, &paused, 1).await;
    let second = queued(&cluster, &cluster.redlock().await, 2).await;
    let third = queued(&cluster, &cluster.redlock().await, 3).await;
    paused.pause().await;
    promptly(guard.release()).await.expect("held until now");
    let guard = promptly(second).await.expect("no panic").expect("it is next");
    paused.resume();
    until_queued(&cluster, 2).await;
    assert!(!first.is_finished());
    promptly(guard.release()).await.expect("held until now");
    let _guard = promptly(first).await.expect("no panic").expect("it has the oldest ticket");
    assert!(!third.is_finished());
}

#[tokio::test(start_paused = true)]
async fn silent_first_waiter_costs_at_most_a_second_and_one_that_leaves_nothing() {
    for (leaves, bound) in [(false, ms(1_050)), (true, ms(20))] {
        let nodes = memory_nodes(3);
        (0..3).for_each(|node| nodes.delay(node, ms(1)));
        let [holder, first, second] = [(); 3].map(|()| nodes.redlock());
        let guard = holder.mutex("job").acquire().await.expect("free");
        let first_waits = tokio::spawn(first.mutex("job").acquire());
        sleep(ms(20)).await;
        let second_waits = tokio::spawn(second.mutex("job").acquire());
        sleep(ms(20)).await;
        if !leaves {
            nodes.partition(&first, 0..3, Partition::CommandsLost);
        }
        drop(guard);
        if leaves {
            first_waits.abort();
        }
        let _guard = soon(bound, second_waits).await.expect("no panic").expect("its turn");
    }
}

/// Its reservation has lapsed, and the release has removed it from the list.
/// Guarantee: Order of waiters
#[tokio::test(start_paused = true)]
async fn late_first_waiter_takes_a_lock_that_is_still_free() {
    for (count, is_fenced) in [(1, false), (1, true), (3, false), (3, true)] {
        let nodes = memory_nodes(count);
        (0..count).for_each(|node| nodes.delay(node, ms(1)));
        let [holder, first, second] = [(); 3].map(|()| nodes.redlock());
        let order = RefCell::new(Vec::new());
        let take_turn = async |client: &Redlock, name: &'static str, arrival, length| {
            sleep(arrival).await;
            let work = async || {
                order.borrow_mut().push(name);
                sleep(length).await;
            };
            let result = match is_fenced {
                true => client.fenced_mutex("job").run(|_, _| work()).await,
                false => client.mutex("job").run(|_| work()).await,
            };
            result.expect("its turn comes");
        };
        // All this ends before the first poll of a waiter.
        tokio::join!(
            take_turn(&holder, "holder", ms(0), ms(150)),
            take_turn(&first, "first", ms(50), ms(0)),
            take_turn(&second, "second", ms(100), ms(0)),
            async {
                sleep(ms(120)).await;
                nodes.partition(&first, 0..count, Partition::CommandsHeld);
                sleep(ms(220)).await;
                nodes.reconnect(&first);
            },
        );
        assert_eq!(order.into_inner(), ["holder", "first", "second"], "{count} nodes, {is_fenced}");
    }
}

#[tokio::test(start_paused = true)]
async fn silent_waiters_keep_no_free_lock_idle() {
    for count in [1, 3] {
        let nodes = memory_nodes(count);
        (0..count).for_each(|node| nodes.delay(node, ms(1)));
        let guard = nodes.redlock().mutex("job").acquire().await.expect("free");
        let silent: Vec<_> = (0..20).map(|_| nodes.redlock()).collect();
        let _silent_wait: JoinSet<_> = silent.iter().map(|client| client.mutex("job").acquire()).collect();
        sleep(ms(20)).await;
        let live_waits = tokio::spawn(nodes.redlock().mutex("job").acquire());
        silent.iter().for_each(|client| nodes.partition(client, 0..count, Partition::CommandsLost));
        sleep(ms(3_100)).await;
        guard.release().await.expect("held until now");
        let _guard = soon(ms(20), live_waits).await.expect("no panic").expect("its turn");
    }
}

/// A waiter of an earlier version records no poll.
/// Guarantee: Order of waiters
#[tokio::test]
async fn silent_waiter_leaves_the_list_and_rejoins_with_its_ticket() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let guard = acquired(cluster.redlock().await.mutex("job")).await;
    let paused = PausableClient::connect(cluster.builder()).await;
    let first = queued(&cluster, &paused, 1).await;
    let second = queued(&cluster, &cluster.redlock().await, 2).await;
    server.type_in::<()>("ZADD redlock#wait:job 1 redlock#wake:earlier").await;
    let list = async || server.type_in::<Vec<String>>("ZRANGE redlock#wait:job 0 -1").await;
    let before = list().await;
    paused.pause().await;
    until_queued(&cluster, 2).await;
    assert_eq!(list().await, [&*before[0], &*before[2]]);
    paused.resume();
    until("its former place", async || list().await == before).await;
    promptly(guard.release()).await.expect("held until now");
    drop(promptly(first).await.expect("no panic").expect("it has the oldest ticket"));
    drop(promptly(second).await.expect("no panic").expect("it is next"));
    until("the last polls expire", async || !server.type_in::<bool>("EXISTS redlock#polls:job").await).await;
}

/// In the empty namespace, a lock can have any key.
#[tokio::test]
async fn poll_keeps_the_expiry_of_a_lock_with_the_name_of_its_key() {
    let cluster = Cluster::start(1).await;
    cluster.servers[0].type_in::<()>("SET redlock#polls:job other").await;
    let guard = acquired(cluster.redlock().await.mutex("job")).await;
    let waiter = queued(&cluster, &cluster.redlock().await, 1).await;
    assert_eq!(cluster.servers[0].type_in::<i64>("PTTL redlock#polls:job").await, -1);
    promptly(guard.release()).await.expect("held until now");
    let _guard = promptly(waiter).await.expect("no panic").expect("its turn");
}

/// Each client gets the vote of one healthy node, because its command for the other is late.
#[tokio::test(start_paused = true)]
async fn split_does_not_wait_for_a_hung_node() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let clients = [(); 2].map(|()| nodes.redlock());
    nodes.stall(2);
    (0..2).for_each(|index| nodes.partition(&clients[index], [index], Partition::CommandsHeld));
    let mut turns: JoinSet<_> = clients.iter().map(|client| client.mutex("job").acquire()).collect();
    sleep(ms(5)).await;
    clients.iter().for_each(|client| nodes.reconnect(client));
    let _guard = soon(ms(50), turns.join_next()).await.expect("two").expect("no panic").expect("free");
}

#[tokio::test(start_paused = true)]
async fn slow_node_decides_beside_an_old_key() {
    for (is_try, bound) in [(true, ms(65)), (false, ms(100))] {
        let nodes = memory_nodes(3);
        [1, 1, 60].into_iter().enumerate().for_each(|(node, delay)| nodes.delay(node, ms(delay)));
        nodes.hold("job", secs(6));
        (1..3).for_each(|node| nodes.lose_on(node, "job"));
        let mutex = nodes.redlock().mutex("job");
        let take = async { if is_try { mutex.try_acquire().await } else { mutex.acquire().await } };
        let _guard = soon(bound, take).await.expect("two nodes are free");
    }
}

#[tokio::test]
async fn reservation_is_no_leader() {
    let cluster = Cluster::start(1).await;
    let election = cluster.redlock().await.election("job");
    let leadership = promptly(election.campaign()).await.expect("free");
    let key = &cluster.servers[0].type_in::<Vec<String>>("KEYS redlock:*").await[0];
    promptly(leadership.resign()).await.expect("held until now");
    cluster.servers[0].ask::<()>(redis::cmd("SET").arg(key).arg(RESERVATION)).await;
    assert!(promptly(election.leader()).await.expect("answered").is_none());
}

/// A reservation that is renewed or deleted early would look like a live holder.
#[tokio::test]
async fn reservation_is_no_running_job() {
    let cluster = Cluster::start(1).await;
    let (server, job) = (&cluster.servers[0], cluster.redlock().await.once("job").slot("1", Duration::MAX));
    let key = format!("redlock:{}", promptly(job.inspect()).await.expect("answered").lock_name());
    server.ask::<()>(redis::cmd("SET").arg(&key).arg(RESERVATION).arg("PX").arg(60_000)).await;
    let looks = server.calls("pttl").await;
    let (outcome, ()) = tokio::join!(promptly(job.run(async |_| ())), async {
        until("several looks", async || server.calls("pttl").await > looks + 8).await;
        server.delete(&key).await;
    });
    assert!(matches!(outcome, Ok(Once::Ran(()))), "{outcome:?}");
}

/// The release of its turn reserves the lock for the next mutex.
#[tokio::test(start_paused = true)]
async fn reader_gets_a_lock_that_mutexes_keep_busy() {
    let nodes = memory_nodes(3);
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let _busy = keep_busy((0..3).map(|_| nodes.redlock()));
    sleep(ms(100)).await;
    let start = Instant::now();
    let _guard = nodes.redlock().rwlock("job").read().acquire().await.expect("its turn comes");
    assert!(start.elapsed() < Duration::from_secs(1), "after {:?}", start.elapsed());
}

/// Guarantee: Fair share
#[tokio::test(start_paused = true)]
async fn quick_client_keeps_the_lock_for_a_slice_or_until_it_stays_away() {
    for (most, expected) in [(1_000, 45..=55), (10, 10..=10)] {
        let nodes = memory_nodes(3);
        let (quick, other) = (nodes.redlock().mutex("job"), nodes.redlock().mutex("job"));
        let guard = quick.acquire().await.expect("free");
        let (sender, mut turns_of_other) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            while other.run(|_| sleep(ms(3))).await.is_ok() && sender.send(Instant::now()).is_ok() {}
        });
        sleep(ms(1)).await;
        guard.release().await.expect("held until now");
        let mut guard = quick.acquire().await.expect("its turn");
        let mut in_a_row = 0;
        loop {
            tokio::time::advance(Duration::from_micros(100)).await;
            if in_a_row == 0 {
                turns_of_other.recv().await.expect("its first turn");
            }
            guard.release().await.expect("held until now");
            in_a_row += 1;
            if in_a_row == most {
                soon(ms(7), turns_of_other.recv()).await.expect("the lock goes on");
                break;
            }
            guard = quick.acquire().await.expect("its turn");
            if turns_of_other.try_recv().is_ok() {
                break;
            }
        }
        assert!(expected.contains(&in_a_row), "{in_a_row} turns in a row");
    }
}
