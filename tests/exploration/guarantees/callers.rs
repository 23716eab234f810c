//! Two workers keep a lock busy, and a service calls for it several times per second. For a while, callers time out, are
//! cancelled or are not polled. That may delay the healthy callers only for a bounded time, and each client's share must recover.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{join, join_all};
use redlock_quorum::testing::{Process, Simulation, with_stalls};
use tokio::time::{sleep, timeout};

use super::kinds::{Call, Kind, Lock};
use super::{NODES, seeds};
use crate::{ms, secs};

const CLIENTS: [&str; 3] = ["a", "b", "service"];

/// No faulty call and no pause begins later.
const TROUBLE_END: Duration = secs(15);

/// Each client has a turn about once per second.
const MAX_WAIT: Duration = secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    /// Some calls have a short timeout, or are cancelled.
    GivingUp,
    /// In addition, a job takes 35 s, so calls with the default timeout fail.
    SlowJob,
    /// In addition to those that give up, some calls are not polled.
    Pauses,
}

/// Guarantee: Order of waiters
#[test]
fn heavy_callers_that_give_up_delay_no_other_caller() {
    explore(Trouble::GivingUp);
}

/// Guarantee: Order of waiters
#[test]
fn heavy_each_share_recovers_after_a_slow_job() {
    explore(Trouble::SlowJob);
}

/// Guarantee: Sleeping callers
#[test]
fn heavy_unpolled_calls_delay_other_callers_only_for_their_bound() {
    explore(Trouble::Pauses);
}

fn explore(trouble: Trouble) {
    for (number, kind) in (0..).zip(Kind::all()) {
        // Each kind has its own history, and these are long.
        for seed in seeds(1).step_by(if trouble == Trouble::Pauses { 3 } else { 9 }) {
            let nodes = NODES[(seed + number) as usize % NODES.len()];
            let mut simulation = Simulation::new(nodes, seed * 101 + number);
            // Without a delay, a call has fewer await points.
            (0..nodes).for_each(|node| simulation.nodes().delay(node, ms(1 + (seed >> node) % 2)));
            let history = Rc::new(History::new(kind, trouble));
            let shared = history.clone();
            simulation.start(CLIENTS, async move |process| shared.client(&process).await);
            // The calls that are never polled again still exist then.
            simulation.run_for(history.end() + MAX_WAIT + secs(1));
            assert!(
                trouble != Trouble::SlowJob || history.waits.borrow().iter().any(|wait| wait.began.is_none())
            );
            history.check(&format!("{kind:?}, {nodes} nodes, seed {seed}"));
            let keys = (0..nodes).flat_map(|node| simulation.nodes().keys(node));
            let left: Vec<_> = keys.filter(|key| key.starts_with("redlock:")).collect();
            assert!(left.is_empty(), "{kind:?}, seed {seed}: {left:?} are left");
        }
    }
}

/// A call of a healthy caller.
#[derive(Debug)]
struct Wait {
    client: String,
    called: Duration,
    began: Option<Duration>,
}

struct History {
    kind: Kind,
    trouble: Trouble,
    calls: Cell<u64>,
    holds: RefCell<Vec<(Kind, Lock)>>,
    waits: RefCell<Vec<Wait>>,
    /// The times in which healthy callers may be blocked.
    excused: RefCell<Vec<Range<Duration>>>,
}

impl History {
    fn new(kind: Kind, trouble: Trouble) -> Self {
        let (calls, holds, waits, excused) = Default::default();
        let history = History { kind, trouble, calls, holds, waits, excused };
        if trouble == Trouble::SlowJob {
            history.excused.borrow_mut().push(secs(2)..secs(38));
        }
        history
    }

    /// The last bound has passed, or the service has worked off its backlog.
    fn recovered(&self) -> Duration {
        match self.trouble {
            Trouble::GivingUp => TROUBLE_END,
            Trouble::SlowJob => secs(60),
            Trouble::Pauses => TROUBLE_END + secs(11),
        }
    }

    fn end(&self) -> Duration {
        self.recovered() + secs(8)
    }

    async fn client(&self, process: &Process) {
        let healthy = async {
            if process.name() == "service" {
                let arrival = async |time| {
                    sleep(ms(time + process.random(0..50))).await;
                    self.healthy_call(process, self.kind, || ms(1)).await;
                };
                join_all((0..self.end().as_millis() as u64).step_by(200).map(arrival)).await;
                return;
            }
            let reads = self.kind == Kind::Writer && process.name() == "a";
            let kind = if reads { Kind::Reader } else { self.kind.rival() };
            let length = || match (self.trouble, process.elapsed().as_secs()) {
                (Trouble::SlowJob, 2) => secs(35),
                _ => ms(process.random(300..500)),
            };
            let worker = async |_| {
                while process.elapsed() < self.end() {
                    self.healthy_call(process, kind, length).await;
                }
            };
            join_all((0..kind.max_holders()).map(worker)).await;
        };
        join(healthy, join_all((0..4).map(|_| self.faulty_call(process)))).await;
    }

