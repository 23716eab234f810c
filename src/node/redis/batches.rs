//! Collects commands that can share a script call, and decides which commands may overtake them.
//!
//! The commands of one lock keep their order, except those of different readers: these could have arrived in
//! any order. Polls keep their place among all commands.

use std::collections::HashSet;

use foldhash::fast::RandomState;

use super::codec::encode::{BatchKind, ReaderAction};
use super::request::CommandRequest;
use crate::protocol::settings::MAX_PERMITS;
use crate::protocol::wire::{Command, Key};

/// The maximum number of commands in one call, except for polls. The server does nothing else while it runs
/// the call.
///
/// With 64 callers on three servers, batches of releases gain about 25 %, and batches of proposals about 50
/// %. Without batches of extensions, a client with 300 000 locks loses them.
const LARGEST_BATCH: usize = 64;

/// The batches that are not written yet.
#[derive(Default)]
pub(super) struct Batches {
    attempts: Batch,
    extensions: Batch,
    reader_writes: Batch,
    releases: Batch,
    reader_releases: Batch,
    /// Empty if another batch is not.
    polls: Batch,
}

impl Batches {
    /// Returns whether all batches must be written before this command. `kind` is `None` if it is sent alone.
    pub(super) fn must_precede(&mut self, command: &Command, kind: Option<BatchKind>) -> bool {
        let locks =
            [&self.attempts, &self.extensions, &self.reader_writes, &self.releases, &self.reader_releases];
        let keeps_its_place = match kind {
            Some(BatchKind::Poll(_)) => self.polls.requests.is_empty(),
            // Commands that only read, or that concern all locks of a namespace, keep their place, too.
            None if command.written_value().is_none() => true,
            _ => {
                !self.polls.requests.is_empty()
                    || locks.iter().any(|batch| batch.conflicts_with(command))
                    || self.has_release_of_gate(command)
            }
        };
        keeps_its_place || kind.is_some_and(|kind| !self.of(kind).accepts(command, kind))
    }

    /// Call [`must_precede`](Self::must_precede) first.
    pub(super) fn push(&mut self, request: CommandRequest, kind: BatchKind) {
        let batch = self.of(kind);
        batch.keys.insert(request.command.key().clone());
        batch.requests.push(request);
    }

    /// Returns all batches, in the order in which they are written.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Vec<CommandRequest>> + use<> {
        let Batches { attempts, extensions, reader_writes, releases, reader_releases, polls } = self;
        // Readers first, or a later writer would take the gate before them.
        let all = [reader_writes, attempts, extensions, releases, reader_releases, polls].map(Batch::take);
        all.into_iter().filter(|requests| !requests.is_empty())
    }

    fn of(&mut self, kind: BatchKind) -> &mut Batch {
        match kind {
            BatchKind::Acquire { .. } | BatchKind::Propose { .. } => &mut self.attempts,
            BatchKind::Extend { .. } => &mut self.extensions,
            BatchKind::Release => &mut self.releases,
            BatchKind::Readers { action: ReaderAction::Release, .. } => &mut self.reader_releases,
            BatchKind::Readers { .. } => &mut self.reader_writes,
            BatchKind::Poll(_) => &mut self.polls,
        }
    }

    /// A reader's `Acquire` reads the gate, so a writer of this client that has already given up would deny it.
    fn has_release_of_gate(&self, command: &Command) -> bool {
        matches!(command, Command::Acquire { key, .. }
            if key.is_shared() && !self.releases.keys.is_empty() && self.releases.keys.contains(&key.gate()))
    }
}

/// Commands that will be sent in one call: at most one for each lock, or for each reader of one lock.
#[derive(Default)]
struct Batch {
    requests: Vec<CommandRequest>,
    keys: HashSet<Key, RandomState>,
}

impl Batch {
    fn accepts(&self, command: &Command, kind: BatchKind) -> bool {
        let key = command.key();
        let fits = |CommandRequest { command: first, .. }: &CommandRequest| {
            BatchKind::of(first) == Some(kind)
                && first.key().namespace() == key.namespace()
                // The server tracks all keys of a call, or none.
                && first.key().is_tracked() == key.is_tracked()
                // A call is for the readers of one lock, or for different locks.
                && self.keys.contains(key) == key.is_shared()
        };
        let max = if matches!(kind, BatchKind::Poll(_)) { MAX_PERMITS } else { LARGEST_BATCH };
        self.requests.len() < max && self.requests.first().is_none_or(fits)
    }

