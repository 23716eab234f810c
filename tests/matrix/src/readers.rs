//! The readers and writers of one lock, in several processes. With `--released`, a mutex of each released version joins them.
//!
//! Each process [prints](crate::holds) when its guards were valid. Only two readers may overlap.

use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures::future::join_all;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use crate::cells::{Cell, Deployment, Event};
use crate::clients::{LIMIT, POLL};
use crate::holds::{LOCK, client, now, repeat};

/// The first argument of each process of the present version.
pub(crate) const ROLES: [&str; 4] = ["read", "read", "write", "fenced_write"];

pub(crate) fn play(role: &str) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let lock = client().rwlock(LOCK);
        match role {
            "read" => _ = join_all([(); 3].map(|()| repeat(async || lock.read().await.map(Box::new)))).await,
            "write" => repeat(async || lock.write().await.map(Box::new)).await,
            _ => repeat(async || lock.fenced_write().await).await,
        }
    });
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    process: usize,
    is_reader: bool,
    began: u64,
    last_valid: u64,
}

#[derive(Default)]
pub(crate) struct Readers {
    processes: Vec<(String, Child)>,
    holds: Arc<Mutex<Vec<Hold>>>,
}

impl Readers {
    /// Starts nothing if the cell allows overlaps, or changes the settings of its clients.
    pub(crate) fn start(cell: Cell, nodes: &str, released: Option<&Path>) -> Self {
        let mut readers = Readers::default();
        if cell.has_exception()
            || matches!(cell.1, Event::ReplaceServer | Event::AddServers | Event::ChangeMaxTtl)
        {
            return readers;
        }
        let present = ROLES.map(|role| (std::env::current_exe().expect("this program"), role));
        // In the other deployments, the released versions have known bugs.
        let released =
            released.filter(|_| matches!(cell.0, Deployment::OneServer | Deployment::ThreeServers));
        let released = released.into_iter().flat_map(|folder| {
            let versions = include_str!("../../released/commits").lines().map(|commit| &commit[..7]);
            versions.map(|version| (folder.join(format!("holds-{version}")), version))
        });
        for (program, role) in present.into_iter().chain(released) {
            readers.spawn(&program, [role, nodes, if cell.is_strict() { "strict" } else { "standard" }]);
        }
        readers
    }

    fn spawn(&mut self, program: &Path, arguments: [&str; 3]) {
        let child = Command::new(program).args(arguments).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = child.unwrap_or_else(|error| panic!("{}: {error}", program.display()));
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let (holds, process, is_reader) = (self.holds.clone(), self.processes.len(), arguments[0] == "read");
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                let times: Vec<_> = line.split(' ').map(|time| time.parse().expect("a number")).collect();
                let hold = Hold { process, is_reader, began: times[0], last_valid: times[1] };
                holds.lock().expect("not poisoned").push(hold);
            }
        });
        self.processes.push((arguments[0].to_owned(), child));
    }

    /// Waits until each process has had a new turn. Returns the number of all holds.
    pub(crate) async fn progress(&self, when: &str) -> usize {
        let (since, started) = (now(), Instant::now());
        loop {
            let holds = self.holds.lock().expect("not poisoned").clone();
            if let Some(pair) = overlap(&holds) {
                panic!("overlap: {:?}", pair.map(|hold| (&self.processes[hold.process].0, hold)));
            }
            let lacks =
                |process: &usize| !holds.iter().any(|hold| hold.process == *process && hold.began > since);
            let Some(process) = (0..self.processes.len()).find(lacks) else { return holds.len() };
            assert!(started.elapsed() < LIMIT, "no progress of {} {when}", self.processes[process].0);
            sleep(POLL).await;
        }
    }
}

fn overlap(holds: &[Hold]) -> Option<[Hold; 2]> {
    let mut pairs = (0..holds.len()).flat_map(|one| (0..one).map(move |other| [holds[one], holds[other]]));
    pairs.find(|[one, other]| {
        !(one.is_reader && other.is_reader) && one.began <= other.last_valid && other.began <= one.last_valid
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_two_readers_may_overlap() {
        let hold = |is_reader, began| Hold { process: 0, is_reader, began, last_valid: began + 10 };
        for (one, other, began, overlaps) in [
            (true, true, 5, false),
            (true, false, 5, true),
            (false, true, 5, true),
            (false, false, 11, false),
        ] {
            assert_eq!(overlap(&[hold(one, 0), hold(other, began)]).is_some(), overlaps);
        }
    }
}
