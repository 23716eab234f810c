//! Searches every history of small scopes. `tests/run --all exhaustive` also searches the larger ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use harness::size::sized;
use simulator::fault::FaultClass;
use simulator::history::live;
use simulator::mutant::Mutant;
use simulator::protocol::settings::Renewal;
use simulator::scope::{Queueing, Small, Sort};
use simulator::search::{Found, Limits, Verified, exhaust, find, verify};

/// A scope, and the number of different worlds in it. If a search finds fewer, it misses something.
struct Case {
    name: &'static str,
    worlds: u64,
    small: Small,
}

fn case(name: &'static str, worlds: u64, small: Small) -> Case {
    Case { name, worlds, small }
}

fn a_restart() -> (Vec<FaultClass>, u32) {
    (vec![FaultClass::Amnesia], 1)
}

#[rustfmt::skip]
fn cases() -> Vec<Case> {
    let small = Small::default;
    vec![
        case("1 client, 1 node: two extensions or alarms, dropped futures, a broken connection", 43_850,
            Small { clients: 1, extensions: 2, alarms: true, abandons: true, listens: true, breaks: 1, ..small() }),
        case("2 clients, 1 node: two attempts, dropped futures", 569_208,
            Small { attempts: 2, abandons: true, listens: true, ..small() }),
        case("2 clients, 1 node: an extension or an alarm", 776_303,
            Small { extensions: 1, alarms: true, listens: true, ..small() }),
        case("2 clients, 1 node: two attempts, and who waits is woken, or dropped", 145_061,
            Small { attempts: 2, waits: true, abandons: true, ..small() }),
        case("2 clients, 1 node: dropped futures, a broken connection", 24_042,
            Small { abandons: true, breaks: 1, ..small() }),
        case("2 clients, 1 node that restarts empty", 79_960,
            Small { faults: a_restart(), ..small() }),
        case("2 clients, 2 nodes", 13_168,
            Small { nodes: 2, ..small() }),
        case("2 clients, 2 nodes: two attempts, no timers", 409_515,
            Small { nodes: 2, attempts: 2, timers: false, ..small() }),
        case("2 clients, 2 nodes: an extension, no timers", 8_198,
            Small { nodes: 2, extensions: 1, timers: false, ..small() }),
    ]
}

/// With three nodes, so that a majority is less than all nodes.
#[rustfmt::skip]
fn majorities() -> Vec<Case> {
    let three = || Small { nodes: 3, timers: false, ..Small::default() };
    vec![
        case("2 clients, 3 nodes, no timers", 11_452, three()),
        case("2 clients, 3 nodes of which one restarts empty, no timers, answers at once", 193_815,
            Small { faults: a_restart(), answers_at_once: true, ..three() }),
        case("3 clients, 3 nodes, no timers, answers at once", 51_883,
            Small { clients: 3, answers_at_once: true, ..three() }),
    ]
}

/// With fenced locks. These cases take ten seconds together. In some cases, the clocks of the clients differ, or one node has
/// seen a larger token than the others.
#[rustfmt::skip]
fn fences() -> Vec<Case> {
    let three = || Small { nodes: 3, timers: false, answers_at_once: true, sort: fenced(&[0, 0, 0], &[]), ..Small::default() };
    vec![
        case("2 clients, 1 node: fences, dropped futures", 5_748,
            Small { abandons: true, sort: fenced(&[0, 1], &[]), ..Small::default() }),
        case("2 clients, 3 nodes: fences, no timers", 30_308, Small { answers_at_once: false, ..three() }),
        case("2 clients, 3 nodes: fences, a node ahead, no timers, answers at once", 35_551,
            Small { sort: fenced(&[0, 1], &[0, 300_000_000, 0]), ..three() }),
        case("3 clients, 3 nodes: fences, no timers, answers at once", 532_730, Small { clients: 3, ..three() }),
    ]
}

fn losing(class: FaultClass) -> Small {
    Small { uses_witness: true, faults: (vec![class], 1), timers: false, ..Small::default() }
}

fn flushed() -> Small {
    Small { answers_at_once: true, ..losing(FaultClass::Flushes) }
}

/// Two evictions, so that a node can lose both a key and the ledger with its shadow.
fn evicting() -> Small {
    Small { faults: (vec![FaultClass::Eviction], 2), answers_at_once: true, ..losing(FaultClass::Eviction) }
}

