use super::*;
use crate::protocol::time::{Drift, Ttl};
use crate::protocol::voter::facts::Replication;
use crate::protocol::voter::settings::RestartProtection;

/// `max_ttl` of 10 s, and its drift allowance.
const WAIT: u64 = 10_102;

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

/// An empty `replication_id` is missing.
fn server(run_id: &str, replication_id: &str, uptime: u64) -> ServerFacts {
    let id = (!replication_id.is_empty()).then(|| replication_id.into());
    ServerFacts {
        run_id: Some(run_id.into()),
        replication: Replication { id, ..Replication::default() },
        uptime: Some(Duration::from_secs(uptime)),
        always_master: true,
        ..ServerFacts::default()
    }
}

fn promoted(run_id: &str, uptime: u64) -> ServerFacts {
    ServerFacts { always_master: false, ..server(run_id, "r", uptime) }
}

fn with_data(server: ServerFacts) -> ServerFacts {
    ServerFacts { may_have_kept_data: true, ..server }
}

fn failover(age: u64, epoch: u64) -> Option<Promotion> {
    Some(Promotion { age: Duration::from_secs(age), epoch })
}

fn settings() -> VoterSettings {
    VoterSettings::new(RestartProtection::Strict, Ttl::from_millis(10_000), Drift::DEFAULT)
}

fn restart_check() -> RestartCheck {
    RestartCheck::new(settings())
}

fn trusting() -> RestartCheck {
    RestartCheck::new(VoterSettings { is_durable: true, ..settings() })
}

#[test]
fn former_master_that_is_promoted_again_cannot_vote_at_once() {
    let master = server("a", "r", 100);
    // The epoch at an earlier connect, and the promotion now.
    for (before, promotion, votes_from) in [
        (None, failover(0, 2), WAIT),
        (Some(0), failover(0, 2), WAIT),
        (Some(1), failover(0, 3), WAIT),
        (Some(1), failover(12, 3), 0),
        (None, failover(0, 0), WAIT),
        (None, failover(12, 0), 0),
        (Some(0), failover(0, 0), 0),
        // The Sentinels were restarted, and do not know any more when the failover was.
        (Some(2), failover(0, 2), 0),
    ] {
        let mut check = RestartCheck::new(VoterSettings { topology: Topology::Sentinels, ..settings() });
        if let Some(epoch) = before {
            check.admit(at(0), &master, failover(100, epoch));
        }
        let wait = check.admit(at(0), &master, promotion);
        assert_eq!(wait.from, at(votes_from), "{before:?} {promotion:?}");
        assert_eq!(wait.cause == WaitCause::RecentFailover, votes_from > 0, "{before:?} {promotion:?}");
        assert_eq!(check.admit(at(1), &master, promotion), wait, "a further connect changes nothing");
    }
    assert_eq!(restart_check().admit(at(0), &server("a", "r", 5), failover(0, 2)).from, at(WAIT));
}

#[test]
fn first_connect_uses_the_uptime_minus_its_error() {
    for (uptime, waits) in [
        (0, WAIT),
        (1, WAIT),
        // One second is certain, minus its drift allowance of 12 ms.
        (2, WAIT - (1_000 - 12)),
        (11, WAIT - (10_000 - 102)),
        (12, 0),
        (100_000, 0),
    ] {
        let cause = WaitCause::Started(Duration::from_secs(uptime));
        let wait = restart_check().admit(at(5), &server("a", "r", uptime), None);
        assert_eq!(wait, Wait { from: at(5 + waits), cause }, "{uptime} s");
    }
}

#[test]
fn reconnect_without_a_new_cause_begins_no_new_wait() {
    let mut check = restart_check();
    let mut connect = |seconds: u64, server| check.admit(at(seconds * 1_000), &server, None);
    let young = connect(100, server("a", "r", 3));
    assert_eq!(connect(101, server("a", "r", 4)), young);

    let restarted = connect(120, server("b", "r", 0));
    assert!(!connect(140, server("c", "r", 0)).continues(restarted));

    let unidentified = connect(160, ServerFacts::default());
    assert!(connect(180, ServerFacts::default()).continues(unidentified));
    assert!(!connect(200, server("c", "r", 60)).continues(unidentified));
}

