//! Decodes the replies of a server into the answers that the protocol reads.

use std::time::Duration;

use redis::Value as Wire;

use super::errors::{is_unknown_script, refusal};
use crate::protocol::fencing::marker::{Nonce, VoteCheck};
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::ledger::{Doubt, LedgerId, Verdict};
use crate::protocol::time::Instant;
use crate::protocol::wire::{
    Answer, Command, KeyState, MarkerReport, NodeAnswer, Proclamation, QueueReport, Unknown, Value,
};

pub(super) const UNEXPECTED_REPLY: Answer = Answer::Unknown(Unknown::UnexpectedReply);

/// A decoded reply.
#[derive(Debug, PartialEq)]
pub(crate) enum DecodedReply {
    Answer(NodeAnswer),
    /// The server does not know the script. Nothing was executed.
    NoScript,
}

/// Separates the result of a script from what `dated.lua` has added.
pub(crate) fn without_doubt(mut reply: Wire) -> (Wire, Option<Doubt>) {
    if let Wire::Array(parts) = &mut reply
        && let [Wire::BulkString(mark), Wire::Int(age), since, verdict, result] = &mut parts[..]
        && mark == b"ledger"
    {
        let age = Duration::from_millis(u64::try_from(*age).unwrap_or(0));
        return (std::mem::replace(result, Wire::Nil), doubt(age, since, verdict));
    }
    (reply, None)
}

/// Parses the fields `since` and `clean` of a ledger.
pub(crate) fn doubt(age: Duration, since: &Wire, verdict: &Wire) -> Option<Doubt> {
    let verdict = match verdict {
        Wire::BulkString(text) => Some(if text == b"1" { Verdict::Clean } else { Verdict::Unclean }),
        _ => None,
    };
    Doubt::of(age, micros(since).map(LedgerId), verdict)
}

/// Parses a time of the server.
pub(crate) fn micros(reply: &Wire) -> Option<u64> {
    let Wire::BulkString(text) = reply else { return None };
    str::from_utf8(text).ok()?.parse().ok()
}

/// Decodes the reply to a command, [without its doubt](without_doubt). `show` prepares the text of an error for people.
pub(crate) fn decode(command: &Command, reply: Wire, show: impl Fn(&str) -> String) -> DecodedReply {
    if is_unknown_script(&reply) {
        return DecodedReply::NoScript;
    }
    if let Wire::ServerError(error) = &reply {
        return DecodedReply::Answer(Answer::Unknown(Unknown::Refused(refusal(error, show))).into());
    }
    DecodedReply::Answer(match (command, command.vote_check(), reply) {
        (_, _, Wire::Int(0)) if command.is_peek() => Answer::Missing.into(),
        (_, _, Wire::Int(-1)) if command.is_peek() => Answer::Foreign.into(),
        (Command::CheckMarker { .. } | Command::AllowVoting { .. }, _, reply) => {
            marker_reply(&reply).unwrap_or(UNEXPECTED_REPLY).into()
        }
        (_, VoteCheck::ByMarker(_), reply) => checked(command, reply).unwrap_or(UNEXPECTED_REPLY.into()),
        (_, VoteCheck::ByClient, reply) => decode_plain(command, reply).into(),
    })
}

/// The decoded reply to a batch.
#[derive(Debug, PartialEq)]
pub(crate) enum DecodedBatch {
    /// The same reply for all commands.
    Same(Wire),
    /// One reply for each command.
    Each(Vec<Wire>),
    /// An error of the whole call. No lock was changed, except that earlier keys of a batch of renewals may
    /// be renewed.
    Refused(Wire),
}

/// Decodes the reply to a batch of `length` commands.
pub(crate) fn decode_batch(vote_check: VoteCheck, length: usize, reply: Wire) -> DecodedBatch {
    if let Wire::ServerError(_) = reply {
        return DecodedBatch::Refused(reply);
    }
    let VoteCheck::ByMarker(_) = vote_check else { return results(length, reply) };
    // The reply of `fenced.lua`: whether the server can vote, and the reply of the inner script.
    let Wire::Array(parts) = reply else { return DecodedBatch::Same(Wire::Nil) };
    let Ok([can_vote, reply]) = <[Wire; 2]>::try_from(parts) else { return DecodedBatch::Same(Wire::Nil) };
    let checked = |result| Wire::Array(vec![can_vote.clone(), result]);
    match results(length, reply) {
        DecodedBatch::Same(result) => DecodedBatch::Same(checked(result)),
        DecodedBatch::Each(results) => DecodedBatch::Each(results.into_iter().map(checked).collect()),
        refused @ DecodedBatch::Refused(_) => refused,
    }
}

