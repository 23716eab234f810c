//! Rules of the scripts that the random commands of `conformance_tests.rs` reach rarely or never.
//!
//! A script learns of a restart or a failover only from its arguments. So these tests pass another `run_id`
//! or epoch to the same server. Instead of waiting, they change the stored times.

use std::sync::Arc;
use std::time::Duration;

use harness::{PROMPT, Server};
use redis::Value as Wire;

use crate::node::redis::scripts::*;
use crate::protocol::fencing::marker::SharedConfig;
use crate::protocol::quorum::Quorum;
use crate::protocol::time::Ttl;

/// In milliseconds. No key expires during a test.
pub(super) const HOUR: &str = "3600000";

/// Stored times, in milliseconds since 1970.
const PAST: u64 = 1_000;
const FUTURE: u64 = 9_000_000_000_000;

pub(super) const NIL: &str = "nil";

const CAN_VOTE: &str = "1";
const CANNOT_VOTE: &str = "0";
const REFUSED: &str = "OTHERRULES";

/// Positions in the reply of `marker.lua`, if the server cannot vote.
const NONCE: usize = 1;
const AGE: usize = 4;
const FOREIGN_LOCKS: usize = 5;

/// The harness has stored that it is clean.
pub(super) const LEDGER: &str = "redlock#held";

/// Passes the ledger, too, if the script needs one.
pub(super) fn eval(script: &Script, keys: &[&str], arguments: &[&str]) -> redis::Cmd {
    let ledger = script.text().starts_with("local LEDGER").then_some(LEDGER);
    let keys: Vec<_> = keys.iter().copied().chain(ledger).collect();
    redis::cmd("EVAL").arg(script.text()).arg(keys.len()).arg(keys).arg(arguments).clone()
}

/// Returns the reply as a flat list, or the code of its error.
pub(super) async fn run(server: &Server, script: &Script, keys: &[&str], arguments: &[&str]) -> Vec<String> {
    match server.try_ask(&eval(script, keys, arguments)).await {
        Ok(reply) => flatten(reply),
        Err(error) => vec![error.code().expect("an error of the server").to_owned()],
    }
}

fn flatten(reply: Wire) -> Vec<String> {
    match reply {
        Wire::Array(parts) => parts.into_iter().flat_map(flatten).collect(),
        Wire::Nil => vec![NIL.to_owned()],
        part => vec![redis::from_redis_value(part).expect("a number or a string")],
    }
}

/// A client of fenced locks: what it knows about the server, and its settings.
#[derive(Clone, Copy)]
struct Client<'a> {
    server: &'a Server,
    run_id: &'a str,
    epoch: &'a str,
    names: &'a str,
    max_ttl: &'a str,
}

impl<'a> Client<'a> {
    fn of(server: &'a Server) -> Self {
        Client { server, run_id: "first", epoch: "1", names: "a:1, b:1", max_ttl: HOUR }
    }

    fn after_restart(self) -> Self {
        Client { run_id: "second", ..self }
    }

    fn after_failover(self) -> Self {
        Client { epoch: "2", ..self }
    }

    fn with_other_nodes(self) -> Self {
        Client { names: "a:1, c:1", ..self }
    }

    /// Passes the arguments of this client between `before` and `after`.
    async fn run(self, script: &Script, keys: &[&str], before: &[&str], after: &[&str]) -> Vec<String> {
        let names: Vec<Arc<str>> = self.names.split(", ").map(Arc::from).collect();
        let nodes = SharedConfig::of(&names, Quorum::of(names.len()), Ttl::ZERO).fingerprint().to_string();
        let own = [self.run_id, self.epoch, &nodes, self.names, self.max_ttl];
        run(self.server, script, &[keys, &["marker"]].concat(), &[before, &own, after].concat()).await
    }

    async fn check_marker(self, intent: &str, nonce: &str) -> Vec<String> {
        self.run(&MARKER, &[], &[], &[nonce, "0", intent]).await
    }

    async fn allow_voting(self, nonce: &str, floor: &str) -> Vec<String> {
        self.run(&MARKER, &[], &[], &["next", "0", floor, nonce]).await
    }

