//! The readers and writers of one lock, in several processes. With `--released`, a mutex of each released version joins them,
//! and a fenced mutex of 0.1.2.
//!
//! Each process [reports](crate::holds) when its guards were valid. Only two readers may overlap.

use std::path::Path;

use harness::judge::{Hold, Moment, assert_no_violation};
use harness::load::Kind;

use crate::HOLDS;
use crate::cells::{Cell, Deployment, Event};
use crate::clients::{Clients, wait_until_empty};

/// Each process with its name as a holder.
pub(crate) struct Readers(Vec<(String, Kind, Clients)>);

impl Readers {
    /// Starts nothing if the cell allows overlaps, changes the settings of its clients, or needs short-lived ones.
    pub(crate) fn start(cell: Cell, nodes: &str, released: Option<&Path>) -> Self {
        if cell.has_exception()
            || matches!(
                cell.1,
                Event::ReplaceServer | Event::AddServers | Event::ChangeMaxTtl | Event::ShortLivedClients
            )
        {
            return Readers(Vec::new());
        }
        let present = [Kind::Read, Kind::Read, Kind::Write, Kind::FencedWrite];
        let present = present.map(|kind| (std::env::current_exe().expect("this program"), "present", kind));
        let fenced = released.map(|folder| (folder.join("holds-0f72059"), "0f72059", Kind::Fenced));
        // In the other deployments, the first released versions have known bugs.
        let released =
            released.filter(|_| matches!(cell.0, Deployment::OneServer | Deployment::ThreeServers));
        let released = released.into_iter().flat_map(|folder| {
            let versions = include_str!("../../released/commits").lines().map(|commit| &commit[..7]);
            versions.map(|version| (folder.join(format!("holds-{version}")), version, Kind::Mutex))
        });
        let protection = if cell.is_strict() { "strict" } else { "standard" };
        let processes = present.into_iter().chain(released).chain(fenced).zip(0..).map(
            |((program, version, kind), number)| {
                let process = Clients::start(&program, &[HOLDS, &format!("{kind:?}"), nodes, protection]);
                (format!("{kind:?} #{number} ({version})"), kind, process)
            },
        );
        Readers(processes.collect())
    }

    /// Waits until each process has had a new turn. Returns the number of all holds.
    pub(crate) async fn progress(&mut self, when: &str) -> usize {
        let (since, mut holds) = (Moment::now(), Vec::new());
        wait_until_empty(&format!("progress {when}"), async || {
            let mut lacking = String::new();
            holds.clear();
            for (name, kind, process) in &mut self.0 {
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
