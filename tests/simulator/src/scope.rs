//! The setting of a history: the number of clients and nodes, what the clients want, how their clocks run, and how likely each
//! step is. A scope is drawn from a seed, or defined for a search.

use std::sync::Arc;
use std::time::Duration;

use super::choose::Seeded;
use super::fault::{FaultClass, Victim};
use super::mutant::Mutant;
use super::world::{MAX_PROBE_TIME, Span};
use crate::protocol::claim::retry::AcquireDeadline;
use crate::protocol::fencing::floor::FencingAfterDataLoss;
use crate::protocol::fencing::marker::SharedConfig;
use crate::protocol::quorum::Quorum;
use crate::protocol::settings::{Backoff, LockConfig, LockOptions, Renewal};
use crate::protocol::store::Precision;
use crate::protocol::time::{Drift, Instant, Ttl};
use crate::protocol::voter::settings::{RestartProtection, Topology, VoterSettings};
use crate::protocol::wire::NodeIndex;

/// When the world begins: late enough for every node to be older than the longest ttl.
pub const START: Instant = Instant::from_nanos(1_000_000_000_000);

/// The setting of a history.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of clients that want the lock.
    pub clients: usize,
    /// How many of the first clients are readers.
    pub readers: usize,
    /// Which of the other clients ask for reservations.
    pub queueing: Queueing,
    /// The acquire calls that clients can make. They all have the same `max_ttl` and drift.
    pub options: Vec<AcquireCall>,
    /// How precisely nodes expire keys.
    pub precision: Precision,
    /// The restart protection of the clients.
    pub protection: RestartProtection,
    /// The kind of lock that clients want.
    pub sort: Sort,
    /// When clients of fenced locks may use the clocks, before the calm phase.
    pub after_data_loss: FencingAfterDataLoss,
    /// The list of nodes of each client. Empty if all clients list all nodes in order. At the start, the nodes know the first list.
    pub lists: Vec<Vec<NodeIndex>>,
    /// Whether a client uses the clocks only if all its nodes answer, even in the calm phase.
    pub must_reach_all: bool,
    /// The planted mistake, if there is one.
    pub mutant: Option<Mutant>,
    /// Whether two holders are a violation. False in tests that allow two holders, and check another rule.
    pub forbids_two_holders: bool,
    /// Whether clients first connect during the history. Otherwise they are connected from the start.
    pub connects_late: bool,
    /// Whether clients begin in order. A search then does not repeat histories in which only the clients are exchanged. Not used
    /// together with [`folds`](Scope::folds), which avoids the same repetitions.
    pub in_order: bool,
    /// Whether a [`search`](super::search) visits only one of several equivalent worlds. Worlds are equivalent if only clients or
    /// nodes are exchanged, or if they differ only in details that cannot matter any more.
    pub folds: bool,
    /// How much too fast each clock runs, in parts per million. First the nodes, then the clients.
    pub rates: Vec<i32>,
    /// How far the clock of each node is ahead at the start. Missing entries are zero.
    pub skews: Vec<Duration>,
    /// The seed for the random part of the pauses between attempts. `None` for no random part.
    pub jitter: Option<u64>,
    /// The largest number of claims per client.
    pub most_claims: u32,
    /// The largest number of attempts per client. After that, its claim is dropped.
    pub most_attempts: u32,
    /// Whether clients ignore the answers to releases. A search then does not try different orders of these answers.
    pub forgets_releases: bool,
    /// Whether answers arrive at once, so that only commands are ever in flight.
    pub answers_at_once: bool,
    /// Whether clients look at the witness, and answers carry doubts about their ledger. Real clients with protection always do.
    pub uses_witness: bool,
    /// Whether the lock is in another namespace than the clients. Their witness then says nothing about its ledger.
    pub has_foreign_lock: bool,
    /// Whether the timers of voters run. Otherwise, clients send no probes, and look only behind votes and in the calm phase.
    pub wakes_voters: bool,
    /// Whether the nodes have no ledger at the start. Otherwise they have old and clean ones.
    pub is_first_use: bool,
    /// Whether a look arrives in a step of its own, and not together with the command before it.
    pub splits_batches: bool,
    /// Whether all notifications to waiters are lost.
    pub messages_are_lost: bool,
    /// The largest number of times that a holder extends its lock itself, or is told that its key may have changed.
    pub most_extensions: u64,
    /// The largest number of connections that break while their server process still runs.
    pub most_breaks: u32,
    /// The largest number of faults.
    pub most_faults: u32,
    /// After this moment, no more time passes.
    pub ends_at: Instant,
    /// How likely each step is.
    pub weather: StepWeights,
}

/// The kind of lock that clients want.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sort {
    /// A plain lock.
    Plain,
    /// A plain lock. Each client that gets it runs the same [job](crate::protocol::once), unless the job is done.
    Once {
        /// Whether the job is recorded before it starts, not after its success.
        is_recorded_first: bool,
    },
    /// A lock with a fencing token.
    Fenced {
        /// The wall clock of each client, in microseconds, at the moment when the wall clocks of the nodes showed zero.
        wall_clocks: Vec<u64>,
        /// The largest fencing token that each node accepted before the history. Missing entries are zero.
        high_waters: Vec<u64>,
        /// Whether a client remembers the fencing tokens that its earlier claims have seen.
        remembers: bool,
        /// Whether the namespace is new: at the start, no node has a record of it. Later, the last node with a record never loses
        /// it. Otherwise, a client that is paused or cut off could hold the lock together with another.
        is_new: bool,
    },
}