fn evicting_a_foreign_lock() -> Small {
    Small { has_foreign_lock: true, ..evicting() }
}

/// The attempts of a waiter meet reservations, shadows and a new ledger.
fn evicting_in_the_queue() -> Small {
    Small { waits: true, attempts: 3, queueing: Queueing::All, length: Duration::ZERO, ..evicting() }
}

/// Timers let the callers take their locks, and so begin their jobs.
fn evicting_a_record() -> Small {
    Small {
        sort: Sort::Once { is_recorded_first: false },
        timers: true,
        length: Duration::ZERO,
        ..evicting()
    }
}

/// With a witness.
#[rustfmt::skip]
fn losses() -> Vec<Case> {
    vec![
        case("2 clients, 1 node that is flushed, no timers", 1_022_235, losing(FaultClass::Flushes)),
        case("2 clients, 1 node that is flushed, no timers, answers at once", 1_235, flushed()),
        case("2 clients, 1 node that evicts, no timers", 927_078, losing(FaultClass::Eviction)),
        case("2 clients, 1 node that evicts twice, no timers, answers at once", 4_625, evicting()),
        case("2 clients, 1 node that evicts twice: a foreign lock, no timers, answers at once", 8_044, evicting_a_foreign_lock()),
        case("2 clients, 1 node that evicts twice: fences, no timers, answers at once", 21_583,
            Small { sort: fenced(&[0, 1], &[]), ..evicting() }),
        case("2 clients, 1 node that evicts twice: a job, no time, answers at once", 3_062, evicting_a_record()),
        case("2 clients, 1 node that evicts twice: a waiter in the queue, no time, answers at once", 2_697, evicting_in_the_queue()),
        case("3 clients, 1 node that evicts: two waiters in the queue, no time, answers at once", 16_987,
            Small { clients: 3, faults: (vec![FaultClass::Eviction], 1), ..evicting_in_the_queue() }),
    ]
}

fn renewing() -> Small {
    Small { renewal: Renewal::WhileHeld, ..Small::default() }
}

/// With automatic renewal, and no extension by the holder.
#[rustfmt::skip]
fn renewals() -> Vec<Case> {
    let at_once = || Small { answers_at_once: true, ..renewing() };
    vec![
        case("1 client, 1 node: renewals, a broken connection", 221_412,
            Small { clients: 1, breaks: 1, ..renewing() }),
        case("2 clients, 1 node: renewals", 1_479_673,
            renewing()),
        case("2 clients, 1 node: renewals, answers at once, for one ttl", 33_764,
            Small { length: Duration::from_secs(2), ..at_once() }),
        case("1 client, 3 nodes: renewals, answers at once, for one ttl", 295_325,
            Small { clients: 1, nodes: 3, length: Duration::from_secs(2), ..at_once() }),
        case("1 client, 1 node that restarts empty: renewals", 107_496,
            Small { clients: 1, faults: a_restart(), ..renewing() }),
    ]
}

/// With waiters. Each poll counts as an attempt.
#[rustfmt::skip]
fn waiters() -> Vec<Case> {
    let waiting = || Small { waits: true, attempts: 2, answers_at_once: true, ..Small::default() };
    let no_time = || Small { timers: false, length: Duration::ZERO, ..waiting() };
    vec![
        case("2 clients, 1 node: four attempts of a waiter", 67_281,
            Small { attempts: 4, ..waiting() }),
        case("2 clients, 1 node: four attempts, lost notifications", 41_129,
            Small { attempts: 4, messages_are_lost: true, ..waiting() }),
        case("2 clients, 1 node: a waiter behind renewals, for half a ttl", 16_013,
            Small { attempts: 3, renewal: Renewal::WhileHeld, length: Duration::from_secs(1), ..waiting() }),
        case("3 clients, 1 node: two waiters, dropped futures, no time", 5_388,
            Small { clients: 3, attempts: 3, abandons: true, ..no_time() }),
        case("2 clients, 3 nodes: a waiter, no time", 266_049,
            Small { nodes: 3, ..no_time() }),
        case("2 clients, 1 node: four attempts in the queue", 154_451,
            Small { attempts: 4, queueing: Queueing::All, ..waiting() }),
        case("3 clients, 1 node: two waiters in the queue, dropped futures, no time", 9_560,
            Small { clients: 3, attempts: 3, abandons: true, queueing: Queueing::All, ..no_time() }),
    ]
}

