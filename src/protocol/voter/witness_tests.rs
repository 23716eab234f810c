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

fn server(evicted_keys: u64) -> ServerState {
    ServerState { database: 0, run_id: Some("a".into()), evicted_keys: Some(evicted_keys), can_evict: true }
}

/// A look at a witness that was written `age` ms ago, when the server was the same.
fn intact(server: ServerState, random: u128, age: u64) -> Look {
    let witness =
        Witness { value: server.new_witness(LeaseId(random)), age: Some(Duration::from_millis(age)) };
    Look { witness: Some(witness), server, lossless_uptime: None }
}

fn missing() -> Look {
    Look { witness: None, server: server(0), lossless_uptime: None }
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
        assert_eq!(check.receive(at(500), &intact(server(0), 1, age)), Verdict::Intact);
        assert_eq!(waits_of(&check), [at(votes_from); 2], "{age} ms");
    }
}

#[test]
fn each_sign_of_a_loss_begins_a_full_wait() {
    let old = intact(server(5), 1, OLD);
    let without_expiry = old.witness.clone().map(|witness| Witness { age: None, ..witness });
    for (look, verdict, loss) in [
        (Look { witness: None, ..old.clone() }, Verdict::Missing, Loss::Flush),
        (Look { witness: without_expiry, ..old.clone() }, Verdict::Outdated, Loss::Flush),
        (Look { server: server(6), ..old.clone() }, Verdict::Outdated, Loss::Eviction),
        (Look { server: server(0), ..old.clone() }, Verdict::Outdated, Loss::Flush),
        (
            Look { server: ServerState { database: 1, ..server(5) }, ..old.clone() },
            Verdict::Outdated,
            Loss::Flush,
        ),
        (
            Look { server: ServerState { run_id: Some("b".into()), ..server(5) }, ..old.clone() },
            Verdict::Outdated,
            Loss::Flush,
        ),
        (intact(server(6), 2, 0), Verdict::Intact, Loss::Eviction),
    ] {
        let mut check = check();
        check.receive(at(0), &old);
        assert_eq!(check.receive(at(7), &look), verdict, "{look:?}");
        assert_eq!((waits_of(&check), check.loss()), ([at(7 + WAIT); 2], loss), "{look:?}");
    }
}

#[test]
fn witness_that_another_client_wrote_long_ago_costs_no_wait() {
    let mut check = check();
    check.receive(at(0), &intact(server(0), 1, OLD));
    assert_eq!(check.receive(at(60_000), &intact(server(3), 2, 30_000)), Verdict::Intact);
    assert!(check.waits().fenced < at(60_000));
}

#[test]
fn lossless_server_skips_only_the_first_wait_of_plain_locks() {
    let mut check = check();
    for now in [0, 9] {
        let look = intact(server(0), 1, now);
        check.receive(at(now), &if now == 0 { lossless(look) } else { look });
        assert_eq!(waits_of(&check), [at(0), at(WAIT)]);
    }
    check.receive(at(20), &lossless(intact(server(0), 2, 0)));
    assert_eq!(waits_of(&check), [at(20 + WAIT); 2], "the first witness was deleted");
}

/// The statistics of a durable server do not show a flush just before its restart.
#[test]
fn lossless_server_is_only_as_old_as_its_process() {
    let mut check = WitnessCheck::new(VoterSettings { is_durable: true, ..settings() });
    check.receive(at(0), &Look { lossless_uptime: Some(Duration::from_secs(2)), ..intact(server(0), 1, 0) });
    assert_eq!(check.waits().plain, at(WAIT - 988));
}

#[test]
fn lossless_master_of_a_cluster_skips_no_wait() {
    let mut check = WitnessCheck::new(VoterSettings { topology: Topology::Cluster, ..settings() });
    check.receive(at(0), &lossless(intact(server(0), 1, 0)));
    assert_eq!(check.waits().plain, at(WAIT));
}

