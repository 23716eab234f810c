use super::*;
use crate::protocol::fencing::marker::{Nonce, SharedConfig};
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::voter::witness::Look;
use crate::protocol::wire::{Answer, Intent, Key, Usage, Value};

const TTL: Ttl = Ttl::from_millis(10_000);
/// [`TTL`] and its drift allowance.
const WAIT: u64 = 10_102;

fn at(millis: u64) -> Instant {
    Instant::from_nanos(millis * 1_000_000)
}

fn unconnected(protection: RestartProtection) -> Readiness {
    Readiness::new(VoterSettings::new(protection, TTL, Drift::DEFAULT))
}

fn restarted(protection: RestartProtection, votes_from: u64) -> Readiness {
    Readiness { after_restart: Wait { from: at(votes_from), ..Wait::default() }, ..unconnected(protection) }
}

/// A server that no client had used until `first_used`.
fn new_server(votes_from: u64, first_used: u64) -> Readiness {
    let mut node = restarted(RestartProtection::Strict, votes_from);
    node.witness.receive(at(first_used), &Look { lossless_uptime: Some(Duration::ZERO), ..Look::default() });
    node
}

fn acquire(key: Key) -> Command {
    Command::Acquire { key, value: Value::from_wire(b"v"), ttl: TTL }
}

#[test]
fn command_sent_before_the_node_can_vote_gets_no_vote() {
    let node = restarted(RestartProtection::Strict, 10);
    for (sent_at, can_vote) in [(9, false), (10, true)] {
        let answer = node.judge(&acquire(Key::of_lock("", b"k")), at(sent_at), Answer::Granted.into());
        assert_eq!(!answer.is_not_a_vote(), can_vote, "sent at {sent_at} ms");
    }
}

/// Guarantee: Restart protection
#[test]
fn young_witness_holds_back_each_kind_of_vote_but_no_read() {
    let (key, value, ttl) = (Key::of_lock("", b"k"), Value::from_wire(b"v"), TTL);
    let shared_config = SharedConfig::of(&["a".into()], Quorum::of(1), ttl);
    let extend = |vote_check| Command::Extend {
        key: key.clone(),
        value: value.clone(),
        ttl,
        restore_missing: false,
        vote_check,
    };
    let fence = FencingToken::NONE;
    let propose = Command::Propose { key: key.clone(), value: value.clone(), ttl, fence, shared_config };
    // The statistics shorten only the wait of plain locks.
    let settings = VoterSettings { is_durable: true, ..*unconnected(RestartProtection::Strict).settings() };
    let mut node = Readiness { after_restart: Wait::default(), ..Readiness::new(settings) };
    node.witness.receive(at(0), &Look { lossless_uptime: Some(Duration::from_secs(2)), ..Look::default() });
    let (plain, fenced) = (Some(at(WAIT - 988)), Some(at(WAIT)));
    for (command, reply, votes_from) in [
        (acquire(key.clone()), Answer::Granted, plain),
        (acquire(key.with(Usage::Shared)), Answer::Granted, plain),
        (extend(VoteCheck::ByClient), Answer::Present, plain),
        (propose, Answer::GrantedWithToken, fenced),
        (extend(VoteCheck::ByMarker(shared_config)), Answer::Present, fenced),
        (Command::Follow { key: key.clone() }, Answer::Seen(None), None),
    ] {
        assert_eq!(node.judge(&command, at(9), reply.into()).votes_from, votes_from, "{command:?}");
    }
}

/// Guarantee: Restart protection
#[test]
fn connect_waits_for_the_node_that_completes_a_majority() {
    let strict = RestartProtection::Strict;
    let voters = Voters([restarted(strict, 5 + WAIT), unconnected(strict), restarted(strict, WAIT)].into());
    assert_eq!(voters.short_wait(at(5)).map(|(node, wait)| (node, wait.from)), Some((0, at(5 + WAIT))));
    assert_eq!(Voters([restarted(strict, 16_001)].into()).short_wait(at(0)), None);
}

#[test]
fn connect_waits_for_fenced_locks_only_if_that_takes_little_longer() {
    let with_marker = at(WAIT) + Duration::from_millis(WAIT) / 20;
    for (plain, expected) in [(WAIT, with_marker), (8_000, with_marker), (7_000, at(7_000)), (0, at(0))] {
        let wait = Voters([new_server(plain, 0)].into()).short_wait(at(0));
        assert_eq!(wait.map(|(_, wait)| wait.from), Some(expected), "plain locks from {plain} ms");
    }
}

/// Guarantee: Failover behind one address
#[test]
fn promoted_master_gets_no_renewal_and_begins_no_fenced_wait_beside_its_former_one() {
    let (key, value) = (Key::of_lock("", b"k"), Value::from_wire(b"v"));
    let shared_config = SharedConfig::of(&["a".into()], Quorum::of(1), TTL);
    let marker = |intent| Command::CheckMarker { key: key.clone(), nonce: Nonce(1), shared_config, intent };
    let vote_check = VoteCheck::ByClient;
    let extend = Command::Extend { key: key.clone(), value, ttl: TTL, restore_missing: false, vote_check };
    let takeover = Takeover { promotion: None, waits_from: at(20), renews_from: at(10) };
    let node = Readiness { takeover, ..Readiness::always() };
    for (command, sent_from) in
        [(extend, 10), (marker(Intent::Read), 20), (marker(Intent::Peek), 0), (acquire(key.clone()), 0)]
    {
        let first = (0..).find(|now| node.refusal_of(&command, at(*now)).is_none());
        assert_eq!(first, Some(sent_from), "{command:?}");
    }
}

#[test]
fn new_namespace_needs_no_wait_only_without_protection() {
    for (protection, new_from) in
        [(RestartProtection::Off, at(2)), (RestartProtection::Strict, Instant::NEVER)]
    {
        let mut voters = Voters(vec![unconnected(protection); 3].into());
        for node in 0..3 {
            assert_eq!(voters.new_namespaces_from(), Instant::NEVER);
            voters.0[node] = restarted(protection, node as u64);
        }
        assert_eq!(voters.new_namespaces_from(), new_from);
    }
}
