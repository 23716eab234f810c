//! `redlock list`: shows which locks are held, and by whom.

use std::process::ExitCode;

use redlock_quorum::internal::{
    parse_job_lock, parse_slot_lock, permit_lock, printable, slot_lock, strip_default_namespace,
};
use redlock_quorum::{ListedLock, Redlock};
use serde_json::{Value, json};

use crate::exit::CommandError;
use crate::json::{hex_if_binary, millis, print_json, state_as_json};
use crate::messages::{print_table, shell_word, warn};
use crate::operator::related::{Candidate, Related};
use crate::settings::ConnectionOptions;
use crate::voters::ask_voters;

pub(crate) async fn list(
    redlock: &Redlock,
    connection: &ConnectionOptions,
    prefix: &[u8],
    limit: usize,
    as_json: bool,
) -> Result<ExitCode, CommandError> {
    let list = ask_voters(async || redlock.locks(prefix, limit).await).await?;
    if as_json {
        let locks: Vec<_> = list.locks().iter().map(lock_as_json).collect();
        print_json(&json!({ "is_complete": list.is_complete(), "locks": locks }));
    } else {
        print_table(["NAME", "HOLDER", "NODES", "EXPIRES IN"], list.locks().iter().map(row));
        if list.locks().is_empty() && !prefix.is_empty() {
            explain_empty(redlock, connection, prefix).await;
        }
    }
    if !list.is_complete() {
        warn(format_args!("there are more than {limit} locks: use a longer prefix, or a larger --limit"));
    }
    Ok(ExitCode::SUCCESS)
}

/// Operators also try what works elsewhere: a pattern or a key as in `redis-cli`, or the name in their
/// crontab.
async fn explain_empty(redlock: &Redlock, connection: &ConnectionOptions, prefix: &[u8]) {
    let list = |prefix: &[u8]| {
        // Such a word would be an option.
        let word = if prefix.starts_with(b"-") { String::new() } else { shell_word(prefix) };
        connection.command("list", &word)
    };
    let literal = prefix.split(|byte| b"*?[".contains(byte)).next().unwrap_or_default();
    if let Some(name) = strip_default_namespace(literal) {
        return warn(format_args!("names do not include the namespace: try {}", list(name)));
    }
    if literal != prefix {
        return warn(format_args!("the argument is a prefix, not a pattern: try {}", list(literal)));
    }
    let related = Related::of_name(redlock, prefix).await.1;
    related.iter().for_each(|related| warn(related.in_words(connection)));
    if related.is_empty() {
        // `Related` cannot guess a `--slot`, but this user may scan.
        let slots = slot_lock(&String::from_utf8_lossy(prefix), "");
        if redlock.locks(&slots, 1).await.is_ok_and(|found| !found.locks().is_empty()) {
            return warn(format_args!("a job with this name is running: try {}", list(slots.as_bytes())));
        }
        for Candidate { lock: escaped, .. } in Candidate::escaped(&String::from_utf8_lossy(prefix)) {
            if let Some(job) = running_job(redlock, &escaped).await {
                return warn(format_args!("the job {} is running: try {}", printable(&job), list(&escaped)));
            }
        }
        let job = slot_lock("NAME", "SLOT");
        let permit = permit_lock(b"NAME", 1);
        warn(format_args!(
            "no name begins with {}. Names do not include the namespace; a job is {}, and a permit {}. To see all: {}",
            printable(&String::from_utf8_lossy(prefix)),
            shell_word(job.as_bytes()),
            shell_word(&permit),
            list(b"")
        ));
    }
}

/// Returns a job that holds a lock with this prefix.
async fn running_job(redlock: &Redlock, prefix: &[u8]) -> Option<String> {
    let found = redlock.locks(prefix, 1).await.ok()?;
    let lock = std::str::from_utf8(found.locks().first()?.name()).ok()?;
    parse_slot_lock(lock).map(|(job, _)| job).or_else(|| parse_job_lock(lock))
}

fn row(lock: &ListedLock) -> [String; 4] {
    let state = lock.inspection();
    let expiry =
        lock.expires_in().map_or_else(|| "never".to_owned(), |left| format!("{:.1}s", left.as_secs_f64()));
    [
        shell_word(lock.name()),
        state.holder().map_or_else(|| "(another library)".to_owned(), printable),
        format!("{} of {}", lock.nodes(), state.report().nodes().len()),
        if state.by_majority() { expiry } else { format!("{expiry}  (no majority seen)") },
    ]
}

fn lock_as_json(lock: &ListedLock) -> Value {
    let mut shown = state_as_json(lock.inspection());
    shown["name"] = json!(String::from_utf8_lossy(lock.name()));
    if let Some(hex) = hex_if_binary(lock.name()) {
        shown["name_hex"] = json!(hex);
    }
    shown["nodes"] = json!(lock.nodes());
    shown["expires_in_ms"] = json!(lock.expires_in().map(millis));
    shown
}
