//! Three processes call one job under random faults. `history.rs` compares each result with what has happened.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::OnceJob;
use redlock_quorum::testing::{Partition, Process, Simulation};
use tokio::time::sleep;

use self::history::{Fault, History, Settings, Span};
use super::seeds;
use crate::{ms, secs};

mod history;

const PROCESSES: [&str; 3] = ["a", "b", "c"];

const PERIOD: Duration = secs(60);

/// For how long from the start of a period its missing record counts.
const SPAN: Duration = secs(600);

/// Less than the life of a record, but often more than a ttl.
const SHORT: Duration = secs(30);

/// Guarantee: One run of a job
#[test]
fn heavy_results_of_frequent_calls_beside_forget_are_true() {
    const END: Duration = secs(20);
    fn faults(driver: &mut Driver<'_>) {
        driver.run_for(END / 4);
        while driver.now < END {
            driver.fault(END / 3, Duration::ZERO..END);
        }
    }
    let mut seen = BTreeSet::new();
    for seed in seeds(32) {
        let remember = (seed / 4 % 2 == 1).then_some(secs(if seed % 3 == 0 { 5 } else { 600 }));
        // Only a run that outlasts a long fault loses its lock.
        let has_long_runs = seed / 8 % 2 == 1;
        seen.extend(play(seed, remember, faults, async move |caller| {
            let job = caller.job().slot("v1", remember.unwrap_or(Duration::MAX));
            let calls = async {
                while caller.process.elapsed() < END {
                    let work = caller.up_to(if caller.one_in(16) { secs(12) } else { ms(200) });
                    let work = if has_long_runs && caller.one_in(2) { SHORT } else { work };
                    let job = job.clone().acquire_timeout(secs(1) + caller.up_to(secs(20)));
                    caller.call(job, caller.one_in(3), work).await;
                    sleep(caller.up_to(ms(500))).await;
                }
            };
            let forgets = async {
                while caller.process.elapsed() < END {
                    sleep(caller.up_to(secs(4))).await;
                    caller.forget(&job).await;
                }
            };
            join(calls, forgets).await;
        }));
    }
    assert_seen(&seen, &["ran", "failed", "done", "running", "lost", "error"]);
}

/// Guarantee: One run of a job
#[test]
fn heavy_results_of_runs_and_hangs_that_outlast_the_record_are_true() {
    fn faults(driver: &mut Driver<'_>) {
        let min = if driver.random.random_ratio(2, 3) { SPAN + 2 * PERIOD + SHORT } else { Duration::ZERO };
        driver.fault(SHORT, min..min + SHORT);
    }
    let mut seen = BTreeSet::new();
    for seed in seeds(12) {
        seen.extend(play(seed, None, faults, async |caller| {
            // Only the shared lock connects two periods.
            let periods = (0..=u32::from(caller.settings.no_overlap)).map(async |period| {
                sleep(PERIOD * period + caller.up_to(secs(2))).await;
                let work = caller.up_to(SHORT) + if caller.one_in(3) { SPAN } else { Duration::ZERO };
                caller.call(caller.job().every(PERIOD), !caller.one_in(5), work).await;
            });
            join_all(periods).await;
        }));
    }
    assert_seen(&seen, &["ran", "failed", "done", "lost", "unknown"]);
}

/// The replay of a few seeds need not reach each result.
fn assert_seen(seen: &BTreeSet<&str>, expected: &[&str]) {
    let is_replay = std::env::var_os("REDLOCK_TEST_SEEDS").is_some();
    assert!(is_replay || expected.iter().all(|result| seen.contains(result)), "only {seen:?}");
}

/// Runs one history, and checks it. Returns the kinds of its results.
fn play(
    seed: u64,
    remember: Option<Duration>,
    faults: fn(&mut Driver<'_>),
    program: impl AsyncFn(&Caller<'_>) + 'static,
) -> BTreeSet<&'static str> {
    let mut random = StdRng::seed_from_u64(seed);
    let settings = Settings {
        nodes: if (seed / 2).is_multiple_of(2) { 1 } else { 3 },
        at_most_once: seed.is_multiple_of(2),
        no_overlap: random.random_ratio(1, 4),
        remember,
    };
    println!("seed {seed}: {settings:?}");
    let mut simulation = Simulation::new(settings.nodes, seed);
    (0..settings.nodes).for_each(|node| simulation.nodes().delay(node, ms(random.random_range(1..60))));
    let history = Rc::new(RefCell::new(History::new(simulation.nodes().clone(), settings)));
    let shared = history.clone();
    simulation.start(PROCESSES, async move |process| {
        program(&Caller { process: &process, history: &shared, settings }).await;
    });
    let mut driver = Driver { simulation, history: &history, random, now: Duration::ZERO };
    faults(&mut driver);
    driver.simulation.run_to_end(10 * SPAN);
    history.borrow().check()
}

#[derive(Clone, Copy)]
enum Kind {
    Stall,
    Stop,
    Partition(Partition),
    Pause,
    Crash,
    RestartEmpty,
}

const KINDS: [Kind; 8] = [
    Kind::Stall,
    Kind::Stop,
    Kind::Partition(Partition::CommandsLost),
    Kind::Partition(Partition::AnswersLost),
    Kind::Partition(Partition::CommandsHeld),
    Kind::Pause,
    Kind::Crash,
    Kind::RestartEmpty,
];

/// Injects one fault after the other.
struct Driver<'a> {
    simulation: Simulation,
    history: &'a RefCell<History>,
    random: StdRng,
    now: Duration,
}