fn fenced(wall_clocks: &[u64], high_waters: &[u64]) -> Sort {
    let (wall_clocks, high_waters) = (wall_clocks.to_vec(), high_waters.to_vec());
    Sort::Fenced { wall_clocks, high_waters, remembers: false, is_new: false }
}

fn look(case: &Case, limits: Limits) -> Found {
    let scope = Arc::new(case.small.scope(None));
    let found = exhaust(&scope, limits);
    println!(
        "{}: {} worlds by {} steps, {} deep, {} in {:.1?}",
        case.name,
        found.worlds,
        found.steps,
        found.depth,
        if found.complete { "all" } else { "NOT ALL" },
        found.took
    );
    if let Some((violation, steps)) = &found.violation {
        let mut replay = simulator::choose::Replay::new(steps.iter().copied());
        panic!("{}: {violation}\n{}", case.name, live(&scope, &mut replay, steps.len()));
    }
    found
}

/// Guarantee: One holder
#[test]
fn heavy_small_scopes_never_break_a_guarantee() {
    let mut met = BTreeSet::new();
    for case in cases() {
        met.extend(look_at_all(&case).pairs.into_keys());
    }
    // Some states need three nodes and a split vote. That scope is too large for a complete search, so only a part of it is
    // searched.
    let split = case(
        "a part of 2 clients, 3 nodes: two attempts",
        0,
        Small { nodes: 3, attempts: 2, ..Small::default() },
    );
    met.extend(look(&split, Limits { worlds: sized(100_000, 300_000), ..PATIENT }).pairs.into_keys());
    let missing: Vec<_> = every_pair().filter(|pair| !met.contains(pair)).collect();
    assert!(missing.is_empty(), "these states and events never met: {missing:?}");
}

/// Guarantee: Increasing tokens
#[test]
fn heavy_fenced_scopes_never_break_a_guarantee() {
    let met: BTreeSet<_> = fences().iter().flat_map(|case| look_at_all(case).pairs.into_keys()).collect();
    for event in ["Tick", "Answer", "Abandon"] {
        assert!(met.contains(&("Raising", event)), "the event {event} never happened in the state Raising");
    }
}

/// Guarantee: One holder
#[test]
fn heavy_majority_scopes_never_break_a_guarantee() {
    majorities().iter().for_each(|case| _ = look_at_all(case));
}

/// Guarantee: Restart protection
#[test]
fn scopes_with_lost_keys_never_break_a_guarantee() {
    losses().iter().for_each(|case| _ = look_at_all(case));
}

/// Guarantee: Automatic renewal
#[test]
fn renewing_scopes_never_break_a_guarantee() {
    for case in renewals() {
        let met = look_at_all(&case).pairs;
        assert!(met.contains_key(&("WaitingExtension", "Answer")), "{}: no renewal", case.name);
    }
}

/// Guarantee: One holder
#[test]
fn waiting_scopes_never_break_a_guarantee() {
    let met: BTreeSet<_> = waiters().iter().flat_map(|case| look_at_all(case).pairs.into_keys()).collect();
    for state in ["Pausing", "Waiting", "Attempting", "Attempting in order", "Inspecting"] {
        assert!(met.contains(&(state, "Notified")), "no notification arrived in the state {state}");
    }
}

const PATIENT: Limits = Limits { worlds: 200_000_000, time: Duration::from_secs(7_200) };

/// Searches the whole scope. Quick tests search only a part of a large scope.
fn look_at_all(case: &Case) -> Found {
    let most = sized(60_000, u64::MAX);
    if case.worlds > most {
        return look(case, Limits { worlds: most, ..PATIENT });
    }
    let found = look(case, PATIENT);
    assert!(found.complete, "{}: the search is incomplete", case.name);
    assert!(found.worlds >= case.worlds, "{}: only {} worlds", case.name, found.worlds);
    found
}

