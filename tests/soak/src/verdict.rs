//! Checks the logs of the workers and the writes in the database, after the soak has ended.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use harness::judge::{self, Hold, Moment};
use harness::storm::Fault;

use crate::log::{Line, lines};
use crate::store::Write;

/// What the soak did to the workers and to the nodes.
#[derive(Clone, Default)]
pub(crate) struct Doings {
    /// The workers that the soak paused, with the start and the end of each pause.
    pub(crate) stops: Vec<(String, Moment, Moment)>,
    /// When each killed worker ended.
    pub(crate) deaths: BTreeMap<String, Moment>,
    /// The faults of nodes and networks, with the start and the end of each fault.
    pub(crate) faults: Vec<(Fault, Moment, Moment)>,
}

impl Doings {
    /// The periods in which a worker did not run although the soak had not paused it: the machine was busy.
    fn standstills(&self, worker: &str, log: &str) -> Vec<(String, Moment, Moment)> {
        let stood = lines(log).filter_map(|line| match line {
            Ok(Line::Stood { from, until }) => Some((worker.to_owned(), from, until)),
            _ => None,
        });
        stood.filter(|(worker, from, until)| self.stop_within(worker, *from, *until).is_none()).collect()
    }

    /// A pause of this worker that overlaps with the period.
    fn stop_within(&self, worker: &str, from: Moment, until: Moment) -> Option<&(String, Moment, Moment)> {
        self.stops
            .iter()
            .find(|(name, stopped, continued)| name == worker && *stopped <= until && from <= *continued)
    }
}

#[derive(Default)]
pub(crate) struct Verdict {
    /// Each ends with its validity, or earlier if the worker released the lock, noticed the loss, or was killed.
    pub(crate) holds: Vec<Hold>,
    pub(crate) losses: usize,
    /// The longest time from the end of a validity until the worker was told that the lock is lost. Without paused workers.
    pub(crate) worst_lateness: Duration,
    /// The same for paused workers, but measured from the end of the pause.
    pub(crate) worst_lateness_on_waking: Duration,
    /// How long the workers waited for each lock.
    pub(crate) waited: Vec<Duration>,
    pub(crate) writes: usize,
    /// The number of writes by paused workers that overwrote the write of another worker.
    pub(crate) stale: usize,
    /// The number of increments that are missing because of these writes.
    pub(crate) overwritten: u64,
    /// The number of writes by paused workers after their lock had expired.
    pub(crate) late: usize,
    pub(crate) busy: usize,
    /// The periods in which a worker did not run although the soak had not paused it.
    pub(crate) standstills: Vec<(String, Moment, Moment)>,
    pub(crate) violations: Vec<Violation>,
    /// When each write had been committed, by worker and number. A killed worker may not have logged its last one.
    committed: BTreeMap<(String, u64), Moment>,
}

#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) kind: &'static str,
    /// `None` if the violation has no exact time.
    pub(crate) at: Option<Moment>,
    pub(crate) what: String,
}

pub(crate) fn judge(
    logs: &BTreeMap<String, String>,
    writes: &[Write],
    counter: u64,
    doings: &Doings,
) -> Verdict {
    let mut verdict = Verdict { writes: writes.len(), ..Verdict::default() };
    let mut doings = doings.clone();
    verdict.standstills = logs.iter().flat_map(|(worker, log)| doings.standstills(worker, log)).collect();
    doings.stops.extend(verdict.standstills.iter().cloned());
    let holds: Vec<_> =
        logs.iter().flat_map(|(worker, log)| verdict.read(worker, log, writes, &doings)).collect();
    for violation in judge::violations(&holds) {
        let (kind, hold) = match violation {
            judge::Violation::Overlap { hold, .. } => ("two holders at once", hold),
            judge::Violation::Token { hold, .. } => ("token that does not increase", hold),
        };
        verdict.violated(kind, Some(hold.from), violation.to_string());
    }
    verdict.holds = holds;
    verdict.follow(writes, counter, &doings);
    verdict
}

