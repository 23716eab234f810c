//! What the scripts do with the ledger, where `conformance_tests.rs` cannot see it: the header, sweeps, full
//! servers, missing permissions, and the keys of older clients.

use std::time::Duration;

use harness::Server;

use super::scripts_tests::{HOUR, LEDGER, NIL, eval, run};
use crate::node::redis::scripts::*;

const GRANTED: &str = "1";
const DENIED: &str = "-1";
const READERS_VALUE: &str = "00000000000000000000000000000000:readers";

async fn acquire(server: &Server, lock: &str, value: &str) -> Vec<String> {
    run(server, &ACQUIRE, &[lock], &[HOUR, value]).await
}

/// The code of an error in a script differs between versions.
async fn error_of(server: &Server, locks: &[&str], arguments: &[&str]) -> String {
    server.try_ask::<()>(&eval(&ACQUIRE, locks, arguments)).await.expect_err("refused").to_string()
}

async fn field(server: &Server, name: &str) -> Option<String> {
    server.ask(redis::cmd("HGET").arg(LEDGER).arg(name)).await
}

async fn shadows(server: &Server) -> usize {
    let fields: Vec<String> = server.ask(redis::cmd("HKEYS").arg(LEDGER)).await;
    fields.iter().filter(|field| field.starts_with('=')).count()
}

async fn add_ended_shadows(server: &Server, count: usize) {
    let add = "for key = 1, ARGV[1] do redis.call('HSET', KEYS[1], '=dead' .. key, '1000 dead') end";
    server.ask::<()>(redis::cmd("EVAL").arg(add).arg(1).arg(LEDGER).arg(count)).await;
}

/// The server cannot evict anything.
async fn fill(server: &Server) {
    server.type_in::<()>("CONFIG SET maxmemory 1").await;
}

#[tokio::test]
async fn vote_begins_a_ledger_and_reports_it_until_it_is_clean() {
    let server = Server::start_unused(&[]).await;
    assert_eq!(run(&server, &INSPECT, &["record"], &["adopt"]).await, ["ledger", "0", NIL, NIL, NIL]);
    assert_eq!(server.all_keys().await, [""; 0], "a read begins none");

    let reply = acquire(&server, "a", "me").await;
    let since = field(&server, "since").await.expect("a beginning");
    assert_eq!(reply, ["ledger", "0", &since, NIL, GRANTED]);

    let earlier = (since.parse::<u64>().expect("a time") - 3_600_000_000).to_string();
    server.type_in::<()>(&format!("HSET {LEDGER} since {earlier} clean 0")).await;
    let reply = acquire(&server, "b", "me").await;
    assert!((3_599_999..3_700_000).contains(&reply[1].parse().expect("an age")), "{reply:?}");
    assert_eq!(reply[2..], [&earlier, "0", GRANTED]);

    server.type_in::<()>(&format!("HSET {LEDGER} clean 1")).await;
    assert_eq!(acquire(&server, "c", "me").await, [GRANTED]);
}

#[tokio::test]
async fn ledger_from_the_future_begins_again_and_keeps_its_verdict() {
    let server = Server::start_unused(&[]).await;
    server.type_in::<()>(&format!("HSET {LEDGER} since 9000000000000000 clean 0")).await;
    let reply = acquire(&server, "a", "me").await;
    assert_eq!([&reply[1], &reply[3]], ["0", "0"]);
    assert_ne!(field(&server, "since").await.as_deref(), Some("9000000000000000"));
}

