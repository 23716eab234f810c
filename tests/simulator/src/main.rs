//! Runs the lock protocol through random histories with faults. Reports a history if two clients hold the lock, a key is left
//! behind, or a call hangs.

use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use simulator::fault::FaultClass;
use simulator::history::{
    History, Reached, random, random_in_new_namespace, random_with_failovers, random_with_fences,
    random_with_jobs, random_with_other_settings, random_with_readers, random_with_young_nodes,
    random_with_young_remote_nodes,
};
use simulator::mutant::Mutant;

const USAGE: &str = "\
usage: cargo run -p simulator -- [OPTIONS]

  --histories N   how many random histories to run (100000)
  --seed S        the seed of the first history (0); each history has its own seed
  --minutes M     run for this long instead, with new seeds
  --steps N       the most steps of a history before all faults end (400)
  --fences        use locks with fencing tokens
  --new           use locks with fencing tokens, in a namespace that is new
  --settings      use locks with fencing tokens, clients with two lists of nodes, and reconfigure
  --jobs          let clients run a job once
  --readers       let some clients share the lock as readers
  --failovers     let Sentinels replace the masters of nodes
  --young         use nodes that often restart all at once, with the default restart protection
  --remote        the same with remote nodes, and holders that hear nothing of the restarts
  --mutant NAME   plant a mistake, which must be found, and print that history; `all` plants one after the other
  --show          print the history of the first seed, step by step
  --help          print this text
";

