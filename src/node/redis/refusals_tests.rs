//! Which refusals are logged. `tests/warnings.rs` reads the log itself.

use super::*;
use crate::protocol::time::Ttl;
use crate::protocol::wire::{Key, Value};

/// Takes the replies to attempts, each with its time in seconds.
fn is_logged(replies: &[(u64, &Answer)]) -> bool {
    let key = Key::of_lock("redlock", b"a");
    let command = Command::Acquire { key, value: Value::from_wire(b"v"), ttl: Ttl::from_millis(1) };
    let mut log = RefusalLog::default();
    for (second, reply) in replies {
        log.record("node", &command, reply, Instant::from_nanos(0) + Duration::from_secs(*second));
    }
    log.0.iter().any(|known| known.is_logged)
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
        assert_eq!(log.0.is_empty(), is_ended, "{code}");
    }
}