/// Which clients ask for a [reservation](crate::protocol::reservation) while they wait. For the others, a notification is only a
/// hint, as for the waiters of a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queueing {
    /// All clients.
    All,
    /// Every second client, so that a wait list has both kinds of entries.
    Mixed,
    /// No client.
    Off,
}

/// An acquire call.
#[derive(Clone, Debug)]
pub struct AcquireCall {
    /// The settings of the lock.
    pub config: Arc<LockConfig>,
    /// How long the call waits. `None` for a single attempt.
    pub wait: Option<Duration>,
    /// Whether the time in which restarted nodes cannot vote yet is added to `wait`.
    pub without_restarts: bool,
}

impl AcquireCall {
    pub(super) fn deadline(&self, now: Instant) -> AcquireDeadline {
        match self.wait {
            None => AcquireDeadline::Once,
            Some(wait) if self.without_restarts => {
                let extension_left = self.config.longest_life(self.config.max_ttl);
                AcquireDeadline::DefaultTimeout { end: now + wait, extension_left, counted: Duration::ZERO }
            }
            Some(wait) => AcquireDeadline::Until(now + wait),
        }
    }
}

/// How likely each step is, compared to the others. A step with weight 0 does not happen.
#[derive(Clone, Debug, Default)]
pub struct StepWeights {
    /// Time passes.
    pub spans: Vec<(Span, u32)>,
    /// A client begins an acquire call.
    pub begin: u32,
    /// A claim is woken when it is due. With weight 0, the claim notices a timeout only when it receives another event.
    pub wake: u32,
    /// A caller receives its lock. With weight 0, this happens at once.
    pub take: u32,
    /// A holder extends its lock.
    pub extend: u32,
    /// A holder is told that its key may have changed.
    pub alarm: u32,
    /// A holder releases its lock.
    pub release: u32,
    /// A holder hands its lock over to another caller of the same client.
    pub hand_off: u32,
    /// A holder passes its lease to another caller of the same client, or else hands its lock over.
    pub pass_lease: u32,
    /// A future is dropped.
    pub abandon: u32,
    /// A client connects.
    pub dial: u32,
    /// A connection breaks.
    pub breaks: u32,
    /// A command arrives.
    pub arrive: u32,
    /// An answer arrives.
    pub hear: u32,
    /// A command on a broken connection arrives, or is lost.
    pub late: u32,
    /// A fault ends.
    pub mending: u32,
    /// A fault of this group happens.
    pub faults: Vec<(FaultClass, u32)>,
}