fn results(length: usize, reply: Wire) -> DecodedBatch {
    match reply {
        Wire::Int(successes) if usize::try_from(successes) == Ok(length) => DecodedBatch::Same(Wire::Int(1)),
        Wire::Array(results) if results.len() == length => DecodedBatch::Each(results),
        // This reply is invalid for every command.
        _ => DecodedBatch::Same(Wire::Nil),
    }
}

/// Reads the reply of `marker.lua`.
fn marker_reply(reply: &Wire) -> Option<Answer> {
    let Wire::Array(parts) = reply else { return None };
    match &parts[..] {
        [Wire::Int(1), Wire::BulkString(text)] => number(text).map(Answer::CanVote),
        [
            Wire::Int(0),
            Wire::BulkString(text),
            Wire::Int(is_new @ (0 | 1)),
            Wire::Int(highest),
            Wire::Int(age),
            Wire::Int(foreign_locks),
            Wire::Int(had_other_process @ (0 | 1)),
        ] => {
            let (nonce, highest) = (nonce(text)?, FencingToken::new(u64::try_from(*highest).ok()?));
            let millis = |number: i64| (number >= 0).then(|| u32::try_from(number).unwrap_or(u32::MAX));
            Some(Answer::CannotVote(MarkerReport {
                nonce,
                is_new: *is_new == 1,
                highest,
                age_ms: millis(*age)?,
                foreign_locks_ms: millis(*foreign_locks)?,
                had_other_process: *had_other_process == 1,
            }))
        }
        _ => None,
    }
}

/// Decodes the reply of `fenced.lua`: whether the server can vote, and the reply of the inner script.
fn checked(command: &Command, reply: Wire) -> Option<NodeAnswer> {
    let Wire::Array(parts) = reply else { return None };
    let [Wire::Int(can_vote), reply] = <[Wire; 2]>::try_from(parts).ok()? else { return None };
    match (decode_plain(command, reply), can_vote) {
        (UNEXPECTED_REPLY, _) => None,
        (reply, 1) => Some(reply.into()),
        (reply, 0) => Some(NodeAnswer { reply, votes_from: Some(Instant::NEVER) }),
        _ => None,
    }
}

/// Parses a nonce of exactly 32 hex digits.
fn nonce(text: &[u8]) -> Option<Nonce> {
    let is_whole = text.len() == 32 && text.iter().all(u8::is_ascii_hexdigit);
    let digits = std::str::from_utf8(text).ok().filter(|_| is_whole)?;
    u128::from_str_radix(digits, 16).ok().map(Nonce)
}

/// Parses a fencing token. Scripts return tokens as text, because Lua would round large numbers.
fn number(text: &[u8]) -> Option<FencingToken> {
    let digits = std::str::from_utf8(text).ok().filter(|digits| !digits.starts_with('+'))?;
    digits.parse().ok().map(FencingToken::new)
}

/// Parses the result of a script, followed by the largest accepted fencing token.
fn counter(parts: &[Wire]) -> Option<(i64, FencingToken)> {
    match parts {
        [Wire::Int(said), Wire::BulkString(text)] => number(text).map(|counter| (*said, counter)),
        _ => None,
    }
}

