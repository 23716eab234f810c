//! What the outputs of `--json` share. Other programs read them, so a field keeps its name and its meaning.

use std::time::{Duration, SystemTime};

use redlock_quorum::{Diagnosis, Inspection, JobStatus};
use serde_json::{Value, json};

use crate::messages::{is_visible, print};

/// Like the table, escapes all characters that could control a terminal or hide text. JSON itself requires
/// this only below U+0020.
pub(crate) fn print_json(value: &serde_json::Value) {
    let mut text = String::new();
    for character in value.to_string().chars() {
        if is_visible(character) {
            text.push(character);
        } else {
            text.extend(character.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        }
    }
    print(text);
}

pub(crate) fn diagnosis_as_json(diagnosis: &Diagnosis) -> Value {
    let nodes = diagnosis.nodes().iter().map(|node| {
        json!({
            "address": node.address(),
            "master": node.master(),
            "can_vote": node.can_vote(),
            "problem": node.trouble(),
            "can_vote_for_elections": node.can_vote_for_elections(),
            "election_problem": node.election_trouble(),
            "server": node.server(),
            "ready_in_ms": node.ready_in().map(millis),
        })
    });
    let findings = diagnosis.findings().iter().map(|finding| {
        json!({
            "severity": finding.severity().to_string(),
            "node": finding.node(),
            "what": finding.what(),
            "advice": finding.advice(),
        })
    });
    json!({
        "voting": diagnosis.voting(),
        "voting_for_elections": diagnosis.voting_for_elections(),
        "majority": diagnosis.majority(),
        "nodes": nodes.collect::<Vec<_>>(),
        "findings": findings.collect::<Vec<_>>(),
    })
}

pub(crate) fn state_as_json(state: &Inspection) -> Value {
    json!({
        "is_locked": state.by_majority(),
        "holder": state.holder(),
        "metadata": state.metadata(),
        "expires_in_ms": state.expires_in().map(millis),
    })
}

/// Includes the name that `redlock release` needs.
pub(crate) fn named_state_as_json(lock: &[u8], state: &Inspection, job: Option<&JobStatus>) -> Value {
    let mut shown = state_as_json(state);
    shown["lock"] = json!(String::from_utf8_lossy(lock));
    if let Some(hex) = hex_if_binary(lock) {
        shown["lock_hex"] = json!(hex);
    }
    if let Some(job) = job {
        shown["is_done"] = job.is_done().into();
        shown["done_since"] = in_words(job.done_since()).into();
        shown["is_unknown"] = job.is_unknown().into();
        shown["unknown_until"] = in_words(job.unknown_until()).into();
        shown["done_by"] = job.done_by().into();
    }
    shown
}

/// Formats a time for other programs.
pub(crate) fn in_words(time: Option<SystemTime>) -> Option<String> {
    let time = jiff::Timestamp::try_from(time?).ok()?;
    Some(time.to_string())
}

/// Returns the bytes of a name in hex, if a shell script cannot get them from a JSON string.
pub(crate) fn hex_if_binary(name: &[u8]) -> Option<String> {
    let is_binary = name.contains(&0) || std::str::from_utf8(name).is_err();
    is_binary.then(|| name.iter().map(|byte| format!("{byte:02x}")).collect())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
