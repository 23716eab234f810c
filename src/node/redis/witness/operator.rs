//! The witness in `diagnose` and `bootstrap`. Both take their own look, because a read-only client takes no
//! other, and that of an idle one is seconds old.

use std::time::Duration;

use futures::future::try_join_all;
use redis::Value as Wire;
use tokio::sync::oneshot::error::RecvError;

use super::questions;
use crate::node::facts::WitnessFacts;
use crate::node::redis::context::NodeContext;
use crate::node::redis::info::Info;
use crate::node::redis::mailbox::Mailbox;
use crate::protocol::voter::readiness::Use;
use crate::protocol::voter::wait::WaitCause;
use crate::protocol::voter::witness::{Look, Replacement, Verdict};
use crate::system::clock::{Clock, SystemClock};

/// Returns what the next vote for a plain lock would find. Changes nothing.
pub(crate) async fn facts(node: &NodeContext, mailbox: &Mailbox) -> Result<WitnessFacts, RecvError> {
    let mut check = node.readiness().witness().clone();
    if !node.voter_settings().is_protected() {
        return Ok(WitnessFacts::Ready);
    }
    let (mut look, replies) = look(node, mailbox).await?;
    if check.judge(SystemClock.now(), &look) == Verdict::Unused {
        return Ok(WitnessFacts::Ready);
    }
    if let Some(refusal) = questions::refusal_in(&replies[..2], &node.notifications.witness(), &node.target) {
        return Ok(WitnessFacts::Refused(refusal));
    }
    if check.could_skip_wait(&look) {
        let statistics = mailbox.ask(questions::statistics()).await?;
        look.lossless_uptime = Info::of(&replies[2]).lossless_uptime(&Info::of(&statistics));
    }
    let now = SystemClock.now();
    let verdict = check.receive(now, &look);
    let (votes_from, cause) = (check.waits().plain, WaitCause::Witness(check.loss()));
    Ok(if votes_from <= now.max(node.wait(Use::Read).from) {
        WitnessFacts::Ready
    } else if node.voter_settings().is_read_only && verdict != Verdict::Intact {
        WitnessFacts::Unwritten(cause)
    } else {
        WitnessFacts::Young { ready_in: votes_from.since(now), cause }
    })
}

/// Writes a witness that looks `age` old, unless the present one is older. Jobs rely on that one's age.
pub(crate) async fn backdate(node: &NodeContext, mailbox: &Mailbox, age: Duration) -> Result<(), RecvError> {
    let (found, _) = look(node, mailbox).await?;
    if found.age().is_none_or(|present| present < age) {
        let write =
            questions::write(&node.notifications.witness(), &Replacement { found, overwrites: true }, age);
        mailbox.ask(write).await?;
    }
    Ok(())
}

/// Also returns the replies to `GET`, `PTTL` and `INFO`.
async fn look(node: &NodeContext, mailbox: &Mailbox) -> Result<(Look, Vec<Wire>), RecvError> {
    let commands = questions::read(&node.notifications.witness()).into_iter().chain([redis::cmd("INFO")]);
    let replies = try_join_all(commands.map(|command| mailbox.ask(command))).await?;
    Ok((questions::look(&replies[0], &replies[1], &Info::of(&replies[2]), &node.target), replies))
}
