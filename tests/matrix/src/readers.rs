//! The readers and writers of one lock, in several processes. With `--released`, a mutex of each released version joins them,
//! and a fenced mutex of each version since 0.1.2.
//!
//! Each process [reports](crate::holds) when its guards were valid. Only two readers may overlap.

use std::path::{Path, PathBuf};

use harness::judge::{Hold, Moment, assert_no_violation};
use harness::load::Kind;

use crate::HOLDS;
use crate::cells::{Cell, Deployment, Event};
use crate::clients::{Clients, wait_until_empty};

/// 0.1.2. Earlier versions have known bugs, except with plain mutexes on independent servers.
const FIRST_FOR_ALL_CELLS: &str = "0f72059";

pub(crate) struct Readers {
    cell: Cell,
    released: Option<PathBuf>,
    /// Each process with its name as a holder.
    processes: Vec<(String, Kind, Clients)>,
}

impl Readers {
    /// Starts nothing if the cell allows overlaps, changes the settings of its clients, or needs short-lived ones.
    pub(crate) fn start(cell: Cell, nodes: &str, released: Option<&Path>) -> Self {
        let mut readers = Readers { cell, released: released.map(Path::to_owned), processes: Vec::new() };
        let changes_clients = matches!(
            cell.1,
            Event::ReplaceServer | Event::AddServers | Event::ChangeMaxTtl | Event::ShortLivedClients
        );
        if !cell.has_exception() && !changes_clients {
            readers.deploy(nodes);
        }
        readers
    }

    /// Replaces all processes, and forgets their holds.
    pub(crate) fn deploy(&mut self, nodes: &str) {
        self.processes.clear();
        let protection = if self.cell.is_strict() { "strict" } else { "standard" };
        let mut start = |program: &Path, version: &str, kind: Kind| {
            let name = format!("{kind:?} #{} ({version})", self.processes.len());
            let process = Clients::start(program, &[HOLDS, &format!("{kind:?}"), nodes, protection]);
            self.processes.push((name, kind, process));
        };
        for kind in [Kind::Read, Kind::Read, Kind::Write, Kind::FencedWrite] {
            start(&std::env::current_exe().expect("this program"), "present", kind);
        }
        let Some(folder) = &self.released else { return };
        let program = |version| folder.join(format!("holds-{version}"));
        let versions = include_str!("../../released/commits").lines().map(|commit| &commit[..7]);
        if matches!(self.cell.0, Deployment::OneServer | Deployment::ThreeServers) {
            for version in versions.clone() {
                start(&program(version), version, Kind::Mutex);
            }
        }
        for version in versions.skip_while(|version| *version != FIRST_FOR_ALL_CELLS) {
            start(&program(version), version, Kind::Fenced);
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
