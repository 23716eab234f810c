//! A service with three replicas that has one bug, and unrelated locks around it.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use redlock_quorum::testing::{Exploration, Outages, Process, Simulation};

use super::bugs::{Bug, Database, Replica, sleep_ms};

/// A lock that has nothing to do with the bug.
#[derive(Clone, Copy)]
pub(crate) enum OtherLock {
    IdleLeader,
    /// A mutex that is held all the time.
    Held,
    /// A mutex that each replica takes about once in 2 s.
    Busy,
    /// The same with a new name each time, such as `order/17`.
    Numbered,
}

impl OtherLock {
    pub(crate) const ALL: &[OtherLock] =
        &[OtherLock::IdleLeader, OtherLock::Held, OtherLock::Busy, OtherLock::Numbered];

    async fn run(self, process: &Process) {
        let redlock = process.redlock();
        loop {
            match self {
                OtherLock::IdleLeader => _ = redlock.election("planner").run(|_| pending::<()>()).await,
                OtherLock::Held => {
                    _ = redlock.mutex("consumer").wait_forever().run(|_| pending::<()>()).await;
                }
                OtherLock::Busy => _ = redlock.mutex("cache").run(|_| sleep_ms(300)).await,
                OtherLock::Numbered => {
                    let name = format!("order/{}", process.random(0..100_000));
                    let _ = redlock.mutex(name).run(|_| sleep_ms(500)).await;
                }
            }
            sleep_ms(process.random(1_000..3_000)).await;
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Service {
    pub(crate) bug: Bug,
    pub(crate) is_fixed: bool,
    pub(crate) other_locks: &'static [OtherLock],
    /// Each replica runs the code with the bug every 27 s instead of every 9 s.
    pub(crate) is_rare: bool,
    pub(crate) length: Duration,
}

impl Service {
    /// How many of the first `seeds` show the bug.
    pub(crate) fn finds(self, nodes: usize, seeds: u64) -> usize {
        assert!(!self.shows_bug(&mut Simulation::new(nodes, 0)), "{:?} must need a fault", self.bug);
        let finds = Cell::new(0);
        Exploration::new(nodes).seeds(0..seeds).outages(Outages::Off).run(|simulation| {
            finds.set(finds.get() + usize::from(self.shows_bug(simulation)));
        });
        finds.get()
    }

    fn shows_bug(self, simulation: &mut Simulation) -> bool {
        // A failure would end the count, so the timeline is read instead.
        simulation.max_deadlock(Duration::MAX);
        let database = Rc::new(Database::new());
        for number in 0..3 {
            let database = database.clone();
            simulation.start([format!("replica-{number}")], async move |process| {
                let replica = Replica {
                    number,
                    process: &process,
                    redlock: process.redlock(),
                    database: &database,
                    is_fixed: self.is_fixed,
                };
                let other_locks = join_all(self.other_locks.iter().map(|lock| lock.run(&process)));
                tokio::join!(biased; self.take_turns(&replica), other_locks);
            });
        }
        simulation.run_for(self.length);
        database.is_wrong()
            || (self.bug == Bug::LockOrder && simulation.timeline().contains("cycle of waits"))
    }

    /// The replicas are 3 s apart, so only a fault lets them meet.
    async fn take_turns(self, replica: &Replica<'_>) {
        let period = if self.is_rare { 27_000 } else { 9_000 };
        let offset = 3_000 * replica.number;
        loop {
            let now = replica.process.elapsed().as_millis() as u64;
            let round = now.saturating_sub(offset).div_ceil(period);
            sleep_ms(offset + round * period - now + replica.process.random(1..500)).await;
            replica.run(self.bug, round).await;
        }
    }
}
