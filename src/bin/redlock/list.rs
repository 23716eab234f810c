//! `redlock list`: shows which locks are held, and by whom.

use std::process::ExitCode;

use redlock_quorum::{ListedLock, Redlock};
use serde_json::{Value, json};

use crate::messages::{hex_if_binary, print, printable, shell_word, warn};
use crate::{CommandError, millis, state_as_json};

/// A longer entry does not widen the column of all other lines.
const MAX_WIDTH: usize = 60;

pub(crate) async fn list(
    redlock: &Redlock,
    prefix: &[u8],
    limit: usize,
    as_json: bool,
) -> Result<ExitCode, CommandError> {
    let list = redlock.locks(prefix, limit).await?;
    if as_json {
        let locks: Vec<_> = list.locks().iter().map(lock_as_json).collect();
        print(json!({ "is_complete": list.is_complete(), "locks": locks }));
    } else {
        print_table(list.locks());
    }
    if !list.is_complete() {
        warn(format_args!("there are more than {limit} locks: use a longer prefix, or a larger --limit"));
    }
    Ok(ExitCode::SUCCESS)
}

fn print_table(locks: &[ListedLock]) {
    let heading = ["NAME", "HOLDER", "NODES", "EXPIRES IN"].map(str::to_owned);
    let rows: Vec<_> = [heading].into_iter().chain(locks.iter().map(row)).collect();
    let [names, holders, counts] = [0, 1, 2].map(|column| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.filter(|width| *width <= MAX_WIDTH).max().unwrap_or_default()
    });
    for [name, holder, nodes, expiry] in &rows {
        print(format_args!("{name:names$}  {holder:holders$}  {nodes:counts$}  {expiry}"));
    }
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
    let mut shown = state_as_json(lock.inspection(), None);
    shown["name"] = json!(String::from_utf8_lossy(lock.name()));
    if let Some(hex) = hex_if_binary(lock.name()) {
        shown["name_hex"] = json!(hex);
    }
    shown["nodes"] = json!(lock.nodes());
    shown["expires_in_ms"] = json!(lock.expires_in().map(millis));
    shown
}
