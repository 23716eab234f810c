//! Tests of which reasons a waiting command prints.

use super::*;

/// Each phase is a state of the servers and its length in seconds. `None` means that they are healthy.
fn printed<'a>(phases: &[(Option<&'a str>, u64)]) -> Vec<&'a str> {
    let mut reported = ReportedReasons::default();
    let mut now = Instant::now();
    let mut lines = Vec::new();
    for &(reason, seconds) in phases {
        for _ in 0..seconds {
            now += Duration::from_secs(1);
            match reason {
                Some(reason) => lines.extend(reported.insert(reason, now).then_some(reason)),
                None => reported.note_healthy(now),
            }
        }
    }
    lines
}

#[test]
fn each_stop_of_a_restarting_server_is_printed() {
    let restart = [(Some("refused"), 5), (Some("restarted"), 5), (None, 5)];
    assert_eq!(printed(&restart.repeat(4)), ["refused", "restarted", "refused", "refused", "refused"]);
}

#[test]
fn same_reason_after_30_healthy_seconds_is_printed_again() {
    let outage = (Some("OOM"), 60);
    assert_eq!(printed(&[outage, (None, 29), outage]), ["OOM"]);
    assert_eq!(printed(&[outage, (None, 30), outage]), ["OOM", "OOM"]);
}

#[test]
fn reason_of_a_flapping_server_is_printed_once() {
    assert_eq!(printed(&[(Some("OOM"), 4), (None, 4)].repeat(20)), ["OOM"]);
}

#[test]
fn alternating_reasons_of_a_long_outage_are_printed_once() {
    assert_eq!(printed(&[(Some("timeout"), 60), (Some("no route"), 60)].repeat(3)), ["timeout", "no route"]);
}