fn main() -> ExitCode {
    if std::env::args().any(|word| word == "--help") {
        print!("{USAGE}");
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
        println!("{}", options.history(options.seed));
        return ExitCode::SUCCESS;
    }
    if options.mutants.is_empty() {
        return options.search(None);
    }
    let missed =
        options.mutants.iter().filter(|mutant| options.search(Some(**mutant)) == ExitCode::SUCCESS).count();
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// An option, and the history that it runs for a seed and a number of steps.
type Variant = (&'static str, fn(u64, usize) -> History);

const VARIANTS: [Variant; 8] = [
    ("--fences", |seed, steps| random_with_fences(seed, &FaultClass::HARMLESS_TO_STRICT_KINDS, steps)),
    ("--new", random_in_new_namespace),
    ("--settings", random_with_other_settings),
    ("--jobs", random_with_jobs),
    ("--readers", random_with_readers),
    ("--failovers", random_with_failovers),
    ("--young", random_with_young_nodes),
    ("--remote", random_with_young_remote_nodes),
];

struct Options {
    histories: u64,
    seed: u64,
    duration: Option<Duration>,
    steps: usize,
    mutants: Vec<Mutant>,
    show: bool,
    variant: Option<Variant>,
}

impl Options {
    fn read() -> Result<Options, String> {
        let mut options = Options {
            histories: 100_000,
            seed: 0,
            duration: None,
            steps: 400,
            mutants: Vec::new(),
            show: false,
            variant: None,
        };
        let mut words = std::env::args().skip(1);
        while let Some(word) = words.next() {
            if word == "--show" {
                options.show = true;
                continue;
            }
            if let Some(variant) = VARIANTS.into_iter().find(|(option, _)| *option == word) {
                options.variant = Some(variant);
                continue;
            }
            let value = words.next().ok_or_else(|| format!("{word} needs a value"))?;
            let number = || {
                value.parse::<u64>().map_err(|_| format!("{word} is {value:?}, but must be a whole number"))
            };
            match word.as_str() {
                "--histories" => options.histories = number()?,
                "--seed" => options.seed = number()?,
                "--steps" => options.steps = usize::try_from(number()?).unwrap_or(usize::MAX),
                "--minutes" => {
                    options.duration = Some(Duration::from_secs(60 * number()?));
                    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                    options.seed = u64::try_from(since.as_millis()).unwrap_or_default() << 20;
                }
                "--mutant" if value == "all" => options.mutants = Mutant::ALL.to_vec(),
                "--mutant" => {
                    let named = Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == value);
                    let known =
                        || format!("--mutant is {value:?}, but must be all or one of {:?}", Mutant::ALL);
                    options.mutants = vec![named.ok_or_else(known)?];
                }
                _ => return Err(format!("unknown option {word}\n\n{USAGE}")),
            }
        }
        Ok(options)
    }

    fn history(&self, seed: u64) -> History {
        self.with(seed, self.mutants.first().copied())
    }

    fn with(&self, seed: u64, mutant: Option<Mutant>) -> History {
        if let (Some((_, history)), None) = (self.variant, mutant) {
            return history(seed, self.steps);
        }
        let kinds = mutant.map_or(&FaultClass::HARMLESS[..], Mutant::kinds);
        random(seed, kinds, mutant, self.steps)
    }

    /// Runs the histories on all processors, and stops at the first that fails.
    fn search(&self, mutant: Option<Mutant>) -> ExitCode {
        let begin = Instant::now();
        let next = AtomicU64::new(self.seed);
        let stop = AtomicBool::new(false);
        let total = Mutex::new((0_u64, Reached::default()));
        let failed: Mutex<Option<(u64, History)>> = Mutex::new(None);
        let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    let (mut count, mut reached) = (0, Reached::default());
                    while !stop.load(Ordering::Relaxed) {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        let over = self.duration.map_or(seed - self.seed >= self.histories, |duration| {
                            begin.elapsed() >= duration
                        });
                        if over {
                            break;
                        }
                        let history = self.with(seed, mutant);
                        count += 1;
                        reached.add(history.reached);
                        if history.violation.is_some() {
                            stop.store(true, Ordering::Relaxed);
                            let mut failed = failed.lock().expect("no panic");
                            if failed.as_ref().is_none_or(|(other, _)| seed < *other) {
                                *failed = Some((seed, history));
                            }
                        }
                    }
                    let mut total = total.lock().expect("no panic");
                    total.0 += count;
                    total.1.add(reached);
                });
            }
        });
        let (count, reached) = total.into_inner().expect("no panic");
        let failed = failed.into_inner().expect("no panic");
        let took = begin.elapsed();
        if let Some(mutant) = mutant {
            match failed {
                Some((seed, history)) => {
                    let shrunk = history.shrunk();
                    let what = shrunk.violation.as_ref().expect("a history that fails");
                    println!(
                        "{mutant:?}: caught after {count} histories by seed {seed} ({} steps): {what}",
                        shrunk.steps.len()
                    );
                    if self.mutants.len() == 1 {
                        self.report(seed, &history, &shrunk);
                    }
                    return ExitCode::FAILURE;
                }
                None => println!("{mutant:?}: NOT CAUGHT in {count} histories"),
            }
            return ExitCode::SUCCESS;
        }
        println!(
            "{count} histories from seed {} on in {took:.1?}: {} a second; {} million steps, {} locks won, {} extended by hand, {} lost ({} early, after late renewals), {} not won",
            self.seed,
            u128::from(count) * 1_000 / took.as_millis().max(1),
            reached.steps / 1_000_000,
            reached.won,
            reached.extended,
            reached.lost,
            reached.lost_early,
            reached.failed
        );
        let Some((seed, history)) = failed else { return ExitCode::SUCCESS };
        self.report(seed, &history, &history.shrunk());
        ExitCode::FAILURE
    }

    /// Prints the steps that matter of a failed history, and the command that replays it.
    fn report(&self, seed: u64, history: &History, shrunk: &History) {
        println!("\nseed {seed}, {} steps, shrunk to\n{shrunk}", history.steps.len());
        let kinds = self.variant.map_or(String::new(), |(option, _)| format!("{option} "));
        let mutant = self.mutants.first().map_or(String::new(), |mutant| format!("--mutant {mutant:?} "));
        println!(
            "replay: cargo run -p simulator -- {kinds}{mutant}--histories 1 --seed {seed} --steps {}",
            self.steps
        );
    }
}
