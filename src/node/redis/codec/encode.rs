//! Encodes the commands of the protocol for a server, alone or in batches.

use std::time::Duration;

use crate::node::redis::scripts::{
    ACQUIRE, ACQUIRE_IN_TURN, ENQUEUE, EXISTS, EXTEND, EXTEND_FENCED, INSPECT, JOIN_BATCH, JOIN_WAIT_LIST,
    LEAVE_BATCH, MARKER, PROCLAIM, PROPOSE, PROPOSE_IN_TURN, RAISE, READERS, RELEASE, RELEASE_BATCH, REMOVE,
    Script, ScriptCall,
};
use crate::node::redis::transport::connection::Writer;
use crate::protocol::claim::retry::LONGEST_SLEEP_UNNOTIFIED;
use crate::protocol::fencing::marker::{Nonce, SharedConfig, VoteCheck};
use crate::protocol::fencing::token::{FURTHEST_AHEAD, FURTHEST_RAISED};
use crate::protocol::reservation::window_steps;
use crate::protocol::store::{COUNTER_TTL, WAIT_LIST_TTL};
use crate::protocol::time::Ttl;
use crate::protocol::wire::{Command, Intent, Key, NotifyNext, Place};

/// A flag of `score.lua`.
const CANNOT_BE_NOTIFIED: u64 = 64;

/// The number of arguments that [`place_arguments`] writes.
const PLACE_ARGUMENTS: usize = 5;

/// The last keys and arguments of a vote: the ledger, and what `fenced.lua` needs to check whether the server can
/// vote.
#[derive(Clone, Copy)]
struct MarkerArguments<'a> {
    vote_check: VoteCheck,
    server: ServerNames<'a>,
}

impl MarkerArguments<'_> {
    /// Returns the number of additional keys and arguments.
    fn size(self) -> (usize, usize) {
        match self.vote_check {
            VoteCheck::ByClient => (1, 0),
            VoteCheck::ByMarker(_) => (2, 6),
        }
    }

    fn choose<'a>(self, plain: &'a Script, fenced: &'a Script) -> &'a Script {
        match self.vote_check {
            VoteCheck::ByClient => plain,
            VoteCheck::ByMarker(_) => fenced,
        }
    }

    fn keys(self, key: &Key, out: &mut Writer<'_>) {
        if let VoteCheck::ByMarker(_) = self.vote_check {
            out.parts(&key.marker());
        }
        out.parts(&key.ledger());
    }

    fn arguments(self, ttl: Ttl, out: &mut Writer<'_>) {
        if let VoteCheck::ByMarker(shared_config) = self.vote_check {
            out.part(self.server.run_id.as_bytes());
            out.number(self.server.epoch);
            out.number(shared_config.fingerprint());
            out.part(self.server.all_names.as_bytes());
            out.number(shared_config.max_ttl().as_millis());
            out.number(ttl.as_millis());
        }
    }
}

/// What a client may do with the wait lists of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitListAccess<'a> {
    /// Nothing: the user has no ACL permission for them.
    Forbidden,
    /// It can notify other clients, but cannot be notified itself. Its channel is only its name in a queue.
    NotifyOthers(&'a str),
    /// It can notify other clients, and is notified on this channel.
    NotifiedOn(&'a str),
}

impl<'a> WaitListAccess<'a> {
    /// Returns the name of this client in the lists, or an empty string.
    fn channel(self) -> &'a str {
        match self {
            WaitListAccess::NotifiedOn(channel) | WaitListAccess::NotifyOthers(channel) => channel,
            WaitListAccess::Forbidden => "",
        }
    }
}

/// What the scripts for fenced locks compare with the marker, or store in it.
#[derive(Clone, Copy)]
pub(crate) struct ServerNames<'a> {
    /// The `run_id` that the server had when it was connected.
    pub(crate) run_id: &'a str,
    /// The number of the last failover, or 0.
    pub(crate) epoch: u64,
    /// The names of all nodes of this client. `settings.lua` compares and reports them.
    pub(crate) all_names: &'a str,
}