#[tokio::test]
async fn verdict_is_stored_once_and_only_for_its_ledger() {
    let server = Server::start_unused(&[]).await;
    let verdict_after = async |arguments: &[&str]| run(&server, &HEADER, &[], arguments).await.remove(2);
    assert_eq!(verdict_after(&["judge", "7", "1"]).await, NIL, "the ledger is gone");
    server.type_in::<()>(&format!("HSET {LEDGER} since 8")).await;
    assert_eq!(verdict_after(&["judge", "7", "1"]).await, NIL, "a later ledger");
    assert_eq!(verdict_after(&["judge", "8", "0"]).await, "0");
    assert_eq!(verdict_after(&["judge", "8", "1"]).await, "0");
    assert_eq!(verdict_after(&["replace", "0 new", "0"]).await, "0");
    assert_eq!(verdict_after(&["bootstrap"]).await, "1");
}

/// `SWAPDB` can bring an old ledger that only clients of other namespaces have used.
#[tokio::test]
async fn first_witness_begins_the_ledger_again_and_the_second_changes_nothing() {
    let server = Server::start_unused(&[]).await;
    server.type_in::<()>(&format!("HSET {LEDGER} since 8")).await;
    let first = run(&server, &HEADER, &[], &["create", "0 first", "0"]).await;
    assert!(first[0] == "0 first" && first[1] != "8", "{first:?}");
    assert_eq!(run(&server, &HEADER, &[], &["create", "0 second", "0"]).await[..2], first[..2]);
}

#[tokio::test]
async fn shadow_denies_whatever_an_older_client_has_put_into_its_key() {
    let server = Server::start().await;
    acquire(&server, "lock", "me").await;
    let reservation = "00000000000000000000000000000000:next waiter:rival";
    for (script, keys, arguments) in [
        (&ACQUIRE_IN_TURN, &["lock", "list"], &[HOUR, "rival", "rival", "0", "3000", "", "4"][..]),
        (&READERS, &["lock", "readers"], &["acquire", HOUR, "rival"]),
    ] {
        for value in [reservation, READERS_VALUE] {
            server.ask::<()>(redis::cmd("SET").arg("lock").arg(value)).await;
            assert_eq!(run(&server, script, keys, arguments).await, [DENIED], "{value}");
        }
    }
    server.ask::<()>(redis::cmd("SET").arg("lock").arg(reservation)).await;
    assert_eq!(run(&server, &RELEASE, &["lock", "list"], &["", "rival", "leave"]).await, ["-1"]);
    assert_eq!(run(&server, &INSPECT, &["lock"], &[]).await[0], "me");
}

#[tokio::test]
async fn evicted_text_of_a_leader_is_still_shown() {
    let server = Server::start().await;
    acquire(&server, "lock", "me").await;
    run(&server, &PROCLAIM, &["lock", "text"], &["me", "hello", HOUR]).await;
    server.type_in::<()>("DEL lock text").await;
    let reply = run(&server, &INSPECT, &["lock", "text"], &[]).await;
    assert_eq!([&reply[0], &reply[2]], ["me", "hello"]);
}

#[tokio::test]
async fn full_server_refuses_only_new_locks() {
    for denied in ["-keys", "-time"] {
        let server = Server::start().await;
        server.type_in::<()>(&format!("ACL SETUSER operator {denied}")).await;
        for lock in ["kept", "evicted"] {
            acquire(&server, lock, "me").await;
        }
        run(&server, &READERS, &["shared", "readers"], &["acquire", HOUR, "me"]).await;
        server.type_in::<()>("DEL evicted readers").await;
        server.type_in::<()>("SET old done EX 600").await;
        fill(&server).await;

        let error = error_of(&server, &["new"], &[HOUR, "me"]).await;
        assert!(error.contains("'maxmemory'"), "{denied}: {error}");
        assert_eq!(acquire(&server, "evicted", "rival").await, [DENIED]);
        for lock in ["kept", "evicted"] {
            assert_eq!(run(&server, &EXTEND, &[lock], &["7200000", "0", "me"]).await, ["1"], "{lock}");
            assert!(server.expiry(lock).await > Some(Duration::from_secs(3_600)));
            assert_eq!(run(&server, &RELEASE, &[lock], &["me"]).await, ["1"]);
        }
        assert_eq!(run(&server, &READERS, &["shared", "readers"], &["extend", HOUR, "me"]).await, ["1"]);
        assert_eq!(run(&server, &EXTEND, &["record"], &[HOUR, "2", "done"]).await, ["2"]);
        run(&server, &INSPECT, &["old"], &["adopt"]).await;
        assert_eq!(shadows(&server).await, 3, "of the readers, and of both records");
    }
}

