//! How many commands a lock costs, in simulated time.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::join_all;

use super::safety_tests::filtered;
use crate::Redlock;
use crate::testing::MemoryNodes;

const NODES: usize = 3;

/// Returns a client, and the number of commands that it has sent to all nodes.
fn counted_client() -> (Redlock, impl Fn() -> usize) {
    let nodes = MemoryNodes::seeded(NODES, 1);
    (0..NODES).for_each(|node| nodes.delay(node, Duration::from_millis(1)));
    let commands = Arc::new(AtomicUsize::new(0));
    let counter = commands.clone();
    let builder = filtered(&nodes, move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        false
    });
    (builder.connect_lazy().expect("valid"), move || commands.load(Ordering::Relaxed))
}

/// Guarantee: Order of waiters
#[tokio::test(start_paused = true)]
async fn tasks_of_one_client_take_turns_with_about_one_request_per_node() {
    const TASKS: usize = 64;
    const TURNS: usize = 10;
    let ((redlock, commands), order) = (counted_client(), RefCell::new(Vec::new()));
    let take_turns = async |task| {
        for _ in 0..TURNS {
            let guard = redlock.mutex("job").acquire().await.expect("the lock becomes free");
            order.borrow_mut().push(task);
            guard.release().await.expect("the lock was held");
        }
    };
    join_all((0..TASKS).map(take_turns)).await;
    // Each hold ends with a confirmation or a release. One lease serves about one turn of all tasks.
    assert_eq!(commands(), (TASKS * TURNS + TURNS) * NODES);
    assert_eq!(order.take(), Vec::from_iter(0..TASKS).repeat(TURNS));
}

#[tokio::test(start_paused = true)]
async fn free_permit_costs_the_commands_of_a_mutex() {
    const TURNS: usize = 50;
    let (redlock, commands) = counted_client();
    for _ in 0..TURNS {
        let guard = redlock.semaphore("a", 10).acquire().await.expect("free");
        guard.release().await.expect("held");
    }
    assert_eq!(commands(), TURNS * 2 * NODES);
}
