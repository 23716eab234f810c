//! Who is inside one critical section.
//!
//! Work whose process is paused or stalls is *suspended*: it may be cancelled before it does anything else.
//! So it counts only if it continues, and then for each moment at which other work has entered meanwhile.

use std::fmt;

use super::locks::Pid;

/// With which other work this work may overlap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    Holders(usize),
    Reader,
    Writer,
}

#[derive(Default)]
pub(super) struct Section {
    entries: u64,
    inside: Vec<Entry>,
    crowds: Vec<Crowd>,
}

#[derive(Clone, Copy)]
struct Entry {
    number: u64,
    pid: Pid,
    admission: Admission,
}

/// A moment at which the section was too full, if enough of the suspended work continues.
struct Crowd {
    limit: usize,
    active: Vec<Pid>,
    suspended: Vec<Entry>,
}

impl Section {
    /// Returns the number of the entry. If there is no room for it, also returns the processes that are
    /// inside.
    pub(super) fn enter(
        &mut self,
        pid: Pid,
        admission: Admission,
        is_active: impl Fn(Pid) -> bool,
    ) -> (u64, Vec<Pid>) {
        let limit = if let Admission::Holders(limit) = admission { limit } else { 1 };
        let is_rival =
            |other: &&Entry| (admission, other.admission) != (Admission::Reader, Admission::Reader);
        let is_in_doubt =
            |other: &Entry| self.crowds.iter().any(|crowd| crowd.position(other.number).is_some());
        let (active, suspended): (Vec<Entry>, _) = self
            .inside
            .iter()
            .filter(is_rival)
            .partition(|other| is_active(other.pid) && !is_in_doubt(other));
        let mut active: Vec<_> = active.iter().map(|other| other.pid).collect();
        self.entries += 1;
        self.inside.push(Entry { number: self.entries, pid, admission });
        if active.len() >= limit {
            return (self.entries, active);
        }
        active.push(pid);
        if active.len() + suspended.len() > limit {
            self.crowds.push(Crowd { limit, active, suspended });
        }
        (self.entries, Vec::new())
    }

    /// The work is polled. If the section has been full without it, returns the processes that were inside.
    pub(super) fn resume(&mut self, number: u64) -> Option<Vec<Pid>> {
        for crowd in &mut self.crowds {
            let Some(index) = crowd.position(number) else { continue };
            if crowd.active.len() >= crowd.limit {
                return Some(crowd.active.clone());
            }
            crowd.active.push(crowd.suspended.remove(index).pid);
        }
        None
    }

    pub(super) fn contains(&self, pid: Pid) -> bool {
        self.inside.iter().any(|entry| entry.pid == pid)
    }

    pub(super) fn leave(&mut self, number: u64) {
        self.remove(|entry| entry.number == number);
    }

    /// A crash runs no destructors, so its work does not leave by itself.
    pub(super) fn crash(&mut self, pid: Pid) {
        self.remove(|entry| entry.pid == pid);
    }

    fn remove(&mut self, is_gone: impl Fn(&Entry) -> bool) {
        self.inside.retain(|entry| !is_gone(entry));
        self.crowds.retain_mut(|crowd| {
            crowd.suspended.retain(|entry| !is_gone(entry));
            crowd.active.len() + crowd.suspended.len() > crowd.limit
        });
    }
}

impl Crowd {
    fn position(&self, number: u64) -> Option<usize> {
        self.suspended.iter().position(|entry| entry.number == number)
    }
}

/// Follows the name of a section.
impl fmt::Display for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Admission::Holders(1) => Ok(()),
            Admission::Holders(limit) => write!(f, " (limit {limit})"),
            Admission::Reader => f.write_str(" to read"),
            Admission::Writer => f.write_str(" to write"),
        }
    }
}
