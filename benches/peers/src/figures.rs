//! Computes the figures of the tables from the recorded calls.

use crate::page::short;
use crate::work::Call;

/// Five calls are then slower than the 99th percentile.
const MIN_CALLS_FOR_PERCENTILE: usize = 500;

/// One measurement of one peer.
pub struct Turn {
    /// The calls of each process.
    pub processes: Vec<Vec<Call>>,
    pub callers: usize,
    pub start: u64,
    pub end: u64,
}

impl Turn {
    /// Locks per second. Divides by the time of the calls, because a single one can outlast the turn.
    pub fn rate(&self) -> f64 {
        let locks = count_locks(self.calls());
        let micros: u64 = self.calls().map(|call| call.ended - call.began).sum();
        (locks * self.callers) as f64 * 1e6 / micros as f64
    }

    pub fn percent_in_use(&self) -> f64 {
        let held: u64 = self.holds().map(|[from, until]| until.min(self.end).saturating_sub(from)).sum();
        100.0 * held as f64 / (self.end - self.start) as f64
    }

    pub fn has_overlap(&self) -> bool {
        let mut holds: Vec<_> = self.holds().collect();
        holds.sort_unstable();
        !holds.as_flattened().is_sorted()
    }

    /// Divides the events at these times by the locks. Skips the first quarter of the turn, in which all
    /// processes join the wait list at once.
    pub fn per_lock(&self, times: &[u64]) -> f64 {
        let steady = self.start + (self.end - self.start) / 4..self.end;
        let locks = self.holds().filter(|[from, _]| steady.contains(from)).count();
        times.iter().filter(|time| steady.contains(time)).count() as f64 / locks as f64
    }

    fn holds(&self) -> impl Iterator<Item = [u64; 2]> {
        self.calls().filter_map(|call| call.held)
    }

    fn calls(&self) -> impl Iterator<Item = &Call> {
        self.processes.iter().flatten()
    }
}

fn count_locks<'a>(calls: impl IntoIterator<Item = &'a Call>) -> usize {
    calls.into_iter().filter(|call| call.held.is_some() && !call.failed).count()
}

pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let [_, median, _] = quartiles(values);
    median
}

pub fn quartiles(values: impl IntoIterator<Item = f64>) -> [f64; 3] {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarters| values[values.len() * quarters / 4])
}

pub fn median_rate(turns: &[Turn]) -> f64 {
    median(turns.iter().map(Turn::rate))
}

/// In milliseconds. With too few calls, returns the maximum instead, and says so.
pub fn percentile_99(turns: &[Turn]) -> String {
    let mut times: Vec<_> = calls(turns).map(|call| call.ended - call.began).collect();
    times.sort_unstable();
    if times.len() < MIN_CALLS_FOR_PERCENTILE {
        return format!("max {}", millis(*times.last().expect("a call")));
    }
    millis(times[(times.len() * 99).div_ceil(100) - 1])
}

/// In milliseconds. Says so if this wait had not ended with the turn.
pub fn longest_wait(turns: &[Turn]) -> String {
    let wait = |call: &Call| end_of_wait(call) - call.began;
    let longest = calls(turns).max_by_key(|call| wait(call)).expect("a call");
    let prefix = if longest.held.is_some() { "" } else { "over " };
    format!("{prefix}{}", millis(wait(longest)))
}

/// The smallest and the largest share of the locks of a turn that one process got.
pub fn shares(turns: &[Turn]) -> String {
    let (mut min, mut max) = (100.0, 0.0);
    for turn in turns {
        for process in &turn.processes {
            let percent = 100.0 * count_locks(process) as f64 / count_locks(turn.calls()) as f64;
            (min, max) = (percent.min(min), percent.max(max));
        }
    }
    format!("{min:.0} to {max:.0} %")
}

/// The percentage of locks that were acquired while a call that began at least `lead` microseconds earlier still
/// waited. With one caller in each process, that call belongs to another process.
pub fn percent_overtaking(turns: &[Turn], lead: u64) -> f64 {
    let (mut locks, mut overtaking) = (0, 0);
    for turn in turns {
        let mut calls: Vec<_> = turn.calls().collect();
        calls.sort_unstable_by_key(|call| call.began);
        let mut older = calls.iter().peekable();
        let mut older_wait_until = 0;
        for call in &calls {
            while let Some(waiter) = older.next_if(|waiter| waiter.began + lead <= call.began) {
                older_wait_until = older_wait_until.max(end_of_wait(waiter));
            }
            // At the end of the turn, the waiters give up.
            if let Some([acquired, _]) = call.held.filter(|[acquired, _]| *acquired < turn.end) {
                locks += 1;
                overtaking += u32::from(acquired < older_wait_until);
            }
        }
    }
    100.0 * f64::from(overtaking) / f64::from(locks)
}

fn end_of_wait(call: &Call) -> u64 {
    call.held.map_or(call.ended, |[from, _]| from)
}

/// A remark for the end of a cell, if calls have failed.
pub fn failures(turns: &[Turn]) -> String {
    match calls(turns).filter(|call| call.failed).count() {
        0 => String::new(),
        count => format!(", {count} failed"),
    }
}

fn calls(turns: &[Turn]) -> impl Iterator<Item = &Call> {
    turns.iter().flat_map(Turn::calls)
}

fn millis(micros: u64) -> String {
    short(micros as f64 / 1e3)
}