    async fn admit(self, floor: &str) {
        self.check_marker("read", "nonce").await;
        assert_eq!(self.allow_voting("nonce", floor).await[0], CAN_VOTE);
    }

    /// Returns whether the reply to a renewal is a vote.
    async fn vote(self) -> String {
        self.run(&EXTEND_FENCED, &["lock"], &["1", "0", "me"], &["1"]).await.remove(0)
    }

    /// Returns the counter if the token is refused.
    async fn propose(self, token: &str) -> Result<(), String> {
        self.offer_token(&PROPOSE, &[HOUR, HOUR, "0", "me", token]).await
    }

    /// Returns the counter if the token is refused.
    async fn raise(self, token: &str) -> Result<(), String> {
        self.offer_token(&RAISE, &["me", token, HOUR, "0"]).await
    }

    async fn offer_token(self, script: &Script, arguments: &[&str]) -> Result<(), String> {
        match &self.run(script, &["lock", "counter"], arguments, &[HOUR]).await[..] {
            [_, result] if result == "1" => Ok(()),
            [_, result, counter] if result == "2" => Err(counter.clone()),
            reply => panic!("{reply:?}"),
        }
    }
}

#[tokio::test]
async fn restart_or_failover_ends_the_votes_of_a_server() {
    let server = Server::start().await;
    let client = Client::of(&server);
    for later in [client.after_restart(), client.after_failover()] {
        server.delete("marker").await;
        client.admit("0").await;
        assert_eq!(client.vote().await, CAN_VOTE);
        assert_eq!(later.vote().await, CANNOT_VOTE);
        assert_eq!(later.with_other_nodes().vote().await, CANNOT_VOTE);
        assert_eq!(later.check_marker("read", "new").await[0], CANNOT_VOTE);
        assert_eq!(later.vote().await, CANNOT_VOTE);
    }
}

#[tokio::test]
async fn restart_or_failover_during_the_wait_begins_a_new_one() {
    let server = Server::start().await;
    let client = Client::of(&server);
    for later in [client.after_restart(), client.after_failover()] {
        server.delete("marker").await;
        client.check_marker("read", "old").await;
        assert_eq!(later.allow_voting("old", "0").await[..=NONCE], [CANNOT_VOTE, "next"]);
    }
}

#[tokio::test]
async fn marker_of_an_earlier_version_gets_the_epoch() {
    let server = Server::start().await;
    let client = Client::of(&server);
    client.admit("0").await;
    server.type_in::<()>("HSET marker epoch 0:former").await;
    assert_eq!(client.vote().await, CAN_VOTE);
    assert_eq!(client.check_marker("read", "new").await[0], CAN_VOTE);
    assert_eq!(client.after_failover().vote().await, CANNOT_VOTE);
}

#[tokio::test]
async fn age_counts_only_for_the_same_nonce_and_process() {
    let server = Server::start().await;
    let client = Client::of(&server);
    client.check_marker("read", "nonce").await;
    for (since, nonce, client, counts) in [
        (PAST, "nonce", client, true),
        (PAST, "former", client, false),
        (FUTURE, "nonce", client, false),
        (PAST, "nonce", client.after_restart(), false),
    ] {
        server.type_in::<()>(&format!("HSET marker since {since}:{nonce}")).await;
        let reply = client.check_marker("read", "nonce").await;
        assert_eq!(reply[AGE] != "0", counts, "{since}:{nonce}");
    }
}

#[tokio::test]
async fn waiting_server_refuses_others_and_voting_one_is_not_outvoted() {
    let server = Server::start().await;
    let client = Client::of(&server);
    client.check_marker("read", "nonce").await;
    assert_eq!(client.with_other_nodes().vote().await, REFUSED);
    client.admit("0").await;
    assert_eq!(client.with_other_nodes().check_marker("outvote", "new").await, [REFUSED]);
}