/// Encodes a command. If the client may not use wait lists, commands that only concern them become an
/// [`Inspect`](Command::Inspect).
pub(crate) fn encode(
    command: &Command,
    call: ScriptCall,
    lists: WaitListAccess<'_>,
    server: ServerNames<'_>,
    out: &mut Writer<'_>,
) {
    let marker_check = MarkerArguments { vote_check: command.vote_check(), server };
    let (more_keys, more_arguments) = marker_check.size();
    let channel = lists.channel();
    match command {
        Command::Release { key, .. } if key.is_shared() => {
            encode_batch(std::iter::once(command), call, lists, server, out);
        }
        Command::Acquire { key, value, ttl }
            if let Some(place) = key.place()
                && !channel.is_empty() =>
        {
            ACQUIRE_IN_TURN.call_on_list(key, call, 2 + PLACE_ARGUMENTS, out);
            out.number(ttl.as_millis());
            out.part(value.as_bytes());
            place_arguments(place, lists, out);
        }
        Command::Acquire { .. }
        | Command::Extend { .. }
        | Command::Propose { .. }
        | Command::Exists { .. } => {
            encode_batch(std::iter::once(command), call, lists, server, out);
        }
        Command::Raise { key, value, fence, .. } => {
            RAISE.call(call, 2 + more_keys, 4 + more_arguments, out);
            out.part(key.as_bytes());
            out.parts(&key.fence_counter());
            marker_check.keys(key, out);
            out.part(value.as_bytes());
            out.number(fence.as_u64());
            out.number(COUNTER_TTL.as_millis() as u64);
            out.number(FURTHEST_RAISED.as_micros() as u64);
            marker_check.arguments(Ttl::ZERO, out);
        }
        Command::CheckMarker { key, nonce, shared_config, intent } => {
            call_marker_script(key, call, 8, server, *shared_config, *nonce, out);
            out.part(match intent {
                Intent::Peek => b"peek",
                Intent::Read => b"read",
                Intent::MarkInUse => b"in_use",
                Intent::Overrule => b"overrule",
                Intent::Outvote => b"outvote",
            });
        }
        Command::AllowVoting { key, nonce, next_nonce, floor, shared_config } => {
            call_marker_script(key, call, 9, server, *shared_config, *next_nonce, out);
            out.number(floor.as_u64());
            out.part(in_digits(*nonce).as_bytes());
        }
        Command::Release { key, value, linger, notify, .. } => {
            let has_list = *notify != NotifyNext::No && lists != WaitListAccess::Forbidden;
            let peeks = has_list && *notify == NotifyNext::ReportOnly;
            let lingers = *linger > Ttl::ZERO;
            let arguments = match (has_list, peeks, lingers) {
                (_, _, true) => 4,
                (_, true, _) => 3,
                (true, ..) => 2,
                _ => 1,
            };
            RELEASE.call(call, 2 + usize::from(has_list), arguments, out);
            out.part(key.as_bytes());
            if has_list {
                out.parts(&key.wait_list());
            }
            out.parts(&key.ledger());
            out.part(value.as_bytes());
            // Arguments have fixed positions. So those before the last one must be present, even if they are
            // empty.
            let mode = if peeks { "peek" } else { "" };
            [channel, mode].iter().take(arguments - 1).for_each(|part| out.part(part.as_bytes()));
            if lingers {
                out.number(linger.as_millis());
            }
        }
        Command::Confirm { key, value } => {
            match lists {
                WaitListAccess::Forbidden => RELEASE.call_on(key, call, 3, out),
                _ => RELEASE.call_on_list(key, call, 3, out),
            }
            out.part(value.as_bytes());
            out.part(b"");
            out.part(b"keep");
        }
        Command::Enqueue { key, place } if !channel.is_empty() => {
            ENQUEUE.call(call, 4, PLACE_ARGUMENTS, out);
            out.part(key.as_bytes());
            out.parts(&key.wait_list());
            out.parts(&key.last_polls());
            out.parts(&key.ledger());
            place_arguments(*place, lists, out);
        }
        Command::JoinWaitList { key, .. } if matches!(lists, WaitListAccess::NotifiedOn(_)) => {
            JOIN_WAIT_LIST.call_on_list(key, call, 3, out);
            wait_list_arguments(command, channel, out);
        }
        Command::LeaveWaitList { key } if lists != WaitListAccess::Forbidden => {
            RELEASE.call_on_list(key, call, 3, out);
            wait_list_arguments(command, channel, out);
        }
        Command::Inspect { key } if command.needs_witness() => {
            INSPECT.call_on(key, call, 1, out);
            out.part(if key.adopts() { b"adopt" } else { b"date" });
        }
        Command::Inspect { key }
        | Command::JoinWaitList { key, .. }
        | Command::Enqueue { key, .. }
        | Command::LeaveWaitList { key } => {
            INSPECT.call_on(key, call, 0, out);
        }
        Command::Proclaim { key, value, said, ttl } => {
            PROCLAIM.call(call, 3, 3, out);
            out.part(key.as_bytes());
            out.parts(&key.proclamation_key());
            out.parts(&key.ledger());
            out.part(value.as_bytes());
            out.part(said.as_bytes());
            out.number(ttl.as_millis());
        }
        Command::Follow { key } => {
            INSPECT.call(call, 3, 0, out);
            out.part(key.as_bytes());
            out.parts(&key.proclamation_key());
            out.parts(&key.ledger());
        }
        Command::Remove { key } => REMOVE.call_on(key, call, 0, out),
    }
}

