use super::*;
use crate::protocol::voter::settings::RestartProtection;

/// `max_ttl` of 10 s, and its drift allowance.
const WAIT: u64 = 10_102;
const OLD: u64 = 3_600_000;

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn settings() -> VoterSettings {
    VoterSettings::new(RestartProtection::Strict, Ttl::from_millis(10_000), Drift::DEFAULT)
}

fn check() -> WitnessCheck {
    WitnessCheck::new(settings())
}

/// A look at a witness that was written to database 0, `age` ms ago.
fn intact(random: u128, age: u64) -> Look {
    let value = Replacement { database: 0, overwrites: false }.value(LeaseId(random));
    Look { witness: Some(Witness { value, age: Some(Duration::from_millis(age)) }), ..Look::default() }
}

fn lossless(look: Look) -> Look {
    Look { lossless_uptime: Some(Duration::from_millis(OLD)), ..look }
}

fn waits_of(check: &WitnessCheck) -> [Instant; 2] {
    [check.waits().plain, check.waits().fenced]
}

/// Guarantee: Restart protection
#[test]
fn node_votes_when_its_witness_is_certainly_max_ttl_old() {
    for (age, votes_from) in [(0, 500 + WAIT), (1_000, 500 + WAIT - 988), (OLD, 0)] {
        let mut check = check();
        assert_eq!(check.receive(at(500), &intact(1, age)), WitnessState::Intact);
        assert_eq!(waits_of(&check), [at(votes_from); 2], "{age} ms");
    }
}

#[test]
fn each_sign_of_a_loss_begins_a_full_wait() {
    let old = intact(1, OLD);
    let without_age = old.witness.clone().map(|witness| Witness { age: None, ..witness });
    for (look, state) in [
        (Look { witness: None, ..old.clone() }, WitnessState::Missing),
        (Look { witness: without_age, ..old.clone() }, WitnessState::Outdated),
        (Look { database: 1, ..old.clone() }, WitnessState::Outdated),
        (intact(2, 0), WitnessState::Intact),
    ] {
        let mut check = check();
        check.receive(at(0), &old);
        assert_eq!(check.receive(at(7), &look), state, "{look:?}");
        assert_eq!((waits_of(&check), check.loss()), ([at(7 + WAIT); 2], Loss::Seen), "{look:?}");
    }
}

#[test]
fn witness_that_another_client_wrote_long_ago_costs_no_wait() {
    let mut check = check();
    check.receive(at(0), &intact(1, OLD));
    assert_eq!(check.receive(at(60_000), &intact(2, 30_000)), WitnessState::Intact);
    assert!(check.waits().fenced < at(60_000));
}

#[test]
fn lossless_server_skips_only_the_first_wait_of_plain_locks() {
    let mut check = check();
    for now in [0, 9] {
        let look = intact(1, now);
        check.receive(at(now), &if now == 0 { lossless(look) } else { look });
        assert_eq!(waits_of(&check), [at(0), at(WAIT)]);
    }
    check.receive(at(20), &lossless(intact(2, 0)));
    assert_eq!(waits_of(&check), [at(20 + WAIT); 2], "the first witness was deleted");
}

/// The statistics of a durable server do not show a flush just before its restart.
#[test]
fn lossless_server_is_only_as_old_as_its_process() {
    let mut check = WitnessCheck::new(VoterSettings { is_durable: true, ..settings() });
    check.receive(at(0), &Look { lossless_uptime: Some(Duration::from_secs(2)), ..intact(1, 0) });
    assert_eq!(check.waits().plain, at(WAIT - 988));
}

#[test]
fn lossless_master_of_a_cluster_skips_no_wait() {
    let mut check = WitnessCheck::new(VoterSettings { topology: Topology::Cluster, ..settings() });
    check.receive(at(0), &lossless(intact(1, 0)));
    assert_eq!(check.waits().plain, at(WAIT));
}

#[test]
fn refuted_witness_stays_outdated_when_it_returns() {
    let (mut check, old) = (check(), intact(1, OLD));
    check.receive(at(0), &old);
    check.receive(at(1), &Look::default());
    assert_eq!(check.receive(at(2), &old), WitnessState::Outdated);
}

#[test]
fn earlier_witness_that_returns_is_outdated() {
    let mut check = check();
    check.receive(at(0), &intact(2, 20_000));
    assert_eq!(check.receive(at(5), &intact(1, OLD)), WitnessState::Outdated);
}

#[test]
fn witness_of_bootstrap_ends_the_wait() {
    let mut check = check();
    check.receive(at(0), &intact(1, 0));
    let age = bootstrap_age(Ttl::from_millis(10_000), Drift::DEFAULT);
    check.receive(at(500), &intact(2, age.as_millis().try_into().expect("seconds")));
    assert!(check.waits().fenced <= at(500));
}

#[test]
fn stamp_is_that_of_the_data_format() {
    let value = Replacement { database: 5, overwrites: false }.value(LeaseId(42));
    assert_eq!(value.as_bytes(), b"5 0000000000000000000000000000002a");
}