#[tokio::test]
async fn overruled_client_is_refused_also_after_a_restart() {
    let server = Server::start().await;
    let old = Client::of(&server);
    let new = old.with_other_nodes();
    old.admit("0").await;
    assert_eq!(new.check_marker("overrule", "nonce").await[FOREIGN_LOCKS], HOUR);
    assert_eq!(new.vote().await, CANNOT_VOTE);
    assert_eq!(old.after_restart().vote().await, REFUSED);

    new.admit("0").await;
    assert_eq!(old.after_restart().vote().await, CANNOT_VOTE);
    // The stored marker of a voting server can still have this field.
    server.type_in::<()>("HSET marker had_other_settings 1").await;
    assert_eq!(new.after_failover().vote().await, CANNOT_VOTE);
}

#[tokio::test]
async fn foreign_locks_without_a_usable_time_count_from_the_nonce() {
    const UNDATED: u64 = 1;
    let server = Server::start().await;
    for (replaced_at, rest) in [(PAST, "0"), (UNDATED, HOUR), (FUTURE, HOUR)] {
        server.delete("marker").await;
        server.type_in::<()>(&format!("HSET marker had_other_settings {replaced_at}")).await;
        let reply = Client::of(&server).check_marker("read", "nonce").await;
        assert_eq!(reply[FOREIGN_LOCKS], rest, "{replaced_at}");
    }
}

#[tokio::test]
async fn only_a_single_server_can_have_another_address() {
    let server = Server::start().await;
    for (stored, names, max_ttl, expected) in [
        ("a:1", "alias:1", HOUR, CAN_VOTE),
        ("a:1", "alias:1", "5000", REFUSED),
        ("a:1", "a:1, b:1", HOUR, REFUSED),
        ("a:1", "master", HOUR, REFUSED),
        ("master", "a:1", HOUR, REFUSED),
    ] {
        server.delete("marker").await;
        Client { names: stored, ..Client::of(&server) }.admit("0").await;
        let other = Client { names, max_ttl, ..Client::of(&server) };
        assert_eq!(other.check_marker("read", "new").await[0], expected, "{names} after {stored}");
        assert_eq!(other.vote().await, expected, "{names} after {stored}");
    }
}

#[tokio::test]
async fn token_must_exceed_the_floor_and_the_counter() {
    let server = Server::start().await;
    let client = Client::of(&server);
    server.type_in::<()>("HSET marker high_water 20").await;
    server.set("counter", "5").await;
    client.admit("10").await;
    assert_eq!(client.propose("20").await, Err("20".into()));
    assert_eq!(client.raise("20").await, Err("20".into()));
    assert_eq!(client.raise("30").await, Ok(()));
    assert_eq!(client.raise("30").await, Err("30".into()));
    server.delete("counter").await;
    assert_eq!(client.raise("30").await, Err("30".into()), "the largest token replaces an expired counter");
}

#[tokio::test]
async fn smaller_token_of_another_lock_keeps_the_high_water() {
    let server = Server::start().await;
    let client = Client::of(&server);
    client.admit("0").await;
    server.set("counter", "5").await;
    let keys = ["other", "lock", "other-counter", "counter"];
    let reply = client.run(&PROPOSE, &keys, &[HOUR, HOUR, "0", "me", "me", "30", "10"], &[HOUR]).await;
    assert_eq!(reply, [CAN_VOTE, "2"]);
    assert_eq!(client.raise("20").await, Ok(()));
    assert_eq!(client.check_marker("read", "new").await, [CAN_VOTE, "30"]);
}

#[tokio::test]
async fn counters_and_lists_of_readers_expire() {
    let server = Server::start().await;
    let client = Client::of(&server);
    for (token, result) in [("0", Err("0".into())), ("10", Ok(()))] {
        run(&server, &REMOVE, &["lock"], &[]).await;
        assert_eq!(client.propose(token).await, result);
        assert!(server.expiry("counter").await.is_some(), "after {token}");
    }
    assert_eq!(client.raise("20").await, Ok(()));
    assert!(server.expiry("counter").await.is_some());

    run(&server, &READERS, &["shared", "readers"], &["acquire", HOUR, "me"]).await;
    assert!(server.expiry("readers").await.is_some());
}