/// Every state of a claim, with every event that the claim can receive in this state.
fn every_pair() -> impl Iterator<Item = (&'static str, &'static str)> {
    // Before the caller receives the lock, the claim can only be dropped. After that, it can only be extended and released.
    const CLAIMING: &[&str] = &["Tick", "Answer", "Abandon"];
    const HOLDING: &[&str] = &["Tick", "Answer", "Extend", "KeyChanged", "Release"];
    [
        ("Pausing", &["Tick", "Answer", "Abandon"][..]),
        ("Waiting", &["Tick", "Notified", "Abandon"]),
        ("Attempting", CLAIMING),
        ("Attempting in order", CLAIMING),
        ("Inspecting", CLAIMING),
        ("Held", &["Tick", "Answer", "Extend", "KeyChanged", "Release", "Abandon"]),
        ("WaitingExtension", HOLDING),
        ("Lost", &["Tick", "Answer", "Release", "Abandon"]),
        ("Lost, released", &["Tick", "Answer", "Release", "Abandon"]),
        ("Releasing", &["Tick", "Answer"]),
        ("Ended", &["Answer"]),
    ]
    .into_iter()
    .flat_map(|(state, events)| events.iter().map(move |event| (state, *event)))
}

#[test]
fn heavy_search_finds_planted_mistakes() {
    let three = || Small { nodes: 3, timers: false, ..Small::default() };
    let restart = || Small { faults: a_restart(), answers_at_once: true, ..three() };
    let fences = || Small { answers_at_once: true, sort: fenced(&[0, 0], &[]), ..three() };
    let a_node_ahead = || Small { sort: fenced(&[0, 1], &[0, 300_000_000, 0]), ..fences() };
    let quick = [
        (Mutant::SetWithoutNx, Small::default()),
        (Mutant::DriftIgnored, Small::default()),
        (Mutant::TooLateUnnoticed, Small::default()),
        (Mutant::HealAfterTheEnd, Small { clients: 1, ..Small::default() }),
        (Mutant::ExtensionShortens, Small { extensions: 1, ..Small::default() }),
        (Mutant::RestartedNodeVotes, Small { faults: a_restart(), ..Small::default() }),
        (Mutant::WaitingNodeCounts, Small { faults: a_restart(), ..Small::default() }),
        (Mutant::NoLookBehindVote, flushed()),
        (Mutant::LookBeforeVote, flushed()),
        (Mutant::ShadowIsIgnored, evicting()),
        (Mutant::ConfirmationTakesAnyKey, Small { clients: 3, ..evicting_in_the_queue() }),
        (Mutant::YoungLedgerVotes, evicting_a_foreign_lock()),
        (Mutant::VerdictBeforeAnswer, evicting_a_foreign_lock()),
        (Mutant::EvictedRecordIsMissing, evicting_a_record()),
        (Mutant::YoungWitnessVotes, flushed()),
        (Mutant::HalfIsAMajority, Small { nodes: 2, ..Small::default() }),
        (Mutant::LateExtensionCounts, Small { clients: 1, ..renewing() }),
        (Mutant::SilenceIsANo, Small { clients: 1, breaks: 1, ..renewing() }),
        (Mutant::ReleaseOnFailedExtension, Small { clients: 1, breaks: 1, ..renewing() }),
        // The same mistakes with a majority of three nodes.
        (Mutant::SetWithoutNx, three()),
        (Mutant::SetWithoutNx, Small { clients: 3, ..three() }),
        (Mutant::TooLateUnnoticed, three()),
        (Mutant::HealAfterTheEnd, three()),
        (Mutant::ExtensionAfterTheRelease, three()),
        (Mutant::MaximumOfCounters, a_node_ahead()),
        (Mutant::VotedCountsAsAccepted, fences()),
    ];
    // These searches take a minute.
    let slow = [
        (Mutant::ReleaseWithoutComparison, Small { clients: 3, ..three() }),
        (Mutant::RestartedNodeVotes, restart()),
        (Mutant::WaitingNodeCounts, restart()),
    ];
    for (mutant, small) in quick.into_iter().chain(slow.into_iter().take(sized(0, 3))) {
        let scope = Arc::new(small.scope(Some(mutant)));
        let limits = Limits { worlds: 10_000_000, ..PATIENT };
        let found = find(&scope, limits, |violation| mutant.is_revealed_by(violation));
        let (violation, steps) = found.violation.unwrap_or_else(|| panic!("{mutant:?} is not found"));
        println!("{mutant:?}: {violation}, after {} worlds, in {} steps", found.worlds, steps.len());
    }
}