impl Scope {
    /// Draws the scope of one random history. Each seed uses some of the fault groups in `kinds`. Clients use the witness if
    /// evictions are among them.
    pub fn drawn(seed: u64, kinds: &[FaultClass], mutant: Option<Mutant>) -> Scope {
        let mut chance = Seeded::new(seed ^ 0x5c0b_e000_0000_0000);
        let nodes = match mutant.and_then(Mutant::nodes) {
            Some(nodes) => nodes,
            None => chance.one_of(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]),
        };
        let clients = chance.one_of(&[2, 2, 3, 3, 4]);
        let connects_late = chance.percent(10);
        let uses_witness = kinds.contains(&FaultClass::Eviction);
        let mut about_witness = Seeded::new(seed ^ 0x100c_0000_0000_0000);
        let mut about_queue = Seeded::new(seed ^ 0x71c4_e700_0000_0000);
        let queueing = about_queue.one_of(&[
            Queueing::All,
            Queueing::All,
            Queueing::All,
            Queueing::Mixed,
            Queueing::Off,
        ]);
        // Below and above the error at which a waiter replaces its ticket. No mutant needs a skew.
        let skews =
            (0..nodes).filter(|_| mutant.is_none()).map(|_| about_queue.one_of(&[0, 0, 30, 400, 1_000]));
        let skews = skews.map(Duration::from_millis).collect();
        let kinds: Vec<FaultClass> = kinds
            .iter()
            .copied()
            // Only a client that knew the former server can detect that it was replaced.
            .filter(|kind| !(connects_late && *kind == FaultClass::Replacement))
            .filter(|_| chance.percent(40))
            .collect();
        let weather = StepWeights::drawn(&mut chance, &kinds);
        let mut scope = Scope {
            nodes,
            clients,
            readers: 0,
            queueing,
            options: drawn_wishes(&mut chance, nodes),
            precision: chance.one_of(&[Precision::Early, Precision::Milliseconds]),
            protection: RestartProtection::Strict,
            sort: Sort::Plain,
            after_data_loss: FencingAfterDataLoss::WaitForAnOperator,
            lists: Vec::new(),
            must_reach_all: false,
            mutant,
            forbids_two_holders: true,
            uses_witness,
            wakes_voters: false,
            is_first_use: about_witness.percent(15),
            splits_batches: about_witness.percent(30),
            has_foreign_lock: uses_witness && mutant.is_none() && about_witness.percent(30),
            connects_late,
            in_order: false,
            folds: false,
            rates: (0..nodes + clients).map(|_| chance.one_of(&[0, 4_900, -4_900, 1_000])).collect(),
            skews,
            jitter: Some(seed),
            most_claims: u32::MAX,
            most_attempts: u32::MAX,
            forgets_releases: false,
            answers_at_once: false,
            messages_are_lost: chance.percent(20),
            most_extensions: u64::MAX,
            most_breaks: u32::MAX,
            most_faults: chance.one_of(&[0, 1, 3, 10, 30]),
            ends_at: Instant::NEVER,
            weather,
        };
        if let Some(mutant) = mutant {
            if mutant.is_of_fences() {
                scope.draw_fences(seed);
            }
            if mutant == Mutant::NewNamespaceAskedOnce {
                scope.begin_new_namespace();
            }
            if mutant.is_of_jobs() {
                scope.draw_jobs(seed);
            }
            if mutant.is_of_witness() {
                scope.lose_keys_often(seed);
            }
            if mutant.is_of_readers() {
                scope.draw_readers(seed);
            }
            mutant.tune(&mut scope);
        }
        scope
    }

    /// Draws a scope in which nodes often lose keys, also while the holder is paused or cut off. Some seeds have fenced locks, jobs
    /// or readers.
    pub fn drawn_with_lost_keys(seed: u64) -> Scope {
        let mut scope = match seed % 4 {
            0 => Scope::drawn_with_fences(seed, &FaultClass::HARMLESS),
            _ => Scope::drawn(seed, &FaultClass::HARMLESS, None),
        };
        match seed % 4 {
            1 => scope.draw_jobs(seed / 4),
            2 => scope.draw_readers(seed),
            _ => {}
        }
        scope.lose_keys_often(seed);
        scope
    }

    /// Draws a scope in which a proxy hides restarts. Some seeds have fenced locks, jobs or readers.
    pub fn drawn_with_hidden_restarts(seed: u64) -> Scope {
        let mut scope = Scope::drawn_with_lost_keys(seed);
        scope.hide_restarts();
        scope
    }

    pub(super) fn hide_restarts(&mut self) {
        self.wakes_voters = true;
        self.weather.faults =
            vec![(FaultClass::HiddenRestarts, 3), (FaultClass::Cuts, 1), (FaultClass::Pauses, 1)];
    }

    fn lose_keys_often(&mut self, seed: u64) {
        use FaultClass::{Amnesia, Cuts, Eviction, Flushes, Pauses, Purges};
        let mut chance = Seeded::new(seed ^ 0x1055_0000_0000_0000);
        let losses: [&[_]; 4] = [&[Flushes], &[Eviction], &[Amnesia], &[Flushes, Eviction, Amnesia]];
        let faults = chance.one_of(&losses).iter().map(|class| (*class, 3));
        self.weather.faults = faults.chain([(Cuts, 1), (Pauses, 1)]).collect();
        self.most_faults = chance.one_of(&[3, 10, 30]);
        self.connects_late = chance.percent(30);
        if (!self.connects_late || matches!(self.sort, Sort::Fenced { .. })) && chance.percent(25) {
            self.weather.faults.push((Purges, 3));
        }
    }

    /// The keys that a node can evict. Without a witness, only the lock and its ledger matter.
    pub(super) fn victims(&self) -> impl Iterator<Item = Victim> {
        let others: &[_] = match self.sort {
            Sort::Once { .. } if self.uses_witness => &[Victim::Record],
            Sort::Fenced { .. } if self.uses_witness => &[Victim::Token, Victim::Marker],
            _ => &[],
        };
        let readers = (self.readers > 0).then_some(Victim::Readers);
        let own_ledger = self.has_foreign_lock.then_some(Victim::OwnLedger);
        [Victim::Lock, Victim::Ledger]
            .into_iter()
            .chain(others.iter().copied())
            .chain(readers)
            .chain(own_ledger)
    }

    /// Draws a scope in which most replies take longer than the node timeout. Nodes also stall, together or in turn, and connections
    /// break. Some seeds have fenced locks, jobs or readers.
    pub fn drawn_with_slow_quorum(seed: u64) -> Scope {
        let mut scope = match seed % 4 {
            0 => Scope::drawn_with_fences(seed, FaultClass::for_fenced_locks(seed)),
            1 => Scope::drawn_with_jobs(seed),
            _ => Scope::drawn(seed, FaultClass::for_plain_locks(seed), None),
        };
        if seed % 4 == 2 {
            scope.draw_readers(seed);
        }
        for wish in &mut scope.options {
            // The node timeout stays, and the wait for a quorum grows with the ttl, as with the default settings.
            let long = |ttl: Ttl| Ttl::from_millis(ttl.as_millis() * 5);
            let config = (*wish.config).clone();
            let (ttl, max_ttl) = (long(config.ttl), long(config.max_ttl));
            wish.config =
                Arc::new(LockConfig { ttl, max_ttl, quorum_timeout: ttl.as_duration() / 4, ..config });
        }
        scope.most_faults = 30;
        let weather = &mut scope.weather;
        weather.spans = vec![(Span::Micros(250_000), 100), (Span::UntilDue, 3)];
        (weather.arrive, weather.hear, weather.wake, weather.release) = (100, 100, 1_000, 2);
        weather.mending = 30;
        weather.faults.push((FaultClass::Stalls, 5));
        scope
    }

    /// Draws a scope with the settings of candidates in an `Election`: they step down long before the lease
    /// ends, and campaign again after a loss.
    pub fn drawn_with_elections(seed: u64) -> Scope {
        let mut scope = Scope::drawn_with_fences(seed, FaultClass::for_fenced_locks(seed));
        let config = &scope.options[0].config;
        let (lease, drift) = (config.max_ttl.as_duration(), config.drift);
        let renew_deadline = lease * 2 / 3;
        let options = LockOptions {
            ttl: lease,
            margin: Some(lease - drift.allowance(config.max_ttl) - renew_deadline),
            renewal: Renewal::Every(lease / 5),
            hold_at_most: Duration::MAX - Duration::from_nanos(1),
            ..LockOptions::default()
        };
        let config = Arc::new(options.check(&config.nodes).expect("config that agree"));
        let wish = || AcquireCall {
            config: config.clone(),
            wait: Some(Duration::from_secs(10)),
            without_restarts: false,
        };
        scope.options = vec![wish(), wish()];
        scope
    }

    /// Draws a scope in which Sentinels replace masters. Every second seed has fenced locks.
    pub fn drawn_with_failovers(seed: u64) -> Scope {
        let mut scope = match seed % 2 {
            0 => Scope::drawn(seed, FaultClass::for_plain_locks(seed), None),
            _ => Scope::drawn_with_fences(seed, FaultClass::for_fenced_locks(seed)),
        };
        scope.most_faults = scope.most_faults.max(3);
        scope.weather.faults.push((FaultClass::Failovers, 5));
        scope
    }

    /// Whether clients ask Sentinels which server is the master of a node, and since when.
    pub(super) fn has_sentinels(&self) -> bool {
        self.weather.faults.iter().any(|(class, _)| *class == FaultClass::Failovers)
    }

    /// Draws a scope in which addresses move to promoted replicas. Some seeds have fenced locks or readers.
    pub fn drawn_with_moved_addresses(seed: u64) -> Scope {
        let mut scope = match seed % 4 {
            0 => Scope::drawn_with_fences(seed, &FaultClass::HARMLESS),
            _ => Scope::drawn(seed, &FaultClass::HARMLESS, None),
        };
        if seed % 4 == 1 {
            scope.draw_readers(seed);
        }
        scope.move_addresses();
        scope
    }

    /// A history must last for several failovers and their waits, so its network is fast.
    pub(super) fn move_addresses(&mut self) {
        (self.wakes_voters, self.connects_late, self.most_faults) = (true, false, 10);
        let weather = &mut self.weather;
        weather.spans = vec![(Span::Micros(1_000), 10), (Span::UntilDue, 200), (Span::Ttl, 10)];
        (weather.arrive, weather.hear, weather.wake, weather.dial) = (1_000, 1_000, 1_000, 1_000);
        (weather.begin, weather.mending) = (10, 5);
        weather.faults = vec![(FaultClass::MovedAddresses, 20), (FaultClass::Pauses, 1)];
    }

    pub(super) fn moves_addresses(&self) -> bool {
        self.weather.faults.iter().any(|(class, _)| *class == FaultClass::MovedAddresses)
    }

    pub(super) fn voter_settings(&self) -> VoterSettings {
        VoterSettings {
            topology: if self.has_sentinels() { Topology::Sentinels } else { Topology::FixedAddress },
            quorum_timeout: MAX_PROBE_TIME * 2,
            // Of all clients, only these never look.
            is_read_only: !self.uses_witness,
            ..VoterSettings::new(self.protection, self.max_ttl(), self.drift())
        }
    }

    /// Draws a scope with readers, and with plain or fenced writers. Some seeds have failovers.
    pub fn drawn_with_readers(seed: u64) -> Scope {
        let mut scope = match seed % 5 {
            0 => Scope::drawn_with_fences(seed, FaultClass::for_plain_locks(seed)),
            // The even seeds have plain locks. The marker does not protect readers from `FLUSHALL`.
            2 => Scope::drawn_with_failovers(seed.wrapping_mul(2)),
            _ => Scope::drawn(seed, FaultClass::for_plain_locks(seed), None),
        };
        scope.draw_readers(seed);
        scope
    }

    /// Makes at least one client a reader, and leaves at least one writer.
    pub fn draw_readers(&mut self, seed: u64) {
        let below = Seeded::new(seed ^ 0x4ead_e450_0000_0000).below(self.clients as u64) as usize;
        self.readers = (below + 1).min(self.clients - 1);
    }

    pub(super) fn is_reader(&self, client: usize) -> bool {
        client < self.readers
    }

    /// Whether a client asks for reservations.
    pub(super) fn queues(&self, client: usize) -> bool {
        match self.queueing {
            _ if self.is_reader(client) => false,
            Queueing::All => true,
            Queueing::Mixed => client % 2 == 1,
            Queueing::Off => false,
        }
    }

    /// Whether these clients may hold the lock together.
    pub(super) fn are_readers(&self, one: usize, other: usize) -> bool {
        self.is_reader(one) && self.is_reader(other)
    }

    /// Draws a scope in which clients run a job once.
    pub fn drawn_with_jobs(seed: u64) -> Scope {
        let mut scope = Scope::drawn(seed, FaultClass::for_plain_locks(seed), None);
        scope.draw_jobs(seed);
        scope
    }

    fn draw_jobs(&mut self, seed: u64) {
        self.sort = Sort::Once { is_recorded_first: seed.is_multiple_of(4) };
    }

    /// Draws a scope with fenced locks.
    pub fn drawn_with_fences(seed: u64, kinds: &[FaultClass]) -> Scope {
        let mut scope = Scope::drawn(seed, kinds, None);
        scope.draw_fences(seed);
        scope.draw_recovery(seed);
        scope
    }

    /// Most seeds have the default. The clocks can hide a floor that is too low, so the mutants mostly run without them.
    fn draw_recovery(&mut self, seed: u64) {
        use FencingAfterDataLoss::{TrustTheClock, WaitForAll, WaitForAnOperator};
        let choices = [TrustTheClock, TrustTheClock, TrustTheClock, WaitForAll, WaitForAnOperator];
        self.after_data_loss = Seeded::new(seed ^ 0xc10c_0000_0000_0000).one_of(&choices);
    }

    /// Draws a scope in which every second client has another list of nodes, and operators call `reconfigure` beside restarts.
    pub fn drawn_with_other_settings(seed: u64) -> Scope {
        let mut scope = Scope::drawn_with_fences(seed, FaultClass::for_fenced_locks(seed));
        if seed.is_multiple_of(2) {
            scope.replace_a_node();
        } else {
            let all: Vec<_> = (0..scope.nodes).collect();
            let reversed: Vec<_> = (0..scope.nodes).rev().collect();
            scope.alternate_lists([&all, &reversed]);
            scope.weather.faults.extend([(FaultClass::Crashes, 3), (FaultClass::Reconfigurations, 1)]);
        }
        scope
    }

    /// The majorities of these lists need not intersect, so only the markers keep the clients apart. Nodes must not lose them.
    pub(super) fn replace_a_node(&mut self) {
        self.nodes = 4;
        self.clients = 2;
        self.alternate_lists([&[0, 1, 2], &[0, 1, 3]]);
        self.must_reach_all = true;
        // A history must last for several waits, so it spends few steps on anything else.
        self.options.iter_mut().for_each(|wish| wish.wait = None);
        self.weather = StepWeights {
            spans: vec![(Span::UntilDue, 300)],
            begin: 30,
            wake: 5_000,
            release: 5,
            dial: 5_000,
            arrive: 5_000,
            hear: 5_000,
            late: 100,
            mending: 300,
            faults: vec![
                (FaultClass::Cuts, 1),
                (FaultClass::Crashes, 10),
                (FaultClass::Reconfigurations, 10),
            ],
            ..StepWeights::default()
        };
    }

    fn alternate_lists(&mut self, lists: [&[NodeIndex]; 2]) {
        self.lists = (0..self.clients).map(|client| lists[client % 2].to_vec()).collect();
        self.most_faults = self.most_faults.max(3);
    }

    /// Whether a client does not list all nodes.
    pub(super) fn has_partial_lists(&self) -> bool {
        self.lists.iter().any(|list| list.len() < self.nodes)
    }

    /// The node at a place in the list of a client.
    pub(super) fn node_at(&self, client: usize, place: NodeIndex) -> NodeIndex {
        self.lists.get(client).map_or(place, |list| list[place])
    }

    /// The place of a node in the list of a client, by which the protocol knows it.
    pub(super) fn place_of(&self, client: usize, node: NodeIndex) -> Option<NodeIndex> {
        self.lists.get(client).map_or(Some(node), |list| list.iter().position(|listed| *listed == node))
    }

    /// The settings of an acquire call, with the list of this client.
    pub(super) fn config_of(&self, client: usize, wish: usize) -> Arc<LockConfig> {
        let config = &self.options[wish].config;
        let Some(list) = self.lists.get(client) else { return config.clone() };
        let nodes = list.iter().map(|node| format!("n{}", node + 1).into()).collect();
        Arc::new(LockConfig { nodes, quorum: Quorum::of(list.len()), ..(**config).clone() })
    }

    /// Adds fencing tokens. The wall clocks are correct, or wrong by less or by more than the nodes tolerate.
    fn draw_fences(&mut self, seed: u64) {
        const MINUTES: [u64; 6] = [5, 5, 5, 0, 4, 15];
        let mut chance = Seeded::new(seed ^ 0xfe4c_e000_0000_0000);
        let wall_clock = |chance: &mut Seeded| chance.one_of(&MINUTES) * 60_000_000 + chance.below(50_000);
        let wall_clocks = (0..self.clients).map(|_| wall_clock(&mut chance)).collect();
        // One node can have seen a larger token than the others, from a failed attempt.
        let high_water =
            |chance: &mut Seeded| chance.one_of(&[0, 0, 1]) * (1_300_000_000 + chance.below(1_000_000));
        let high_waters = (0..self.nodes).map(|_| high_water(&mut chance)).collect();
        self.sort = Sort::Fenced { wall_clocks, high_waters, remembers: chance.percent(50), is_new: false };
    }

    /// Draws a scope with a new namespace, and nodes that lose their data.
    pub fn drawn_with_new_namespace(seed: u64) -> Scope {
        let mut scope = Scope::drawn_with_fences(seed, &[]);
        scope.begin_new_namespace();
        scope
    }

    fn begin_new_namespace(&mut self) {
        if let Sort::Fenced { is_new, high_waters, .. } = &mut self.sort {
            (*is_new, *high_waters) = (true, Vec::new());
        }
        if self.after_data_loss == FencingAfterDataLoss::WaitForAnOperator {
            self.after_data_loss = FencingAfterDataLoss::WaitForAll;
        }
        self.keep_to_the_end();
        // With protection, a new namespace on real servers waits like one that was lost.
        (self.protection, self.connects_late, self.most_faults) = (RestartProtection::Off, true, 10);
        self.weather.faults = vec![(FaultClass::Flushes, 3), (FaultClass::Pauses, 2), (FaultClass::Cuts, 2)];
    }

    /// Draws a scope in which one node has a wrong fencing token.
    pub fn drawn_with_wrong_tokens(seed: u64) -> Scope {
        let mut scope = Scope::drawn_with_fences(seed, &[]);
        scope.corrupt_tokens();
        scope
    }

    /// Draws a scope in which the keys of fenced locks vanish early, so two clients may hold the lock.
    pub fn drawn_with_vanishing_keys(seed: u64) -> Scope {
        let causes = [FaultClass::Eviction, FaultClass::Deletions, FaultClass::Jumps];
        let mut scope = Scope::drawn_with_fences(seed, &[]);
        scope.weather.faults = vec![(causes[(seed % 3) as usize], 3)];
        scope.most_faults = 10;
        scope.forbids_two_holders = false;
        scope
    }

    pub(super) fn corrupt_tokens(&mut self) {
        self.most_faults = 1;
        self.weather.faults = vec![(FaultClass::WrongTokens, 20)];
    }

    /// The settings on which all clients must agree.
    pub(super) fn shared_config(&self, client: usize) -> SharedConfig {
        let config = self.config_of(client, 0);
        SharedConfig::of(&config.nodes, config.quorum, config.max_ttl)
    }

    /// Lets holders pass their leases on, to callers that want the first of the options. The second one keeps
    /// its drawn settings, which can forbid that.
    pub(super) fn pass_leases(&mut self) {
        let config = Arc::make_mut(&mut self.options[0].config);
        (config.renewal, config.hold_at_most, config.hold_at_least) =
            (Renewal::WhileHeld, Duration::MAX, Duration::ZERO);
        (self.weather.pass_lease, self.weather.alarm) = (self.weather.release * 10, 2);
    }

    /// Turns renewals off, and makes releases rare.
    pub(super) fn keep_to_the_end(&mut self) {
        for wish in &mut self.options {
            let config =
                LockConfig { renewal: Renewal::Never, hold_at_most: Duration::MAX, ..(*wish.config).clone() };
            wish.config = Arc::new(config);
        }
        (self.weather.release, self.weather.extend) = (1, 0);
    }

    /// Whether every answer arrives sooner or later, so that a client learns the result of each command.
    pub fn answers_come_back(&self) -> bool {
        let loses = |class: &FaultClass| {
            !matches!(class, FaultClass::Deletions | FaultClass::Pauses | FaultClass::Stalls)
        };
        self.weather.breaks == 0
            && !self.connects_late
            && !self.weather.faults.iter().any(|(class, _)| loses(class))
    }

    /// Whether no connection breaks, so that no release is ever pending.
    pub(super) fn nothing_breaks(&self) -> bool {
        self.most_breaks == 0 && self.most_faults == 0
    }

    /// Whether nodes always restart without their data.
    pub(super) fn restarts_are_empty(&self) -> bool {
        let remembers = |class: &FaultClass| {
            matches!(class, FaultClass::Crashes | FaultClass::Staleness | FaultClass::Failovers)
        };
        !self.weather.faults.iter().any(|(class, _)| remembers(class))
    }

    /// Whether clocks can jump. Then keys can stay for longer than any client waits.
    pub(super) fn is_beyond_repair(&self) -> bool {
        let sets_clocks = |class: &FaultClass| matches!(class, FaultClass::Jumps | FaultClass::Freezes);
        self.weather.faults.iter().any(|(class, _)| sets_clocks(class))
    }

    /// A client must get the lock within this time, whatever happened before. It covers the wait for a restarted node, the rest
    /// of a ttl, and some pauses between attempts.
    pub(super) fn patience(&self) -> Duration {
        let ttl = self.max_ttl();
        let longest = ttl.as_duration() + self.drift().allowance(ttl);
        longest * 3 + Duration::from_secs(5)
    }

    /// How long a key can stay after its release, because of `hold_at_least`. The clock of the node may be slow.
    pub(super) fn longest_linger(&self) -> Duration {
        let longest = self.options.iter().map(|wish| wish.config.hold_at_least).max().unwrap_or_default();
        if longest.is_zero() { longest } else { longest + longest / 20 + Duration::from_millis(20) }
    }

    /// The longest ttl of all claims.
    pub fn max_ttl(&self) -> Ttl {
        self.options[0].config.max_ttl
    }

    /// The ttl of an extension that a holder asks for. Every second extension asks for only half of the longest ttl, which must
    /// not shorten the lock.
    pub(super) fn extension(&self, number: u64) -> Ttl {
        let longest = self.max_ttl();
        if number.is_multiple_of(2) { longest } else { Ttl::from_millis(longest.as_millis() / 2) }
    }

    /// The allowance for clock drift.
    pub fn drift(&self) -> Drift {
        self.options[0].config.drift
    }

    pub(super) fn node_rate(&self, node: usize) -> i32 {
        self.rates.get(node).copied().unwrap_or(0)
    }

    pub(super) fn client_rate(&self, client: usize) -> i32 {
        self.rates.get(self.nodes + client).copied().unwrap_or(0)
    }

    /// The random part of a pause. It depends only on the client and the number of its attempt, so it stays the same when other
    /// steps are left out.
    pub(super) fn jitter(&self, client: usize, attempt: u32) -> u64 {
        match self.jitter {
            None => 0,
            Some(seed) => Seeded::new(seed ^ ((client as u64) << 32) ^ u64::from(attempt)).bits(),
        }
    }
}