/// Encodes the write that precedes a command that [writes a record](Command::writes_record). Redis 7.0 and Valkey
/// drop a script with two writes from their log if the user `default` has no permissions, and the job would run
/// again after a restart. They keep a single write. The script then adds the shadow, and its reply counts.
pub(crate) fn encode_record(command: &Command, out: &mut Writer<'_>) {
    let Command::Extend { key, value, ttl, .. } = command else { return };
    out.command(6);
    for part in [b"SET", key.as_bytes(), value.as_bytes(), b"NX", b"PX"] {
        out.part(part);
    }
    out.number(ttl.as_millis());
}

/// Writes the three arguments of the script that joins or leaves a wait list.
fn wait_list_arguments(command: &Command, channel: &str, out: &mut Writer<'_>) {
    if let Command::JoinWaitList { waited, .. } = command {
        join_arguments(*waited, channel, out);
    } else {
        ["", channel, "leave"].iter().for_each(|part| out.part(part.as_bytes()));
    }
}

fn join_arguments(waited: Duration, channel: &str, out: &mut Writer<'_>) {
    out.part(channel.as_bytes());
    out.number(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX));
    out.number(WAIT_LIST_TTL.as_millis() as u64);
}

/// Writes the arguments of `enqueue.lua`, which are also those of `take_turn.lua`.
fn place_arguments(place: Place, lists: WaitListAccess<'_>, out: &mut Writer<'_>) {
    join_arguments(place.waited, lists.channel(), out);
    match place.ticket {
        Some(ticket) => out.number(ticket),
        None => out.part(b""),
    }
    out.number(match lists {
        WaitListAccess::NotifiedOn(_) => window_steps(place.window),
        _ => window_steps(place.window + LONGEST_SLEEP_UNNOTIFIED) + CANNOT_BE_NOTIFIED,
    });
}

/// The kind of a command that can share one call with others of the same kind. They must belong to different
/// locks of one namespace, or to different readers of one lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchKind {
    Acquire {
        ttl: Ttl,
    },
    /// A release without any other options.
    Release,
    Extend {
        ttl: Ttl,
        restore_missing: bool,
        is_forced: bool,
        vote_check: VoteCheck,
    },
    Propose {
        ttl: Ttl,
        shared_config: SharedConfig,
    },
    Readers {
        action: ReaderAction,
        ttl: Ttl,
    },
    Poll(PollKind),
}