impl Verdict {
    /// Processes the log of one worker.
    fn read(&mut self, worker: &str, log: &str, writes: &[Write], doings: &Doings) -> Vec<Hold> {
        let of_worker: BTreeMap<u64, &Write> =
            writes.iter().filter(|write| write.worker == worker).map(|write| (write.number, write)).collect();
        let (mut holds, mut valid_until) = (Vec::<Hold>::new(), Moment(0));
        let death = doings.deaths.get(worker).copied();
        for line in lines(log) {
            match line {
                Ok(Line::Granted { asked, from }) => {
                    self.waited.push(from.since(asked));
                    holds.push(Hold::new("counter".to_owned(), worker.to_owned(), from));
                    valid_until = from;
                }
                Ok(Line::Valid { until }) => {
                    valid_until = until;
                    holds.last_mut().expect("granted before").until = until.min(death.unwrap_or(until));
                }
                Ok(Line::Ended { at }) => {
                    holds.last_mut().expect("granted before").until = valid_until.min(at);
                }
                Ok(Line::Lost { told }) => self.told(worker, told, valid_until, doings),
                Ok(Line::Wrote { number, done }) => match of_worker.get(&number) {
                    Some(write) => {
                        self.committed.insert((worker.to_owned(), number), done);
                        self.in_time(write, valid_until, done, doings);
                    }
                    None => self.violated("missing write", Some(done), format!("{number} of {worker}")),
                },
                Ok(Line::Busy) => self.busy += 1,
                Ok(Line::Stood { .. } | Line::Tasks { .. } | Line::Remark) => {}
                Err(line) => self.violated("unreadable log line", None, format!("{worker}: {line:?}")),
            }
        }
        holds
    }

    fn told(&mut self, worker: &str, told: Moment, valid_until: Moment, doings: &Doings) {
        self.losses += 1;
        let (worst, since) = match doings.stop_within(worker, valid_until, told) {
            Some((_, _, continued)) => (&mut self.worst_lateness_on_waking, valid_until.max(*continued)),
            None => (&mut self.worst_lateness, valid_until),
        };
        *worst = (*worst).max(told.since(since));
    }

    /// Checks that a lock was still valid when its holder wrote. A later write is allowed only if the worker was paused between
    /// its check and its write.
    fn in_time(&mut self, write: &Write, valid_until: Moment, done: Moment, doings: &Doings) {
        if done <= valid_until {
            return;
        }
        if doings.stop_within(&write.worker, write.checked, done).is_some() {
            self.late += 1;
        } else {
            let kind = "write after the lock expired, by a worker that was not paused";
            self.violated(kind, Some(write.written), format!("{write:?}"));
        }
    }

    pub(crate) fn violated(&mut self, kind: &'static str, at: Option<Moment>, what: String) {
        self.violations.push(Violation { kind, at, what });
    }

