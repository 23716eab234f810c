//! The commands with which a client reads and writes the witness, and the meaning of their replies.
//!
//! None of them is a script, because Redis Cloud forbids `INFO` there.

use std::time::Duration;

use redis::{Cmd, Value as Wire};

use crate::node::redis::address::target::Target;
use crate::node::redis::codec::errors::refusal;
use crate::node::redis::info::Info;
use crate::protocol::text::quoted;
use crate::protocol::time::Ttl;
use crate::protocol::voter::witness::{Look, Verdict, WITNESS_LIFE, Witness};
use crate::protocol::wire::{Refusal, Value};
use crate::system::entropy::unique;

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

/// Asks for what [`Info::lossless_uptime`] needs.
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
    let server = Info::of(info).server_state(target.info().redis_settings().db());
    Look { witness, server, lossless_uptime: None }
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
