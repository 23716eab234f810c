//! Searches every history of a small scope. Each possible step is taken in turn, and a world that was reached before is skipped.
//!
//! If the scope allows it, only one of several equivalent worlds is searched. `world/fold.rs` explains which worlds are
//! equivalent, and [`verify`] checks it. The search goes depth first over clones of the world, and stores only a 64-bit
//! fingerprint of each world. With ten million worlds, the chance that two of them share a fingerprint is below one in a hundred
//! thousand.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::fast::FixedState;

use super::check::{Checker, Violation};
use super::choose::Offer;
use super::part::fingerprint;
use super::scope::Scope;
use super::world::{Note, Step, World, WorldHasher};

/// When a search stops before it is complete.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The largest number of worlds.
    pub worlds: u64,
    /// The longest duration.
    pub time: Duration,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Found {
    /// The number of different worlds.
    pub worlds: u64,
    /// The number of steps.
    pub steps: u64,
    /// The length of the longest history.
    pub depth: usize,
    /// Whether every world was searched.
    pub complete: bool,
    /// How often a claim received each event in each of its states.
    pub pairs: BTreeMap<(&'static str, &'static str), u64>,
    /// The violation, and the steps that lead to it.
    pub violation: Option<(Violation, Vec<Step>)>,
    /// The duration of the search.
    pub took: Duration,
}

/// Searches every world that can be reached in a scope.
pub fn exhaust(scope: &Arc<Scope>, limits: Limits) -> Found {
    explore(scope, limits, |_| true).found
}

/// The same, but a history with another violation than the wanted one only ends, and the search continues.
pub fn find(scope: &Arc<Scope>, limits: Limits, is_wanted: impl Fn(&Violation) -> bool) -> Found {
    explore(scope, limits, is_wanted).found
}

fn explore(scope: &Arc<Scope>, limits: Limits, is_wanted: impl Fn(&Violation) -> bool) -> Search {
    let begin = Instant::now();
    let mut search = Search {
        reached: HashSet::default(),
        folder: WorldHasher::new(scope),
        found: Found {
            worlds: 0,
            steps: 0,
            depth: 0,
            complete: false,
            pairs: BTreeMap::new(),
            violation: None,
            took: Duration::ZERO,
        },
    };
    let mut path = vec![search.open(World::new(scope.clone()), Checker::default(), None)];
    while let Some(node) = path.last_mut() {
        let Some(Offer { step, .. }) = node.offers.pop() else {
            path.pop();
            continue;
        };
        let (mut world, mut checker) = (node.world.clone(), node.checker.clone());
        world.perform(step);
        search.note(&world);
        if let Err(violation) = checker.look(&world) {
            if !is_wanted(&violation) {
                continue;
            }
            let steps = path.iter().filter_map(|node| node.step).chain([step]).collect();
            search.found.violation = Some((violation, steps));
            break;
        }
        if !search.reached.insert(search.folder.fingerprint(&world, &checker)) {
            continue;
        }
        search.found.worlds += 1;
        if search.found.worlds >= limits.worlds
            || (search.found.worlds.is_multiple_of(1024) && begin.elapsed() >= limits.time)
        {
            break;
        }
        let next = search.open(world, checker, Some(step));
        path.push(next);
        search.found.depth = search.found.depth.max(path.len());
    }
    search.found.complete = path.is_empty();
    search.found.took = begin.elapsed();
    search
}

/// The result of [`verify`].
#[derive(Clone, Debug)]
pub struct Verified {
    /// The number of different worlds.
    pub worlds: u64,
    /// The number of worlds if equivalent worlds count as one.
    pub folded: u64,
    /// The number of steps that lead to a violation.
    pub violations: u64,
}

/// Checks that equivalent worlds really continue in the same way. It searches every world of a scope separately. If two worlds
/// count as equivalent, their next steps must lead to equivalent worlds and to the same kinds of violations. [`exhaust`] must
/// also reach the same worlds.
///
/// # Errors
///
/// A description of the difference.
pub fn verify(scope: &Arc<Scope>) -> Result<Verified, String> {
    let plain = Arc::new(Scope { folds: false, ..(**scope).clone() });
    let (one_by_one, folder) = (WorldHasher::new(&plain), WorldHasher::new(scope));
    let mut found = Verified { worlds: 0, folded: 0, violations: 0 };
    // For each world, the fingerprint that all equivalent worlds share.
    let mut reached: HashMap<u64, u64, FixedState> = HashMap::default();
    let mut leads_to: HashMap<u64, Vec<u64>, FixedState> = HashMap::default();
    let mut open = vec![(World::new(plain), Checker::default())];
    let mut offers = Vec::new();
    while let Some((world, checker)) = open.pop() {
        found.worlds += 1;
        let here = folder.fingerprint(&world.folded(scope), &checker);
        let mut next = Vec::new();
        world.offers(&mut offers);
        for Offer { step, .. } in &offers {
            let (mut world, mut checker) = (world.clone(), checker.clone());
            world.perform(*step);
            if let Err(violation) = checker.look(&world) {
                found.violations += 1;
                next.push(fingerprint(&std::mem::discriminant(&violation)));
                continue;
            }
            match reached.entry(one_by_one.fingerprint(&world, &checker)) {
                Entry::Occupied(entry) => next.push(*entry.get()),
                Entry::Vacant(entry) => {
                    next.push(*entry.insert(folder.fingerprint(&world.folded(scope), &checker)));
                    open.push((world, checker));
                }
            }
        }
        // Some steps change only details that do not matter.
        next.retain(|there| *there != here);
        next.sort_unstable();
        next.dedup();
        match leads_to.entry(here) {
            Entry::Vacant(entry) => _ = entry.insert(next),
            Entry::Occupied(entry) if *entry.get() == next => {}
            Entry::Occupied(_) => {
                let steps: Vec<Step> = offers.iter().map(|offer| offer.step).collect();
                return Err(format!(
                    "worlds that count as equivalent have different next worlds. Possible steps: {steps:?}"
                ));
            }
        }
    }
    found.folded = leads_to.len() as u64;
    let search = explore(scope, Limits { worlds: u64::MAX, time: Duration::MAX }, |_| true);
    let is_first = |there: &u64| {
        *there == folder.fingerprint(&World::new(scope.clone()).folded(scope), &Checker::default())
    };
    if search.found.violation.is_some() != (found.violations > 0) {
        return Err("only one of the two searches finds a violation".to_owned());
    }
    let missed = leads_to.keys().filter(|there| !search.reached.contains(there) && !is_first(there)).count();
    if search.found.complete
        && (missed > 0 || search.reached.iter().any(|there| !leads_to.contains_key(there)))
    {
        return Err(format!("the two searches reach different worlds, and {missed} are missing"));
    }
    Ok(found)
}

struct Search {
    reached: HashSet<u64, FixedState>,
    folder: WorldHasher,
    found: Found,
}

/// A world on the current path, and the steps that were not tried yet.
struct Node {
    world: World,
    checker: Checker,
    step: Option<Step>,
    offers: Vec<Offer>,
}

impl Search {
    fn open(&mut self, world: World, checker: Checker, step: Option<Step>) -> Node {
        let mut offers = Vec::new();
        world.offers(&mut offers);
        Node { world, checker, step, offers }
    }

    fn note(&mut self, world: &World) {
        self.found.steps += 1;
        for note in world.notes() {
            if let Note::Fed { state, event, .. } = note {
                *self.found.pairs.entry((state, event)).or_default() += 1;
            }
        }
    }
}
