//! Wakes each held lock when its renewal is due, with one task for all locks of a client. This file does not
//! know what a lock is: the lock itself decides whether to extend, to stop waiting for a node, or to report
//! its loss. If more locks are due than the servers can extend, those that end first go first.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, watch};

use crate::protocol::claim::WakeTime;
use crate::protocol::time::Instant;
use crate::system::clock::{Clock, sleep_until};
use crate::system::sync::lock;

/// The number of entries that are woken before the task yields.
const MOST_AT_ONCE: usize = 64;

/// The number of entries that are moved before the task yields. This is much faster than waking them.
const MOST_MOVED: usize = 512;

/// The number of locks that are extended at the same time. The others wait here, and not on the way to the
/// servers, where each extension would arrive too late. A server needs about 30 ms for this number. Without
/// the limit, a client can get and hold about half as many locks.
const MOST_EXTENDING: usize = 4_096;

/// The entries, and when each is due.
pub(crate) struct Renewals<T> {
    schedule: Mutex<Schedule<T>>,
    news: Notify,
    removed: Notify,
    /// The number of locks that are being extended.
    extending: AtomicUsize,
}

struct Schedule<T> {
    /// Sorted by due time. The number distinguishes entries with the same due time.
    entries: BTreeMap<(Instant, u64), (WakeTime, Arc<T>)>,
    /// Entries that were due, sorted by `latest`.
    waiting: BTreeMap<(Instant, u64), (WakeTime, Arc<T>)>,
    /// When the task wakes next. The removal of an entry does not move this to a later time. Otherwise, the
    /// next entry would have to wake the task to move it back.
    next_check_at: Instant,
}

impl<T> Default for Renewals<T> {
    fn default() -> Self {
        let schedule =
            Schedule { entries: BTreeMap::new(), waiting: BTreeMap::new(), next_check_at: Instant::NEVER };
        Renewals {
            schedule: Mutex::new(schedule),
            news: Notify::new(),
            removed: Notify::new(),
            extending: AtomicUsize::new(0),
        }
    }
}

impl<T> Renewals<T> {
    /// Adds, moves or removes an entry, depending on the old and the new time. This is one step under the
    /// lock, so that [`all`](Self::all) never misses an entry.
    pub(crate) fn reschedule(
        &self,
        (number, entry): (u64, &Arc<T>),
        from: Option<WakeTime>,
        to: Option<WakeTime>,
        now: Instant,
    ) {
        if to == from {
            return;
        }
        let mut schedule = lock(&self.schedule);
        let former = from.and_then(|from| schedule.remove(from, number));
        let mut is_news = false;
        if let Some(time) = to {
            schedule.entries.insert((time.due, number), (time, entry.clone()));
            // If `next_check_at` has passed, the machine was suspended, and the timer may still be late. Wake
            // the task now.
            is_news = time.due < schedule.next_check_at || schedule.next_check_at < now;
            schedule.next_check_at = schedule.next_check_at.min(time.due);
        }
        drop(schedule);
        if is_news {
            self.news.notify_one();
        }
        if to.is_none() {
            self.removed.notify_waiters();
        }
        drop(former);
    }

    /// Counts a lock that is being extended.
    pub(crate) fn extension_begins(&self) {
        self.extending.fetch_add(1, Ordering::AcqRel);
    }