#[tokio::test]
async fn shadow_ends_in_time_without_the_command_time() {
    let server = Server::start().await;
    let (seconds, _micros): (u64, u64) = server.type_in("TIME").await;
    server.type_in::<()>("ACL SETUSER operator -time").await;
    acquire(&server, "lock", "me").await;
    let shadow = field(&server, "=lock").await.expect("a shadow");
    let end: u64 = shadow.strip_suffix(" me").expect("its value").parse().expect("its end");
    assert!((3_600..3_700).contains(&(end / 1_000 - seconds)), "{shadow} at {seconds}");
    assert_eq!(server.keys().await, ["lock"], "no scratch key is left");
}

#[tokio::test]
async fn refused_shadow_leaves_no_key() {
    let server = Server::start().await;
    server.type_in::<()>("ACL SETUSER operator -hset").await;
    let error = error_of(&server, &["a", "b"], &[HOUR, "me", "me"]).await;
    assert!(["can't run", "ACL failure"].iter().any(|part| error.contains(part)), "{error}");
    assert_eq!(server.keys().await, [""; 0]);
}

#[tokio::test]
async fn sweep_deletes_only_ended_shadows_also_on_a_full_server() {
    let server = Server::start().await;
    acquire(&server, "lock", "me").await;
    add_ended_shadows(&server, 2_500).await;
    fill(&server).await;
    assert_eq!(run(&server, &SWEEP, &["marker"], &[]).await, ["0"]);
    assert!((1_400..=1_600).contains(&shadows(&server).await));
    for _ in 0..4 {
        assert_eq!(run(&server, &SWEEP, &["marker"], &[]).await, ["0"]);
    }
    assert_eq!(shadows(&server).await, 1);
    run(&server, &RELEASE, &["lock"], &["me"]).await;
    assert_eq!(run(&server, &SWEEP, &["marker"], &[]).await, ["1"]);
    assert!(field(&server, "witness").await.is_some());
}

#[tokio::test]
async fn sweep_creates_no_ledger() {
    let server = Server::start_unused(&[]).await;
    assert_eq!(run(&server, &SWEEP, &["marker"], &[]).await, ["1"]);
    assert_eq!(server.all_keys().await, [""; 0]);
}

/// `allkeys-lrm` evicts the keys that were not written for the longest time.
#[tokio::test]
async fn sweep_writes_the_ledger_and_the_marker_but_changes_neither() {
    let server = Server::start().await;
    server.type_in::<()>("HSET marker nodes 7").await;
    server.type_in::<()>("CONFIG RESETSTAT").await;
    run(&server, &SWEEP, &["marker"], &[]).await;
    assert_eq!(server.calls("hset").await, 2);
    assert_eq!(server.type_in::<Vec<String>>("HGETALL marker").await, ["nodes", "7"]);
}

/// With 127 new shadows in one call, a sweep is certain.
#[tokio::test]
async fn new_shadows_sweep_faster_than_they_come() {
    let server = Server::start().await;
    add_ended_shadows(&server, 1_000).await;
    for batch in 0..4 {
        let locks: Vec<_> = (0..127).map(|lock| format!("{batch}/{lock}")).collect();
        let locks: Vec<_> = locks.iter().map(String::as_str).collect();
        run(&server, &ACQUIRE, &locks, &[&[HOUR][..], &["me"; 127]].concat()).await;
    }
    let count = shadows(&server).await;
    assert!((508..1_000).contains(&count), "{count}");
}
