//! Completes the look of a handshake, so that `connect` knows how long the node must wait. With an old,
//! intact witness, this takes no further round trip.
//!
//! No vote relies on this look alone: see `checks.rs`.

use std::time::Duration;

use redis::Pipeline;

use super::questions;
use crate::node::redis::context::NodeContext;
use crate::node::redis::info::Info;
use crate::node::redis::timeouts::Timeouts;
use crate::node::redis::transport::link::Link;
use crate::node::redis::transport::questions::{HandshakeError, ask};
use crate::protocol::voter::witness::{Look, Verdict};
use crate::system::clock::{Clock, SystemClock};

/// Replaces a missing or outdated witness. If the server refuses that, the link has no look, and the first
/// vote reports the refusal.
pub(crate) async fn complete(
    link: &mut Link,
    node: &NodeContext,
    timeouts: Timeouts,
) -> Result<(), HandshakeError> {
    let Some(first) = &link.look else { return Ok(()) };
    let check = node.readiness().witness().clone();
    let verdict = check.judge(SystemClock.now(), first);
    let must_write = matches!(verdict, Verdict::Missing | Verdict::Outdated);
    let is_young = [link.info.facts.uptime, first.age()].into_iter().flatten().any(|age| check.is_young(age));
    if must_write || verdict == Verdict::Intact && check.could_skip_wait(first) {
        link.look = look_again(link, must_write.then_some(verdict), node, timeouts).await?;
    }
    // Lets the wait of fenced locks run together with that of plain ones: see `marker.lua`.
    if (must_write || is_young) && link.look.is_some() && link.info.facts.always_master {
        link.date_master(&node.notifications, timeouts).await?;
    }
    Ok(())
}

/// Also reads the statistics. With a verdict, writes the witness first.
async fn look_again(
    link: &mut Link,
    verdict: Option<Verdict>,
    node: &NodeContext,
    timeouts: Timeouts,
) -> Result<Option<Look>, HandshakeError> {
    let key = node.notifications.witness();
    let (mut commands, mut replies) = (Pipeline::new(), Vec::new());
    let write = link
        .look
        .as_ref()
        .zip(verdict)
        .map(|(first, verdict)| questions::write(&key, first, verdict, Duration::ZERO));
    // A loss before the read is in the statistics, and a later one removes the witness that was read.
    let statistics = [redis::cmd("INFO"), questions::statistics()];
    for command in write.into_iter().chain(questions::read(&key)).chain(statistics) {
        commands.add_command(command);
    }
    ask(&mut link.connection, &commands, &mut replies, timeouts).await?;
    let [.., value, remaining, info, statistics] = &replies[..] else { unreachable!("`ask` counts them") };
    if questions::refusal_in(&replies[..replies.len() - 2], &key, &link.target).is_some() {
        return Ok(None);
    }
    let lossless_uptime = Info::of(info).lossless_uptime(&Info::of(statistics));
    Ok(Some(Look { lossless_uptime, ..questions::look(value, remaining, info, &link.target) }))
}
