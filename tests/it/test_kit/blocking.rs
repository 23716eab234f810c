//! Faults of blocking clients, in real time and without a tokio runtime.

use harness::{PROMPT, SHORT_TTL};
use redlock_quorum::testing::{MemoryNodes, Partition};

#[test]
fn extra_lengthy_partitioned_holder_loses_its_lock_and_can_reconnect() {
    for partition in [Partition::CommandsLost, Partition::CommandsHeld] {
        let nodes = MemoryNodes::like_production(3, 1);
        let connect = || {
            let builder = nodes.builder().max_ttl(SHORT_TTL).acquire_timeout(PROMPT);
            builder.connect_blocking().expect("valid settings")
        };
        let holder = connect();
        let waiter = connect();
        let guard = holder.mutex("x").acquire().expect("a free lock");

        nodes.partition_blocking(&holder, 0..3, partition);
        let next = waiter.mutex("x").acquire().expect("the lock expires");
        assert!(guard.remaining().is_zero(), "two holders");
        drop(guard);
        drop(next);

        nodes.reconnect_blocking(&holder);
        assert!(holder.mutex("x").acquire().expect("reachable nodes").is_valid());
    }
}