#[test]
fn changed_node_waits_the_full_time_despite_its_uptime() {
    for (other, why) in [
        (server("b", "s", 2), "restarted 2 s before this client connected"),
        (server("b", "s", 21), "restarted 21 s before this client connected"),
        (server("b", "s", 22), "not the same server as before"),
        (
            promoted("b", 100_000),
            "its data may be a copy from another server, or a snapshot from before a restart",
        ),
        (server("a", "s", 100_000), "its master_replid has changed: it got its first replica, or other data"),
    ] {
        let mut check = restart_check();
        check.admit(at(0), &server("a", "r", 100_000), None);
        let wait = check.admit(at(20_000), &other, None);
        assert_eq!((wait.from, &*wait.cause.to_string()), (at(20_000 + WAIT), why));
        let back = check.admit(at(20_010), &server("a", "r", 100_000), None);
        assert_eq!(back.from, at(20_010 + WAIT), "{why}, and back again");
    }
}

#[test]
fn copied_data_has_an_unknown_age() {
    let wait = restart_check().admit(at(5), &promoted("a", 100_000), None);
    assert_eq!(wait, Wait { from: at(5 + WAIT), cause: WaitCause::MayBeCopy(None) });
    for (uptime, age, waits) in [(100_000, 2, WAIT - (1_000 - 12)), (100_000, 12, 0), (1, 12, WAIT)] {
        let from = restart_check().admit(at(5), &promoted("a", uptime), failover(age, 1)).from;
        assert_eq!(from, at(5 + waits), "{uptime} s, {age} s");
    }
    assert_eq!(trusting().admit(at(5), &promoted("a", 100_000), None), wait);
}

#[test]
fn node_without_replication_id_is_as_old_as_its_process_says() {
    let mut check = restart_check();
    let mut votes_from = |now, server| check.admit(at(now), &server, None).from;
    assert_eq!(votes_from(0, server("a", "", 100)), at(0), "it is old");
    assert_eq!(votes_from(1, server("a", "", 100)), at(1), "nothing has changed");
    let former_replica = ServerFacts { always_master: false, ..server("a", "", 100) };
    assert_eq!(votes_from(2, former_replica), at(2 + WAIT));
    assert_eq!(votes_from(3, server("b", "", 100)), at(3 + WAIT), "another process");
    assert_eq!(votes_from(4, server("b", "", 100)), at(3 + WAIT), "the same process");
}

#[test]
fn node_without_run_id_waits_after_each_connect() {
    for mut check in [restart_check(), trusting()] {
        for now in [0, 1_000, 50_000] {
            let wait = check.admit(at(now), &with_data(ServerFacts::default()), None);
            assert_eq!(wait, Wait { from: at(now + WAIT), cause: WaitCause::Unidentified(None) });
        }
    }
}

#[test]
fn node_with_trusted_disk_votes_at_once() {
    let mut check = trusting();
    let mut votes_from = |now, server| check.admit(at(now), &server, None).from;
    assert_eq!(votes_from(0, with_data(server("a", "r", 0))), at(0));
    assert_eq!(votes_from(7, with_data(server("b", "s", 0))), at(7));
    assert_eq!(votes_from(20, server("c", "t", 0)), at(20 + WAIT), "a new disk");
    assert_eq!(votes_from(30, with_data(server("d", "u", 0))), at(20 + WAIT), "a further restart");
}

#[test]
fn node_without_restart_protection_votes_at_once() {
    let mut check = RestartCheck::new(VoterSettings { protection: RestartProtection::Off, ..settings() });
    assert_eq!(check.admit(at(3), &server("a", "r", 0), None).from, at(3));
    assert_eq!(check.admit(at(4), &promoted("b", 0), None).from, at(4));
    assert_eq!(check.admit(at(5), &ServerFacts::default(), None).from, at(5));
}

#[test]
fn trusted_disk_does_not_cover_copied_data() {
    assert_eq!(trusting().admit(at(0), &with_data(promoted("a", 100)), None).from, at(WAIT));
}

#[test]
fn other_epoch_or_identity_waits_for_the_certain_age_of_the_failover() {
    for (run_id, replication_id, epoch) in [("a", "r", 1), ("a", "s", 2), ("b", "s", 2)] {
        let mut check = trusting();
        check.admit(at(0), &server("a", "r", 100), failover(100, 2));
        let master = with_data(server(run_id, replication_id, 100));
        assert_eq!(check.admit(at(0), &master, failover(1, epoch)).from, at(WAIT), "{master:?}");
    }
}

#[test]
fn earlier_failover_does_not_shorten_the_wait_after_a_restart() {
    assert_eq!(restart_check().admit(at(0), &server("a", "r", 0), failover(5, 1)).from, at(WAIT));
}
