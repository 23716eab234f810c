//! Warns once for each episode of a lasting refusal. A caller that waits without a timeout gets no error, so
//! only the log can say why it makes no progress.
//!
//! An episode ends when the refused kind of command succeeds. Other kinds do not count, because a server
//! rarely refuses all of them: one that is out of memory still renews locks. That command may never be sent
//! again, so an episode also ends after [`MAX_GAP`] without a refusal.

use std::mem::discriminant;
use std::time::Duration;

use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Command, Refusal, Unknown};

/// Shorter refusals are normal, for example in a failover.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// Two refusals that are further apart do not show that the server has refused in between.
const MAX_GAP: Duration = Duration::from_secs(30);

/// The refusals of one node that have not ended: at most one for each kind of refusal and kind of command.
#[derive(Default)]
pub(super) struct RefusalLog(Vec<RefusedCommand>);

struct RefusedCommand {
    command: Command,
    refusal: Refusal,
    first_at: Instant,
    last_at: Instant,
    is_logged: bool,
}

impl RefusalLog {
    pub(super) fn record(&mut self, node: &str, command: &Command, reply: &Answer, now: Instant) {
        match reply {
            Answer::Unknown(Unknown::Refused(refusal)) if deserves_warning(command, refusal) => {
                self.record_refusal(node, command, refusal, now);
            }
            Answer::Unknown(_) => {}
            // The script has ended before the write that the server would refuse.
            Answer::Denied | Answer::DeniedWithToken(_) | Answer::Missing | Answer::Foreign
                if !matches!(command, Command::Exists { .. }) => {}
            _ => self.record_success(node, command),
        }
    }

    fn record_refusal(&mut self, node: &str, command: &Command, refusal: &Refusal, now: Instant) {
        self.0.retain(|known| now.since(known.last_at) <= MAX_GAP);
        let has_cause = |known: &RefusedCommand| discriminant(&known.refusal) == discriminant(refusal);
        if let Some(logged) = self.0.iter_mut().find(|known| has_cause(known) && known.is_logged) {
            logged.last_at = now;
            return;
        }
        let same = self.0.iter().position(|known| has_cause(known) && is_same_kind(&known.command, command));
        let first_at = same.map_or(now, |index| self.0.swap_remove(index).first_at);
        let is_logged = now.since(first_at) >= WARN_AFTER;
        if is_logged {
            // This command now stands for all that are refused for the same cause.
            self.0.retain(|known| !has_cause(known));
            let remedy = refusal.remedy();
            warn!(node, reason = %refusal, remedy, key = ?command.key(), "node keeps refusing commands");
        }
        self.0.push(RefusedCommand {
            command: command.clone(),
            refusal: refusal.clone(),
            first_at,
            last_at: now,
            is_logged,
        });
    }

    fn record_success(&mut self, node: &str, command: &Command) {
        for ended in self.0.extract_if(.., |known| known.is_ended_by(command)) {
            if ended.is_logged {
                info!(node, after = %ended.refusal, "node accepts commands again");
            }
        }
    }
}

impl RefusedCommand {
    fn is_ended_by(&self, success: &Command) -> bool {
        let is_same_kind = is_same_kind(&self.command, success);
        match &self.refusal {
            Refusal::NoPermission(Some(reason)) if denies_all_keys(reason) => is_same_kind,
            Refusal::WrongType | Refusal::NoPermission(_) => {
                is_same_kind && self.command.key() == success.key()
            }
            // These refuse all writes. A refused renewal may never be repeated, because short holds need
            // none.
            Refusal::NoReplicas | Refusal::MisConf(_) => {
                is_same_kind || matches!(success, Command::Acquire { .. } | Command::Propose { .. })
            }
            _ => is_same_kind,
        }
    }
}

/// Returns whether `NOPERM` is about a command, not about a key. Inside a script, it can depend on the key
/// whether that command is reached, so the success for another key would prove nothing.
fn denies_all_keys(reason: &str) -> bool {
    reason.contains("to run the '") && !reason.contains("in script")
}

/// Readers have their own script, and only an extension that sets a key needs memory.
fn is_same_kind(one: &Command, other: &Command) -> bool {
    let kind = |command: &Command| {
        let sets_key = matches!(command, Command::Extend { restore_missing: true, .. });
        (discriminant(command), command.key().is_shared(), sets_key)
    };
    kind(one) == kind(other)
}

fn deserves_warning(command: &Command, refusal: &Refusal) -> bool {
    // These keep no caller waiting. `diagnose` peeks even if the Redis user is not meant for fenced locks.
    if matches!(command, Command::Release { .. } | Command::Confirm { .. } | Command::LeaveWaitList { .. })
        || command.is_peek()
    {
        return false;
    }
    match refusal {
        // These belong to restarts, failovers and migrations.
        Refusal::Loading | Refusal::ReadOnly | Refusal::NoScript | Refusal::Moved | Refusal::OpenSlot(_) => {
            false
        }
        // The recovery has its own warning.
        Refusal::OtherRules(_) => false,
        _ => true,
    }
}

#[cfg(test)]
#[path = "refusals_tests.rs"]
mod tests;