    /// Half of the extensions must end before the waiting entries are woken, so that their commands are sent
    /// in the same writes.
    pub(crate) fn extension_ends(&self) {
        if self.extending.fetch_sub(1, Ordering::AcqRel) == MOST_EXTENDING / 2 {
            let mut schedule = lock(&self.schedule);
            if !schedule.waiting.is_empty() {
                schedule.next_check_at = Instant::from_nanos(0);
                drop(schedule);
                self.news.notify_one();
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn next_check_at(&self) -> Instant {
        lock(&self.schedule).next_check_at
    }

    /// Returns all entries.
    pub(crate) fn all(&self) -> Vec<Arc<T>> {
        let schedule = lock(&self.schedule);
        schedule.waiting.values().chain(schedule.entries.values()).map(|(_, entry)| entry.clone()).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.schedule).is_empty()
    }

    /// Waits until there are no entries, or until `deadline`.
    pub(crate) async fn wait_until_empty(&self, clock: &dyn Clock, deadline: Instant) {
        let mut over = pin!(sleep_until(clock, deadline));
        loop {
            let removed = self.removed.notified();
            if lock(&self.schedule).is_empty() {
                return;
            }
            tokio::select! {
                biased;
                () = removed => {}
                () = &mut over => return,
            }
        }
    }

    /// Wakes each entry when it is due, until the sender of `alive` is dropped.
    pub(crate) async fn run(
        &self,
        clock: &dyn Clock,
        mut alive: watch::Receiver<()>,
        wake: impl Fn(&Arc<T>),
    ) {
        loop {
            match self.due(clock.now()) {
                Ok(due) => {
                    due.iter().for_each(&wake);
                    // The tasks of the nodes must send the commands.
                    tokio::task::yield_now().await;
                }
                Err(next) => tokio::select! {
                    biased;
                    () = self.news.notified() => {}
                    () = sleep_until(clock, next) => {}
                    _ = alive.changed() => return,
                },
            }
        }
    }

    /// Returns the entries to wake, or when to check again. Locks that are woken together send their commands
    /// in the same writes.
    fn due(&self, now: Instant) -> Result<Vec<Arc<T>>, Instant> {
        let mut schedule = lock(&self.schedule);
        if now < schedule.next_check_at {
            return Err(schedule.next_check_at);
        }
        let is_full = self.extending.load(Ordering::Acquire) >= MOST_EXTENDING;
        let mut moved = 0;
        while moved < MOST_MOVED && schedule.move_first(now, is_full) {
            moved += 1;
        }
        // Those that cannot wait any more do not take the places of the others.
        let (overdue, others) = (..=(now, u64::MAX), (now, u64::MAX)..);
        let overdue =
            schedule.waiting.range(overdue).take_while(|(_, (time, _))| !is_full || time.end <= now);
        let others = schedule.waiting.range(others).take_while(|_| !is_full);
        let woken: Vec<_> = overdue.take(MOST_AT_ONCE).chain(others.take(MOST_AT_ONCE)).collect();
        if moved > 0 || !woken.is_empty() {
            return Ok(woken.into_iter().map(|(_, (_, entry))| entry.clone()).collect());
        }
        let next = [schedule.entries.keys().next(), schedule.waiting.keys().next()];
        schedule.next_check_at =
            next.into_iter().flatten().map(|(at, _)| *at).min().unwrap_or(Instant::NEVER);
        Err(schedule.next_check_at)
    }
}

impl<T> Schedule<T> {
    /// Moves an entry that is due to the waiting ones, or one that has waited for too long back. Returns
    /// whether there was one.
    fn move_first(&mut self, now: Instant, is_full: bool) -> bool {
        if let Some(first) = self.waiting.first_entry()
            && is_full
            && first.key().0 <= now
            && now < first.get().0.end
        {
            let ((_, number), (time, entry)) = first.remove_entry();
            self.entries.insert((time.end, number), (time, entry));
            return true;
        }
        let Some(first) = self.entries.first_entry().filter(|first| first.key().0 <= now) else {
            return false;
        };
        let ((_, number), (time, entry)) = first.remove_entry();
        self.waiting.insert((time.latest, number), (time, entry));
        true
    }

    fn remove(&mut self, time: WakeTime, number: u64) -> Option<(WakeTime, Arc<T>)> {
        match self.entries.remove(&(time.due, number)) {
            None => self
                .waiting
                .remove(&(time.latest, number))
                .or_else(|| self.entries.remove(&(time.end, number))),
            former => former,
        }
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(0) + Duration::from_millis(millis)
    }

    /// The names of the entries that are woken at this time.
    fn woken(renewals: &Renewals<&'static str>, millis: u64) -> Vec<&'static str> {
        let mut all = Vec::new();
        // Entries that are only moved need another round.
        for _ in 0..4 {
            let due = renewals.due(at(millis)).unwrap_or_default();
            all.extend(due.iter().map(|entry| **entry));
            all.sort_unstable();
            all.dedup();
        }
        all
    }

    #[test]
    fn renewals_wait_while_too_many_locks_are_extended() {
        let renewals = Renewals::default();
        let add = |number, name, due, latest, end| {
            let time = WakeTime { due: at(due), latest: at(latest), end: at(end) };
            renewals.reschedule((number, &Arc::new(name)), None, Some(time), at(0));
            time
        };
        let late = add(1, "ends late", 1, 60, 70);
        add(2, "ends early", 2, 30, 40);
        add(3, "cannot wait", 3, 3, 3);
        (0..MOST_EXTENDING).for_each(|_| renewals.extension_begins());
        assert_eq!(woken(&renewals, 10), ["cannot wait"]);
        renewals.reschedule((3, &Arc::new("")), Some(WakeTime::exactly(at(3))), None, at(10));

        // An extension would be too late, so only the loss is reported.
        assert_eq!(woken(&renewals, 35), [""; 0]);
        assert_eq!(woken(&renewals, 45), ["ends early"]);

        (0..=MOST_EXTENDING / 2).for_each(|_| renewals.extension_ends());
        assert_eq!(woken(&renewals, 50), ["ends early", "ends late"]);
        renewals.reschedule((1, &Arc::new("")), Some(late), None, at(50));
        assert_eq!(woken(&renewals, 50), ["ends early"]);
        assert_eq!(renewals.all().len(), 1);
    }
}
