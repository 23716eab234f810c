//! Tests of encoding and decoding.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_assert, prop_assert_eq, prop_oneof};
use proptest::sample::select;
use redis::Value as Wire;

use super::decode::*;
use super::encode::*;
use super::errors::settings_of_others;
use crate::node::redis::scripts::*;
use crate::node::redis::transport::connection::Writer;
use crate::protocol::fencing::marker::{Nonce, SharedConfig, VoteCheck};
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::quorum::Quorum;
use crate::protocol::text::printable;
use crate::protocol::time::{Instant, Ttl};
use crate::protocol::wire::{
    Answer, Command, Intent, Key, KeyState, LeaseId, MarkerReport, NodeAnswer, NotifyNext, Proclamation,
    Refusal, Signature, Unknown, Value,
};
use crate::tests::random;

fn commands() -> [Command; 8] {
    let (key, value, ttl) = on_the_wire();
    [
        Command::Acquire { key: key.clone(), value: value.clone(), ttl },
        Command::Extend {
            key: key.clone(),
            value: value.clone(),
            ttl,
            restore_missing: true,
            vote_check: VoteCheck::ByClient,
        },
        release(NotifyNext::Yes),
        Command::JoinWaitList { key: key.clone(), waited: Duration::from_millis(7) },
        Command::Inspect { key: key.clone() },
        Command::Proclaim { key: key.clone(), value, said: proclaimed("hello"), ttl },
        Command::Follow { key: key.clone() },
        Command::Remove { key },
    ]
}

fn proclaimed(text: &str) -> Proclamation {
    Proclamation::new(&on_the_wire().1, FencingToken::new(33), 0, text)
}

fn on_the_wire() -> (Key, Value, Ttl) {
    let value = Value::new(LeaseId(1), &Signature::new("w", None));
    (Key::of_lock("redlock", b"k"), value, Ttl::from_duration(Duration::from_secs(1)))
}

/// The commands for fenced locks.
fn fenced_commands() -> [Command; 5] {
    let (key, value, ttl) = on_the_wire();
    let shared_config = shared_config();
    let (fence, nonce, vote_check) = (FencingToken::new(33), Nonce(10), VoteCheck::ByMarker(shared_config));
    [
        Command::Propose { key: key.clone(), value: value.clone(), ttl, fence, shared_config },
        Command::Raise { key: key.clone(), value: value.clone(), fence, shared_config },
        Command::Extend { key: key.clone(), value, ttl, restore_missing: false, vote_check },
        Command::CheckMarker { key: key.clone(), nonce, shared_config, intent: Intent::Overrule },
        Command::AllowVoting { key, nonce, next_nonce: Nonce(11), floor: fence, shared_config },
    ]
}

fn shared_config() -> SharedConfig {
    SharedConfig::of(&["n".into()], Quorum::of(1), Ttl::from_millis(5_000))
}

fn release(notify: NotifyNext) -> Command {
    let (key, value, _) = on_the_wire();
    Command::Release { key, value, linger: Ttl::ZERO, retry_for: Duration::ZERO, notify }
}

fn lingering(notify: NotifyNext) -> Command {
    let mut command = release(notify);
    let Command::Release { linger, .. } = &mut command else { unreachable!("it is a release") };
    *linger = Ttl::from_duration(Duration::from_millis(7));
    command
}

const SERVER: ServerNames<'_> = ServerNames { run_id: "p", epoch: 3, all_names: "n" };

fn text(command: &Command, call: ScriptCall, lists: WaitListAccess<'_>) -> String {
    let mut packed = Vec::new();
    encode(command, call, lists, SERVER, &mut Writer(&mut packed));
    in_words(&packed)
}

