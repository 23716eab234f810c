//! Which refusals are logged. `tests/warnings.rs` reads the log itself.

use super::*;
use crate::protocol::time::Ttl;
use crate::protocol::wire::{Key, Value};

impl RefusalLog {
    pub(in crate::node::redis) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Takes the replies to attempts, each with its time in seconds. Each attempt is for another lock. Returns
/// the seconds at which a warning is logged.
fn warnings(replies: &[(u64, &Answer)]) -> Vec<u64> {
    let mut log = RefusalLog::default();
    let mut warnings = Vec::new();
    for (second, reply) in replies {
        let key = Key::of_lock("redlock", second.to_string().as_bytes());
        let command = Command::Acquire { key, value: Value::from_wire(b"v"), ttl: Ttl::from_millis(1) };
        log.record("node", &command, reply, Instant::from_nanos(0) + Duration::from_secs(*second));
        if log.0.iter().any(|known| known.is_logged && known.command == command) {
            warnings.push(*second);
        }
    }
    warnings
}

fn is_logged(replies: &[(u64, &Answer)]) -> bool {
    !warnings(replies).is_empty()
}

fn refused(code: &str) -> Answer {
    Answer::Unknown(Unknown::Refused(Refusal::from_code(code)))
}

#[test]
fn refusal_is_logged_only_if_it_lasts() {
    for refusal in &["OOM", "NOREPLICAS", "MISCONF", "ERR"].map(refused) {
        assert!(is_logged(&[(0, refusal), (5, refusal)]));
        assert!(is_logged(&[(0, refusal), (1, &Answer::Denied), (5, refusal)]));
        assert!(!is_logged(&[(0, refusal), (4, refusal)]));
        assert!(!is_logged(&[(0, refusal), (1, &Answer::Granted), (5, refusal)]));
        assert!(!is_logged(&[(0, refusal), (3_600, refusal)]));
    }
}

#[test]
fn refusals_of_restarts_and_redirections_are_never_logged() {
    for refusal in &["LOADING", "READONLY", "NOSCRIPT", "MOVED", "ASK", "TRYAGAIN"].map(refused) {
        assert!(!is_logged(&[(0, refusal), (10, refusal)]), "{refusal:?}");
    }
}

#[test]
fn new_lock_ends_only_a_refusal_of_all_writes() {
    let key = Key::of_lock("redlock", b"a");
    let other_write = Command::JoinWaitList { key: key.clone(), waited: Duration::ZERO };
    let acquire = Command::Acquire { key, value: Value::from_wire(b"v"), ttl: Ttl::from_millis(1) };
    for (code, is_ended) in [("NOREPLICAS", true), ("MISCONF", true), ("ERR", false)] {
        let mut log = RefusalLog::default();
        log.record("node", &other_write, &refused(code), Instant::from_nanos(0));
        log.record("node", &acquire, &Answer::Granted, Instant::from_nanos(1));
        assert_eq!(log.is_empty(), is_ended, "{code}");
    }
}

#[test]
fn refusal_is_logged_again_only_after_a_gap() {
    let refusal = &refused("OOM");
    assert_eq!(warnings(&[0, 5, 35, 65, 95, 100].map(|second| (second, refusal))), [5]);
    assert_eq!(warnings(&[0, 5, 36, 41].map(|second| (second, refusal))), [5, 41]);
}

#[test]
fn success_for_another_key_ends_only_a_denied_command() {
    for (reason, expected) in [
        ("this user has no permissions to run the 'set' command or its subcommand", &[5, 12][..]),
        ("User locks has no permissions to run the 'set' command", &[5, 12]),
        ("No permissions to access a key", &[5]),
        ("ACL failure in script: User locks has no permissions to run the 'hset' command", &[5]),
    ] {
        let denied = &Answer::Unknown(Unknown::Refused(Refusal::NoPermission(Some(reason.into()))));
        let replies = [(0, denied), (5, denied), (6, &Answer::Granted), (7, denied), (12, denied)];
        assert_eq!(warnings(&replies), expected, "{reason}");
    }
}