fn decode_plain(command: &Command, reply: Wire) -> Answer {
    match (command, reply) {
        (Command::Acquire { .. }, Wire::Int(1)) => Answer::Granted,
        (Command::Acquire { .. }, Wire::Int(-1)) => Answer::Denied,
        (Command::Propose { .. }, Wire::Int(1)) => Answer::GrantedWithToken,
        (Command::Propose { .. }, Wire::Array(parts)) => match counter(&parts) {
            Some((2, counter)) => Answer::GrantedWithoutToken(counter),
            Some((3, counter)) => Answer::DeniedWithToken(counter),
            _ => UNEXPECTED_REPLY,
        },
        (Command::Raise { .. }, Wire::Int(1)) => Answer::TokenRaised,
        (Command::Raise { .. }, Wire::Array(parts)) => match counter(&parts) {
            Some((2, counter)) => Answer::GrantedWithoutToken(counter),
            _ => UNEXPECTED_REPLY,
        },
        (Command::Extend { .. }, Wire::Int(1)) => Answer::Present,
        (Command::Extend { .. }, Wire::Int(2)) => Answer::Restored,
        (Command::Release { .. }, Wire::Int(1)) => Answer::Deleted { others_wait: false },
        (Command::Release { .. }, Wire::Int(2)) => Answer::Deleted { others_wait: true },
        (Command::Confirm { .. }, Wire::Int(said @ (1 | 2))) => Answer::Kept { others_wait: said == 2 },
        (Command::LeaveWaitList { .. }, Wire::Int(-1 | 0)) => Answer::LeftWaitList,
        (Command::LeaveWaitList { .. }, reply) => {
            sighting(&reply).map_or(UNEXPECTED_REPLY, |_| Answer::LeftWaitList)
        }
        (Command::JoinWaitList { .. } | Command::Enqueue { .. }, reply) => {
            let joined = if let Command::Enqueue { .. } = command { queued(&reply) } else { listed(&reply) };
            // inspect.lua is called instead if the wait list cannot be used.
            joined.or_else(|| sighting(&reply).map(Answer::Seen)).unwrap_or(UNEXPECTED_REPLY)
        }
        (Command::Proclaim { .. }, Wire::Int(1)) => Answer::Proclaimed,
        (
            Command::Extend { .. }
            | Command::Raise { .. }
            | Command::Release { .. }
            | Command::Confirm { .. }
            | Command::Proclaim { .. },
            Wire::Int(said @ (0 | -1)),
        ) => {
            if said == 0 {
                Answer::Missing
            } else {
                Answer::Foreign
            }
        }
        (Command::Follow { .. }, reply) => followed(reply).unwrap_or(UNEXPECTED_REPLY),
        (Command::Inspect { .. }, reply) => sighting(&reply).map_or(UNEXPECTED_REPLY, Answer::Seen),
        (Command::Exists { .. }, Wire::Int(-2)) => Answer::Missing,
        (Command::Exists { .. }, Wire::Int(0)) => Answer::Foreign,
        (Command::Remove { .. }, reply) => sighting(&reply).map_or(UNEXPECTED_REPLY, Answer::Removed),
        _ => UNEXPECTED_REPLY,
    }
}

/// Parses the reply of `join_wait_list.lua`.
fn listed(reply: &Wire) -> Option<Answer> {
    let Wire::Array(parts) = reply else { return None };
    let (Wire::Int(is_listed @ (0 | 1)), key) = parts.split_first()? else { return None };
    let seen = if key.is_empty() { None } else { sighting(&Wire::Array(key.to_vec()))? };
    Some(if *is_listed == 1 { Answer::OnWaitList(seen) } else { Answer::Seen(seen) })
}

/// Parses the reply of `enqueue.lua`.
fn queued(reply: &Wire) -> Option<Answer> {
    let Wire::Array(parts) = reply else { return None };
    let [Wire::Int(time), Wire::Int(is_reserved @ (0 | 1)), Wire::Int(notifies @ (0 | 1)), joined] =
        &parts[..]
    else {
        return None;
    };
    let (time, is_reserved, notifies) = (u64::try_from(*time).ok()?, *is_reserved == 1, *notifies == 1);
    Some(match listed(joined)? {
        Answer::OnWaitList(key) => Answer::Queued(Box::new(QueueReport { key, is_reserved, notifies, time })),
        unlisted => unlisted,
    })
}

/// Parses a value and its remaining time, or `Nil`. Returns `None` if the reply is neither.
fn sighting(reply: &Wire) -> Option<Option<KeyState>> {
    match reply {
        Wire::Nil => Some(None),
        Wire::Array(parts) => match &parts[..] {
            [Wire::BulkString(value), Wire::Int(millis)] => {
                let expires_in = time_to_live(*millis)?;
                Some(Some(KeyState { value: Value::from_wire(value), expires_in }))
            }
            _ => None,
        },
        _ => None,
    }
}

/// Like [`sighting`], with the text that the leader of an election stores.
fn followed(reply: Wire) -> Option<Answer> {
    let parts = match reply {
        Wire::Nil => return Some(Answer::Seen(None)),
        Wire::Array(parts) => parts,
        _ => return None,
    };
    let [value, millis, said] = <[Wire; 3]>::try_from(parts).ok()?;
    let said = match said {
        Wire::Nil => None,
        Wire::BulkString(bytes) => Some(Proclamation::from_wire(&bytes)),
        _ => return None,
    };
    sighting(&Wire::Array(vec![value, millis]))?.map(|seen| Answer::Followed(seen, said))
}

/// Parses a reply to `PTTL`. -1 means no expiry. Other negative numbers are invalid for an existing key.
fn time_to_live(millis: i64) -> Option<Option<Duration>> {
    match millis {
        -1 => Some(None),
        _ => u64::try_from(millis).ok().map(|millis| Some(Duration::from_millis(millis))),
    }
}
