//! Runs the lock protocol through random histories with faults. Reports a history if two clients hold the lock, a key is left
//! behind, or a call hangs.

use std::collections::HashSet;
use std::mem::discriminant;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use simulator::batch::{self, Totals};
use simulator::fault::FaultClass;
use simulator::history::{self, History, random};
use simulator::mutant::Mutant;

const USAGE: &str = "\
usage: cargo run -p simulator -- [OPTIONS] [MODE]

Prints how to replay each history that fails, and continues. Exits with 1 if one has failed.

  --histories N      how many random histories to run (100000; for a mutant, up to 1000000)
  --seed S           the seed of the first history (0); each history has its own seed
  --minutes M        run for this long instead, with new seeds
  --seconds S        the same in seconds
  --steps N          the most steps of a history before all faults end (400)
  --mutant NAME      search from the mutant's recorded seed on, until a history breaks the expected rule, and
                     print it. Exits with 1 if none does. `all` searches for each mutant
  --show             print the history of the first seed, step by step
  --modes            print the options of all modes
  --help             print this text

Modes:
";

/// If the protocol is badly broken, further failures would only fill the log.
const MAX_FAILURES: usize = 100;

/// A kind of random history.
#[derive(Clone, Copy)]
struct Mode {
    option: &'static str,
    help: &'static str,
    /// Runs the history of a seed, with at most so many steps before all faults end.
    history: fn(u64, usize) -> History,
}

const fn mode(option: &'static str, help: &'static str, history: fn(u64, usize) -> History) -> Mode {
    Mode { option, help, history }
}

#[rustfmt::skip]
const MODES: [Mode; 17] = [
    mode("--plain", "locks without fencing tokens (the default)",
        |seed, steps| random(seed, FaultClass::for_plain_locks(seed), None, steps)),
    mode("--fences", "locks with fencing tokens",
        |seed, steps| history::random_with_fences(seed, FaultClass::for_fenced_locks(seed), steps)),
    mode("--new", "the same, in a namespace that is new", history::random_in_new_namespace),
    mode("--settings", "the same, with two lists of nodes, and reconfigure", history::random_with_other_settings),
    mode("--wrong-tokens", "the same, and one node has a wrong token", history::random_with_wrong_tokens),
    mode("--vanishing-keys", "the same, and keys vanish early: two holders must have different tokens",
        history::random_with_vanishing_keys),
    mode("--elections", "candidates of an election", history::random_with_elections),
    mode("--passes", "holders pass their leases to other callers of their clients", history::random_with_passes),
    mode("--jobs", "clients run a job once", history::random_with_jobs),
    mode("--readers", "some clients share the lock as readers", history::random_with_readers),
    mode("--deleted-readers", "the same, and an operator deletes the lock", history::random_with_deleted_readers),
    mode("--failovers", "Sentinels replace the masters of nodes", history::random_with_failovers),
    mode("--slow", "most replies take longer than the node timeout", history::random_with_slow_quorum),
    mode("--hard-timeout", "the same, with the node timeout as a hard limit", history::random_with_hard_timeout),
    mode("--lost-keys", "nodes are often flushed, evict keys, or restart empty", history::random_with_lost_keys),
    mode("--hidden-restarts", "nodes restart with old data behind a proxy", history::random_with_hidden_restarts),
    mode("--moved", "addresses move to promoted replicas, and former masters keep running", history::random_with_moved_addresses),
];

