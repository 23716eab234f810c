//! Clients compete for locks while random faults happen. The seed is printed, and `REDLOCK_TEST_SEED=<seed>` repeats the
//! faults.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::future::join_all;
use harness::judge::Hold;
use harness::load::{Kind, Load, Turn, Wait, Work};
use harness::size::sized;
use harness::storm::{Counts, Deployment, seed};
use harness::trouble::{LOGGED, MAY_HANG};
use harness::{Cluster, PROMPT, SILENT, over, until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::testing::{FaultKind, FaultPlan, Faults, MemoryNodes};
use redlock_quorum::{Backoff, LockHandle, Redlock, Renewal, RunError, WaitBy};
use tokio::time::{sleep, timeout};

use super::restart_protection::protected;
use crate::common::{ONE_SEED, all_vote, connected, in_paused_time, ms, secs, seeds};

/// A counter that loses an increment if two clients increment it at once.
#[derive(Default)]
struct Counter {
    value: Cell<u64>,
    written: Cell<u64>,
    /// How often a holder lost its lock.
    lost: Cell<u64>,
    /// The handles of the current holders.
    holders: RefCell<Vec<LockHandle>>,
    overlaps: Cell<u64>,
}

impl Counter {
    /// Increments the counter under the lock, and repeats each increment until it succeeds.
    async fn increment(&self, client: &Redlock, times: u64, wait_by: WaitBy) {
        let mutex = client.mutex("counter").ttl(ms(500)).acquire_timeout(secs(60)).wait_by(wait_by);
        let mutex = mutex.backoff(Backoff::exponential(ms(5), ms(100)));
        let mut made = 0;
        while made < times {
            let run = mutex.run(async |guard| {
                self.now_holds(guard);
                let value = self.value.get();
                // Some work ends before the first renewal, and some takes several ttls.
                sleep(ms(40 + 370 * (value % 5))).await;
                self.value.set(value + 1);
                self.written.set(self.written.get() + 1);
            });
            match run.await {
                Ok(()) => made += 1,
                Err(RunError::Lost(_)) => self.lost.set(self.lost.get() + 1),
                Err(error) => panic!("a majority works: {error:#}"),
            }
        }
    }

    fn now_holds(&self, watch: LockHandle) {
        let mut holders = self.holders.borrow_mut();
        holders.retain(|holder| !holder.remaining().is_zero());
        self.overlaps.set(self.overlaps.get() + holders.len() as u64);
        holders.push(watch);
    }
}

/// Four clients increment a counter on three or five nodes, until all increments are done.
async fn count_under(plan: FaultPlan, seed: u64) -> (Counter, MemoryNodes, Faults) {
    let nodes = MemoryNodes::seeded(if seed.is_multiple_of(2) { 3 } else { 5 }, seed);
    let clients: Vec<_> = (0..4).map(|_| nodes.redlock()).collect();
    let faults = nodes.disturb(plan.every(ms(150)).lasting(ms(1_500)).length(secs(30)));
    let counter = Counter::default();
    // Polling clients find some mistakes that notified clients can miss.
    let wait_by = if seed % 4 < 2 { WaitBy::Notification } else { WaitBy::Polling(ms(50)) };
    let working = join_all(clients.iter().map(|client| counter.increment(client, 4, wait_by)));
    timeout(secs(300), working).await.unwrap_or_else(|_| panic!("not done: {faults}"));
    (counter, nodes, faults)
}

/// Guarantee: One holder
#[test]
fn heavy_random_faults_without_data_loss_allow_one_holder() {
    let mut lost = 0;
    let seeds = seeds(sized(60, 2_000));
    for seed in seeds.clone() {
        println!("{ONE_SEED}={seed}");
        in_paused_time(async {
            // Faults hit a minority of the nodes, or any number of them.
            let plan = FaultPlan::seeded(seed);
            let plan = if seed.is_multiple_of(3) { plan } else { plan.at_most(5) };
            let (counter, nodes, faults) = count_under(plan, seed).await;
            assert_eq!(counter.overlaps.get(), 0, "two clients held the lock at once: {faults}");
            assert_eq!(counter.value.get(), counter.written.get(), "an increment was lost: {faults}");
            assert_eq!(counter.value.get(), 16, "an increment that was reported as lost was made: {faults}");
            lost += counter.lost.get();
            // The last keys cannot have expired yet. If one is left, a client did not release it.
            drop(faults);
            nodes.heal();
            nodes.assert_nothing_left();
            sleep(ms(500)).await;
            nodes.assert_nothing_left();
        });
    }
    println!("{lost} locks were lost");
    assert!(
        lost > seeds.end / 2 || std::env::var(ONE_SEED).is_ok(),
        "only {lost} locks were lost, which is too few for this test"
    );
}

#[test]
fn heavy_random_faults_with_data_loss_allow_two_holders() {
    let mut overlaps = 0;
    let mut increments_lost = 0;
    for seed in 0..50 {
        in_paused_time(async {
            let plan =
                FaultPlan::seeded(seed).kinds([FaultKind::RestartEmpty, FaultKind::EvictLedger]).at_most(2);
            let (counter, ..) = count_under(plan, seed).await;
            overlaps += counter.overlaps.get();
            increments_lost += counter.written.get() - counter.value.get();
        });
    }
    assert!(overlaps > 0 && increments_lost > 0, "{overlaps} overlaps, {increments_lost} increments lost");
}

/// The ttl under random faults. Here, clients may lose their locks, but no two may hold the same one.
const FLEETING: Duration = Duration::from_secs(1);

/// Clients that wait for random keys without a timeout. Each hold is shorter than the milliseconds that `max_work` draws.
struct Crowd(Load);

impl Crowd {
    fn of(clients: Vec<Redlock>, keys: u32, seed: u64, max_work: fn(&mut StdRng) -> u64) -> Self {
        let mut load = Load::default();
        for (client, number) in clients.into_iter().zip(0..) {
            let mut random = StdRng::seed_from_u64(seed.wrapping_add(number));
            let turns = std::iter::repeat_with(move || {
                // Low numbers are much more frequent, so that there is contention as well as many keys.
                let below = random.random_range(1..=keys);
                let (lock, max_work) = (random.random_range(0..below).to_string(), max_work(&mut random));
                let work = Duration::from_millis(random.random_range(0..max_work));
                let turn = Turn { wait: Wait::Forever, awaits_release: true, ..Turn::new(lock, Kind::Mutex) };
                (turn, Work::UntilLost(work))
            });
            load.add(&client, &format!("client {number}"), turns);
        }
        Crowd(load)
    }

    async fn goes_on(&self) {
        assert!(self.0.goes_on(PROMPT * 2).await, "no client gets a lock");
    }

    /// Stops the clients. None may hang or have failed, and no two may have held the same lock at once.
    async fn ends(self) -> Vec<Hold> {
        let record = self.0.finish(PROMPT * 2).await;
        assert!(record.errors.is_empty(), "a wait without a timeout has failed: {:?}", record.errors);
        record.holds
    }
}

/// Unlike in a proper rolling restart, the next node restarts before the previous one can vote. The servers do not report changed
/// keys. Otherwise the holders would notice the data loss in time.
/// Guarantee: Restart protection
#[tokio::test]
async fn rapid_restarts_never_allow_two_holders() {
    let mut cluster = Cluster::start_with(3, &SILENT).await;
    let clients =
        join_all((0..4).map(|_| connected(protected(cluster.builder(), FLEETING).renewal(Renewal::Never))))
            .await;
    join_all(clients.iter().map(all_vote)).await;
    // Each hold can last for nearly a ttl.
    let crowd = Crowd::of(clients, 1, seed(), |_| 900);
    for node in [0, 1, 2, 1, 0, 2] {
        crowd.goes_on().await;
        cluster.servers[node].restart_empty().await;
        // The next node restarts before this one can vote.
        sleep(FLEETING / 4).await;
        cluster.servers[(node + 1) % 3].restart_empty().await;
    }
    crowd.goes_on().await;
    crowd.ends().await;
    cluster.assert_nothing_left().await;
}

/// Guarantee: One holder
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_faults_on_a_thousand_keys_allow_one_holder() {
    const CLIENTS: usize = 8;
    const NODES: usize = 3;
    const STEPS: usize = 12;
    let seed = seed();
    let mut random = StdRng::seed_from_u64(seed);
    let cluster = Cluster::start_with(NODES, &[LOGGED.as_slice(), &MAY_HANG].concat()).await;
    let mut deployment = Deployment::of(cluster, CLIENTS).await;
    let connect = |client| connected(protected(over(deployment.addresses(client)), FLEETING));
    let clients = join_all((0..CLIENTS).map(connect)).await;
    join_all(clients.iter().map(all_vote)).await;
    // Most holds are short, but some last for longer than a ttl.
    let crowd = Crowd::of(clients, 1_000, seed, |random| if random.random_ratio(1, 20) { 1_500 } else { 10 });
    let mut counts = Counts::default();
    for _ in 0..STEPS {
        deployment.cause_random_faults(&mut random, &mut counts).await;
        crowd.goes_on().await;
    }
    let holds = crowd.ends().await;
    println!("{} grants, {} faults:\n{counts}", holds.len(), counts.total());
    // Keys whose release was lost expire.
    until("no key is left", async || deployment.cluster.ours().await.is_empty()).await;
}