impl Driver<'_> {
    fn up_to(&mut self, max: Duration) -> Duration {
        ms(self.random.random_range(1..max.as_millis() as u64))
    }

    fn run_for(&mut self, length: Duration) {
        self.history.borrow_mut().look_at_records(self.now);
        self.simulation.run_for(length);
        self.now += length;
        self.history.borrow_mut().look_at_records(self.now);
    }

    fn fault(&mut self, max_delay: Duration, lengths: Range<Duration>) {
        let delay = self.up_to(max_delay);
        self.run_for(delay);
        let length = lengths.start + self.up_to(lengths.end - lengths.start);
        let node_count = self.history.borrow().settings.nodes;
        let begin = self.now;
        let nodes = self.simulation.nodes().clone();
        let process = PROCESSES[self.random.random_range(0..PROCESSES.len())];
        let hit = self.random.random_range(0..node_count)..node_count;
        let kind = KINDS[self.random.random_range(0..KINDS.len())];
        match kind {
            Kind::Stall => hit.clone().for_each(|node| nodes.stall(node)),
            Kind::Stop => hit.clone().for_each(|node| nodes.stop(node)),
            Kind::Partition(partition) => self.simulation.partition(process, hit.clone(), partition),
            Kind::Pause => self.simulation.pause(process),
            Kind::Crash => {
                self.history.borrow_mut().crash(process, begin);
                self.simulation.restart(process);
            }
            Kind::RestartEmpty => nodes.restart_empty(hit.start),
        }
        if !matches!(kind, Kind::Crash | Kind::RestartEmpty) {
            self.run_for(length);
            hit.for_each(|node| nodes.start(node));
            self.simulation.reconnect(process);
            self.simulation.resume(process);
        }
        let loses_data = matches!(kind, Kind::RestartEmpty);
        self.history.borrow_mut().faults.push(Fault { span: Span { begin, end: self.now }, loses_data });
    }
}

struct Caller<'a> {
    process: &'a Process,
    history: &'a RefCell<History>,
    settings: Settings,
}

impl Caller<'_> {
    fn up_to(&self, max: Duration) -> Duration {
        ms(self.process.random(1..max.as_millis() as u64))
    }

    fn one_in(&self, count: u64) -> bool {
        self.process.random(0..count) == 0
    }

    fn job(&self) -> OnceJob {
        let mut job = self.process.redlock().once("payout");
        if self.settings.at_most_once {
            job = job.at_most_once();
        }
        if self.settings.no_overlap {
            job = job.no_overlap();
        }
        job
    }

    async fn call(&self, job: OnceJob, waits: bool, work: Duration) {
        let Caller { process, history, .. } = self;
        let shown = format!("{job:?}");
        let slot = shown.rsplit('"').nth(1).expect("the slot is the last field");
        let call = history.borrow_mut().begin_call(process, slot, waits);
        let job = if waits { job.wait() } else { job };
        let result = job.run(async |_| {
            history.borrow_mut().look_at_records(process.elapsed());
            history.borrow_mut().calls[call].started_at = Some(process.elapsed());
            sleep(work).await;
            let result = if self.one_in(4) { Err(()) } else { Ok(()) };
            history.borrow_mut().calls[call].returned = Some((process.elapsed(), result));
            result
        });
        let result = result.await;
        history.borrow_mut().end_call(call, process.elapsed(), result);
    }

    async fn forget(&self, job: &OnceJob) {
        let forget = self.history.borrow_mut().begin_forget(self.process.elapsed());
        self.process.note("forgets the job");
        if job.forget().await.is_ok() {
            self.history.borrow_mut().forgets[forget].confirmed_at = Some(self.process.elapsed());
        }
    }
}
