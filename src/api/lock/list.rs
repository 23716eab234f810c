//! Finds the locks of a namespace: scans the keys of each node, and inspects the names that it finds.
//!
//! `SCAN` returns each key that exists from its first page to its last. So if a majority of the nodes has
//! finished, one of them has shown each lock that stayed on a majority. A node that cannot vote does not
//! count, because it may have lost that key.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};

use crate::api::lock::inspect::{Inspection, no_quorum};
use crate::client::Client;
use crate::client::context::ClientContext;
use crate::error::{InspectError, SettingsError};
use crate::node::ScanTarget;
use crate::protocol::round::Round;
use crate::protocol::settings::{LockConfig, check_namespace, check_resource};
use crate::protocol::wire::{Answer, Command, Key, KeyState, NodeIndex, Refusal, Unknown};
use crate::system::clock::timeout_at;

/// The default `node_timeout` is too short for an overloaded machine, which is when operators need the list.
const MIN_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// The scans end after this many timeouts, because a broken server may never finish.
const TIMEOUTS_PER_SCAN: u32 = 30;

/// How many names are inspected at once. More would delay the renewals of this client.
const BATCH: usize = 64;

/// The locks that [`Redlock::locks`](crate::Redlock::locks) has found.
#[derive(Clone, Debug)]
pub struct LockList {
    locks: Vec<ListedLock>,
    is_complete: bool,
}

impl LockList {
    /// The locks, sorted by name.
    pub fn locks(&self) -> &[ListedLock] {
        &self.locks
    }

    /// `false` if the nodes had more names than the limit. The list is then an arbitrary part of them.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }
}

/// One entry of a [`LockList`].
#[derive(Clone, Debug)]
pub struct ListedLock {
    name: Vec<u8>,
    inspection: Inspection,
    nodes: usize,
    expires_in: Option<Duration>,
}

impl ListedLock {
    /// The name for [`Redlock::mutex`](crate::Redlock::mutex): without the namespace, and not escaped.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The holder, and whether it was seen on a [majority](Inspection::by_majority). Without a majority, the
    /// lock can still be held: its other keys may be on nodes that did not reply.
    pub fn inspection(&self) -> &Inspection {
        &self.inspection
    }

    /// The number of nodes that have shown the key of this holder.
    pub fn nodes(&self) -> usize {
        self.nodes
    }

    /// The time until the lock expires, if it is not renewed. Without a majority, the time until the last of
    /// the holder's keys expires. `None` if it never expires. [`hold_at_most`](crate::Mutex::hold_at_most)
    /// can end the lock earlier.
    pub fn expires_in(&self) -> Option<Duration> {
        self.expires_in
    }
}

pub(crate) async fn list(
    client: &Client,
    namespace: &str,
    prefix: &[u8],
    limit: usize,
) -> Result<LockList, InspectError> {
    check(namespace, prefix, limit)?;
    let search = Search::new(client, namespace);
    let (names, scanned) = search.scan(ScanTarget::Locks, prefix, limit).await?;
    let is_complete = names.len() <= limit;
    let names: Vec<_> = names.into_iter().take(limit).collect();
    let mut locks = Vec::new();
    for batch in names.chunks(BATCH) {
        for lock in join_all(batch.iter().map(|name| search.inspect(name, &scanned))).await {
            locks.extend(lock?);
        }
    }
    Ok(LockList { locks, is_complete })
}

fn check(namespace: &str, prefix: &[u8], limit: usize) -> Result<(), SettingsError> {
    check_namespace(namespace)?;
    if limit == 0 {
        return Err(SettingsError::new("limit", limit, format_args!("at least 1")));
    }
    if !prefix.is_empty() {
        return check_resource(prefix).map_err(|error| error.in_variable("prefix"));
    }
    if namespace.is_empty() {
        let bound =
            format_args!("at least 1 byte: without a namespace, all strings would be listed as locks");
        return Err(SettingsError::new("prefix", "", bound));
    }
    Ok(())
}

pub(in crate::api) struct Search<'a> {
    context: &'a ClientContext,
    config: LockConfig,
    namespace: &'a str,
}

impl<'a> Search<'a> {
    pub(in crate::api) fn new(client: &'a Client, namespace: &'a str) -> Self {
        let node_timeout = client.config().node_timeout.max(MIN_TIMEOUT);
        let quorum_timeout = node_timeout.max(MIN_QUORUM_TIMEOUT);
        let config = LockConfig { node_timeout, quorum_timeout, ..LockConfig::clone(client.config()) };
        Search { context: &client.context, config, namespace }
    }

