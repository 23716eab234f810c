//! A worker: acquires the lock, increments the counter a few times, and releases the lock. It repeats this until its input ends,
//! and writes a log. A worker can be killed at any time, so the log has the validity of each lock in advance.

use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use harness::judge::Moment;
use harness::load::{self, Ending, Grant, Holder, Kind, Turn, Wait, take_turns};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::{LockHandle, Redlock};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::log::Line;
use crate::store::Store;

/// The `ttl` and the `max_ttl` of the lock. So a restarted node cannot vote for about a second.
pub(crate) const TTL: Duration = Duration::from_secs(1);

/// A worker writes only if its lock is valid for at least this time. A write needs much less time, even on a busy machine.
const ROOM: Duration = Duration::from_millis(300);

/// The arguments of a worker's process, in order.
pub(crate) struct Orders {
    pub(crate) name: String,
    pub(crate) nodes: String,
    pub(crate) namespace: String,
    pub(crate) seed: u64,
    pub(crate) database: PathBuf,
    pub(crate) log: PathBuf,
}

impl Orders {
    pub(crate) fn arguments(&self) -> [String; 6] {
        let path = |path: &Path| path.to_string_lossy().into_owned();
        let Orders { name, nodes, namespace, seed, database, log } = self;
        [name.clone(), nodes.clone(), namespace.clone(), seed.to_string(), path(database), path(log)]
    }

    pub(crate) fn parse(arguments: impl Iterator<Item = String>) -> Option<Self> {
        let [name, nodes, namespace, seed, database, log] = arguments.collect::<Vec<_>>().try_into().ok()?;
        let (seed, database, log) = (seed.parse().ok()?, database.into(), log.into());
        Some(Orders { name, nodes, namespace, seed, database, log })
    }
}

struct Worker {
    name: String,
    random: StdRng,
    store: Store,
    log: Arc<Log>,
    /// The number of attempts to write.
    writes: u64,
    /// The last end of a validity in the log.
    valid_until: Moment,
}

/// The log of one process.
struct Log(File);

impl Log {
    fn line(&self, line: impl Display) {
        (&self.0).write_all(format!("{line}\n").as_bytes()).expect("a log that can be written");
    }
}

pub(crate) async fn work(orders: Orders) {
    let log = OpenOptions::new().append(true).create(true).open(&orders.log).expect("a log");
    let log = Arc::new(Log(log));
    let builder = Redlock::builder()
        .nodes(orders.nodes)
        .namespace(orders.namespace)
        .holder(&orders.name)
        .ttl(TTL)
        .max_ttl(TTL);
    // All nodes may be down when the worker starts.
    let redlock = builder.connect_lazy().expect("good settings");
    let mut worker = Worker {
        name: orders.name,
        random: StdRng::seed_from_u64(orders.seed),
        store: Store::open(&orders.database).expect("a database"),
        log,
        writes: 0,
        valid_until: Moment::now(),
    };
    note_standstills(worker.log.clone());
    note_tasks(worker.log.clone(), Handle::current());
    take_turns(&redlock, &mut worker, end_of_input()).await;
    let shutdown = redlock.shutdown(TTL).await;
    worker.log.line(format_args!("shutdown {}", shutdown.is_empty()));
}

/// Becomes true when the input ends. The soak closes the input to stop the worker. The input also ends if the soak is killed.
fn end_of_input() -> watch::Receiver<bool> {
    let (end, ended) = watch::channel(false);
    std::thread::spawn(move || {
        let _ = std::io::stdin().read(&mut [0]);
        end.send_replace(true);
    });
    ended
}

/// Logs when this process did not run, because it was paused, or because the machine was busy.
fn note_standstills(log: Arc<Log>) {
    const LOOK: Duration = Duration::from_millis(10);
    const LONG: Duration = Duration::from_millis(100);
    std::thread::spawn(move || {
        let mut before = Moment::now();
        loop {
            std::thread::sleep(LOOK);
            let now = Moment::now();
            if now.since(before) > LONG {
                log.line(Line::Stood { from: before, until: now });
            }
            before = now;
        }
    });
}

