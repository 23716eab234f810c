//! The Lua scripts that the servers run, and how they are called.

use std::sync::LazyLock;

use redis::Cmd;

use super::transport::connection::Writer;
use crate::protocol::wire::Key;

/// A Lua script. After it is loaded, the server knows it by its hash.
pub(super) struct Script {
    text: LazyLock<String>,
    /// The first parts of a call by hash, already encoded.
    by_hash: LazyLock<Vec<u8>>,
}

impl Script {
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Begins a call. The keys and arguments must follow.
    pub(super) fn call(&self, call: ScriptCall, keys: usize, arguments: usize, out: &mut Writer<'_>) {
        out.command(3 + keys + arguments);
        match call {
            ScriptCall::EvalSha => out.write_raw(&self.by_hash),
            ScriptCall::Eval => {
                out.part(b"EVAL");
                out.part(self.text.as_bytes());
            }
        }
        out.number(keys as u64);
    }

    /// Begins a call with one key, and its ledger.
    pub(super) fn call_on(&self, key: &Key, call: ScriptCall, arguments: usize, out: &mut Writer<'_>) {
        self.call(call, 2, arguments, out);
        out.part(key.as_bytes());
        out.parts(&key.ledger());
    }

    /// Begins a call with a lock key, its wait list and its ledger.
    pub(super) fn call_on_list(&self, key: &Key, call: ScriptCall, arguments: usize, out: &mut Writer<'_>) {
        self.call(call, 3, arguments, out);
        out.part(key.as_bytes());
        out.parts(&key.wait_list());
        out.parts(&key.ledger());
    }

    /// Begins a call outside the pipeline of the locks. The number of keys must follow.
    pub(super) fn command(&self, call: ScriptCall) -> Cmd {
        match call {
            ScriptCall::EvalSha => {
                redis::cmd("EVALSHA").arg(redis::Script::new(self.text()).get_hash()).take()
            }
            ScriptCall::Eval => redis::cmd("EVAL").arg(self.text()).take(),
        }
    }
}

/// Drops comments and indentation, which are half of a script. The last releases of a process must fit into one
/// read of the server, with the text of their scripts.
fn compact(source: &str) -> String {
    let code = source.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with("--"));
    code.flat_map(|line| [line, "\n"]).collect()
}

/// Encodes the first parts of a call by hash, without the number of parts.
fn by_hash(text: &str) -> Vec<u8> {
    let mut begin = Vec::new();
    let mut out = Writer(&mut begin);
    out.part(b"EVALSHA");
    out.part(redis::Script::new(text).get_hash().as_bytes());
    begin
}

macro_rules! script {
    ($($text:expr),+) => {
        Script {
            text: LazyLock::new(|| compact(concat!($($text),+))),
            by_hash: LazyLock::new(|| by_hash(&compact(concat!($($text),+)))),
        }
    };
}

/// Joins files. A list in brackets is wrapped in a function, `execute`, which the files behind it call.
macro_rules! text {
    ($file:literal) => { include_str!($file) };
    ([$($part:tt),+]) => {
        concat!("local function execute(KEYS, ARGV, marker)\n", $(text!($part),)+ "end\n\n")
    };
}

/// A script whose last key is a ledger.
macro_rules! with_ledger {
    ($($part:tt),+) => { script!(text!("ledger.lua"), $(text!($part)),+) };
}

/// A script that votes.
macro_rules! vote {
    ($($part:tt),+) => {
        script!(text!("ledger.lua"), text!("dated.lua"), text!([$($part),+]), "return dated(execute(KEYS, ARGV))")
    };
}

/// A vote for a fenced lock: `fenced.lua` runs it, and checks the marker.
macro_rules! fenced_vote {
    ($($file:tt),+) => { vote!([$($file),+], "settings.lua", "fenced.lua") };
}

pub(super) static ACQUIRE: Script = vote!("acquire.lua");
pub(super) static ACQUIRE_IN_TURN: Script = vote!("pass_on.lua", "score.lua", "take_turn.lua", "acquire.lua");
pub(super) static EXTEND: Script = vote!("extend.lua");
pub(super) static READERS: Script = vote!("readers.lua");
pub(super) static PROPOSE: Script = fenced_vote!("propose.lua");
pub(super) static PROPOSE_IN_TURN: Script =
    fenced_vote!("pass_on.lua", "score.lua", "take_turn.lua", "propose.lua");
pub(super) static EXTEND_FENCED: Script = fenced_vote!("extend.lua");
pub(super) static RAISE: Script = with_ledger!(["raise.lua"], "settings.lua", "fenced.lua");
pub(super) static RELEASE: Script = with_ledger!("pass_on.lua", "release.lua");
pub(super) static RELEASE_BATCH: Script = with_ledger!(["pass_on.lua", "release.lua"], "release_batch.lua");
pub(super) static JOIN_WAIT_LIST: Script = with_ledger!("peek.lua", "join_wait_list.lua");
pub(super) static ENQUEUE: Script =
    with_ledger!("peek.lua", "score.lua", ["join_wait_list.lua"], "enqueue.lua");
pub(super) static JOIN_BATCH: Script =
    with_ledger!("peek.lua", ["join_wait_list.lua"], "wait_list_batch.lua");
pub(super) static LEAVE_BATCH: Script = with_ledger!(["pass_on.lua", "release.lua"], "wait_list_batch.lua");
pub(super) static EXISTS: Script = with_ledger!("exists.lua");
pub(super) static INSPECT: Script = with_ledger!("dated.lua", "peek.lua", "inspect.lua");
pub(super) static PROCLAIM: Script = with_ledger!("proclaim.lua");
pub(super) static REMOVE: Script = with_ledger!("peek.lua", "remove.lua");
pub(super) static HEADER: Script = with_ledger!("header.lua");
pub(super) static SWEEP: Script = with_ledger!("sweep.lua");
pub(super) static MARKER: Script = script!(text!("settings.lua"), text!("marker.lua"));
/// Not in [`SCRIPTS`], because few servers need it.
pub(super) static MASTER_SINCE: Script = script!(text!("master_since.lua"));

/// The scripts that are loaded into each new server process.
pub(super) static SCRIPTS: [&Script; 21] = [
    &ACQUIRE,
    &EXTEND,
    &RELEASE,
    &RELEASE_BATCH,
    &JOIN_WAIT_LIST,
    &ENQUEUE,
    &ACQUIRE_IN_TURN,
    &JOIN_BATCH,
    &LEAVE_BATCH,
    &EXISTS,
    &INSPECT,
    &PROCLAIM,
    &REMOVE,
    &MARKER,
    &PROPOSE,
    &PROPOSE_IN_TURN,
    &RAISE,
    &EXTEND_FENCED,
    &READERS,
    &HEADER,
    &SWEEP,
];

/// An empty script that is loaded after all [`SCRIPTS`], and whose text depends on them. If a server can run
/// it, it has them. Unlike `SCRIPT EXISTS`, this test needs no further ACL permission.
pub(super) static ALL_LOADED: LazyLock<String> = LazyLock::new(|| {
    let all = redis::Script::new(&SCRIPTS.map(Script::text).concat());
    format!("-- {} {}", env!("CARGO_PKG_NAME"), all.get_hash())
});

/// How a script is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptCall {
    /// By its hash. The server must know the script.
    EvalSha,
    /// With its text, because the server does not know the script, or the user may not call scripts by hash.
    Eval,
}

#[cfg(all(test, unix))]
mod ledger_scripts_tests;
#[cfg(all(test, unix))]
mod scripts_tests;
