//! Runs a history: first the steps that a chooser picks, then a calm phase. In the calm phase all faults end, and every client
//! must get the lock. A history that fails is reduced to the steps that matter.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::check::{Checker, Violation};
use super::choose::{Chooser, Offer, Replay, Seeded};
use super::early_loss::KeyHistory;
use super::fault::{Fault, FaultClass};
use super::mutant::Mutant;
use super::scope::{Queueing, Scope};
use super::world::{ClientIndex, Note, Span, Step, World};
use crate::protocol::event::{Loss, Notice};
use crate::protocol::once::{JobEnd, JobState};
use crate::protocol::quorum::Quorum;
use crate::protocol::readers::{READERS, STAND_IN};
use crate::protocol::reservation::is_reservation;
use crate::protocol::settings::LockConfig;
use crate::protocol::voter::successor::LEFT_WITHIN;
use crate::protocol::wire::{Command, Intent, Value};

/// A history that was run.
#[derive(Clone, Debug)]
pub struct History {
    /// The clients, nodes and settings.
    pub scope: Arc<Scope>,
    /// The steps up to the violation, or up to the calm phase.
    pub steps: Vec<Step>,
    /// The steps of the calm phase.
    pub calm: Vec<Step>,
    /// The violation, if there was one.
    pub violation: Option<Violation>,
    /// How often each important event happened.
    pub reached: Reached,
}

/// Counts the events of one or more histories. Tests use it to check that each important event happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reached {
    /// Steps.
    pub steps: u64,
    /// Commands that claims sent.
    pub sent: u64,
    /// Those of them that were the attempt of a client in the queue.
    pub in_turn: u64,
    /// Commands that raised a fencing token.
    pub raised: u64,
    /// Commands that let a node vote for fenced locks.
    pub allowed_votes: u64,
    /// Commands that outvoted the settings of a node.
    pub outvoted: u64,
    /// Locks won.
    pub won: u64,
    /// Extensions that a holder asked for, and that were confirmed.
    pub extended: u64,
    /// Locks lost.
    pub lost: u64,
    /// Those of them that were accepted as an [early loss](super::early_loss).
    pub lost_early: u64,
    /// Claims that failed.
    pub failed: u64,
    /// Locks won by a client that had lost its previous lock.
    pub won_again: u64,
    /// Locks won right after another client had released, and had notified a waiter.
    pub handed_over: u64,
    /// Nodes that were asked to confirm a lease that was passed on.
    pub confirmations: u64,
    /// Locks won by a reader while another reader held the lock.
    pub shared: u64,
    /// Jobs that a client reported as done.
    pub done: u64,
    /// Jobs that a client skipped.
    pub skipped: u64,
}

impl Reached {
    /// Adds the counts of another history.
    pub fn add(&mut self, other: Reached) {
        self.steps += other.steps;
        self.sent += other.sent;
        self.in_turn += other.in_turn;
        self.raised += other.raised;
        self.allowed_votes += other.allowed_votes;
        self.outvoted += other.outvoted;
        self.won += other.won;
        self.extended += other.extended;
        self.lost += other.lost;
        self.lost_early += other.lost_early;
        self.failed += other.failed;
        self.won_again += other.won_again;
        self.handed_over += other.handed_over;
        self.confirmations += other.confirmations;
        self.shared += other.shared;
        self.done += other.done;
        self.skipped += other.skipped;
    }

    fn note(&mut self, note: &Note) {
        let notice = match note {
            Note::Sent { command, .. } => {
                self.sent += 1;
                self.in_turn += u64::from(command.key().is_in_turn());
                self.confirmations += u64::from(matches!(command, Command::Confirm { .. }));
                self.raised += u64::from(matches!(command, Command::Raise { .. }));
                self.allowed_votes += u64::from(matches!(command, Command::AllowVoting { .. }));
                self.outvoted +=
                    u64::from(matches!(command, Command::CheckMarker { intent: Intent::Outvote, .. }));
                return;
            }
            Note::Told { notice, .. } => notice,
            Note::Job { state, .. } => {
                self.done += u64::from(*state == JobState::Ended(JobEnd::Ran));
                self.skipped += u64::from(*state == JobState::Ended(JobEnd::Skipped));
                return;
            }
            Note::Fed { .. } | Note::Woken { .. } => return,
            Note::Granted { .. } | Note::Lacked { .. } | Note::Renewed { .. } => return,
        };
        match notice {
            Notice::Won => self.won += 1,
            Notice::Lost(_) => self.lost += 1,
            Notice::Failed(_) => self.failed += 1,
            Notice::Extended(_, Ok(())) => self.extended += 1,
            _ => {}
        }
    }
}

