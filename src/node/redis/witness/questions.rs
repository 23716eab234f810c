//! The commands with which a client reads and writes the witness, and the meaning of their replies.
//!
//! None of them is a script, because Redis Cloud forbids `INFO` there.

use std::time::Duration;

use redis::{Cmd, Pipeline, Value as Wire};

use crate::node::redis::address::target::Target;
use crate::node::redis::codec::errors::refusal;
use crate::node::redis::info::Info;
use crate::node::redis::transport::link::Link;
use crate::protocol::text::quoted;
use crate::protocol::time::Ttl;
use crate::protocol::voter::facts::Missing;
use crate::protocol::voter::messages::{Check, CheckReply};
use crate::protocol::voter::witness::{Look, Replacement, WITNESS_LIFE, Witness};
use crate::protocol::wire::{Refusal, Value};
use crate::system::entropy::unique;

/// Asks for the value and the remaining time. `INFO` completes the look.
pub(crate) fn read(key: &[u8]) -> [Cmd; 2] {
    [redis::cmd("GET").arg(key).take(), redis::cmd("PTTL").arg(key).take()]
}

/// Asks for the value, and for the number of evicted keys.
pub(super) fn quick_check(key: &[u8]) -> [Cmd; 2] {
    [redis::cmd("GET").arg(key).take(), redis::cmd("INFO").arg("stats").take()]
}

pub(crate) fn encode(check: &Check, key: &[u8], link: &Link) -> Pipeline {
    let mut pipeline = Pipeline::new();
    let commands: Vec<Cmd> = match check {
        Check::Quick { has_evictions } => quick_check(key)[..=usize::from(*has_evictions)].into(),
        Check::Look { replacement, has_statistics } => {
            let write = replacement.iter().map(|replacement| write(key, replacement, Duration::ZERO));
            let info =
                [redis::cmd("INFO"), statistics()].into_iter().take(info_commands(*has_statistics, link));
            write.chain(read(key)).chain(info).collect()
        }
    };
    for command in commands {
        pipeline.add_command(command);
    }
    pipeline
}

/// Reads the replies to all commands of a check.
pub(crate) fn decode(check: &Check, replies: &[Wire], key: &[u8], link: &Link) -> CheckReply {
    let Check::Look { has_statistics, .. } = check else {
        let evicted_keys = replies.get(1).and_then(|stats| Info::of(stats).evicted_keys());
        return CheckReply::Quick { witness: value_in(&replies[0]), evicted_keys };
    };
    let (about_witness, rest) = replies.split_at(replies.len() - info_commands(*has_statistics, link));
    let [.., value, remaining] = about_witness else { unreachable!("each look reads both") };
    let info = rest.first().unwrap_or(&Wire::Nil);
    if let Some(refusal) = refusal_in([info], key, &link.target).filter(Refusal::is_passing) {
        return CheckReply::Busy(refusal);
    }
    let info = Info::of(info);
    let lossless_uptime = rest.get(1).and_then(|statistics| info.lossless_uptime(&Info::of(statistics)));
    CheckReply::Look {
        look: Look { lossless_uptime, ..look(value, remaining, &info, &link.target) },
        replication: info.replication(),
        refusal: refusal_in(about_witness, key, &link.target),
    }
}

/// A denied `INFO` is not asked again: it would fill the server's `ACL LOG`.
fn info_commands(has_statistics: bool, link: &Link) -> usize {
    if link.info.facts.missing == Some(Missing::Info) { 0 } else { 1 + usize::from(has_statistics) }
}

/// Writes a witness that looks `age` old.
pub(super) fn write(key: &[u8], replacement: &Replacement, age: Duration) -> Cmd {
    let life = Ttl::from_duration(WITNESS_LIFE.saturating_sub(age)).as_millis();
    let mut command = redis::cmd("SET");
    command.arg(key).arg(replacement.found.new_witness(unique()).as_bytes()).arg("PX").arg(life);
    command.arg((!replacement.overwrites).then_some("NX"));
    command
}

/// Asks for what [`Info::lossless_uptime`] needs.
pub(super) fn statistics() -> Cmd {
    redis::cmd("INFO").arg("commandstats").take()
}

/// Reads the replies to [`read`] and `INFO`. A witness that the server refuses to show counts as missing.
pub(crate) fn look(value: &Wire, remaining: &Wire, info: &Info<'_>, target: &Target) -> Look {
    let age = match remaining {
        Wire::Int(millis) => u64::try_from(*millis).ok().map(Duration::from_millis),
        _ => None,
    };
    let age = age.and_then(|remaining| WITNESS_LIFE.checked_sub(remaining));
    let witness = value_in(value).map(|value| Witness { value, age });
    let server = info.server_state(target.info().redis_settings().db());
    Look { witness, server, lossless_uptime: None }
}

fn value_in(reply: &Wire) -> Option<Value> {
    match reply {
        Wire::BulkString(value) => Some(Value::from_wire(value)),
        _ => None,
    }
}

/// Returns the first error among the replies about the witness.
pub(super) fn refusal_in<'a>(
    replies: impl IntoIterator<Item = &'a Wire>,
    key: &[u8],
    target: &Target,
) -> Option<Refusal> {
    let error = replies.into_iter().find_map(|reply| match reply {
        Wire::ServerError(error) => Some(error),
        _ => None,
    })?;
    Some(match refusal(error, |text| target.printable(text)) {
        // Redis 7.0 does not name the key, and the user would look for a permission for the lock.
        Refusal::NoPermission(Some(text)) => {
            Refusal::NoPermission(Some(format!("{text} (for the witness {})", quoted(key)).into()))
        }
        other => other,
    })
}