#[tokio::test]
async fn writer_at_the_gate_stops_new_readers() {
    let server = Server::start().await;
    server.set("gate", "other:write").await;
    assert_eq!(run(&server, &READERS, &["lock", "readers", "gate"], &["acquire", HOUR, "me"]).await, ["-1"]);
}

#[tokio::test]
async fn promotion_counts_only_for_the_same_master() {
    let server = Server::start().await;
    let age_and_time =
        async |master| -> (u64, u64) { server.ask(&eval(&MASTER_SINCE, &["marker"], &[master])).await };
    let (_, since) = age_and_time("first").await;
    let minute_earlier = since - 60_000;
    server.type_in::<()>(&format!("HSET marker master_since {minute_earlier}")).await;
    let (age, stored) = age_and_time("first").await;
    assert_eq!(stored, minute_earlier);

    let (new_age, now) = age_and_time("second").await;
    assert_eq!(new_age, 0);
    assert!((60_000..=now - stored).contains(&age), "{age}");
    server.type_in::<()>(&format!("HSET marker master_since {FUTURE}")).await;
    assert_eq!(age_and_time("second").await.0, 0);
}

#[tokio::test]
async fn batch_restores_its_own_values_and_overwrites_nothing() {
    let server = Server::start().await;
    run(&server, &EXTEND, &["a", "b"], &[HOUR, "1", "first", "second"]).await;
    assert_eq!(server.value("b").await.as_deref(), Some("second"));

    server.type_in::<()>("HSET hash field value").await;
    run(&server, &EXTEND, &["a", "hash"], &[HOUR, "1", "first", "second"]).await;
    assert_eq!(server.type_in::<String>("TYPE hash").await, "hash");
}

/// Redis 6.2 takes another branch of the script.
#[tokio::test]
async fn extension_never_shortens_a_key() {
    let server = Server::start().await;
    for command in ["SET short me EX 600", "SET long me EX 86400", "SET endless me"] {
        server.type_in::<()>(command).await;
    }
    run(&server, &EXTEND, &["short", "long", "endless"], &[HOUR, "0", "me", "me", "me"]).await;
    assert!(server.expiry("short").await > Some(Duration::from_secs(600)));
    assert!(server.expiry("long").await > Some(Duration::from_secs(3_600)));
    assert_eq!(server.expiry("endless").await, None);
}

#[tokio::test]
async fn extended_key_is_still_tracked() {
    let server = Server::start().await;
    server.type_in::<()>("SET lock me EX 600").await;
    let client = redis::Client::open(format!("redis://{}", server.address())).expect("an address");
    let mut holder = client.get_connection_with_timeout(PROMPT).expect("a connection");
    redis::cmd("CLIENT").arg(&["TRACKING", "ON", "NOLOOP"]).exec(&mut holder).expect("tracking");
    eval(&EXTEND, &["lock"], &[HOUR, "0", "me"]).exec(&mut holder).expect("an extension");
    // Some versions track the ledger, too.
    server.type_in::<()>(&format!("HSET {LEDGER} cursor 0")).await;
    assert_eq!(server.info("stats", "tracking_total_keys").await, "1");
}

#[tokio::test]
async fn batch_is_released_without_mget_and_beside_a_wrong_type() {
    let server = Server::start().await;
    server.type_in::<()>("ACL SETUSER operator -mget").await;
    server.type_in::<()>("HSET hash field value").await;
    server.set("lock", "me").await;
    run(&server, &RELEASE_BATCH, &["hash", "lock", "list", "other-list"], &["", "me", "me"]).await;
    assert_eq!(server.keys().await, ["hash"]);
}

#[tokio::test]
async fn proclamation_overwrites_no_lock() {
    let server = Server::start().await;
    server.set("lock", "me").await;
    server.set("text", &format!("{:032}:holder", 7)).await;
    assert_eq!(run(&server, &PROCLAIM, &["lock", "text"], &["me", "hello", HOUR]).await, ["OCCUPIED"]);
}
