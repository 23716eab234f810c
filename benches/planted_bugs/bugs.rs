//! Typical bugs of code under a lock, each with its fix.
//!
//! They show in a fake database. A failed critical section would end the exploration, and so the count.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use redlock_quorum::testing::{FencedStore, Process};
use redlock_quorum::{FencingToken, Guard, Redlock};

const LOCK: &str = "account";
const PERMITS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Bug {
    /// The store checks no fencing token, and the work takes 20 ms.
    UnfencedShortWork,
    /// The same, with 2 s of work.
    UnfencedLongWork,
    /// The same, but the store is a fake of the user, whose writes the kit cannot see.
    UnfencedOwnFake,
    /// That fake checks the token of each write, but a read does not claim the row. The work takes 20 ms.
    UnclaimedRead,
    /// A leader writes without its term.
    UnfencedLeader,
    /// Nothing stops the work under a guard at a loss.
    BareGuard,
    /// The same, under the permit of a semaphore.
    BarePermit,
    /// The same, under the guard of a reader.
    BareReader,
    /// The same, for a lock that also ends at `hold_at_most`.
    IgnoredHoldLimit,
    /// The work is a spawned task, so `run` cannot cancel it.
    SpawnedWork,
    /// A flag "I lead" is set at the election, and never cleared.
    StaleLeaderFlag,
    /// A job that is repeated after a crash sends its invoices again.
    RepeatedJob,
    /// "Is it sent?" is checked before the lock, not under it.
    CheckBeforeLock,
    /// One replica takes two locks in the opposite order.
    LockOrder,
}

impl Bug {
    pub(crate) const ALL: [Bug; 14] = [
        Bug::UnfencedShortWork,
        Bug::UnfencedLongWork,
        Bug::UnfencedOwnFake,
        Bug::UnclaimedRead,
        Bug::UnfencedLeader,
        Bug::BareGuard,
        Bug::BarePermit,
        Bug::BareReader,
        Bug::IgnoredHoldLimit,
        Bug::SpawnedWork,
        Bug::StaleLeaderFlag,
        Bug::RepeatedJob,
        Bug::CheckBeforeLock,
        Bug::LockOrder,
    ];
}

/// Survives crashes.
pub(crate) struct Database {
    store: FencedStore<u64>,
    deposits: Cell<u64>,
    row: Arc<Row>,
    invoices: RefCell<BTreeSet<u64>>,
    uploads: RefCell<Vec<Range<Duration>>>,
    elections: Cell<u64>,
    has_failed_check: Cell<bool>,
}

#[derive(Default)]
struct Row {
    value: AtomicU64,
    updates: AtomicU64,
    largest_token: AtomicU64,
}

impl Database {
    pub(crate) fn new() -> Self {
        Database {
            store: FencedStore::new(0),
            deposits: Cell::default(),
            row: Arc::default(),
            invoices: RefCell::default(),
            uploads: RefCell::default(),
            elections: Cell::default(),
            has_failed_check: Cell::default(),
        }
    }

    pub(crate) fn is_wrong(&self) -> bool {
        let uploads = self.uploads.borrow();
        let uploads_at = |time| uploads.iter().filter(|upload| upload.contains(&time)).count();
        self.has_failed_check.get()
            || self.store.value() < self.deposits.get()
            || self.row.value.load(Relaxed) < self.row.updates.load(Relaxed)
            || uploads.iter().any(|upload| uploads_at(upload.start) > PERMITS)
    }

    fn check(&self, is_right: bool) {
        if !is_right {
            self.has_failed_check.set(true);
        }
    }

    fn has_sent(&self, invoice: u64) -> bool {
        self.invoices.borrow().contains(&invoice)
    }

    fn send(&self, invoice: u64) {
        self.check(self.invoices.borrow_mut().insert(invoice));
    }

    async fn deposit(&self, token: FencingToken, work: u64) {
        let Ok(before) = self.store.read(token).await else { return };
        sleep_ms(work).await;
        if self.store.write(token, before + 1).await.is_ok() {
            self.deposits.set(self.deposits.get() + 1);
        }
    }
}

impl Row {
    async fn update(self: Arc<Self>, work: u64) {
        let before = self.value.load(Relaxed);
        sleep_ms(work).await;
        self.write(before + 1);
    }

    async fn update_with_token(self: Arc<Self>, token: FencingToken, claim: FencingToken, work: u64) {
        sleep_ms(10).await;
        self.largest_token.fetch_max(claim.as_u64(), Relaxed);
        let before = self.value.load(Relaxed);
        sleep_ms(work).await;
        let request = tokio::spawn(async move {
            sleep_ms(10).await;
            if token.as_u64() >= self.largest_token.fetch_max(token.as_u64(), Relaxed) {
                self.write(before + 1);
            }
        });
        request.await.expect("no panic");
    }

    fn write(&self, value: u64) {
        self.value.store(value, Relaxed);
        self.updates.fetch_add(1, Relaxed);
    }
}

pub(crate) struct Replica<'a> {
    pub(crate) number: u64,
    pub(crate) process: &'a Process,
    pub(crate) redlock: Redlock,
    pub(crate) database: &'a Database,
    pub(crate) is_fixed: bool,
}

