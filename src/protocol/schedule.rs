//! Decides whether a schedule makes up for a period that began before its process.
//!
//! A missing record of that period proves nothing by itself: the job may be new, or a flush has deleted the
//! record. So each job has one more record, which names its schedule, and says since when that node has known
//! it. A flush deletes both. If a majority has known the schedule since the period began, the period's record
//! was never written, because each majority has a node in common with the one that would have stored it.
//!
//! That holds only if the time is true for each node. So it is never copied from another node, and an
//! extension never creates the key: the node may have been flushed since it was read. A node that goes back to
//! an older snapshot can still vouch for a period whose record it has lost, until a running schedule restores
//! that record.
//!
//! Each periodic call stores this record, too, so that operators can find the job and its periods.

use std::time::Duration;

use super::fencing::marker::VoteCheck;
use super::once::records_found;
use super::quorum::Quorum;
use super::round::Round;
use super::time::Ttl;
use super::wire::{Answer, Command, Key, NodeIndex, Usage, Value};

/// How long the record of a schedule lives beyond two periods.
const GRACE: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The record of a schedule. Its value is `schedule:{milliseconds since 1970}:{name}`.
pub struct ScheduleRecord {
    pub key: Key,
    pub name: String,
}

/// One renewal of the record. The times are since 1970.
pub struct ScheduleRenewal {
    /// From when a node that lacks the record knows the schedule.
    pub since: Duration,
    /// The end of the present period. A later time in a record comes from a clock that was ahead.
    pub period_end: Duration,
    /// The length of the present period.
    pub period_length: Duration,
}

impl ScheduleRecord {
    pub fn read(key: &Key) -> Command {
        Command::Inspect { key: key.with(Usage::Untracked) }
    }

    /// Returns the schedule of a job, from the answers to a [read](Self::read). A node that was down during
    /// an edit still has the former schedule, so the one that most nodes show counts, and after a tie the one
    /// that began last.
    pub fn found_by(key: &Key, read: &Round) -> Option<Self> {
        let shown = || records_found(read).filter_map(|record| parse(&record.value));
        let nodes_with = |name| shown().filter(|(_, other)| *other == name).count();
        let (_, name) = shown().max_by_key(|(since, name)| (nodes_with(*name), *since))?;
        Some(ScheduleRecord { key: key.clone(), name: name.to_owned() })
    }

    /// Returns whether a majority has known the schedule at `time`, from the answers to a [read](Self::read).
    /// `None` if silent nodes could change that.
    pub fn was_known_at(&self, time: Duration, read: &Round, quorum: Quorum) -> Option<bool> {
        let vouches = |answer: &Answer| self.found(answer, time).is_some();
        if read.count_all(vouches) >= quorum.majority() {
            return Some(true);
        }
        let denials = read.count_all(|answer| matches!(answer, Answer::Seen(_)) && !vouches(answer));
        (denials > quorum.tolerated_failures()).then_some(false)
    }

    /// Returns the command that deletes a record which must begin anew, if this node has shown one.
    pub fn removal(&self, renewal: &ScheduleRenewal, read: &Round, node: NodeIndex) -> Option<Command> {
        let answer = &read.answer(node)?.reply;
        let is_stale =
            matches!(answer, Answer::Seen(Some(_))) && self.found(answer, renewal.period_end).is_none();
        is_stale.then(|| Command::Remove { key: self.key.clone() })
    }

    /// Returns the command that extends the record which this node has shown, or else creates one.
    pub fn write(&self, renewal: &ScheduleRenewal, read: &Round, node: NodeIndex) -> Command {
        let found = read.answer(node).and_then(|answer| self.found(&answer.reply, renewal.period_end));
        let new = || format!("schedule:{}:{}", renewal.since.as_millis(), self.name);
        Command::Extend {
            key: self.key.with(Usage::WrittenRecord),
            value: found.cloned().unwrap_or_else(|| Value::from_wire(new().as_bytes())),
            ttl: Ttl::from_duration(renewal.period_length * 2 + GRACE),
            restore_missing: found.is_none(),
            vote_check: VoteCheck::ByClient,
        }
    }

