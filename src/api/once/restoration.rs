//! Writes the record of a period back to a node that may have lost it.
//!
//! With Redis's default snapshots, a crash just after a monthly run loses the record of that run, but not the
//! older record of the schedule. A replica that starts weeks later would then repeat the run. Reading the
//! record regularly would not help, because a missing record looks the same after `forget`. But a node that
//! may have lost data also waits before it votes again. So a running schedule writes the record when such a
//! wait begins, and no call gets the lock of the job from that node until the wait ends.

use std::collections::BTreeSet;

use tokio::sync::watch;

use super::OnceJob;
use super::slot::Slot;
use super::timetable::Occurrence;
use crate::client::context::ClientContext;
use crate::protocol::once::has_record;
use crate::protocol::round::Round;
use crate::protocol::text::{in_utc, printable};
use crate::protocol::time::Instant;
use crate::protocol::voter::readiness::{Use, Voters};
use crate::protocol::wire::{Answer, Command, NodeIndex, Usage, Value};

/// Notices when nodes begin to wait for their vote.
pub(super) struct NewWaits<'a> {
    context: &'a ClientContext,
    voters: watch::Receiver<Voters>,
    /// When the last wait of each node ends, or has ended.
    known_ends: Vec<Instant>,
}

impl<'a> NewWaits<'a> {
    pub(super) fn new(context: &'a ClientContext) -> Self {
        let mut waits = NewWaits { context, voters: context.voters.subscribe(), known_ends: Vec::new() };
        waits.known_ends = waits.ends();
        waits
    }

    /// Returns the next nodes that begin a wait. Cancel safe.
    pub(super) async fn next(&mut self) -> BTreeSet<NodeIndex> {
        loop {
            self.voters.changed().await.expect("the client has the sender");
            let (ends, now) = (self.ends(), self.context.clock.now());
            // The first connect replaces a wait without an end, also if the node can vote at once.
            let is_new = |node: &NodeIndex| match self.known_ends[*node] {
                Instant::NEVER => now < ends[*node] && ends[*node] < Instant::NEVER,
                known => known < ends[*node],
            };
            let nodes: BTreeSet<_> = (0..ends.len()).filter(is_new).collect();
            self.known_ends = ends;
            if !nodes.is_empty() {
                return nodes;
            }
        }
    }

    fn ends(&mut self) -> Vec<Instant> {
        self.voters.borrow_and_update().0.iter().map(|node| node.for_use(Use::Plain).from).collect()
    }
}

/// Makes one attempt to write the record to these nodes. Returns those that have not confirmed it.
pub(super) async fn restore(
    job: &OnceJob,
    period: &Occurrence,
    value: Value,
    mut nodes: BTreeSet<NodeIndex>,
) -> BTreeSet<NodeIndex> {
    let (client, slot) = (&job.request.client, Slot::Period(period.clone()));
    let record = job.record(&slot, &job.full_name(&slot));
    // The answer to a write does not show whether the record was missing, because a plain `SET` precedes its
    // script.
    let read = Command::Inspect { key: record.key.with(Usage::Untracked) };
    let before = client.context.ask_all(client.config(), &read).await;
    let command = |node| if nodes.contains(&node) { record.restore(value.clone()) } else { read.clone() };
    let written = client.context.ask_until(client.config(), command, Round::is_complete).await;
    nodes.retain(|node| {
        let is_confirmed = written.answer(*node).is_some_and(|answer| has_record(&answer.reply));
        if is_confirmed && before.answer(*node).is_some_and(|answer| answer.reply == Answer::Seen(None)) {
            warn!(
                job = %printable(&job.name),
                scheduled = %in_utc(period.start.as_secs()),
                node = &*client.config().nodes[*node],
                "schedule has restored the record that its present period is done, because a node lacked it"
            );
        }
        !is_confirmed
    });
    nodes
}