impl Replica<'_> {
    /// Runs the code with the bug once. That of a leader never returns.
    pub(crate) async fn run(&self, bug: Bug, round: u64) {
        let (redlock, row) = (&self.redlock, self.database.row.clone());
        match bug {
            Bug::UnfencedShortWork => self.deposit(20).await,
            Bug::UnfencedLongWork => self.deposit(2_000).await,
            Bug::UnfencedOwnFake => {
                let work = |_, token| row.update_with_token(self.token(token), self.token(token), 2_000);
                let _ = redlock.fenced_mutex(LOCK).run(work).await;
            }
            Bug::UnclaimedRead => {
                let work = |_, token| row.update_with_token(token, self.token(token), 20);
                let _ = redlock.fenced_mutex(LOCK).run(work).await;
            }
            Bug::UnfencedLeader => self.deposit_as_leader().await,
            Bug::BareGuard => {
                let Ok(guard) = redlock.mutex(LOCK).acquire().await else { return };
                self.work_under(&guard, row.update(50)).await;
            }
            Bug::BarePermit => _ = tokio::join!(biased; self.upload(), self.upload()),
            Bug::BareReader => {
                let _ = redlock.rwlock(LOCK).write().run(|_| row.update(50)).await;
                self.read_twice().await;
            }
            Bug::IgnoredHoldLimit => {
                let mutex = redlock.mutex(LOCK).hold_at_most(Duration::from_secs(3));
                let Ok(guard) = mutex.acquire().await else { return };
                self.work_under(&guard, row.update(500)).await;
            }
            Bug::SpawnedWork if self.is_fixed => _ = redlock.mutex(LOCK).run(|_| row.update(200)).await,
            Bug::SpawnedWork => _ = redlock.mutex(LOCK).run(|_| tokio::spawn(row.update(200))).await,
            Bug::StaleLeaderFlag => self.lead_with_flag().await,
            Bug::RepeatedJob => self.send_in_job(round).await,
            Bug::CheckBeforeLock => self.send_under_lock(round).await,
            Bug::LockOrder => self.take_two_locks().await,
        }
    }

    /// With a constant token, a store can reject nothing.
    fn token(&self, token: FencingToken) -> FencingToken {
        if self.is_fixed { token } else { FencingToken::new(1) }
    }

    async fn work_under(&self, guard: &Guard, work: impl Future<Output = ()>) {
        if self.is_fixed {
            let _ = guard.run_until_lost(work).await;
        } else {
            work.await;
        }
    }

    async fn deposit(&self, work: u64) {
        let deposit = |_, token| self.database.deposit(self.token(token), work);
        let _ = self.redlock.fenced_mutex(LOCK).run(deposit).await;
    }

    async fn deposit_as_leader(&self) {
        let deposits = async |term| loop {
            self.database.deposit(self.token(term), 20).await;
            sleep_ms(1_000).await;
        };
        let _ = self.redlock.election(LOCK).run(|leader| deposits(leader.term())).await;
    }

    async fn upload(&self) {
        let Ok(permit) = self.redlock.semaphore(LOCK, PERMITS).acquire().await else { return };
        let upload = async {
            let start = self.process.elapsed();
            sleep_ms(200).await;
            self.database.uploads.borrow_mut().push(start..self.process.elapsed());
        };
        self.work_under(&permit, upload).await;
    }

    async fn read_twice(&self) {
        let Ok(guard) = self.redlock.rwlock(LOCK).read().acquire().await else { return };
        let reads = async {
            let first = self.database.row.value.load(Relaxed);
            sleep_ms(50).await;
            self.database.check(self.database.row.value.load(Relaxed) == first);
        };
        self.work_under(&guard, reads).await;
    }

    async fn lead_with_flag(&self) {
        let elections = &self.database.elections;
        let flag = Cell::new(None);
        let duties = async || loop {
            sleep_ms(1_000).await;
            self.database.check(flag.get().is_none_or(|own| own == elections.get()));
        };
        let campaign = self.redlock.election(LOCK).run(|_| async {
            elections.set(elections.get() + 1);
            flag.set(Some(elections.get()));
            if self.is_fixed { duties().await } else { pending::<()>().await }
        });
        tokio::select! {
            biased;
            _ = campaign => {}
            () = duties(), if !self.is_fixed => {}
        }
    }

    async fn send_in_job(&self, round: u64) {
        let job = async |_| {
            for invoice in 3 * round..3 * round + 3 {
                sleep_ms(100).await;
                if !(self.is_fixed && self.database.has_sent(invoice)) {
                    self.database.send(invoice);
                }
            }
        };
        let _ = self.redlock.once(LOCK).slot(round.to_string(), Duration::MAX).wait().run(job).await;
    }

    async fn send_under_lock(&self, invoice: u64) {
        if self.database.has_sent(invoice) {
            return;
        }
        let work = async |_| {
            if !(self.is_fixed && self.database.has_sent(invoice)) {
                sleep_ms(100).await;
                self.database.send(invoice);
            }
        };
        let _ = self.redlock.mutex(LOCK).run(work).await;
    }

    async fn take_two_locks(&self) {
        let is_reversed = self.number == 0 && !self.is_fixed;
        let (first, second) = if is_reversed { ("ledger", LOCK) } else { (LOCK, "ledger") };
        let work = async |_| {
            sleep_ms(50).await;
            self.redlock.mutex(second).run(|_| sleep_ms(50)).await
        };
        let _ = self.redlock.mutex(first).run(work).await;
    }
}

pub(crate) async fn sleep_ms(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}
