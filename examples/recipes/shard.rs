// The rules for this code are in docs/recipes.md#sharding-over-several-groups-of-servers

use redlock_quorum::{Mutex, Redlock};

fn mutex(groups: &[Redlock], name: &str) -> Mutex {
    // FNV-1a. The hashers of `std` can differ between processes and between versions of Rust.
    let mut hash = 0x811c_9dc5_u32;
    for byte in name.bytes() {
        hash = (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    }
    groups[hash as usize % groups.len()].mutex(name)
}
