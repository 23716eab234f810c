//! What clients store on the servers must open in every later version.
//!
//! [`reading`] writes literals of each data format, and runs the client on them. [`writing`] compares what the
//! client writes with a snapshot. Neither takes a name or a formula from the library, so that a change there
//! cannot change the test with it.

mod reading;
mod writing;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

fn since_1970() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970")
}

/// The field `nodes` of a marker: FNV-1a of the number of nodes, the majority and the names, each followed by
/// a zero byte.
fn fingerprint(names: &[String]) -> String {
    let words = format!("{}\0{}\0{}\0", names.len(), names.len() / 2 + 1, names.join("\0"));
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    words.bytes().fold(0xcbf2_9ce4_8422_2325, step).to_string()
}