/// Logs the number of tasks once per second.
fn note_tasks(log: Arc<Log>, runtime: Handle) {
    const LOOK: Duration = Duration::from_secs(1);
    std::thread::spawn(move || {
        loop {
            log.line(Line::Tasks { count: runtime.metrics().num_alive_tasks() });
            std::thread::sleep(LOOK);
        }
    });
}

impl Holder for Worker {
    fn next_turn(&mut self) -> Option<Turn> {
        // Without this pause, the same worker could get the lock again before the others know that it is free.
        let pause = Duration::from_millis(self.random.random_range(0..100));
        Some(Turn { wait: Wait::Forever, awaits_release: true, pause, ..Turn::new("counter", Kind::Mutex) })
    }

    async fn work(&mut self, _: &Turn, Grant { handle, asked, .. }: Grant) {
        let load::Handle::Lock(lock) = handle else { unreachable!("a mutex") };
        self.valid_until = Moment::now();
        self.log.line(Line::Granted { asked, from: self.valid_until });
        self.note_votes(&lock);
        self.look(&lock);
        // Its own task, because a write blocks this one.
        let (lost, log) = (lock.lost(), self.log.clone());
        let listener = tokio::spawn(async move {
            lost.await;
            log.line(Line::Lost { told: Moment::now() });
        });
        for _ in 0..self.random.random_range(1..10) {
            // Sometimes, the worker holds the lock for longer than the ttl, so that it must be renewed.
            let pause = if self.random.random_range(0..50) == 0 { 1_500 } else { 15 };
            let pause = Duration::from_millis(self.random.random_range(0..pause));
            if !self.increment(&lock, pause).await {
                break;
            }
        }
        self.look(&lock);
        self.log.line(Line::Ended { at: Moment::now() });
        listener.abort();
        let _ = listener.await;
        self.note_votes(&lock);
    }

    fn ended(&mut self, _: &Turn, ending: &Ending) {
        if let Ok(release) = ending {
            self.log.line(format_args!("released {release:?}"));
        }
    }
}

impl Worker {
    /// Reads the counter, checks the lock, and writes the next number. After the check, the worker always writes, even if it was
    /// paused in between. Returns `false` if the worker must stop.
    async fn increment(&mut self, lock: &LockHandle, pause: Duration) -> bool {
        tokio::select! {
            () = lock.lost() => return false,
            () = sleep(pause) => {}
        }
        let Ok(read) = block_in_place(|| self.store.counter()) else { return true };
        self.look(lock);
        let checked = Moment::now();
        if lock.ensure_valid_for(ROOM).is_err() {
            return false;
        }
        sleep(Duration::from_millis(self.random.random_range(0..30))).await;
        self.writes += 1;
        let done = block_in_place(|| self.store.write(&self.name, self.writes, read, checked));
        match done {
            Ok(true) => self.log.line(Line::Wrote { number: self.writes, done: Moment::now() }),
            Ok(false) | Err(_) => self.log.line(Line::Busy),
        }
        true
    }

    /// Logs which nodes granted the last acquire or renewal, as far as the worker knows.
    fn note_votes(&self, lock: &LockHandle) {
        let granted: Vec<_> = lock.last_report().nodes().iter().map(|vote| vote.is_granted()).collect();
        self.log.line(format_args!("votes {granted:?}"));
    }

    /// Logs the end of the validity, if it has changed.
    fn look(&mut self, lock: &LockHandle) {
        const NEWS: Duration = Duration::from_millis(1);
        let until = Moment::now().after(lock.remaining());
        if !lock.remaining().is_zero() && until.since(self.valid_until) > NEWS {
            self.valid_until = until;
            self.log.line(Line::Valid { until });
        }
    }
}
