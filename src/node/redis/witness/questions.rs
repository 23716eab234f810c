//! The commands with which a client reads and writes the witness, and the meaning of their replies.
//!
//! None of them is a script, because Redis Cloud forbids `INFO` there.

use std::borrow::Cow;
use std::time::Duration;

use redis::{Cmd, Value as Wire};

use crate::node::redis::address::target::Target;
use crate::node::redis::codec::errors::refusal;
use crate::protocol::restart_check::certain_uptime;
use crate::protocol::text::quoted;
use crate::protocol::time::{Drift, Ttl};
use crate::protocol::wire::{Refusal, Value};
use crate::protocol::witness::{Look, ServerState, Verdict, WITNESS_LIFE, Witness};
use crate::system::entropy::unique;

/// `INFO commandstats` has a line for each of these once it was called. A reset removes the other lines.
const SIGNS_OF_LOSS: [&str; 4] =
    ["cmdstat_flushall", "cmdstat_flushdb", "cmdstat_swapdb", "cmdstat_config|resetstat"];

/// Redis 8 adds the line for a flush only when it has freed the keys in the background, and never if the
/// client has left by then. These fields show that work.
const FREED_IN_THE_BACKGROUND: [&str; 2] = ["\nlazyfree_pending_objects:", "\nlazyfreed_objects:"];

/// Asks for the value and the remaining time. `INFO` completes the look.
pub(crate) fn read(key: &[u8]) -> [Cmd; 2] {
    [redis::cmd("GET").arg(key).take(), redis::cmd("PTTL").arg(key).take()]
}

/// Writes a witness that looks `age` old. A missing one is not overwritten, so that clients that start
/// together see the same.
pub(crate) fn write(key: &[u8], look: &Look, verdict: Verdict, age: Duration) -> Cmd {
    let life = Ttl::from_duration(WITNESS_LIFE.saturating_sub(age)).as_millis();
    let mut command = redis::cmd("SET");
    command.arg(key).arg(look.new_witness(unique()).as_bytes()).arg("PX").arg(life);
    command.arg((verdict == Verdict::Missing).then_some("NX"));
    command
}

/// Asks for what [`lossless_for`] needs.
pub(crate) fn statistics() -> Cmd {
    redis::cmd("INFO").arg("commandstats").take()
}

/// Reads the replies to [`read`] and `INFO`. A witness that the server refuses to show counts as missing.
pub(crate) fn look(value: &Wire, remaining: &Wire, info: &Wire, target: &Target) -> Look {
    let age = match remaining {
        Wire::Int(millis) => u64::try_from(*millis).ok().map(Duration::from_millis),
        _ => None,
    };
    let age = age.and_then(|remaining| WITNESS_LIFE.checked_sub(remaining));
    let witness = match value {
        Wire::BulkString(value) => Some(Witness { value: Value::from_wire(value), age }),
        _ => None,
    };
    let info = &*text_of(info);
    let server = ServerState {
        database: target.info().redis_settings().db(),
        run_id: field(info, "\nrun_id:").map(Into::into),
        evicted_keys: evicted_keys(info),
        can_evict: field(info, "\nmaxmemory:") != Some("0")
            && field(info, "\nmaxmemory_policy:") != Some("noeviction"),
    };
    Look { witness, server, lossless_for: None }
}

pub(crate) fn evicted_keys(info: &str) -> Option<u64> {
    field(info, "\nevicted_keys:")?.parse().ok()
}

/// Returns [`Look::lossless_for`], from the replies to `INFO` and [`statistics`].
pub(crate) fn lossless_for(
    info: &Wire,
    statistics: &Wire,
    target: &Target,
    drift: Drift,
) -> Option<Duration> {
    let (info, statistics) = (&*text_of(info), text_of(statistics));
    let major_version: u32 = field(info, "\nredis_version:")?.split('.').next()?.parse().ok()?;
    // Before 7.0, a reset looks like any other call of `CONFIG`. A hash slot can come from a flushed master.
    let is_complete =
        major_version >= 7 && target.cluster_part().is_none() && statistics.contains("cmdstat_");
    let has_lost = evicted_keys(info) != Some(0)
        || FREED_IN_THE_BACKGROUND.iter().any(|name| field(info, name).is_some_and(|count| count != "0"))
        || SIGNS_OF_LOSS.iter().any(|sign| statistics.contains(sign));
    let uptime = Duration::from_secs(field(info, "\nuptime_in_seconds:")?.parse().ok()?);
    // Otherwise, the node waits for its restart anyway, with less rounding.
    let time = if target.appendfsync_always() { certain_uptime(uptime, drift) } else { WITNESS_LIFE };
    (is_complete && !has_lost).then_some(time)
}

/// Returns the first error among the replies about the witness.
pub(crate) fn refusal_in<'a>(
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

/// Empty for an error.
pub(crate) fn text_of(reply: &Wire) -> Cow<'_, str> {
    match reply {
        Wire::BulkString(bytes) => String::from_utf8_lossy(bytes),
        Wire::VerbatimString { text, .. } => text.into(),
        _ => "".into(),
    }
}

/// `start` is the name of the field between a newline and a colon. Unlike `InfoDict`, this allocates nothing.
fn field<'a>(info: &'a str, start: &str) -> Option<&'a str> {
    let rest = info.strip_prefix(&start[1..]).or_else(|| Some(info.split_once(start)?.1))?;
    rest.lines().next()
}