    /// Returns whether the order of this batch and the command matters.
    fn conflicts_with(&self, command: &Command) -> bool {
        let is_of_another_reader = |CommandRequest { command: other, .. }: &CommandRequest| {
            command.key().is_shared() && other.key().is_shared() && other.value() != command.value()
        };
        self.keys.contains(command.key()) && !self.requests.iter().all(is_of_another_reader)
    }

    fn take(&mut self) -> Vec<CommandRequest> {
        self.keys.clear();
        std::mem::take(&mut self.requests)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::ReplySender;
    use crate::protocol::fencing::marker::VoteCheck;
    use crate::protocol::time::Ttl;
    use crate::protocol::wire::{NotifyNext, Usage, Value};

    const TTL: Ttl = Ttl::from_millis(1_000);

    fn key(name: &str, usage: Usage) -> Key {
        Key::of_lock("redlock", name.as_bytes()).with(usage)
    }

    fn acquire(key: &Key, value: u8) -> Command {
        Command::Acquire { key: key.clone(), value: Value::from_wire(&[value]), ttl: TTL }
    }

    fn release(key: &Key, value: u8) -> Command {
        let (key, value) = (key.clone(), Value::from_wire(&[value]));
        Command::Release { key, value, linger: Ttl::ZERO, retry_for: Duration::ZERO, notify: NotifyNext::Yes }
    }

    /// Returns the calls, each with the places of its commands.
    fn calls(commands: &[Command]) -> Vec<Vec<usize>> {
        let (mut batches, mut calls) = (Batches::default(), Vec::new());
        for command in commands {
            let kind = BatchKind::of(command).expect("it can be batched");
            if batches.must_precede(command, Some(kind)) {
                calls.extend(batches.take());
            }
            batches.push(CommandRequest::new(command.clone(), ReplySender::ignored()), kind);
        }
        calls.extend(batches.take());
        let place = |request: &CommandRequest| commands.iter().position(|it| *it == request.command);
        calls.iter().map(|call| call.iter().filter_map(place).collect()).collect()
    }

    /// The holder would not be told of a deletion.
    #[test]
    fn renewal_shares_no_batch_with_an_untracked_key() {
        let extend = |name, usage| Command::Extend {
            key: key(name, usage),
            value: Value::from_wire(b"v"),
            ttl: TTL,
            restore_missing: false,
            vote_check: VoteCheck::ByClient,
        };
        let commands = [("a", Usage::Untracked), ("b", Usage::Untracked), ("c", Usage::Exclusive)];
        assert_eq!(calls(&commands.map(|(name, usage)| extend(name, usage))), [vec![0, 1], vec![2]]);
    }

    #[test]
    fn readers_of_one_lock_share_calls_beside_other_locks() {
        let [reader, b, c] =
            [key("a", Usage::Shared), key("b", Usage::Exclusive), key("c", Usage::Exclusive)];
        let commands = [
            release(&reader, 1),
            acquire(&b, 2),
            acquire(&reader, 3),
            release(&reader, 4),
            acquire(&c, 5),
            acquire(&reader, 6),
        ];
        assert_eq!(calls(&commands), [[2, 5], [1, 4], [0, 3]]);
    }

    #[test]
    fn reader_keeps_its_place_where_that_matters() {
        let [reader, admitted, mutex] =
            [Usage::Shared, Usage::Admitted, Usage::Exclusive].map(|it| key("a", it));
        for commands in [
            [release(&reader, 1), acquire(&reader, 1)],
            [release(&reader, 1), acquire(&mutex, 2)],
            [release(&mutex, 1), acquire(&admitted, 2)],
            [release(&mutex.gate(), 1), acquire(&reader, 2)],
            [acquire(&reader, 1), acquire(&mutex, 2)],
            [acquire(&reader, 1), acquire(&mutex.gate(), 2)],
            [acquire(&admitted, 1), acquire(&reader, 2)],
            [acquire(&reader, 1), acquire(&key("b", Usage::Shared), 2)],
        ] {
            assert_eq!(calls(&commands), [[0], [1]], "{commands:?}");
        }
    }
}