#[test]
fn refuted_witness_stays_outdated_after_a_reset_of_the_counter() {
    let (mut check, old) = (check(), intact(server(0), 1, OLD));
    check.receive(at(0), &old);
    check.receive(at(1), &Look { server: server(4), ..old.clone() });
    assert_eq!(check.receive(at(2), &old), Verdict::Outdated);
}

#[test]
fn earlier_witness_that_returns_is_outdated() {
    let mut check = check();
    check.receive(at(0), &intact(server(0), 2, 20_000));
    assert_eq!(check.receive(at(5), &intact(server(0), 1, OLD)), Verdict::Outdated);
}

#[test]
fn witness_of_bootstrap_ends_the_wait() {
    let mut check = check();
    check.receive(at(0), &intact(server(0), 1, 0));
    let age = bootstrap_age(Ttl::from_millis(10_000), Drift::DEFAULT);
    check.receive(at(500), &intact(server(0), 2, age.as_millis().try_into().expect("seconds")));
    assert!(check.waits().fenced <= at(500));
}

#[test]
fn client_without_info_accepts_the_stamp_of_others() {
    let blind = ServerState { run_id: None, evicted_keys: None, ..server(0) };
    let look = Look { server: blind.clone(), ..intact(server(5), 1, OLD) };
    assert_eq!(check().judge(at(0), &look), Verdict::Intact);
    let look = Look { server: server(0), ..intact(blind, 1, OLD) };
    assert_eq!(check().judge(at(0), &look), Verdict::Outdated);
}

#[test]
fn allowed_eviction_skips_the_witness_only_where_keys_can_be_evicted() {
    let mut check = WitnessCheck::new(VoterSettings { allows_eviction: true, ..settings() });
    let cannot_evict = Look { server: ServerState { can_evict: false, ..server(0) }, ..missing() };
    assert_eq!(check.receive(at(0), &cannot_evict), Verdict::Missing);
    assert_eq!(check.receive(at(1), &missing()), Verdict::Unused);
    assert_eq!(check.waits(), WitnessWaits::default());
}

#[test]
fn missing_record_counts_from_the_age_of_the_witness_after_an_eviction() {
    let minute = Duration::from_secs(60);
    let cannot_evict = ServerState { can_evict: false, ..server(5) };
    for (server, from) in [(server(5), 60_000 - 988), (server(0), 0), (cannot_evict, 0)] {
        let mut check = check();
        check.receive(at(0), &intact(server, 1, 1_000));
        assert_eq!(check.waits().records_from(minute), at(from));
    }
}

#[test]
fn eviction_is_remembered_after_a_reset_of_the_counter() {
    let records_from = |look: &Look| {
        let mut check = check();
        check.receive(at(0), look);
        check.waits().records_from(Duration::from_secs(60))
    };
    let replaced = |look: Look, age| {
        let witness = Witness { value: look.new_witness(LeaseId(2)), age: Some(Duration::from_secs(age)) };
        Look { witness: Some(witness), ..look }
    };
    let restarted = Look { server: server(0), ..intact(server(5), 1, 20_000) };
    assert_eq!(records_from(&restarted), at(40_202));
    let later = replaced(restarted, 10);
    assert!(
        later.age().is_some()
            && later.witness.as_ref().is_some_and(|it| it.value.as_bytes().ends_with(b"+20"))
    );
    assert_eq!(records_from(&later), at(30_302));
    assert_eq!(records_from(&replaced(later.clone(), 10)), at(20_402));
    assert_eq!(
        records_from(&Look { server: ServerState { can_evict: false, ..server(0) }, ..later.clone() }),
        at(0)
    );
    // A new eviction begins a full wait.
    assert_eq!(records_from(&replaced(Look { server: server(1), ..later }, 0)), at(60_000));
}

#[test]
fn stamp_is_that_of_the_data_format() {
    let random = "0000000000000000000000000000002a";
    for (server, stamp) in
        [(server(0), "0 0"), (server(5), "0 5@a"), (ServerState { evicted_keys: None, ..server(0) }, "0")]
    {
        assert_eq!(server.new_witness(LeaseId(42)).as_bytes(), format!("{stamp} {random}").as_bytes());
    }
}
