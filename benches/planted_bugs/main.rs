//! How many of the 100 default seeds of an exploration find a planted bug, alone and beside unrelated locks.
//! Needs no server.
//!
//! `cargo bench --features simulation --bench planted_bugs` prints all tables. Add `-- Unfenced` for only the
//! bugs with that in their name.

use std::time::Duration;

use bugs::Bug;
use service::{OtherLock, Service};

mod bugs;
mod service;

const SEEDS: u64 = 100;

type Column = (&'static str, fn(Service) -> Service);

const SURROUNDINGS: [Column; 8] = [
    ("alone", |service| service),
    ("idle leader", |service| Service { other_locks: &[OtherLock::IdleLeader], ..service }),
    ("all four", |service| Service { other_locks: OtherLock::ALL, ..service }),
    ("held", |service| Service { other_locks: &[OtherLock::Held], ..service }),
    ("busy", |service| Service { other_locks: &[OtherLock::Busy], ..service }),
    ("numbered", |service| Service { other_locks: &[OtherLock::Numbered], ..service }),
    ("rare", |service| Service { is_rare: true, ..service }),
    ("rare, all four", |service| Service { is_rare: true, other_locks: OtherLock::ALL, ..service }),
];

const LENGTHS: [Column; 3] = [
    ("15 s", |service| Service { length: Duration::from_secs(15), ..service }),
    ("30 s", |service| Service { length: Duration::from_secs(30), ..service }),
    ("120 s", |service| Service { length: Duration::from_secs(120), ..service }),
];

fn main() {
    let filter = std::env::args().skip(1).find(|argument| !argument.starts_with('-')).unwrap_or_default();
    let bugs: Vec<_> = Bug::ALL.into_iter().filter(|bug| format!("{bug:?}").contains(&filter)).collect();
    assert!(!bugs.is_empty(), "the filter is {filter:?}, but must be a part of one of {:?}", Bug::ALL);
    print_table("1 node, 60 s", 1, &bugs, &SURROUNDINGS);
    print_table("3 nodes, 60 s", 3, &bugs, &SURROUNDINGS[..3]);
    print_table("1 node, alone", 1, &bugs, &LENGTHS);
}

fn print_table(title: &str, nodes: usize, bugs: &[Bug], columns: &[Column]) {
    let names: Vec<_> = columns.iter().map(|(name, _)| *name).collect();
    println!("\n| {title} | {} |\n|---|{}", names.join(" | "), "--:|".repeat(names.len()));
    for &bug in bugs {
        let length = Duration::from_secs(60);
        let alone = Service { bug, is_fixed: false, other_locks: &[], is_rare: false, length };
        let cells: Vec<_> =
            columns.iter().map(|(_, vary)| vary(alone).finds(nodes, SEEDS).to_string()).collect();
        println!("| {bug:?} | {} |", cells.join(" | "));
    }
}
