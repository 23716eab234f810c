//! Turns the guards of one process into holds for the [judge](crate::judge).
//!
//! A guard never becomes valid again. So each overlap within a process begins with an acquire, and it is enough to ask all guards at
//! that moment.

use std::collections::BTreeSet;
use std::time::Duration;

use redlock_quorum::Guard;

use crate::judge::{Hold, Moment};

#[derive(Default)]
pub struct Record {
    /// Ordered by `from`. A hold is listed from its acquire on, and grows while it lasts.
    pub holds: Vec<Hold>,
    /// How long each successful acquire took.
    pub waits: Vec<Duration>,
    /// Each with its holder.
    pub errors: Vec<(String, String)>,
    /// The holder and the lock of each turn that was granted and has ended.
    pub ended: BTreeSet<(String, String)>,
    guards: Vec<Watched>,
}

/// A guard that may be valid.
struct Watched {
    /// The index of its hold.
    hold: usize,
    is_valid: Box<dyn Fn() -> bool + Send>,
}

impl Record {
    /// Adds a hold that begins now. Returns its index.
    pub fn begin(&mut self, hold: Hold, is_valid: impl Fn() -> bool + Send + 'static) -> usize {
        self.look(hold.from);
        self.guards.push(Watched { hold: self.holds.len(), is_valid: Box::new(is_valid) });
        self.holds.push(hold);
        self.holds.len() - 1
    }

    /// Extends the hold of each valid guard. The clock was read first, so the guard was also valid at that time.
    pub(super) fn look(&mut self, now: Moment) {
        self.guards.retain(|guard| (guard.is_valid)());
        for guard in &self.guards {
            self.holds[guard.hold].was_valid_at(now);
        }
    }

    /// The holds whose guards are valid.
    pub fn current(&self) -> impl Iterator<Item = &Hold> {
        self.guards.iter().filter(|guard| (guard.is_valid)()).map(|guard| &self.holds[guard.hold])
    }
}

/// Records how long a holder may use its lock, for a test that acquires it without a load.
pub struct Witness(Hold);

impl Witness {
    /// Starts the record. Call this right after the lock is acquired.
    pub fn of(guard: &Guard, lock: &str, holder: &str) -> Self {
        let mut witness = Witness(Hold::new(lock.to_owned(), holder.to_owned(), Moment::now()));
        witness.look(guard);
        witness
    }

    /// Records the current validity. The clock is read before the guard, so the recorded end is never too late.
    pub fn look(&mut self, guard: &Guard) {
        let now = Moment::now();
        self.0.until = self.0.until.max(now.after(guard.remaining()));
    }

    /// Ends the record. Call this before the release, or after a loss.
    pub fn ends(self) -> Hold {
        Hold { until: self.0.until.min(Moment::now()), ..self.0 }
    }
}
