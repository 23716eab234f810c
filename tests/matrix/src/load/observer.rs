//! The names of the clients and locks of the matrix, and what the record of the load says about them.

use std::time::Duration;

use harness::judge::{Hold, Moment, begun_after};
use harness::load::{Kind, Record};

const PLAIN: [Kind; 4] = [Kind::Mutex, Kind::Set, Kind::Semaphore(2), Kind::Job];
const FENCED: [Kind; 2] = [Kind::Fenced, Kind::Election];

/// The load has two locks of each kind, and in some cells many parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lock {
    /// The holder keeps it, and other clients wait in vain.
    Held(Kind),
    /// Clients take turns.
    Busy(Kind),
    /// One of many mutexes that the holder keeps.
    Part(usize),
}

impl Lock {
    pub(super) fn of_each_kind(lock: fn(Kind) -> Lock) -> Vec<Lock> {
        PLAIN.into_iter().chain(FENCED).map(lock).collect()
    }

    pub(super) fn name(self) -> String {
        format!("{self:?}")
    }

    pub(super) fn kind(self) -> Kind {
        match self {
            Lock::Held(kind) | Lock::Busy(kind) => kind,
            Lock::Part(_) => Kind::Mutex,
        }
    }

    pub(super) fn max_holders(self) -> usize {
        if let Kind::Semaphore(permits) = self.kind() { permits } else { 1 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Holder,
    Service(usize),
    /// Any of the short-lived clients.
    Script,
}

impl Role {
    /// The generation increases when the clients are deployed with other settings.
    pub(super) fn name(self, generation: usize) -> String {
        format!("{self:?} #{generation}")
    }

    fn is_role_of(self, holder: &str) -> bool {
        holder.starts_with(&format!("{self:?} "))
    }
}

/// Describes what a client still lacks: a new turn with a busy lock, or a lock that it should hold now.
pub(super) fn lacks(record: &Record, since: Moment, client: &str, locks: &[Lock]) -> Option<String> {
    let has = |lock: Lock| {
        let name = lock.name();
        let is_own = |hold: &Hold| hold.holder == client && hold.lock == name;
        match lock {
            Lock::Busy(_) => begun_after(&record.holds, since).iter().any(is_own),
            Lock::Held(_) | Lock::Part(_) => {
                record.current().filter(|hold| is_own(hold)).count() == lock.max_holders()
            }
        }
    };
    let missing: Vec<_> = locks.iter().filter(|lock| !has(**lock)).collect();
    let error = record.errors.iter().rfind(|(holder, _)| holder == client);
    let error = error.map_or("no error", |(_, error)| error);
    (!missing.is_empty()).then(|| format!("{client} lacks {missing:?} ({error})"))
}

/// The columns of the report that `LEGEND` in `main.rs` calls `lost` and `no lock`.
pub(super) fn measurements(record: &Record, since: Moment, held: &[Lock]) -> String {
    // Only a loss ends a turn of the holder.
    let is_lost = |kind: &&Kind| {
        let names: Vec<_> =
            held.iter().filter(|lock| lock.kind() == **kind).map(|lock| lock.name()).collect();
        record.ended.iter().any(|(holder, lock)| Role::Holder.is_role_of(holder) && names.contains(lock))
    };
    let [plain, fenced] = [&PLAIN[..], &FENCED].map(|kinds| kinds.iter().filter(is_lost).count());
    let [all, scripts] = [None, Some(Role::Script)].map(|role| {
        let gaps = |kinds: &[Kind]| kinds.iter().map(|kind| longest_gap(record, since, *kind, role)).max();
        let seconds = |kinds| gaps(kinds).unwrap_or_default().as_secs_f32();
        format!("{:4.1}/{:4.1} s", seconds(&PLAIN), seconds(&FENCED))
    });
    format!("lost {plain}/{fenced}  no lock {all}  new clients {scripts}")
}

/// The longest time in which no client acquired a busy lock, or none with this role.
fn longest_gap(record: &Record, since: Moment, kind: Kind, role: Option<Role>) -> Duration {
    let (holds, lock) = (begun_after(&record.holds, since).iter(), Lock::Busy(kind).name());
    let holds =
        holds.filter(|hold| hold.lock == lock && role.is_none_or(|role| role.is_role_of(&hold.holder)));
    let ends = holds.map(|hold| hold.from).chain([Moment::now()]);
    let starts = [since].into_iter().chain(ends.clone());
    ends.zip(starts).map(|(end, start)| end.since(start)).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_needs_a_new_turn_and_a_valid_guard() {
        let lacks = |since, is_valid| {
            let (mut record, locks) = (Record::default(), [Lock::Busy(Kind::Job), Lock::Held(Kind::Job)]);
            for lock in locks {
                record.begin(Hold::new(lock.name(), "a".to_owned(), Moment(1)), move || is_valid);
            }
            lacks(&record, Moment(since), "a", &locks)
        };
        assert_eq!(lacks(0, true), None);
        assert_eq!(lacks(1, true).as_deref(), Some("a lacks [Busy(Job)] (no error)"));
        assert_eq!(lacks(0, false).as_deref(), Some("a lacks [Held(Job)] (no error)"));
    }
}
