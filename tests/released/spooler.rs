//! The fault test of a print spooler without async code.

use std::time::Duration;

use redlock_quorum::testing::{MemoryNodes, Partition};

#[test]
fn partitioned_spooler_is_replaced_and_returns() -> Result<(), Box<dyn std::error::Error>> {
    let nodes = MemoryNodes::like_production(3, 1);
    let connect = || nodes.builder().max_ttl(Duration::from_secs(3)).connect_blocking();
    let first = connect()?;
    let second = connect()?;
    let guard = first.mutex("printer").acquire()?;

    nodes.partition_blocking(&first, 0..3, Partition::CommandsLost);
    second.mutex("printer").run(|_lock| assert!(!guard.is_valid()))?;
    drop(guard);

    nodes.reconnect_blocking(&first);
    assert!(first.mutex("printer").acquire()?.is_valid());
    Ok(())
}
