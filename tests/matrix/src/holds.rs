//! A process that takes turns with one lock. It answers each line with all its holds so far. See `readers.rs`.
//!
//! `tests/versions/build` also compiles this file against each released version, so it can only use the functions of the oldest one.

use std::iter::repeat_with;
use std::time::Duration;

use harness::judge::Hold;
use harness::load::{Kind, Load, Turn, Work};
use redlock_quorum::{Redlock, RestartProtection};
use tokio::io::{AsyncBufReadExt, BufReader};

/// The last three arguments are the kind of lock, the nodes, and `strict` or `standard`.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() {
    let arguments: Vec<_> = std::env::args().collect();
    let [.., kind, nodes, protection] = &arguments[..] else { panic!("too few arguments") };
    let kinds = [Kind::Mutex, Kind::Fenced, Kind::Read, Kind::Write, Kind::FencedWrite];
    let kind = kinds.into_iter().find(|known| format!("{known:?}") == *kind).expect("a kind of lock");
    let protection =
        if protection == "strict" { RestartProtection::Strict } else { RestartProtection::Standard };
    let builder = Redlock::builder().nodes(nodes.as_str()).restart_protection(protection);
    let (client, mut load) = (builder.connect_lazy().expect("valid settings"), Load::default());
    for _ in 0..if kind == Kind::Read { 3 } else { 1 } {
        load.add(&client, "this process", repeat_with(move || turn(kind)));
    }
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while lines.next_line().await.expect("UTF-8").is_some() {
        let text = |Hold { from, until, token, .. }: &Hold| {
            format!("{} {} {};", from.0, until.0, token.map(|token| token.to_string()).unwrap_or_default())
        };
        println!("{}", load.record().holds.iter().map(text).collect::<String>());
    }
}

fn turn(kind: Kind) -> (Turn, Work) {
    // Some holds are renewed, and last through an event.
    let length = if rand::random_ratio(1, 40) { 5_000 } else { rand::random_range(20..220) };
    // Mutexes do not wait in the queue of readers and writers. Without a pause, they would starve them.
    let [length, poll, pause] = [length, 20, rand::random_range(200..1_000)].map(Duration::from_millis);
    (Turn { pause, ..Turn::new("catalog", kind) }, Work::WhileValid { length, poll })
}