/// A scope that is small enough for an exhaustive search. Each client has one claim. Time jumps from one event to the next. The
/// ttl is 2 s.
#[derive(Clone, Debug)]
pub struct Small {
    /// The number of clients.
    pub clients: usize,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of attempts per client.
    pub attempts: u32,
    /// Whether clients wait for the lock and are notified. Otherwise each one tries once, or until a split vote is resolved.
    pub waits: bool,
    /// Which waiters ask for reservations.
    pub queueing: Queueing,
    /// Whether all notifications are lost, so that waiters must poll.
    pub messages_are_lost: bool,
    /// When locks are renewed automatically.
    pub renewal: Renewal,
    /// After this time, no more time passes.
    pub length: Duration,
    /// How often a holder extends its lock itself.
    pub extensions: u64,
    /// Whether holders can be told at any time that their keys may have changed.
    pub alarms: bool,
    /// Whether a future can be dropped at any time before it completes.
    pub abandons: bool,
    /// Whether timers and callers can be late. Otherwise, a caller receives its lock at once, and a claim notices a timeout only
    /// when it receives another event.
    pub timers: bool,
    /// Whether clients receive the answers to releases.
    pub listens: bool,
    /// Whether answers arrive at once, so that only commands are ever in flight.
    pub answers_at_once: bool,
    /// The largest number of connections that break.
    pub breaks: u32,
    /// The fault groups, and the largest number of faults.
    pub faults: (Vec<FaultClass>, u32),
    /// The kind of lock that clients want.
    pub sort: Sort,
    /// Whether clients look at the witness.
    pub uses_witness: bool,
    /// Whether the lock is in another namespace than the clients.
    pub has_foreign_lock: bool,
    /// Whether only one of several equivalent worlds is searched. Not possible with two attempts, because the second one asks the
    /// nodes in order.
    pub folds: bool,
}

