//! The commands with which a client reads and writes the header of a ledger, and the meaning of their replies.
//!
//! `INFO` is never a part of a script, because Redis Cloud forbids that.

use std::time::Duration;

use redis::{Cmd, Pipeline, Value as Wire};

use super::access::denied;
use crate::node::redis::address::target::Target;
use crate::node::redis::codec::decode::{doubt, micros};
use crate::node::redis::codec::errors::refusal;
use crate::node::redis::info::Info;
use crate::node::redis::scripts::{HEADER, ScriptCall};
use crate::node::redis::transport::link::Link;
use crate::protocol::ledger::{Judgment, Verdict};
use crate::protocol::voter::facts::Missing;
use crate::protocol::voter::messages::{Check, CheckReply};
use crate::protocol::voter::witness::{Look, Replacement, Witness};
use crate::protocol::wire::{Refusal, Value};
use crate::system::entropy::unique;

/// What `header.lua` does before it reads.
#[derive(Clone, Copy)]
pub(super) enum Action<'a> {
    Read,
    /// Writes a witness that looks so old.
    Replace(Replacement, Duration),
    Judge(&'a Judgment),
    Bootstrap,
}

pub(super) fn header_script(ledger: &[u8], action: Action<'_>, call: ScriptCall) -> Cmd {
    let mut command = HEADER.command(call);
    command.arg(1).arg(ledger);
    match action {
        Action::Read => command.arg("read"),
        Action::Replace(replacement, age) => command
            .arg(if replacement.overwrites { "replace" } else { "create" })
            .arg(replacement.value(unique()).as_bytes())
            .arg(age.as_millis().to_string()),
        Action::Judge(Judgment { ledger, verdict, .. }) => {
            command.arg("judge").arg(ledger.0).arg(u8::from(*verdict == Verdict::Clean))
        }
        Action::Bootstrap => command.arg("bootstrap"),
    };
    command
}

/// These calls are rare, so they carry the text of the script, and need no second try.
fn call_of(link: &Link) -> ScriptCall {
    link.only_call.unwrap_or(ScriptCall::Eval)
}

/// Reads the header without a script.
pub(crate) fn read(ledger: &[u8]) -> [Cmd; 2] {
    [redis::cmd("HMGET").arg(ledger).arg(&["witness", "since", "clean"]).take(), redis::cmd("TIME")]
}

pub(super) fn quick_check(ledger: &[u8]) -> Cmd {
    redis::cmd("HMGET").arg(ledger).arg("witness").take()
}

/// `own` is the client's own ledger.
pub(crate) fn store(judgment: &Judgment, own: &[u8], link: &Link) -> Cmd {
    let ledger = judgment.namespace.as_ref().map_or_else(|| own.to_vec(), |key| key.ledger().concat());
    header_script(&ledger, Action::Judge(judgment), call_of(link))
}

pub(crate) fn encode(check: &Check, ledger: &[u8], link: &Link) -> Pipeline {
    let script = |action| vec![header_script(ledger, action, call_of(link))];
    let mut commands = match *check {
        Check::Quick => vec![quick_check(ledger)],
        Check::Look { replacement: Some(replacement), .. } => {
            script(Action::Replace(replacement, Duration::ZERO))
        }
        Check::Look { .. } if link.has_time => read(ledger).into(),
        Check::Look { .. } => script(Action::Read),
    };
    if let Check::Look { is_full, .. } = *check
        && has_info(link)
    {
        // Redis 6 accepts only one section.
        let section = |name: &str| redis::cmd("INFO").arg(name).take();
        commands.extend(if is_full { statistics() } else { ["server", "replication"].map(section) });
    }
    let mut pipeline = Pipeline::new();
    for command in commands {
        pipeline.add_command(command);
    }
    pipeline
}

/// Asks for all that a full look needs.
pub(super) fn statistics() -> [Cmd; 2] {
    [redis::cmd("INFO"), redis::cmd("INFO").arg("commandstats").take()]
}

/// A denied `INFO` is not asked again: it would fill the server's `ACL LOG`.
fn has_info(link: &Link) -> bool {
    link.info.facts.missing != Some(Missing::Info)
}

/// Reads the replies to all commands of a check.
pub(crate) fn decode(check: &Check, replies: &[Wire], ledger: &[u8], link: &Link) -> CheckReply {
    let Check::Look { is_full, .. } = *check else {
        return CheckReply::Quick(replies[0].as_sequence().and_then(|fields| value_in(fields.first()?)));
    };
    let (header, info) = replies.split_at(replies.len() - if has_info(link) { 2 } else { 0 });
    if let Some(refusal) = refusal_in(info, ledger, &link.target).filter(Refusal::is_passing) {
        return CheckReply::Busy(refusal);
    }
    let [first, second] = [0, 1].map(|index| Info::of(info.get(index).unwrap_or(&Wire::Nil)));
    let (look, replication) = if is_full {
        (full_look(header, &first, &second, &link.target), first.replication())
    } else {
        (look(header, &first, &link.target), second.replication())
    };
    CheckReply::Look { look, replication, refusal: refusal_in(header, ledger, &link.target) }
}

/// Like [`look`], with the replies to [`statistics`], which were sent behind it.
pub(super) fn full_look(header: &[Wire], info: &Info<'_>, commands: &Info<'_>, target: &Target) -> Look {
    let (lossless_uptime, present_verdict) = (info.lossless_uptime(commands), info.verdict());
    Look { lossless_uptime, present_verdict, ..look(header, info, target) }
}

/// Reads the replies to [`read`], or that of `header.lua`. A header that the server refuses to show counts as
/// missing.
pub(crate) fn look(replies: &[Wire], info: &Info<'_>, target: &Target) -> Look {
    let parts = match replies {
        [Wire::Array(parts)] => parts,
        _ => replies,
    };
    let part = |index: usize| parts.get(index).and_then(Wire::as_sequence).unwrap_or_default();
    let [witness, since, verdict] = [0, 1, 2].map(|index| part(0).get(index).unwrap_or(&Wire::Nil));
    let age = time_in(part(1)).zip(micros(since)).and_then(|(now, since)| now.checked_sub(since));
    let age = age.map(Duration::from_micros);
    Look {
        witness: value_in(witness).map(|value| Witness { value, age }),
        doubt: doubt(age.unwrap_or_default(), since, verdict),
        database: target.info().redis_settings().db(),
        run_id: info.run_id(),
        ..Look::default()
    }
}

/// Parses the reply to `TIME`, in microseconds.
pub(crate) fn time_in(parts: &[Wire]) -> Option<u64> {
    let [seconds, rest] = parts else { return None };
    micros(seconds)?.checked_mul(1_000_000)?.checked_add(micros(rest)?)
}

fn value_in(reply: &Wire) -> Option<Value> {
    match reply {
        Wire::BulkString(value) => Some(Value::from_wire(value)),
        _ => None,
    }
}

/// Returns the first error among the replies about a ledger.
pub(super) fn refusal_in(replies: &[Wire], ledger: &[u8], target: &Target) -> Option<Refusal> {
    let error = replies.iter().find_map(|reply| match reply {
        Wire::ServerError(error) => Some(error),
        _ => None,
    })?;
    Some(match refusal(error, |text| target.printable(text)) {
        Refusal::NoPermission(_) => denied(ledger),
        other => other,
    })
}