fn in_words(packed: &[u8]) -> String {
    String::from_utf8_lossy(packed)
        .split("\r\n")
        .filter(|part| !part.starts_with(['*', '$']))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn acquire_sets_key_and_expiry_in_one_command() {
    let [acquire, ..] = commands();
    let text = text(&acquire, ScriptCall::EvalSha, WaitListAccess::Forbidden);
    let expected = "2 redlock:k redlock#held 1000 00000000000000000000000000000001:w";
    assert_eq!(text.trim_end().splitn(3, ' ').nth(2), Some(expected));
}

#[test]
fn release_names_the_wait_list_only_if_it_is_needed() {
    let (enlist, leave) = (&commands()[3], Command::LeaveWaitList { key: Key::of_lock("redlock", b"k") });
    let value = "00000000000000000000000000000001:w";
    let open = WaitListAccess::NotifiedOn("c");
    let confirm = Command::Confirm { key: on_the_wire().0, value: on_the_wire().1 };
    for (command, lists, expected) in [
        (&confirm, open, format!("3 redlock:k redlock#wait:k redlock#held {value}  keep")),
        (&confirm, WaitListAccess::Forbidden, format!("2 redlock:k redlock#held {value}  keep")),
        (&release(NotifyNext::No), open, format!("2 redlock:k redlock#held {value}")),
        (&release(NotifyNext::Yes), open, format!("3 redlock:k redlock#wait:k redlock#held {value} c")),
        (
            &release(NotifyNext::ReportOnly),
            open,
            format!("3 redlock:k redlock#wait:k redlock#held {value} c peek"),
        ),
        (
            &release(NotifyNext::Yes),
            WaitListAccess::NotifyOthers("c"),
            format!("3 redlock:k redlock#wait:k redlock#held {value} c"),
        ),
        (&release(NotifyNext::Yes), WaitListAccess::Forbidden, format!("2 redlock:k redlock#held {value}")),
        (&lingering(NotifyNext::Yes), open, format!("3 redlock:k redlock#wait:k redlock#held {value} c  7")),
        (
            &lingering(NotifyNext::ReportOnly),
            open,
            format!("3 redlock:k redlock#wait:k redlock#held {value} c peek 7"),
        ),
        (&lingering(NotifyNext::No), open, format!("2 redlock:k redlock#held {value} c  7")),
        (enlist, open, "3 redlock:k redlock#wait:k redlock#held c 7000 3000".to_owned()),
        (enlist, WaitListAccess::NotifyOthers("c"), "2 redlock:k redlock#held".to_owned()),
        (enlist, WaitListAccess::Forbidden, "2 redlock:k redlock#held".to_owned()),
        (&leave, open, "3 redlock:k redlock#wait:k redlock#held  c leave".to_owned()),
        (&leave, WaitListAccess::Forbidden, "2 redlock:k redlock#held".to_owned()),
    ] {
        let text = text(command, ScriptCall::EvalSha, lists);
        let arguments: Vec<&str> = text.splitn(3, ' ').collect();
        assert_eq!(arguments[2].strip_suffix(' ').unwrap_or(arguments[2]), expected, "{command:?} {lists:?}");
    }
}

/// The replies of Redis 6.2, and of a replica with `replica-serve-stale-data no`.
#[test]
fn refusal_inside_a_script_has_its_own_reason() {
    const PLACE: &str = "ERR Error running script (call to f_c0ffee): @user_script:22:";
    for (reply, reason) in [
        (
            format!("{PLACE} @user_script: 22: -READONLY You can't write against a read only replica. "),
            Refusal::ReadOnly,
        ),
        (
            format!("{PLACE} WRONGTYPE Operation against a key holding the wrong kind of value "),
            Refusal::WrongType,
        ),
        (
            format!("{PLACE} @user_script: 22: The user executing the script can't run this command "),
            Refusal::NoPermission(Some("The user executing the script can't run this command".into())),
        ),
        (
            format!("{PLACE} attempt to index a nil value"),
            Refusal::Other(Some("ERR attempt to index a nil value".into())),
        ),
        (
            "ERR The user executing the script can't run this command script: c0ffee, on @user_script:22."
                .to_owned(),
            Refusal::NoPermission(Some("The user executing the script can't run this command".into())),
        ),
        ("OUCH".to_owned(), Refusal::Other(Some("OUCH".into()))),
        (
            "MISCONF Errors writing to the AOF file: No space left on device".to_owned(),
            Refusal::MisConf(Some("Errors writing to the AOF file: No space left on device".into())),
        ),
        (
            "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.".to_owned(),
            Refusal::ReadOnly,
        ),
    ] {
        let error = redis::parse_redis_value(format!("-{reply}\r\n").as_bytes()).expect("an error");
        let refused = DecodedReply::Answer(Answer::Unknown(Unknown::Refused(reason)).into());
        assert_eq!(decode(&commands()[1], error, printable), refused, "{reply}");
    }
}

/// A stored marker can have a new fingerprint beside the former names.
#[test]
fn outdated_names_of_other_nodes_are_not_shown() {
    let names = ["a:1".into(), "b:1".into()];
    let fingerprint = SharedConfig::of(&names, Quorum::of(2), Ttl::from_millis(5_000)).fingerprint();
    for (details, expected) in [
        (format!("5000 {fingerprint} 5000 a:1, b:1"), Some("a:1, b:1, with a max_ttl of 5s")),
        (format!("5000 {fingerprint} 5000 a:1, c:1"), Some("unknown nodes, with a max_ttl of 5s")),
        (format!("5000 {fingerprint} 5000 "), Some("unknown nodes, with a max_ttl of 5s")),
        ("the ttl is above the max_ttl".to_owned(), None),
    ] {
        assert_eq!(settings_of_others(&details).as_deref(), expected, "{details}");
    }
}

#[test]
fn marker_arguments_come_last() {
    let value = "00000000000000000000000000000001:w";
    let shared_config = SharedConfig::of(&["n".into()], Quorum::of(1), Ttl::from_millis(5_000)).fingerprint();
    let [nonce, next_nonce] = ["0000000000000000000000000000000a", "0000000000000000000000000000000b"];
    let expected = [
        format!(
            "4 redlock:k redlock#fence:k redlock#node redlock#held 1000 3600000 600000000 {value} 33 p 3 {shared_config} n 5000 1000"
        ),
        format!(
            "4 redlock:k redlock#fence:k redlock#node redlock#held {value} 33 3600000 1200000000 p 3 {shared_config} n 5000 0"
        ),
        format!("3 redlock:k redlock#node redlock#held 1000 0 {value} p 3 {shared_config} n 5000 1000"),
        format!("1 redlock#node p 3 {shared_config} n 5000 {nonce} 600000000 overrule"),
        format!("1 redlock#node p 3 {shared_config} n 5000 {next_nonce} 600000000 33 {nonce}"),
    ];
    for (command, expected) in fenced_commands().iter().zip(expected) {
        let text = text(command, ScriptCall::EvalSha, WaitListAccess::NotifiedOn("c"));
        let (_, arguments) = text.split_at("EVALSHA ".len() + 41);
        assert_eq!(arguments.trim_end(), expected, "{command:?}");
    }
}

/// The same command for the locks `a` and `b`.
fn for_two_locks(command: &Command) -> [Command; 2] {
    [b"a", b"b"].map(|name| {
        let mut command = command.clone();
        match &mut command {
            Command::Release { key, .. } | Command::Extend { key, .. } | Command::Propose { key, .. } => {
                *key = Key::of_lock("redlock", name);
            }
            other => panic!("{other:?} is never batched"),
        }
        command
    })
}

#[test]
fn batch_names_all_keys_before_the_arguments() {
    let value = "00000000000000000000000000000001:w";
    let values = format!("{value} {value}");
    let marker = format!("p 3 {} n 5000 1000", shared_config().fingerprint());
    let [propose, _, extend_fenced, ..] = fenced_commands();
    let waits = "5 redlock:a redlock:b redlock#wait:a redlock#wait:b redlock#held";
    let counters = "redlock#fence:a redlock#fence:b redlock#node redlock#held";
    let open = WaitListAccess::NotifiedOn("c");
    for (command, lists, expected) in [
        (release(NotifyNext::Yes), open, format!("{waits} c {values}")),
        (release(NotifyNext::Yes), WaitListAccess::NotifyOthers("c"), format!("{waits} c {values}")),
        (commands()[1].clone(), open, format!("3 redlock:a redlock:b redlock#held 1000 1 {values}")),
        (
            extend_fenced,
            open,
            format!("4 redlock:a redlock:b redlock#node redlock#held 1000 0 {values} {marker}"),
        ),
        (
            propose,
            open,
            format!("6 redlock:a redlock:b {counters} 1000 3600000 600000000 {values} 33 33 {marker}"),
        ),
    ] {
        let mut packed = Vec::new();
        let both = for_two_locks(&command);
        encode_batch(both.iter(), ScriptCall::EvalSha, lists, SERVER, &mut Writer(&mut packed));
        let text = in_words(&packed);
        assert_eq!(text.trim_end().splitn(3, ' ').nth(2), Some(&*expected));
    }
}

#[test]
fn only_simple_releases_are_batched() {
    for other in [release(NotifyNext::No), release(NotifyNext::ReportOnly), lingering(NotifyNext::Yes)] {
        assert_eq!(BatchKind::of(&other), None, "{other:?}");
    }
    assert_eq!(BatchKind::of(&release(NotifyNext::Yes)), Some(BatchKind::Release));
}

#[test]
fn batch_reply_is_split_into_one_answer_per_command() {
    let code = redis::parse_redis_value(b"-NOPERM No permissions\r\n").expect("an error");
    let mixed = vec![Wire::Int(0), code.clone(), Wire::Int(2)];
    let checked = |reply| Wire::Array(vec![Wire::Int(1), reply]);
    let by_marker = VoteCheck::ByMarker(shared_config());
    for (vote_check, reply, expected) in [
        (VoteCheck::ByClient, Wire::Int(3), DecodedBatch::Same(Wire::Int(1))),
        (VoteCheck::ByClient, Wire::Array(mixed.clone()), DecodedBatch::Each(mixed.clone())),
        (VoteCheck::ByClient, code.clone(), DecodedBatch::Refused(code.clone())),
        (by_marker, checked(Wire::Int(3)), DecodedBatch::Same(checked(Wire::Int(1)))),
        (
            by_marker,
            checked(Wire::Array(mixed.clone())),
            DecodedBatch::Each(mixed.iter().cloned().map(checked).collect()),
        ),
        (by_marker, code.clone(), DecodedBatch::Refused(code)),
    ] {
        assert_eq!(decode_batch(vote_check, 3, reply), expected);
    }
    let [propose, ..] = fenced_commands();
    for nonsense in [Wire::Int(1), Wire::Int(-1), Wire::Nil, Wire::Okay, Wire::Array(mixed[1..].to_vec())] {
        for (command, nonsense) in
            [(release(NotifyNext::Yes), nonsense.clone()), (propose.clone(), checked(nonsense))]
        {
            let DecodedBatch::Same(reply) = decode_batch(command.vote_check(), 3, nonsense.clone()) else {
                panic!("{nonsense:?} says nothing of each")
            };
            let answer = decode(&command, reply, printable);
            assert_eq!(answer, DecodedReply::Answer(UNEXPECTED_REPLY.into()), "{nonsense:?}");
        }
    }
}

#[test]
fn replies_of_the_wrong_kind_are_no_votes() {
    for command in commands().iter().chain(&fenced_commands()) {
        for reply in [
            Wire::Int(7),
            Wire::BulkString(b"OK".to_vec()),
            Wire::Array(vec![Wire::Nil]),
            Wire::Boolean(true),
        ] {
            let read = decode(command, reply.clone(), printable);
            assert_eq!(read, DecodedReply::Answer(UNEXPECTED_REPLY.into()), "{command:?} {reply:?}");
        }
    }
}

/// Anything that a server may send: nested types of RESP2 and RESP3, errors, and invalid bytes.
pub(in super::super) fn any_reply() -> impl Strategy<Value = Vec<u8>> {
    let nested = one_line().prop_recursive(3, 16, 4, |inner| {
        (select(vec!['*', '~', '>', '%']), vec(inner, 0..5)).prop_map(|(kind, parts)| {
            let length = if kind == '%' { parts.len() / 2 } else { parts.len() };
            [format!("{kind}{length}\r\n").into_bytes(), parts.concat()].concat()
        })
    });
    prop_oneof![one_line(), nested]
}

fn one_line() -> impl Strategy<Value = Vec<u8>> {
    let lines = select(vec![
        "+OK",
        "+ok",
        "+QUEUED",
        "$-1",
        "_",
        "*-1",
        "#t",
        "#f",
        ",1",
        ",nan",
        "(1",
        "$2\r\nOK",
        "-",
        "-OOM x",
        "-NOSCRIPT No matching script",
        "-NOPERM No permissions",
        "-ERR ACL failure in script",
    ]);
    let number = prop_oneof![-3..4i64, any::<i64>()];
    prop_oneof![
        lines.prop_map(|line| format!("{line}\r\n").into_bytes()),
        number.prop_map(|number| format!(":{number}\r\n").into_bytes()),
        vec(any::<u8>(), 0..40).prop_map(|text| bulk(&text)),
        "[+$:*%~>|=!(,#_-]{0,2}[0-9a-zA-Z ]{0,6}(\r\n)?".prop_map(String::into_bytes),
    ]
}

/// A value and its remaining time.
fn any_sighting() -> impl Strategy<Value = Vec<u8>> {
    let millis = prop_oneof![-3..4i64, any::<i64>()];
    (vec(any::<u8>(), 0..40), millis).prop_map(|(value, millis)| {
        [b"*2\r\n".to_vec(), bulk(&value), format!(":{millis}\r\n").into_bytes()].concat()
    })
}

/// Like `any_sighting`, with the text of a leader, which can be missing.
fn any_followed() -> impl Strategy<Value = Vec<u8>> {
    (any_sighting(), proptest::option::of(vec(any::<u8>(), 0..40))).prop_map(|(sighting, said)| {
        let said = said.map_or(b"$-1\r\n".to_vec(), |said| bulk(&said));
        [b"*3\r\n", &sighting[4..], &said].concat()
    })
}

/// Like `any_sighting`, after a number for the wait list. The value and time can be missing.
fn any_wait_list_reply() -> impl Strategy<Value = Vec<u8>> {
    (any_sighting(), -1..3i64, any::<bool>()).prop_map(|(sighting, listed, is_alone)| {
        let rest = if is_alone { &[][..] } else { &sighting[4..] };
        let length = if is_alone { 1 } else { 3 };
        [format!("*{length}\r\n:{listed}\r\n").as_bytes(), rest].concat()
    })
}

fn bulk(text: &[u8]) -> Vec<u8> {
    [format!("${}\r\n", text.len()).as_bytes(), text, b"\r\n"].concat()
}

/// The reply of a script for fenced locks. The first number says whether the server can vote. It can be
/// invalid.
fn any_judged() -> impl Strategy<Value = Vec<u8>> {
    let number = prop_oneof![0..4u64, any::<u64>()].prop_map(|number| bulk(number.to_string().as_bytes()));
    let nonce = any::<u128>().prop_map(|nonce| bulk(format!("{nonce:032x}").as_bytes()));
    let digit = || (-1..4i64).prop_map(|said| format!(":{said}\r\n").into_bytes());
    let said = prop_oneof![
        3 => digit(),
        2 => (digit(), number.clone())
            .prop_map(|(said, number)| [b"*2\r\n".to_vec(), said, number].concat()),
        1 => number,
        1 => nonce,
        1 => any_reply(),
    ];
    (digit(), said).prop_map(|(can_vote, said)| [b"*2\r\n".to_vec(), can_vote, said].concat())
}

/// The only reply that means this answer. `None` if the command has no such answer.
fn reply_for(command: &Command, answer: &NodeAnswer) -> Option<Wire> {
    use Command::{AllowVoting, CheckMarker};
    let text = |text: String| Wire::BulkString(text.into_bytes());
    let pair = |first, second| Some(Wire::Array(vec![Wire::Int(first), second]));
    match (command, command.vote_check(), &answer.reply) {
        (CheckMarker { .. } | AllowVoting { .. }, _, Answer::CanVote(fence)) => {
            pair(1, text(fence.to_string()))
        }
        (CheckMarker { .. } | AllowVoting { .. }, _, Answer::CannotVote(observed)) => {
            let MarkerReport {
                nonce: Nonce(nonce),
                is_new,
                highest,
                age_ms,
                foreign_locks_ms,
                had_other_process,
            } = *observed;
            let number = |number: u64| Wire::Int(number as i64);
            let nonce = text(format!("{nonce:032x}"));
            Some(Wire::Array(vec![
                number(0),
                nonce,
                number(is_new.into()),
                number(highest.as_u64()),
                number(age_ms.into()),
                number(foreign_locks_ms.into()),
                number(had_other_process.into()),
            ]))
        }
        (CheckMarker { .. } | AllowVoting { .. }, ..) => None,
        (_, VoteCheck::ByClient, reply) => what_says(command, reply),
        (_, VoteCheck::ByMarker(_), reply) => {
            pair(i64::from(answer.votes_from.is_none()), what_says(command, reply)?)
        }
    }
}

fn what_says(command: &Command, answer: &Answer) -> Option<Wire> {
    use Command::{
        Acquire, Extend, Follow, Inspect, JoinWaitList, Proclaim, Propose, Raise, Release, Remove,
    };
    let and = |said, fence: &FencingToken| {
        Wire::Array(vec![Wire::Int(said), Wire::BulkString(fence.to_string().into_bytes())])
    };
    Some(match (command, answer) {
        (Propose { .. }, Answer::GrantedWithToken) | (Raise { .. }, Answer::TokenRaised) => Wire::Int(1),
        (Propose { .. } | Raise { .. }, Answer::GrantedWithoutToken(counter)) => and(2, counter),
        (Propose { .. }, Answer::DeniedWithToken(counter)) => and(3, counter),
        (Acquire { .. }, Answer::Granted) => Wire::Int(1),
        (Acquire { .. }, Answer::Denied) => Wire::Int(-1),
        (Extend { .. }, Answer::Present) | (Release { .. }, Answer::Deleted { others_wait: false }) => {
            Wire::Int(1)
        }
        (Extend { .. }, Answer::Restored) | (Release { .. }, Answer::Deleted { others_wait: true }) => {
            Wire::Int(2)
        }
        (Proclaim { .. }, Answer::Proclaimed) => Wire::Int(1),
        (Extend { .. } | Raise { .. } | Release { .. } | Proclaim { .. }, Answer::Missing) => Wire::Int(0),
        (Extend { .. } | Raise { .. } | Release { .. } | Proclaim { .. }, Answer::Foreign) => Wire::Int(-1),
        (Follow { .. }, Answer::Seen(None)) => Wire::Nil,
        (Follow { .. }, Answer::Followed(seen, said)) => {
            let said = said.as_ref().map_or(Wire::Nil, |said| Wire::BulkString(said.as_bytes().to_vec()));
            Wire::Array([parts(seen), vec![said]].concat())
        }
        (Inspect { .. } | JoinWaitList { .. }, Answer::Seen(None))
        | (Remove { .. }, Answer::Removed(None)) => Wire::Nil,
        (JoinWaitList { .. }, Answer::OnWaitList(None)) => Wire::Array(vec![Wire::Int(1)]),
        (JoinWaitList { .. }, Answer::OnWaitList(Some(seen))) => {
            Wire::Array([vec![Wire::Int(1)], parts(seen)].concat())
        }
        (Inspect { .. } | JoinWaitList { .. }, Answer::Seen(Some(seen)))
        | (Remove { .. }, Answer::Removed(Some(seen))) => Wire::Array(parts(seen)),
        _ => return None,
    })
}

fn parts(seen: &KeyState) -> Vec<Wire> {
    let millis = seen.expires_in.map_or(-1, |left| i64::try_from(left.as_millis()).expect("was one"));
    vec![Wire::BulkString(seen.value.as_bytes().to_vec()), Wire::Int(millis)]
}

/// Removes the leading 0, which means that the client is not on the wait list.
fn said_of_the_key(command: &Command, reply: Wire) -> Wire {
    match (command, reply) {
        (Command::JoinWaitList { .. }, Wire::Array(parts)) if parts.first() == Some(&Wire::Int(0)) => {
            if parts.len() == 1 { Wire::Nil } else { Wire::Array(parts[1..].to_vec()) }
        }
        (_, reply) => reply,
    }
}

#[test]
fn unexpected_reply_is_no_answer() {
    let waiting = |reply| NodeAnswer { reply, votes_from: Some(Instant::NEVER) };
    let replies = prop_oneof![4 => any_reply(), 1 => any_sighting(), 1 => any_followed(), 1 => any_wait_list_reply(), 2 => any_judged(), 1 => Just(b"$-1\r\n".to_vec())];
    let plain = [
        Answer::Granted,
        Answer::Denied,
        Answer::Present,
        Answer::Restored,
        Answer::Missing,
        Answer::Foreign,
        Answer::Deleted { others_wait: false },
        Answer::Deleted { others_wait: true },
        Answer::OnWaitList(None),
        Answer::Seen(None),
        Answer::Removed(None),
        Answer::Proclaimed,
        Answer::CanVote(FencingToken::new(3)),
        Answer::GrantedWithToken,
        Answer::TokenRaised,
        Answer::GrantedWithoutToken(FencingToken::new(3)),
        Answer::DeniedWithToken(FencingToken::new(3)),
    ];
    let waits = [
        Answer::GrantedWithToken,
        Answer::GrantedWithoutToken(FencingToken::new(3)),
        Answer::Present,
        Answer::Foreign,
    ];
    let possible: Vec<NodeAnswer> =
        plain.into_iter().map(NodeAnswer::from).chain(waits.into_iter().map(waiting)).collect();
    let all = [commands().to_vec(), fenced_commands().to_vec()].concat();
    random::check(8192, &(select(all), replies), |(command, reply)| {
        // Invalid RESP ends the connection before `decode`.
        let Ok(reply) = redis::parse_redis_value(&reply) else { return Ok(()) };
        match decode(&command, reply.clone(), printable) {
            DecodedReply::NoScript
            | DecodedReply::Answer(NodeAnswer { reply: Answer::Unknown(Unknown::Refused(_)), .. }) => {
                prop_assert!(matches!(reply, Wire::ServerError(_)));
            }
            DecodedReply::Answer(NodeAnswer { reply: Answer::Unknown(unknown), .. }) => {
                prop_assert_eq!(unknown, Unknown::UnexpectedReply);
                let means =
                    |answer: &&NodeAnswer| reply_for(&command, answer).is_some_and(|exact| exact == reply);
                prop_assert_eq!(possible.iter().find(means), None, "is not nonsense");
            }
            DecodedReply::Answer(answer) => {
                let reply = said_of_the_key(&command, reply);
                prop_assert_eq!(reply_for(&command, &answer), Some(reply), "{:?}", answer);
            }
        }
        Ok(())
    });
}