impl Default for Small {
    fn default() -> Self {
        Small {
            clients: 2,
            nodes: 1,
            attempts: 1,
            waits: false,
            queueing: Queueing::Off,
            messages_are_lost: false,
            renewal: Renewal::Never,
            length: TTL + TTL / 2,
            extensions: 0,
            alarms: false,
            abandons: false,
            timers: true,
            listens: false,
            answers_at_once: false,
            breaks: 0,
            faults: (Vec::new(), 0),
            sort: Sort::Plain,
            uses_witness: false,
            has_foreign_lock: false,
            folds: true,
        }
    }
}

impl Small {
    /// Returns the scope.
    pub fn scope(&self, mutant: Option<Mutant>) -> Scope {
        let names = (1..=self.nodes).map(|node| format!("n{node}").into()).collect();
        // As long as the ttl, so that a claim also receives answers that arrive after the end of its lock.
        let node_timeout = Some(TTL);
        let options = LockOptions {
            ttl: TTL,
            max_ttl: TTL,
            renewal: self.renewal,
            // A short margin lets a holder work longer, so it hides fewer mistakes.
            margin: (self.renewal == Renewal::Never).then_some(Duration::from_millis(5)),
            node_timeout,
            ..LockOptions::default()
        };
        let config = Arc::new(options.check(&names).expect("config that agree"));
        let (kinds, most_faults) = &self.faults;
        let is_a_restart = |kind: &FaultClass| matches!(kind, FaultClass::Crashes | FaultClass::Amnesia);
        let folds = self.folds && self.attempts == 1 && !self.waits && kinds.iter().all(is_a_restart);
        let folds = folds && self.renewal == Renewal::Never && !self.uses_witness;
        // If a node restarts, a client with fenced locks asks the other nodes. So the nodes are not interchangeable.
        let folds = match self.sort {
            Sort::Plain => folds,
            Sort::Once { .. } => false,
            Sort::Fenced { .. } => folds && *most_faults == 0,
        };
        Scope {
            nodes: self.nodes,
            clients: self.clients,
            readers: 0,
            queueing: self.queueing,
            options: vec![AcquireCall { config, wait: self.waits.then_some(TTL), without_restarts: false }],
            precision: Precision::Exact,
            protection: RestartProtection::Strict,
            sort: self.sort.clone(),
            after_data_loss: FencingAfterDataLoss::WaitForAnOperator,
            lists: Vec::new(),
            must_reach_all: false,
            mutant,
            forbids_two_holders: true,
            uses_witness: self.uses_witness,
            has_foreign_lock: self.has_foreign_lock,
            wakes_voters: false,
            is_first_use: false,
            splits_batches: !self.answers_at_once,
            connects_late: false,
            in_order: !folds,
            folds,
            rates: Vec::new(),
            skews: Vec::new(),
            jitter: None,
            most_claims: 1,
            most_attempts: self.attempts,
            forgets_releases: !self.listens,
            answers_at_once: self.answers_at_once,
            messages_are_lost: self.messages_are_lost,
            most_extensions: self.extensions,
            most_breaks: self.breaks,
            most_faults: *most_faults,
            ends_at: START + self.length,
            weather: StepWeights {
                spans: vec![(Span::UntilDue, 1)],
                begin: 1,
                wake: u32::from(self.timers),
                take: u32::from(self.timers),
                extend: 1,
                alarm: u32::from(self.alarms),
                release: 1,
                hand_off: 0,
                pass_lease: 0,
                abandon: u32::from(self.abandons),
                dial: 1,
                breaks: self.breaks.min(1),
                arrive: 1,
                hear: 1,
                late: 1,
                mending: 1,
                faults: kinds.iter().map(|kind| (*kind, 1)).collect(),
            },
        }
    }
}