/// What `readers.lua` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaderAction {
    Acquire,
    AcquireAdmitted,
    Extend,
    Restore,
    Release,
}

/// The commands that a semaphore sends for each of its permits. They change no lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PollKind {
    Exists,
    JoinWaitList,
    LeaveWaitList,
}

impl BatchKind {
    pub(crate) fn of(command: &Command) -> Option<BatchKind> {
        if command.key().is_shared() {
            return BatchKind::of_reader(command);
        }
        match command {
            Command::Acquire { ttl, .. } => Some(BatchKind::Acquire { ttl: *ttl }),
            Command::Release { linger: Ttl::ZERO, notify: NotifyNext::Yes, .. } => Some(BatchKind::Release),
            Command::Extend { key, ttl, restore_missing, vote_check, .. } => Some(BatchKind::Extend {
                ttl: *ttl,
                restore_missing: *restore_missing,
                is_forced: key.is_forced(),
                vote_check: *vote_check,
            }),
            Command::Propose { ttl, shared_config, .. } => {
                Some(BatchKind::Propose { ttl: *ttl, shared_config: *shared_config })
            }
            Command::Exists { .. } => Some(BatchKind::Poll(PollKind::Exists)),
            Command::JoinWaitList { .. } => Some(BatchKind::Poll(PollKind::JoinWaitList)),
            Command::LeaveWaitList { .. } => Some(BatchKind::Poll(PollKind::LeaveWaitList)),
            _ => None,
        }
    }

    fn of_reader(command: &Command) -> Option<BatchKind> {
        let (action, ttl) = match command {
            Command::Acquire { key, ttl, .. } if key.is_admitted() => (ReaderAction::AcquireAdmitted, *ttl),
            Command::Acquire { ttl, .. } => (ReaderAction::Acquire, *ttl),
            Command::Extend { ttl, restore_missing: false, .. } => (ReaderAction::Extend, *ttl),
            Command::Extend { ttl, .. } => (ReaderAction::Restore, *ttl),
            Command::Release { .. } => (ReaderAction::Release, Ttl::ZERO),
            _ => return None,
        };
        Some(BatchKind::Readers { action, ttl })
    }
}