fn main() -> ExitCode {
    if std::env::args().any(|word| word == "--help") {
        print!("{USAGE}");
        for Mode { option, help, .. } in MODES {
            println!("  {option:<19}{help}");
        }
        return ExitCode::SUCCESS;
    }
    if std::env::args().any(|word| word == "--modes") {
        println!("{}", MODES.map(|mode| mode.option).join("\n"));
        return ExitCode::SUCCESS;
    }
    let options = match Options::read() {
        Ok(options) => options,
        Err(problem) => {
            eprintln!("{problem}");
            return ExitCode::from(2);
        }
    };
    if options.show {
        let mutant = options.mutants.first().copied();
        println!("{}", options.history(options.first_seed(mutant), mutant));
        return ExitCode::SUCCESS;
    }
    let has_passed = if options.mutants.is_empty() {
        options.check_histories()
    } else {
        let found = options.mutants.iter().filter(|mutant| options.find(**mutant)).count();
        if options.mutants.len() > 1 {
            println!("{found} of {} mutants found", options.mutants.len());
        }
        found == options.mutants.len()
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

struct Options {
    histories: Option<u64>,
    seed: Option<u64>,
    duration: Option<Duration>,
    steps: usize,
    mutants: Vec<Mutant>,
    show: bool,
    mode: Mode,
}

impl Options {
    fn read() -> Result<Options, String> {
        let mut options = Options {
            histories: None,
            seed: None,
            duration: None,
            steps: 400,
            mutants: Vec::new(),
            show: false,
            mode: MODES[0],
        };
        let mut words = std::env::args().skip(1);
        while let Some(word) = words.next() {
            if word == "--show" {
                options.show = true;
                continue;
            }
            if let Some(mode) = MODES.into_iter().find(|mode| mode.option == word) {
                options.mode = mode;
                continue;
            }
            let value = words.next().ok_or_else(|| format!("{word} needs a value"));
            let number = || {
                let value = value.clone()?;
                value.parse::<u64>().map_err(|_| format!("{word} is {value:?}, but must be a whole number"))
            };
            match word.as_str() {
                "--histories" => options.histories = Some(number()?),
                "--seed" => options.seed = Some(number()?),
                "--steps" => options.steps = usize::try_from(number()?).unwrap_or(usize::MAX),
                "--minutes" => options.duration = Some(Duration::from_secs(number()?.saturating_mul(60))),
                "--seconds" => options.duration = Some(Duration::from_secs(number()?)),
                "--mutant" if value.as_deref() == Ok("all") => options.mutants = Mutant::ALL.to_vec(),
                "--mutant" => {
                    let value = value?;
                    let named = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == value);
                    let known =
                        || format!("--mutant is {value:?}, but must be all or one of {:?}", Mutant::ALL);
                    options.mutants = vec![named.ok_or_else(known)?];
                }
                _ => return Err(format!("unknown option {word}. --help lists the options")),
            }
        }
        if options.duration.is_some() {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            options.seed.get_or_insert(u64::try_from(since.as_millis()).unwrap_or_default() << 20);
        }
        Ok(options)
    }

    fn first_seed(&self, mutant: Option<Mutant>) -> u64 {
        self.seed.or(mutant.map(Mutant::recorded_seed)).unwrap_or(0)
    }

    fn seeds(&self, mutant: Option<Mutant>) -> impl Iterator<Item = u64> + Send {
        let (first, begin) = (self.first_seed(mutant), Instant::now());
        let histories = self.histories.unwrap_or(if mutant.is_some() { 1_000_000 } else { 100_000 });
        (first..=u64::MAX).take_while(move |seed| match self.duration {
            Some(duration) => begin.elapsed() < duration,
            None => seed - first < histories,
        })
    }

    fn history(&self, seed: u64, mutant: Option<Mutant>) -> History {
        match mutant {
            Some(mutant) => random(seed, mutant.kinds(), Some(mutant), self.steps),
            None => (self.mode.history)(seed, self.steps),
        }
    }

    /// Returns whether all histories have passed. Prints the steps of the first failure of each kind.
    fn check_histories(&self) -> bool {
        let (option, begin) = (self.mode.option, Instant::now());
        // Printed first, so that a history that hangs can be found.
        println!("{option}: from seed {} on", self.first_seed(None));
        let mut failures = 0;
        let mut kinds = HashSet::new();
        let on_failure = |seed, history: Option<History>| {
            match history.as_ref().and_then(|history| Some((history, history.violation.as_ref()?))) {
                Some((history, violation)) if kinds.insert(discriminant(violation)) => {
                    print_steps(seed, history);
                }
                Some((_, violation)) => println!("\nseed {seed}: {violation}"),
                None => println!("\nseed {seed}: panicked"),
            }
            self.print_replay(option, seed);
            failures += 1;
            if failures < MAX_FAILURES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let Totals { histories, reached } =
            batch::run(self.seeds(None), |seed| self.history(seed, None), on_failure);
        println!(
            "{option}: {failures} of {histories} histories failed, in {:.1?}; {} million steps, {} locks won, \
             {} extended by hand, {} lost ({} early, after late renewals), {} not won",
            begin.elapsed(),
            reached.steps / 1_000_000,
            reached.won,
            reached.extended,
            reached.lost,
            reached.lost_early,
            reached.failed
        );
        failures == 0
    }

    /// Returns whether a history with this mutant breaks the expected rule.
    fn find(&self, mutant: Mutant) -> bool {
        let mut found: Option<(u64, History)> = None;
        let on_failure = |seed, history: Option<History>| {
            let Some(history) = history.filter(|history| history.reveals(mutant)) else {
                return ControlFlow::Continue(());
            };
            // Another thread can still finish a smaller seed.
            if found.as_ref().is_none_or(|(other, _)| seed < *other) {
                found = Some((seed, history));
            }
            ControlFlow::Break(())
        };
        let totals =
            batch::run(self.seeds(Some(mutant)), |seed| self.history(seed, Some(mutant)), on_failure);
        let Some((seed, history)) = found else {
            println!("{mutant:?}: NOT FOUND in {} histories", totals.histories);
            return false;
        };
        println!("{mutant:?}: found by seed {seed}: {}", history.violation.as_ref().expect("it has failed"));
        if self.mutants.len() == 1 {
            print_steps(seed, &history);
            self.print_replay(&format!("--mutant {mutant:?}"), seed);
        }
        true
    }

    fn print_replay(&self, option: &str, seed: u64) {
        let steps = self.steps;
        println!("replay: cargo run -p simulator -- {option} --histories 1 --seed {seed} --steps {steps}");
    }
}

/// Prints the steps that matter of a failed history.
fn print_steps(seed: u64, history: &History) {
    println!("\nseed {seed}, {} steps, shrunk to\n{}", history.steps.len(), history.shrunk());
}