/// Visits all worlds of a scope separately, with and without planted mistakes.
#[test]
fn heavy_folded_worlds_continue_alike() {
    let (one, two) = (Small::default, || Small { nodes: 2, timers: false, ..Small::default() });
    let (at_once, restart) = (
        || Small { answers_at_once: true, ..two() },
        || Small { faults: a_restart(), timers: false, ..one() },
    );
    for (mutant, small) in [
        (None, one()),
        (None, two()),
        (None, Small { clients: 3, timers: false, ..one() }),
        (None, Small { clients: 1, nodes: 3, extensions: 1, ..at_once() }),
        (None, Small { breaks: 1, timers: false, ..one() }),
        (None, restart()),
        (None, Small { faults: (vec![FaultClass::Crashes], 1), ..restart() }),
        (None, Small { sort: fenced(&[0, 0], &[]), ..at_once() }),
        (None, Small { sort: fenced(&[0, 1], &[]), ..one() }),
        (Some(Mutant::VotedCountsAsAccepted), Small { sort: fenced(&[0, 0], &[]), ..at_once() }),
        (Some(Mutant::SetWithoutNx), two()),
        (Some(Mutant::DriftIgnored), one()),
        (Some(Mutant::TooLateUnnoticed), one()),
        (Some(Mutant::HealAfterTheEnd), one()),
        // These violations depend on facts that only the checker remembers.
        (Some(Mutant::AllMustAnswer), one()),
        (Some(Mutant::RestartedNodeVotes), restart()),
    ] {
        look_one_by_one(mutant, &small);
    }
}

fn look_one_by_one(mutant: Option<Mutant>, small: &Small) {
    match verify(&Arc::new(small.scope(mutant))) {
        Err(difference) => panic!("{mutant:?}, {small:?}: {difference}"),
        Ok(Verified { worlds, folded, violations }) => {
            println!(
                "{mutant:?}: {worlds} worlds, of which {folded} must be looked at; {violations} violations"
            );
        }
    }
}

#[test]
#[ignore = "takes minutes: tests/run --all"]
fn extra_heavy_more_folded_worlds_continue_alike() {
    let (one, two) = (Small::default, || Small { nodes: 2, timers: false, ..Small::default() });
    let at_once = || Small { answers_at_once: true, ..two() };
    let restart = || Small { faults: a_restart(), timers: false, ..one() };
    for (mutant, small) in [
        (None, Small { nodes: 3, ..at_once() }),
        (None, Small { extensions: 1, ..at_once() }),
        (None, Small { breaks: 1, ..at_once() }),
        (None, Small { breaks: 1, abandons: true, ..one() }),
        (None, Small { faults: a_restart(), ..at_once() }),
        (Some(Mutant::SetWithoutNx), Small { breaks: 1, ..at_once() }),
        (Some(Mutant::HalfIsAMajority), at_once()),
        (Some(Mutant::ReleaseWithoutComparison), restart()),
        (Some(Mutant::WaitingNodeCounts), restart()),
        (Some(Mutant::TransportResends), Small { breaks: 1, timers: false, ..one() }),
    ] {
        look_one_by_one(mutant, &small);
    }
}

// A search uses one core, so each of the largest scopes is a test of its own.

#[test]
#[ignore = "takes minutes: tests/run --all"]
fn extra_heavy_majority_with_a_restart_never_breaks_a_guarantee() {
    let small = Small { nodes: 3, timers: false, faults: a_restart(), ..Small::default() };
    look_at_all(&case("2 clients, 3 nodes of which one restarts empty, no timers", 19_424_067, small));
}

#[test]
#[ignore = "takes minutes: tests/run --all"]
fn extra_heavy_pair_with_a_restart_never_breaks_a_guarantee() {
    let small = Small { nodes: 2, faults: a_restart(), ..Small::default() };
    look_at_all(&case("2 clients, 2 nodes of which one restarts empty", 8_082_292, small));
}

#[test]
#[ignore = "takes minutes: tests/run --all"]
fn extra_heavy_second_attempts_never_break_a_guarantee() {
    let small = Small { clients: 3, attempts: 2, ..Small::default() };
    look_at_all(&case("3 clients, 1 node: two attempts", 24_789_812, small));
}

#[test]
#[ignore = "takes minutes: tests/run --all"]
fn extra_heavy_three_clients_of_a_majority_never_break_a_guarantee() {
    let small = Small { clients: 3, nodes: 3, timers: false, ..Small::default() };
    look_at_all(&case("3 clients, 3 nodes, no timers", 1_424_575, small));
}