/// Encodes several commands of one [`BatchKind`] as one call. If they concern wait lists, the client must be
/// allowed to use those.
pub(crate) fn encode_batch<'a>(
    commands: impl ExactSizeIterator<Item = &'a Command> + Clone,
    call: ScriptCall,
    lists: WaitListAccess<'_>,
    server: ServerNames<'_>,
    out: &mut Writer<'_>,
) {
    let Some(first) = commands.clone().next() else { return };
    let marker_check = MarkerArguments { vote_check: first.vote_check(), server };
    let (more_keys, more_arguments) = marker_check.size();
    let (length, ledger) = (commands.len(), first.key().ledger());
    let keys = commands.clone().map(Command::key);
    let values = commands.clone().filter_map(Command::value);
    match BatchKind::of(first).expect("only such commands are put together") {
        BatchKind::Acquire { ttl } => {
            ACQUIRE.call(call, length + 1, 1 + length, out);
            keys.for_each(|key| out.part(key.as_bytes()));
            out.parts(&ledger);
            out.number(ttl.as_millis());
            values.for_each(|value| out.part(value.as_bytes()));
        }
        BatchKind::Release => {
            RELEASE_BATCH.call(call, 2 * length + 1, 1 + length, out);
            keys.clone().for_each(|key| out.part(key.as_bytes()));
            keys.for_each(|key| out.parts(&key.wait_list()));
            out.parts(&ledger);
            out.part(lists.channel().as_bytes());
            values.for_each(|value| out.part(value.as_bytes()));
        }
        BatchKind::Extend { ttl, restore_missing, is_forced, .. } => {
            let script = marker_check.choose(&EXTEND, &EXTEND_FENCED);
            script.call(call, length + more_keys, 2 + length + more_arguments, out);
            keys.for_each(|key| out.part(key.as_bytes()));
            marker_check.keys(first.key(), out);
            out.number(ttl.as_millis());
            out.number(if is_forced { 2 } else { u64::from(restore_missing) });
            values.for_each(|value| out.part(value.as_bytes()));
            marker_check.arguments(ttl, out);
        }
        BatchKind::Propose { ttl, .. } => {
            // Such a proposal is never in a batch.
            let place = first.key().place().filter(|_| lists != WaitListAccess::Forbidden);
            let (script, turn) = if place.is_some() { (&PROPOSE_IN_TURN, 1) } else { (&PROPOSE, 0) };
            let arguments = 3 + 2 * length + turn * PLACE_ARGUMENTS + more_arguments;
            script.call(call, 2 * length + turn + more_keys, arguments, out);
            keys.clone().for_each(|key| out.part(key.as_bytes()));
            keys.for_each(|key| out.parts(&key.fence_counter()));
            if place.is_some() {
                out.parts(&first.key().wait_list());
            }
            marker_check.keys(first.key(), out);
            out.number(ttl.as_millis());
            out.number(COUNTER_TTL.as_millis() as u64);
            out.number(FURTHEST_AHEAD.as_micros() as u64);
            values.for_each(|value| out.part(value.as_bytes()));
            for command in commands {
                if let Command::Propose { fence, .. } = command {
                    out.number(fence.as_u64());
                }
            }
            if let Some(place) = place {
                place_arguments(place, lists, out);
            }
            marker_check.arguments(ttl, out);
        }
        // Passes only the keys that the action needs: while a hash slot is being moved, a missing key makes a
        // call fail.
        BatchKind::Readers { action, ttl } => {
            let (key, has_gate) = (first.key(), action == ReaderAction::Acquire);
            let has_list =
                (has_gate || action == ReaderAction::Release) && lists != WaitListAccess::Forbidden;
            READERS.call(call, 3 + usize::from(has_gate) + usize::from(has_list), 2 + length, out);
            out.part(key.as_bytes());
            out.parts(&key.readers());
            if has_gate {
                out.part(key.gate().as_bytes());
            }
            if has_list {
                out.parts(&key.wait_list());
            }
            out.parts(&ledger);
            out.part(match action {
                ReaderAction::Acquire | ReaderAction::AcquireAdmitted => b"acquire",
                ReaderAction::Extend => b"extend",
                ReaderAction::Restore => b"restore",
                ReaderAction::Release => b"release",
            });
            out.number(ttl.as_millis());
            values.for_each(|value| out.part(value.as_bytes()));
        }
        BatchKind::Poll(PollKind::Exists) => {
            EXISTS.call(call, length + 1, 0, out);
            keys.for_each(|key| out.part(key.as_bytes()));
            out.parts(&ledger);
        }
        BatchKind::Poll(kind) => {
            let script = if kind == PollKind::JoinWaitList { &JOIN_BATCH } else { &LEAVE_BATCH };
            script.call(call, 2 * length + 1, 3 * length, out);
            for key in keys {
                out.part(key.as_bytes());
                out.parts(&key.wait_list());
            }
            out.parts(&ledger);
            commands.for_each(|command| wait_list_arguments(command, lists.channel(), out));
        }
    }
}

/// Begins a call of `marker.lua`, with its key and the first seven arguments.
fn call_marker_script(
    key: &Key,
    call: ScriptCall,
    arguments: usize,
    server: ServerNames<'_>,
    shared_config: SharedConfig,
    nonce: Nonce,
    out: &mut Writer<'_>,
) {
    MARKER.call(call, 1, arguments, out);
    out.parts(&key.marker());
    out.part(server.run_id.as_bytes());
    out.number(server.epoch);
    out.number(shared_config.fingerprint());
    out.part(server.all_names.as_bytes());
    out.number(shared_config.max_ttl().as_millis());
    out.part(in_digits(nonce).as_bytes());
    out.number(FURTHEST_AHEAD.as_micros() as u64);
}

/// Formats a nonce as 32 hex digits.
fn in_digits(nonce: Nonce) -> String {
    format!("{:032x}", nonce.0)
}