    /// Checks that each worker had read the number that the previous worker wrote. There is one exception: a worker that was
    /// paused between its check and its write may write at any time, even between the read and the write of another worker.
    fn follow(&mut self, writes: &[Write], counter: u64, doings: &Doings) {
        let mut value = 0;
        // The counter before the writes of paused workers.
        let mut undisturbed = None;
        for write in writes {
            // Until the commit, others still read the old number.
            let done = self.committed.get(&(write.worker.clone(), write.number)).unwrap_or(&write.written);
            if doings.stop_within(&write.worker, write.checked, *done).is_some() {
                if write.read != value {
                    self.stale += 1;
                }
                undisturbed = undisturbed.or(Some(value));
            } else if write.read == value || undisturbed == Some(write.read) {
                undisturbed = None;
            } else {
                let what = format!("over {value}: {write:?}");
                self.violated("stale write by a worker that was not paused", Some(write.written), what);
            }
            value = write.read + 1;
        }
        if counter != value {
            self.violated(
                "wrong counter",
                None,
                format!("the counter is {counter}, but the last write was {value}"),
            );
        }
        self.overwritten = (writes.len() as u64).saturating_sub(counter);
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut waited = self.waited.clone();
        waited.sort_unstable();
        let of = |thousandths: usize| {
            waited
                .get((waited.len() * thousandths / 1_000).min(waited.len().saturating_sub(1)))
                .copied()
                .unwrap_or_default()
        };
        let mut kinds: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for violation in &self.violations {
            kinds.entry(violation.kind).or_default().push(&violation.what);
        }
        writeln!(
            f,
            "{:>7}  acquired locks; wait: median {:.1?}, 99th percentile {:.1?}, maximum {:.1?}",
            self.holds.len(),
            of(500),
            of(990),
            of(1_000)
        )?;
        writeln!(
            f,
            "{:>7}  increments, and {} attempts that found the database busy",
            self.writes, self.busy
        )?;
        writeln!(
            f,
            "{:>7}  reported losses, at most {:.1?} after the lock expired, or {:.1?} after a paused worker continued",
            self.losses, self.worst_lateness, self.worst_lateness_on_waking
        )?;
        writeln!(
            f,
            "{:>7}  writes of paused workers after their lock expired; fencing tokens would prevent them",
            self.late
        )?;
        writeln!(
            f,
            "{:>7}  stale writes of paused workers, which overwrote {} increments",
            self.stale, self.overwritten
        )?;
        writeln!(f, "{:>7}  pauses of workers that the soak did not cause", self.standstills.len())?;
        writeln!(f, "{:>7}  violations", self.violations.len())?;
        for (kind, violations) in kinds {
            writeln!(f, "{:>7}  {kind}:", violations.len())?;
            violations.iter().take(5).try_for_each(|violation| writeln!(f, "         {violation}"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(worker: &str, read: u64, checked: u64) -> Write {
        let (checked, written) = (Moment(checked), Moment(checked + 1));
        Write { worker: worker.to_owned(), number: checked.0, read, checked, written }
    }

    fn violations(writes: &[Write], counter: u64, stopped: &str) -> usize {
        let doings =
            Doings { stops: vec![(stopped.to_owned(), Moment(0), Moment(100))], ..Doings::default() };
        judge(&BTreeMap::new(), writes, counter, &doings).violations.len()
    }

    #[test]
    fn write_that_skips_a_predecessor_is_a_violation() {
        assert_eq!(violations(&[write("a", 0, 1), write("b", 1, 2)], 2, "nobody"), 0);
        assert_eq!(violations(&[write("a", 0, 1), write("b", 0, 2)], 1, "nobody"), 1);
        assert_eq!(violations(&[write("a", 0, 1), write("b", 1, 2)], 1, "nobody"), 1, "wrong counter");
    }

    #[test]
    fn only_a_stopped_worker_may_overlap_once() {
        let disturbed = [write("a", 0, 1), write("b", 0, 2), write("a", 1, 3)];
        assert_eq!(violations(&disturbed, 2, "b"), 0);
        assert_eq!(violations(&disturbed, 2, "nobody"), 1);
        let again = [&disturbed[..], &[write("c", 1, 4)]].concat();
        assert_eq!(violations(&again, 2, "b"), 1);
    }

    #[test]
    fn pause_excuses_a_write_only_before_its_commit() {
        let logs = BTreeMap::from([("a".to_owned(), "granted 0 1\nvalid 90\nwrote 2 30\n".to_owned())]);
        let violations = |from| {
            let stops = vec![("a".to_owned(), Moment(from), Moment(from + 20))];
            let doings = Doings { stops, ..Doings::default() };
            judge(&logs, &[write("a", 0, 2), write("b", 0, 29)], 1, &doings).violations.len()
        };
        assert_eq!(violations(5), 0);
        assert_eq!(violations(31), 1);
    }

    #[test]
    fn write_after_the_validity_needs_a_stopped_worker() {
        let log = "granted 0 10\nvalid 20\nwrote 15 30\nended 40\n".to_owned();
        let logs = BTreeMap::from([("a".to_owned(), log)]);
        let late = |doings: &Doings| judge(&logs, &[write("a", 0, 15)], 1, doings);
        assert_eq!(late(&Doings::default()).violations.len(), 1);
        let stopped = Doings { stops: vec![("a".to_owned(), Moment(16), Moment(29))], ..Doings::default() };
        assert_eq!((late(&stopped).violations.len(), late(&stopped).late), (0, 1));
        let by_its_own_account = BTreeMap::from([("a".to_owned(), format!("{}stood 16 29\n", logs["a"]))]);
        let verdict = judge(&by_its_own_account, &[write("a", 0, 15)], 1, &Doings::default());
        assert_eq!((verdict.violations.len(), verdict.late, verdict.standstills.len()), (0, 1, 1));
    }
}
