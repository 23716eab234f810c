//! The readers and writers of one lock, in several processes.
//!
//! Each process [reports](crate::holds) when its guards were valid. Only two readers may overlap.

use harness::judge::{Hold, Moment, assert_no_violation};
use harness::load::Kind;

use crate::HOLDS;
use crate::cells::{Cell, Event};
use crate::clients::{Clients, wait_until_empty};

pub(crate) struct Readers {
    /// Each process with its name as a holder.
    processes: Vec<(String, Kind, Clients)>,
}

impl Readers {
    /// Starts nothing if the cell changes the settings of its clients, or needs short-lived ones.
    pub(crate) fn start(cell: Cell, nodes: &str) -> Self {
        let mut readers = Readers { processes: Vec::new() };
        let changes_clients = matches!(
            cell.1,
            Event::ReplaceServer | Event::AddServers | Event::ChangeMaxTtl | Event::ShortLivedClients
        );
        if !changes_clients {
            readers.deploy(nodes);
        }
        readers
    }

    /// Replaces all processes, and forgets their holds.
    pub(crate) fn deploy(&mut self, nodes: &str) {
        self.processes.clear();
        for kind in [Kind::Read, Kind::Read, Kind::Write, Kind::FencedWrite] {
            let name = format!("{kind:?} #{}", self.processes.len());
            let process = Clients::start(&[HOLDS, &format!("{kind:?}"), nodes]);
            self.processes.push((name, kind, process));
        }
    }

    /// Waits until each process has had a new turn. Returns the number of all holds.
    pub(crate) async fn progress(&mut self, when: &str) -> usize {
        let (since, mut holds) = (Moment::now(), Vec::new());
        wait_until_empty(&format!("progress {when}"), async || {
            let mut lacking = String::new();
            holds.clear();
            for (name, kind, process) in &mut self.processes {
                let answer = process.ask("holds").await;
                let own: Vec<_> = answer.split_terminator(';').map(|text| parse(text, name, *kind)).collect();
                if !own.iter().any(|hold| hold.from > since) {
                    lacking += &format!("{name} lacks a turn; ");
                }
                holds.extend(own);
            }
            assert_no_violation(&holds);
            lacking
        })
        .await;
        holds.len()
    }
}

fn parse(text: &str, holder: &str, kind: Kind) -> Hold<()> {
    let numbers: Vec<u64> = text.split_whitespace().map(|word| word.parse().expect("a number")).collect();
    let hold = Hold::new((), holder.to_owned(), Moment(numbers[0]));
    Hold { mode: kind.mode(), until: Moment(numbers[1]), token: numbers.get(2).copied(), ..hold }
}