/// Runs the random history of a seed, with at most `most` steps before the calm phase.
pub fn random(seed: u64, kinds: &[FaultClass], mutant: Option<Mutant>, most: usize) -> History {
    let scope = Arc::new(Scope::drawn(seed, kinds, mutant));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history with fenced locks. Their waiters always queue. If they were only notified, they could notify each other
/// with their roll-backs for as long as too few nodes can vote, and without any delay, time would stand still.
pub fn random_with_fences(seed: u64, kinds: &[FaultClass], most: usize) -> History {
    let scope = Arc::new(Scope { queueing: Queueing::All, ..Scope::drawn_with_fences(seed, kinds) });
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history with fenced locks in a new namespace.
pub fn random_in_new_namespace(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_new_namespace(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which the clients of a fenced lock have two lists of nodes.
pub fn random_with_other_settings(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_other_settings(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which nodes are often flushed, evict keys, or restart empty.
pub fn random_with_lost_keys(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_lost_keys(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which holders pass their leases to other callers of their clients.
pub fn random_with_passes(seed: u64, most: usize) -> History {
    let mut scope = Scope::drawn(seed, FaultClass::for_plain_locks(seed), None);
    scope.pass_leases();
    live(&Arc::new(scope), &mut Seeded::new(seed), most)
}

/// Runs a random history in which a proxy hides restarts.
pub fn random_with_hidden_restarts(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_hidden_restarts(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which addresses move to promoted replicas.
pub fn random_with_moved_addresses(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_moved_addresses(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which clients run a job once.
pub fn random_with_jobs(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_jobs(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history with readers and writers.
pub fn random_with_readers(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_readers(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which Sentinels replace masters, and return to former ones.
pub fn random_with_failovers(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_failovers(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which most replies take longer than the node timeout.
pub fn random_with_slow_quorum(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_slow_quorum(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// The same with the node timeout as a hard limit.
pub fn random_with_hard_timeout(seed: u64, most: usize) -> History {
    let mut scope = Scope::drawn_with_slow_quorum(seed);
    for wish in &mut scope.options {
        let quorum_timeout = wish.config.node_timeout;
        wish.config = Arc::new(LockConfig { quorum_timeout, ..(*wish.config).clone() });
    }
    live(&Arc::new(scope), &mut Seeded::new(seed), most)
}

/// Runs a random history in which the clients are candidates of an election.
pub fn random_with_elections(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_elections(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which one node has a wrong fencing token.
pub fn random_with_wrong_tokens(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_wrong_tokens(seed));
    live(&scope, &mut Seeded::new(seed), most)
}

/// Runs a random history in which an operator deletes a lock with readers.
pub fn random_with_deleted_readers(seed: u64, most: usize) -> History {
    let mut scope = Scope::drawn(seed, Mutant::FormerReadersReturn.kinds(), None);
    scope.draw_readers(seed);
    scope.forbids_two_holders = false;
    live(&Arc::new(scope), &mut Seeded::new(seed), most)
}

/// Runs a random history in which the keys of fenced locks vanish early.
pub fn random_with_vanishing_keys(seed: u64, most: usize) -> History {
    let scope = Arc::new(Scope::drawn_with_vanishing_keys(seed));
    let mut history = live(&scope, &mut Seeded::new(seed), most);
    // These two rules assume that keys last as long as the protocol has asked for.
    history.violation.take_if(|violation| {
        matches!(violation, Violation::LostWithoutCause(_) | Violation::ExtendedOverAnother(_))
    });
    history
}

/// Runs a history with the steps that a chooser picks.
pub fn live(scope: &Arc<Scope>, chooser: &mut impl Chooser, most: usize) -> History {
    let mut life = Life::new(scope);
    let mut steps = Vec::new();
    let mut offers = Vec::new();
    let mut violation = None;
    while steps.len() < most && violation.is_none() {
        life.world.offers(&mut offers);
        let Some(place) = chooser.choose(&offers) else { break };
        let step = offers[place].step;
        steps.push(step);
        violation = life.step(step).err();
    }
    let violation = violation.or_else(|| life.calm().err());
    History { scope: scope.clone(), steps, calm: life.calm, violation, reached: life.reached }
}

impl History {
    /// Whether the history breaks the rule by which a mutant must be found.
    pub fn reveals(&self, mutant: Mutant) -> bool {
        self.violation.as_ref().is_some_and(|violation| mutant.is_revealed_by(violation))
    }

    /// Finds the same violation with fewer steps, by leaving steps out.
    ///
    /// # Panics
    ///
    /// If the history has no violation.
    pub fn shrunk(&self) -> History {
        let wanted = self.violation.as_ref().expect("a history that fails");
        let mut best = self.clone();
        let mut size = (best.steps.len() / 2).max(1);
        loop {
            let mut from = 0;
            let mut smaller = false;
            while from < best.steps.len() {
                let to = (from + size).min(best.steps.len());
                let rest = best.steps[..from].iter().chain(&best.steps[to..]).copied();
                let history = live(&self.scope, &mut Replay::new(rest), usize::MAX);
                if history.violation.as_ref().is_some_and(|found| found.is_like(wanted)) {
                    best = history;
                    smaller = true;
                } else {
                    from = to;
                }
            }
            if size == 1 && !smaller {
                return best;
            }
            size = (size / 2).max(1);
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.violation {
            Some(violation) => writeln!(f, "{violation}")?,
            None => writeln!(f, "all is well")?,
        }
        let scope = &self.scope;
        writeln!(f, "{} clients, {} nodes, ttl {:?}", scope.clients, scope.nodes, scope.max_ttl())?;
        let mut world = World::new(scope.clone());
        let start = world.now();
        let mut tell = |world: &mut World, step: Step| {
            world.perform(step);
            writeln!(f, "{:>12}  {step}", format!("{:.1?}", world.now().since(start)))?;
            let told =
                world.notes().iter().filter(|note| !matches!(note, Note::Fed { .. } | Note::Woken { .. }));
            let mut told = told;
            told.try_for_each(|note| writeln!(f, "{:>12}    -> {note}", ""))
        };
        self.steps.iter().try_for_each(|step| tell(&mut world, *step))?;
        // The calm phase is printed only if it contains the failure.
        if self.calm.is_empty() || self.violation.is_none() {
            return Ok(());
        }
        world.mend();
        self.calm.iter().try_for_each(|step| tell(&mut world, *step))
    }
}

/// With this many steps at one moment, the history is in an endless loop.
const MOST_AT_ONCE: u32 = 10_000;

/// Longer than the longest window of a reservation, also on a slow clock.
const MAX_RESERVATION: Duration = Duration::from_millis(2_100);

fn is_stand_in(value: &Value) -> bool {
    value.as_bytes() == STAND_IN
}

/// A world that is checked after every step.
struct Life {
    world: World,
    checker: Checker,
    reached: Reached,
    ends: Ends,
    /// For each client.
    keys: Vec<KeyHistory>,
    calm: Vec<Step>,
}

/// How the last locks of the clients ended.
#[derive(Default)]
struct Ends {
    lost: BTreeSet<ClientIndex>,
    /// The client that released last, if it notified another client.
    woke: Option<ClientIndex>,
}

impl Ends {
    fn note(&mut self, note: &Note, reached: &mut Reached) {
        let Note::Told { client, notice } = note else { return };
        match notice {
            Notice::Won => {
                reached.won_again += u64::from(self.lost.remove(client));
                reached.handed_over += u64::from(self.woke.take().is_some_and(|other| other != *client));
            }
            Notice::Lost(_) => _ = self.lost.insert(*client),
            Notice::Released { others_wait, .. } => self.woke = others_wait.then_some(*client),
            _ => {}
        }
    }
}

impl Life {
    fn new(scope: &Arc<Scope>) -> Self {
        Life {
            world: World::new(scope.clone()),
            checker: Checker::default(),
            reached: Reached::default(),
            ends: Ends::default(),
            keys: vec![KeyHistory::default(); scope.clients],
            calm: Vec::new(),
        }
    }

    fn step(&mut self, step: Step) -> Result<(), Violation> {
        self.world.perform(step);
        self.reached.steps += 1;
        let mut excused = None;
        for note in self.world.notes() {
            self.keys[note.client()].record(note);
            if let Note::Told { client, notice: Notice::Lost(Loss::KeysGone) } = *note
                && self.is_early_loss(client)
            {
                excused = Some(client);
                self.reached.lost_early += 1;
            }
            self.reached.note(note);
            self.ends.note(note, &mut self.reached);
            if let Note::Told { client, notice: Notice::Won } = note {
                let holds = |other: usize| other != *client && self.world.holds_until(other).is_some();
                self.reached.shared += u64::from((0..self.world.scope().readers).any(holds));
            }
        }
        self.checker.look_excusing(&self.world, excused)
    }

    fn is_early_loss(&self, client: ClientIndex) -> bool {
        let quorum = self.world.scope().config_of(client, 0).quorum;
        !self.world.memory_changed()
            && self.keys[client].excuses_loss(quorum, &self.world.nodes_with_key(client))
    }

    /// Ends all faults. Every holder must release, every waiter must get the lock, and no key may be left. Then each client must
    /// get the lock once more, alone. Finally, the first client must get it while a minority of the nodes is down.
    fn calm(&mut self) -> Result<(), Violation> {
        if self.world.scope().is_beyond_repair() {
            return Ok(());
        }
        self.world.mend();
        if !self.world.scope().lists.is_empty() {
            self.agree_on_settings()?;
        }
        let bound = self.world.scope().patience();
        self.settle(bound)?;
        if self.world.scope().moves_addresses() {
            self.pass(LEFT_WITHIN, Span::Ttl)?;
        }
        self.calm_step(Step::Look)?;
        self.settle(bound)?;
        self.nothing_is_left()?;
        self.pass(bound, Span::Ttl)?;
        self.begin_foreign_ledgers(bound)?;
        for client in 0..self.world.scope().clients {
            self.everything_works_for(client, bound)?;
        }
        let quorum = Quorum::of(self.world.scope().nodes);
        for node in 0..quorum.tolerated_failures() {
            self.calm_step(Step::Fault(Fault::Crash(node)))?;
        }
        self.everything_works_for(0, bound)
    }

    /// No look begins the ledger of a foreign lock. Only a vote does, so the first attempt after an eviction may fail.
    fn begin_foreign_ledgers(&mut self, bound: Duration) -> Result<(), Violation> {
        let scope = self.world.scope();
        let first = (0..scope.clients).find(|client| self.world.is_alive(*client));
        let Some(client) = first.filter(|_| scope.has_foreign_lock && self.world.memory_changed()) else {
            return Ok(());
        };
        self.settle(bound)?;
        self.calm_step(Step::Begin { client, wish: 0 })?;
        self.settle(bound)?;
        self.pass(bound, Span::Ttl)
    }

    /// An operator stops the clients with other settings than the first live one, and calls `reconfigure`.
    fn agree_on_settings(&mut self) -> Result<(), Violation> {
        let scope = self.world.scope().clone();
        let Some(first) = (0..scope.clients).find(|client| self.world.is_alive(*client)) else {
            return Ok(());
        };
        for other in (0..scope.clients).filter(|other| scope.lists[*other] != scope.lists[first]) {
            self.calm_step(Step::Fault(Fault::Die(other)))?;
        }
        let mut offers = Vec::new();
        for _ in 0..MOST_AT_ONCE {
            let Some(step) = self.most_urgent(&mut offers) else { break };
            self.calm_step(step)?;
        }
        self.calm_step(Step::Fault(Fault::Reconfigure(first)))
    }

    fn most_urgent(&self, offers: &mut Vec<Offer>) -> Option<Step> {
        self.world.offers(offers);
        let steps = offers.iter().filter_map(|offer| Some((self.urgency(offer)?, offer.step)));
        steps.min().map(|(_, step)| step)
    }

    /// Checks that a client gets the lock if no other client wants it.
    fn everything_works_for(&mut self, client: ClientIndex, bound: Duration) -> Result<(), Violation> {
        if !self.world.is_alive(client) {
            return Ok(());
        }
        self.settle(bound)?;
        let before = self.reached.won;
        self.calm_step(Step::Begin { client, wish: 0 })?;
        self.settle(bound)?;
        if self.reached.won == before {
            return Err(Violation::NoProgress(client));
        }
        self.nothing_is_left()
    }

    /// Takes every possible step at once. Time passes only when no step is left.
    fn settle(&mut self, bound: Duration) -> Result<(), Violation> {
        let until = self.world.now() + bound * 2 * u32::try_from(self.world.scope().clients).unwrap_or(1);
        let mut offers = Vec::new();
        let mut at_once = 0;
        while !(self.world.is_quiet() && self.world.is_connected()) {
            let next = self.most_urgent(&mut offers).unwrap_or(Step::Pass(Span::UntilDue));
            let before = self.world.now();
            self.calm_step(next)?;
            let stands_still = self.world.now() == before;
            at_once = if stands_still { at_once + 1 } else { 0 };
            let stuck = stands_still && (next == Step::Pass(Span::UntilDue) || at_once == MOST_AT_ONCE);
            if stuck || self.world.now() > until {
                return Err(Violation::NoProgress(self.waiting().unwrap_or(0)));
            }
        }
        Ok(())
    }

    /// The order of steps in a world without faults. Steps without an urgency are not taken.
    fn urgency(&self, offer: &Offer) -> Option<u32> {
        match offer.step {
            Step::Arrive(_) => Some(0),
            Step::Hear(_) | Step::EndProbe { .. } => Some(1),
            Step::Break { client, node } if self.world.is_stranded(client, node) => Some(2),
            Step::Connect { .. } => Some(3),
            Step::Take { .. } => Some(4),
            Step::Tick { .. } | Step::WakeVoter { .. } => Some(5),
            Step::EndJob { .. } => Some(6),
            Step::Release { .. } => Some(7),
            _ => None,
        }
    }

    fn waiting(&self) -> Option<usize> {
        (0..self.world.scope().clients).find(|client| self.world.claim(*client).is_some())
    }

    fn pass(&mut self, span: Duration, by: Span) -> Result<(), Violation> {
        let until = self.world.now() + span;
        while self.world.now() < until {
            self.calm_step(Step::Pass(by))?;
        }
        Ok(())
    }

    /// Waits until `hold_at_least` is over, and then checks that no key is left. Keys that arrived too late to be released are
    /// allowed. A reservation may stay until its window ends, because its waiter can be gone. The stand-in of evicted readers
    /// may stay for a ttl.
    fn nothing_is_left(&mut self) -> Result<(), Violation> {
        self.pass(self.world.scope().longest_linger(), Span::Micros(100_000))?;
        self.none_is_left(|value| !is_reservation(value) && !is_stand_in(value))?;
        if self.world.standing().iter().any(|(_, value, _)| is_stand_in(value)) {
            let ttl = self.world.scope().max_ttl();
            self.pass(ttl.as_duration() + self.world.scope().drift().allowance(ttl), Span::Micros(100_000))?;
        }
        if self.world.standing().iter().any(|(_, value, _)| is_reservation(value)) {
            self.pass(MAX_RESERVATION, Span::Micros(100_000))?;
        }
        self.none_is_left(|value| is_reservation(value) || is_stand_in(value))
    }

    fn none_is_left(&self, is_checked: fn(&Value) -> bool) -> Result<(), Violation> {
        let left = self.world.standing().into_iter().find(|(_, value, excused)| {
            let dead = (0..self.world.scope().clients).any(|client| {
                // If their set was evicted, the key of readers names none of them.
                let may_be_its_key = value.holder() == Some(&format!("c{}", client + 1))
                    || value.as_bytes() == READERS && self.world.scope().is_reader(client);
                !self.world.is_alive(client) && may_be_its_key
            });
            is_checked(value) && !excused && !dead
        });
        left.map_or(Ok(()), |(node, value, _)| Err(Violation::LeftBehind(node, value)))
    }

    fn calm_step(&mut self, step: Step) -> Result<(), Violation> {
        self.calm.push(step);
        self.step(step)
    }
}