/// The longest ttl.
const TTL: Duration = Duration::from_secs(2);

/// Short compared to the ttl, so that pauses do not make histories long.
const BACKOFF: Backoff = Backoff::exponential(Duration::from_millis(10), Duration::from_millis(500));

fn drawn_wishes(chance: &mut Seeded, nodes: usize) -> Vec<AcquireCall> {
    let names: Arc<[Arc<str>]> = (1..=nodes).map(|node| format!("n{node}").into()).collect();
    (0..2)
        .map(|_| {
            let options = LockOptions {
                ttl: chance.one_of(&[TTL, TTL, TTL / 2]),
                max_ttl: TTL,
                renewal: chance.one_of(&[Renewal::WhileHeld, Renewal::WhileHeld, Renewal::Never]),
                hold_at_most: chance.one_of(&[Duration::MAX, Duration::MAX, Duration::from_secs(5)]),
                hold_at_least: chance.one_of(&[Duration::ZERO, Duration::ZERO, Duration::from_millis(700)]),
                backoff: BACKOFF,
                ..LockOptions::default()
            };
            let config = Arc::new(options.check(&names).expect("config that agree"));
            let wait = chance.one_of(&[
                None,
                Some(Duration::from_secs(1)),
                Some(Duration::from_secs(10)),
                Some(Duration::MAX),
            ]);
            AcquireCall { config, wait, without_restarts: chance.percent(30) }
        })
        .collect()
}

