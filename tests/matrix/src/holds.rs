//! A process that takes turns with one lock. It answers each line with all its holds so far. See `readers.rs`.

use std::iter::repeat_with;
use std::time::Duration;

use harness::judge::Hold;
use harness::load::{Kind, Load, Turn, Work};
use redlock_quorum::Redlock;
use tokio::io::{AsyncBufReadExt, BufReader};

/// The last two arguments are the kind of lock and the nodes.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() {
    let arguments: Vec<_> = std::env::args().collect();
    let [.., kind, nodes] = &arguments[..] else { panic!("too few arguments") };
    let kinds = [Kind::Read, Kind::Write, Kind::FencedWrite];
    let kind = kinds.into_iter().find(|known| format!("{known:?}") == *kind).expect("a kind of lock");
    let builder = Redlock::builder().nodes(nodes.as_str());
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
    let [length, poll, pause] = [length, 20, rand::random_range(200..1_000)].map(Duration::from_millis);
    (Turn { pause, ..Turn::new("catalog", kind) }, Work::WhileValid { length, poll })
}