    /// Returns the value in an answer if it names this schedule, and a time that is not after `time`.
    fn found<'a>(&self, answer: &'a Answer, time: Duration) -> Option<&'a Value> {
        let Answer::Seen(Some(record)) = answer else { return None };
        let (since, name) = parse(&record.value)?;
        (name == self.name && since <= time.as_millis()).then_some(&record.value)
    }
}

/// Returns the time and the name in the value of a record.
fn parse(value: &Value) -> Option<(u128, &str)> {
    let (since, name) = str::from_utf8(value.as_bytes()).ok()?.strip_prefix("schedule:")?.split_once(':')?;
    Some((since.parse().ok()?, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::round::RoundId;
    use crate::protocol::time::Instant;
    use crate::protocol::wire::{KeyState, Unknown};

    const MISSING: Answer = Answer::Seen(None);
    const DOWN: Answer = Answer::Unknown(Unknown::ConnectionLost);

    fn record() -> ScheduleRecord {
        ScheduleRecord { key: Key::of_record("", b"job:"), name: "daily".to_owned() }
    }

    fn stored(value: &str) -> Answer {
        Answer::Seen(Some(KeyState { value: Value::from_wire(value.as_bytes()), expires_in: None }))
    }

    fn round(answers: &[Answer]) -> Round {
        let mut round =
            Round::to_all(RoundId(0), Quorum::of(answers.len()), Instant::default(), Duration::MAX);
        for (node, answer) in answers.iter().enumerate() {
            round.receive(node, answer.clone(), Instant::default());
        }
        round
    }

    /// Guarantee: One run of a job
    #[test]
    fn only_a_majority_that_has_known_this_schedule_vouches() {
        let [old, late, other] =
            ["schedule:5000:daily", "schedule:5001:daily", "schedule:1:hourly"].map(stored);
        for (answers, expected) in [
            ([old.clone(), old.clone(), DOWN], Some(true)),
            ([old.clone(), MISSING, DOWN], None),
            ([MISSING, DOWN, DOWN], None),
            ([MISSING, MISSING, DOWN], Some(false)),
            ([old.clone(), late, MISSING], Some(false)),
            ([old, other, stored("done")], Some(false)),
        ] {
            let found = record().was_known_at(Duration::from_secs(5), &round(&answers), Quorum::of(3));
            assert_eq!(found, expected, "{answers:?}");
        }
    }

    #[test]
    fn schedule_of_most_nodes_counts_and_then_the_latest() {
        let [old, new] = ["schedule:1:hourly", "schedule:2:daily"].map(stored);
        for (answers, expected) in [
            ([old.clone(), new.clone(), old.clone()], Some("hourly")),
            ([new, old, DOWN], Some("daily")),
            ([MISSING, stored("done"), DOWN], None),
        ] {
            let found = ScheduleRecord::found_by(&record().key, &round(&answers));
            assert_eq!(found.map(|record| record.name).as_deref(), expected, "{answers:?}");
        }
    }

    /// Guarantee: One run of a job
    #[test]
    fn renewal_keeps_the_time_of_each_node_and_copies_none() {
        let [since, period_end] = [5, 10].map(Duration::from_secs);
        let renewal = ScheduleRenewal { since, period_end, period_length: Duration::from_secs(5) };
        let [old, next, future, other] =
            ["schedule:1:daily", "schedule:10000:daily", "schedule:10001:daily", "schedule:1:hourly"]
                .map(stored);
        let read = round(&[old, next, future, other, MISSING, DOWN]);
        let step = |node| {
            let Command::Extend { value, restore_missing, .. } = record().write(&renewal, &read, node) else {
                panic!("no write")
            };
            let value = String::from_utf8_lossy(value.as_bytes()).into_owned();
            (record().removal(&renewal, &read, node).is_some(), value, restore_missing)
        };
        let kept = |value: &str| (false, value.to_owned(), false);
        let new = |is_removed| (is_removed, "schedule:5000:daily".to_owned(), true);
        let expected = [
            kept("schedule:1:daily"),
            kept("schedule:10000:daily"),
            new(true),
            new(true),
            new(false),
            new(false),
        ];
        assert_eq!((0..6).map(step).collect::<Vec<_>>(), expected);
    }
}