    /// Returns the names, and the nodes that have finished their scan. These nodes are a majority.
    pub(in crate::api) async fn scan(
        &self,
        target: ScanTarget,
        prefix: &[u8],
        limit: usize,
    ) -> Result<(BTreeSet<Vec<u8>>, Vec<NodeIndex>), InspectError> {
        let Search { context, config, namespace } = self;
        let key = match target {
            ScanTarget::Locks => Key::of_lock,
            ScanTarget::Schedules => Key::of_record,
        };
        // Shows which nodes can vote. An ACL that allows the prefix also allows this key.
        let probe = Command::Inspect { key: key(namespace, &[prefix, b"\0"].concat()) };
        let mut round = context.ask_all(config, &probe).await;
        if round.count_votes() < config.quorum.majority() {
            return Err(no_quorum(context, round.report(config)));
        }
        let (start, mut scans) = (key(namespace, prefix), FuturesUnordered::new());
        for (index, node) in context.nodes.iter().enumerate() {
            if round.answer(index).is_some_and(|answer| !answer.is_not_a_vote()) {
                round.ask(index);
                // One more, because the key that is only the namespace is no lock.
                let scan = node.scan(target, &start, limit.saturating_add(1));
                scans.push(async move { (index, scan.await) });
            }
        }
        let (mut names, mut scanned) = (BTreeSet::new(), Vec::new());
        let mut deadline = context.clock.now() + config.node_timeout.saturating_mul(TIMEOUTS_PER_SCAN);
        loop {
            let next = timeout_at(&*context.clock, deadline, scans.next()).await.flatten();
            let Some((node, result)) = next else { break };
            let answer = result.map_or_else(Answer::Unknown, |endings| {
                names.extend(endings.iter().map(|ending| [prefix, ending].concat()));
                scanned.push(node);
                Answer::Seen(None)
            });
            round.receive(node, answer, context.clock.now());
            if scanned.len() == config.quorum.majority() {
                // The other nodes only add keys without a majority.
                deadline = deadline.min(context.clock.now() + config.node_timeout);
            }
        }
        if scanned.len() < config.quorum.majority() {
            round.set_deadline(deadline);
            round.time_out(context.clock.now());
            return Err(no_quorum(context, round.report(config)));
        }
        names.remove(&b""[..]);
        Ok((names, scanned))
    }

    /// Returns `None` if the lock is free by now. Waits only for the `scanned` nodes: a silent one would
    /// delay each batch.
    async fn inspect(&self, name: &[u8], scanned: &[NodeIndex]) -> Result<Option<ListedLock>, InspectError> {
        let Search { context, config, namespace } = self;
        let key = Key::of_lock(namespace, name);
        let has_quorum = |round: &Round| round.count_votes() >= config.quorum.majority();
        let is_enough = |round: &Round| {
            round.is_complete()
                || has_quorum(round) && scanned.iter().all(|node| round.answer(*node).is_some())
        };
        let round = context.ask_until(config, |_| Command::Inspect { key: key.clone() }, is_enough).await;
        // No client can hold a name that is not a string on so many nodes.
        let wrong_type = Answer::Unknown(Unknown::Refused(Refusal::WrongType));
        if round.count_all(|answer| *answer == wrong_type) > config.quorum.tolerated_failures() {
            return Ok(None);
        }
        let inspection = Inspection::of(context, &key, &round, config)?;
        let keys: Vec<&KeyState> = round
            .answers()
            .flatten()
            .filter_map(|answer| match &answer.reply {
                Answer::Seen(Some(seen)) if inspection.value() == Some(seen.value.as_bytes()) => Some(seen),
                _ => None,
            })
            .collect();
        let Some(last) = keys.iter().max_by_key(|key| key.expires_in.unwrap_or(Duration::MAX)) else {
            return Ok(None);
        };
        let expires_in = if inspection.by_majority() { inspection.expires_in() } else { last.expires_in };
        Ok(Some(ListedLock { name: name.to_vec(), nodes: keys.len(), expires_in, inspection }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::client::claim::ActiveClaims;
    use crate::node::backend::{Backend, Environment, Started};
    use crate::node::{Deliveries, Node, ReplySender, ScanFuture};
    use crate::testing::MemoryNodes;

    struct EndlessScan;

    impl Node for EndlessScan {
        fn submit(&self, _: Command, reply: ReplySender) -> Deliveries {
            Deliveries::of(|| reply.answer(Answer::Seen(None)))
        }

        fn scan(&self, _: ScanTarget, _: &Key, _: usize) -> ScanFuture {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn endless_scan_of_a_majority_times_out() {
        let started =
            MemoryNodes::seeded(1, 1).group.start(&Default::default(), Arc::new(ActiveClaims::default()));
        let Started { environment, config, .. } = started.expect("valid settings");
        let context =
            ClientContext::new(Environment { nodes: Box::new([Arc::new(EndlessScan)]), ..environment });
        let config = LockConfig { node_timeout: MIN_TIMEOUT, ..config };
        let search = Search { context: &context, config, namespace: "redlock" };
        let scan = tokio::time::timeout(Duration::from_secs(61), search.scan(ScanTarget::Locks, b"", 1));
        let error = scan.await.expect("it ends").expect_err("no node has finished").to_string();
        assert!(error.contains("no reply for 60.0s: check the load"), "{error}");
    }
}
