//! The judge of the tests on real servers finds each kind of violation.

use harness::judge::{Hold, Mode, Moment, Violation, assert_no_violation, begun_after, violations};
use harness::load::{Kind, Record};

/// Its holder is named after its start.
fn hold(lock: char, mode: Mode, from: u64, until: u64) -> Hold<char, u64> {
    Hold { mode, until: Moment(until), ..Hold::new(lock, from, Moment(from)) }
}

/// The holder of each hold that breaks a rule.
fn culprits(holds: &[Hold<char, u64>]) -> Vec<(&'static str, u64)> {
    let culprit = |violation: Violation<'_, char, u64>| match violation {
        Violation::Overlap { hold, .. } => ("overlap", hold.holder),
        Violation::Token { hold, .. } => ("token", hold.holder),
    };
    violations(holds).into_iter().map(culprit).collect()
}

#[test]
fn exclusive_holds_overlap_only_within_one_lock() {
    let hold = |lock, from, until| hold(lock, Mode::Exclusive, from, until);
    assert_eq!(culprits(&[hold('a', 10, 20), hold('a', 0, 10), hold('b', 5, 15)]), []);
    let behind_a_short_one = [hold('a', 9, 20), hold('a', 0, 10), hold('a', 3, 4)];
    assert_eq!(culprits(&behind_a_short_one), [("overlap", 3), ("overlap", 9)]);
}

#[test]
#[should_panic = "overlap: "]
fn hold_includes_the_moment_at_which_it_was_valid() {
    let mut first = Hold::new('a', 0, Moment(0));
    first.was_valid_at(Moment(10));
    assert_no_violation(&[first, Hold::new('a', 1, Moment(10))]);
}

#[test]
fn only_two_readers_may_overlap() {
    let modes = [Mode::Shared, Mode::Exclusive];
    for (first, second) in modes.into_iter().flat_map(|first| modes.map(|second| (first, second))) {
        let is_allowed = |from| culprits(&[hold('a', first, 0, 10), hold('a', second, from, 20)]).is_empty();
        assert_eq!(is_allowed(5), [first, second] == [Mode::Shared; 2], "{first:?}, {second:?}");
        assert!(is_allowed(10), "{first:?}, {second:?}");
    }
}

#[test]
fn permit_above_the_limit_is_an_overlap() {
    let permits =
        [(0, 10), (1, 3), (3, 10), (4, 5)].map(|(from, until)| hold('a', Mode::Permit(2), from, until));
    assert_eq!(culprits(&permits), [("overlap", 4)]);
}

#[test]
fn token_must_exceed_all_earlier_ones_of_its_lock() {
    let tokens =
        [('a', Some(7)), ('b', Some(1)), ('a', None), ('a', Some(7)), ('a', Some(5)), ('a', Some(6))];
    let tokens = tokens.into_iter().chain([('a', Some(9)), ('a', Some(8))]);
    let fenced = |((lock, token), from)| Hold { token, ..hold(lock, Mode::Exclusive, from, from + 1) };
    let holds: Vec<_> = tokens.zip(0..).map(fenced).collect();
    assert_eq!(culprits(&holds), [3, 4, 5, 7].map(|holder| ("token", holder)));
}

#[test]
fn hold_that_began_earlier_is_no_progress() {
    let holds = [0, 5, 6].map(|from| hold('a', Mode::Shared, from, 10));
    assert_eq!(begun_after(&holds, Moment(5)), &holds[2..]);
}

/// Records a guard that stays valid, or is dropped at once.
fn acquire(record: &mut Record, lock: &str, kind: Kind, token: Option<u64>, is_valid: bool) {
    let hold = Hold::new(lock.to_owned(), "holder".to_owned(), Moment(record.holds.len() as u64));
    record.begin(Hold { mode: kind.mode(), token, ..hold }, move || is_valid);
}

#[test]
fn valid_guard_above_the_limit_is_an_overlap() {
    let exclusive =
        [Kind::Mutex, Kind::Fenced, Kind::Set, Kind::Job, Kind::Election, Kind::Write, Kind::FencedWrite];
    for (kind, limit) in exclusive.map(|kind| (kind, 1)).into_iter().chain([(Kind::Semaphore(2), 2)]) {
        let mut record = Record::default();
        acquire(&mut record, "a", kind, None, false);
        acquire(&mut record, "b", kind, None, true);
        (0..limit).for_each(|_| acquire(&mut record, "a", kind, None, true));
        assert_no_violation(&record.holds);
        acquire(&mut record, "a", kind, None, true);
        assert_eq!(violations(&record.holds).len(), 1, "{kind:?}");
    }
}