    async fn healthy_call(&self, process: &Process, kind: Kind, length: impl Fn() -> Duration) {
        let (client, index) = (process.name().to_owned(), self.waits.borrow().len());
        self.waits.borrow_mut().push(Wait { client, called: process.elapsed(), began: None });
        let work = async |lock| {
            self.begin(kind, lock);
            self.waits.borrow_mut()[index].began = Some(process.elapsed());
            sleep(length()).await;
        };
        // Jobs and elections have no default timeout.
        let give_up = async {
            sleep(if kind.has_timeout() { Duration::MAX } else { secs(30) }).await;
            if self.waits.borrow()[index].began.is_some() {
                std::future::pending::<()>().await;
            }
        };
        let redlock = process.redlock();
        tokio::select! {
            biased;
            result = self.call(kind, None).run(&redlock, work) => {
                let has_begun = self.waits.borrow()[index].began.is_some();
                assert!(!has_begun || matches!(result, Ok(true)), "{kind:?} has lost its lock: {result:?}");
            }
            () = give_up => {}
        }
    }

    async fn faulty_call(&self, process: &Process) {
        let one_in = |count| process.random(0..count) == 0;
        // Short durations are as likely as long ones.
        let up_to = |max: u64| ms(1 + (process.random(0..max) >> process.random(0..max.ilog2().into())));
        sleep(ms(process.random(0..TROUBLE_END.as_millis() as u64))).await;
        let has_pauses = self.trouble == Trouble::Pauses && !one_in(4);
        let acquire_timeout = one_in(2).then(|| up_to(4_000));
        let cancel_after = if has_pauses || one_in(2) { Duration::MAX } else { up_to(2_000) };
        let (has_begun, rarity, mut bound) = (Cell::new(false), 2 << process.random(0..3), ms(500));
        let pause = || {
            let now = process.elapsed();
            if !has_pauses || has_begun.get() || now >= TROUBLE_END || !one_in(rarity) {
                return None;
            }
            let length = [Duration::MAX, ms(process.random(500..6_000)), up_to(1_000)];
            let length = length[process.random(0..3) as usize];
            process.note(format_args!("a call is not polled for {length:?}"));
            // It takes one check to wake the call, and one to see that the bound has passed.
            self.excused.borrow_mut().push(now..now + length.min(bound + ms(500)));
            bound = length.saturating_mul(2).clamp(bound, secs(10));
            Some(length)
        };
        let work = async |lock| {
            has_begun.set(true);
            self.begin(self.kind, lock);
            sleep(up_to(50)).await;
        };
        let redlock = process.redlock();
        let call = self.call(self.kind, acquire_timeout).run(&redlock, work);
        let _ = timeout(cancel_after, with_stalls(call, pause)).await;
    }

    /// Each job has its own slot, and all sets have the same resources.
    fn call(&self, kind: Kind, timeout: Option<Duration>) -> Call {
        Call { kind, variant: self.calls.replace(self.calls.get() + 1) * 3, timeout }
    }

    fn begin(&self, kind: Kind, lock: Lock) {
        assert!(lock.is_valid(), "{kind:?} begins with a lock that was given back");
        let mut holds = self.holds.borrow_mut();
        holds.retain(|(_, other)| other.is_valid());
        let rivals = holds.iter().filter(|(other, _)| (kind, *other) != (Kind::Reader, Kind::Reader)).count();
        assert!(rivals < kind.max_holders(), "{kind:?} begins beside {rivals} holders");
        holds.push((kind, lock));
    }

    fn check(&self, context: &str) {
        let (waits, excused) = (self.waits.borrow(), self.excused.borrow());
        for (index, wait) in waits.iter().enumerate() {
            let end = wait.began.unwrap_or(wait.called + secs(30));
            // A backlog needs several turns, so the wait counts from the last turn of an earlier local caller.
            let earlier = waits[..index].iter().filter(|earlier| earlier.client == wait.client);
            let turns = earlier.filter_map(|earlier| earlier.began).filter(|began| *began <= end);
            let start = turns.fold(wait.called, Duration::max);
            let times = (0..).map(|step| start + ms(50) * step).take_while(|time| *time < end);
            let blocked = times.filter(|time| !excused.iter().any(|range| range.contains(time))).count();
            let is_served = wait.began.is_some() || wait.called < self.recovered();
            assert!(
                is_served && ms(50) * blocked as u32 <= MAX_WAIT,
                "{context}: {wait:?}, but others may block it only in {excused:?}"
            );
        }
        // Holds differ in length, so a share is the number of seconds in which a client got the lock.
        let shares = CLIENTS.map(|client| {
            let times = waits.iter().filter(|wait| wait.client == client).filter_map(|wait| wait.began);
            let times = times.filter(|time| (self.recovered()..self.end()).contains(time));
            times.map(|time| time.as_secs()).collect::<BTreeSet<_>>().len()
        });
        assert!(shares.iter().all(|share| *share >= 5), "{context}: the shares of 8 s are {shares:?}");
    }
}
