//! Keeps a plain lock and a fenced one busy while a test changes the servers: each has a holder and waiters all the time.

use std::iter::repeat;
use std::time::Duration;

use harness::PROMPT;
use harness::judge::{Hold, Moment};
use harness::load::{Kind, Load, Turn, Wait, Work};
use redlock_quorum::Redlock;

pub(crate) const PLAIN: &str = "busy";
pub(crate) const FENCED: &str = "busy-fenced";
const PASSED: &str = "busy-passed";

/// Longer than a failover, a slot migration and the waits after them.
const PROGRESS: Duration = Duration::from_secs(60);

pub(crate) struct Busy {
    load: Load,
    clients: usize,
}

impl Busy {
    /// Lets the clients take turns, and waits until each has held both locks.
    pub(crate) async fn start(clients: impl IntoIterator<Item = Redlock>) -> Self {
        let mut busy = Busy { load: Load::default(), clients: 0 };
        clients.into_iter().for_each(|client| busy.add(&client));
        busy.progress().await;
        busy
    }

    pub(crate) fn add(&mut self, client: &Redlock) {
        let (wait, pause) = (Wait::AtMost(Duration::from_secs(3)), Duration::from_millis(10));
        let work = Work::Uninterrupted(Duration::from_millis(30));
        for (lock, kind) in [(PLAIN, Kind::Mutex), (FENCED, Kind::Fenced)] {
            let turn = Turn { wait, pause, ..Turn::new(lock, kind) };
            self.load.add(client, &format!("client {}", self.clients), repeat((turn, work)));
        }
        // These callers pass their leases to each other.
        let (turn, work) = (
            Turn { wait, pause, ..Turn::new(PASSED, Kind::Mutex) },
            Work::Uninterrupted(Duration::from_millis(1)),
        );
        for caller in 0..3 {
            self.load.add(
                client,
                &format!("caller {caller} of client {}", self.clients),
                repeat((turn.clone(), work)),
            );
        }
        self.clients += 1;
    }

    /// Waits until each client has acquired both locks again.
    pub(crate) async fn progress(&self) {
        let since = Moment::now();
        for holder in (0..self.clients).map(|client| format!("client {client}")) {
            for lock in [PLAIN, FENCED] {
                // The servers may have granted the first of them before this call.
                let twice = |holds: &[Hold]| {
                    holds.iter().filter(|hold| hold.lock == lock && hold.holder == holder).nth(1).is_some()
                };
                assert!(self.load.progress(since, PROGRESS, twice).await, "{holder} does not get {lock}");
            }
        }
    }

    /// Stops the clients. Checks that no two of them have held a lock at the same time, and that the tokens have increased.
    pub(crate) async fn finish(self) {
        self.load.finish(PROMPT).await;
    }
}