impl StepWeights {
    /// Draws the probabilities. Some seeds have many faults or slow networks, others do not.
    fn drawn(chance: &mut Seeded, kinds: &[FaultClass]) -> StepWeights {
        // In some networks, nearly every command arrives at once. In others, many commands are in flight.
        let flow = chance.one_of(&[40, 200, 1_000]);
        let long = chance.one_of(&[0, 2, 10]);
        let faults = chance.one_of(&[1, 3, 10]);
        StepWeights {
            spans: vec![
                (Span::Micros(100), 20),
                (Span::Micros(1_000), 10),
                (Span::Micros(20_000), 5),
                (Span::Micros(250_000), long),
                (Span::UntilDue, 20),
                (Span::Ttl, long / 2),
            ],
            begin: 20,
            wake: chance.one_of(&[20, 200, 1_000]),
            take: chance.one_of(&[20, 1_000]),
            extend: chance.one_of(&[0, 3]),
            alarm: chance.one_of(&[0, 0, 2]),
            release: chance.one_of(&[1, 5, 20]),
            hand_off: chance.one_of(&[0, 0, 10]),
            pass_lease: 0,
            abandon: chance.one_of(&[0, 1, 5]),
            dial: 30,
            breaks: chance.one_of(&[0, 0, 1, 5]),
            arrive: flow,
            hear: flow,
            late: chance.one_of(&[3, 30]),
            mending: chance.one_of(&[5, 20]),
            faults: kinds.iter().map(|kind| (*kind, faults)).collect(),
        }
    }
}
