//! The Lua scripts that the servers run, and how they are called.

use std::sync::LazyLock;

use super::transport::connection::Writer;
use crate::protocol::wire::Key;

/// A Lua script. After it is loaded, the server knows it by its hash.
pub(super) struct Script {
    pub(super) text: &'static str,
    /// The first parts of a call by hash, already encoded.
    by_hash: LazyLock<Vec<u8>>,
}

impl Script {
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

    /// Begins a call with one key.
    pub(super) fn call_on(&self, key: &Key, call: ScriptCall, arguments: usize, out: &mut Writer<'_>) {
        self.call(call, 1, arguments, out);
        out.part(key.as_bytes());
    }

    /// Begins a call with a lock key and its wait list.
    pub(super) fn call_on_list(&self, key: &Key, call: ScriptCall, arguments: usize, out: &mut Writer<'_>) {
        self.call(call, 2, arguments, out);
        out.part(key.as_bytes());
        out.parts(&key.wait_list());
    }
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
        Script { text: concat!($($text),+), by_hash: LazyLock::new(|| by_hash(concat!($($text),+))) }
    };
}

/// Wraps a script in a function, `execute`, which the second script calls.
macro_rules! framed {
    ($arguments:literal, [$($inner:expr),+], $($frame:literal),+) => {
        script!(
            concat!("local function execute(", $arguments, ")\n"),
            $($inner,)+
            "end\n\n",
            $(include_str!($frame)),+
        )
    };
}

/// A script for fenced locks: `fenced.lua` runs it, and checks whether the server can vote.
macro_rules! fenced {
    ($($file:literal),+) => {
        framed!("KEYS, ARGV, marker", [$(include_str!($file)),+], "settings.lua", "fenced.lua")
    };
}

pub(super) static EXTEND: Script = script!(include_str!("extend.lua"));
pub(super) static RELEASE: Script = script!(include_str!("pass_on.lua"), include_str!("release.lua"));
pub(super) static JOIN_WAIT_LIST: Script = script!(include_str!("join_wait_list.lua"));
pub(super) static ENQUEUE: Script =
    framed!("KEYS, ARGV", [include_str!("join_wait_list.lua")], "enqueue.lua");
pub(super) static ACQUIRE_IN_TURN: Script =
    script!(include_str!("pass_on.lua"), include_str!("take_turn.lua"), include_str!("acquire.lua"));
pub(super) static RELEASE_BATCH: Script =
    framed!("KEYS, ARGV", [include_str!("pass_on.lua"), include_str!("release.lua")], "release_batch.lua");
pub(super) static JOIN_BATCH: Script =
    framed!("KEYS, ARGV", [include_str!("join_wait_list.lua")], "wait_list_batch.lua");
pub(super) static LEAVE_BATCH: Script =
    framed!("KEYS, ARGV", [include_str!("pass_on.lua"), include_str!("release.lua")], "wait_list_batch.lua");
pub(super) static EXISTS_BATCH: Script = script!(include_str!("exists.lua"));
pub(super) static READERS: Script = script!(include_str!("readers.lua"));
pub(super) static INSPECT: Script = script!(include_str!("inspect.lua"));
pub(super) static PROCLAIM: Script = script!(include_str!("proclaim.lua"));
pub(super) static REMOVE: Script = script!(include_str!("remove.lua"));
pub(super) static MARKER: Script = script!(include_str!("settings.lua"), include_str!("marker.lua"));
pub(super) static PROPOSE: Script = fenced!("propose.lua");
pub(super) static PROPOSE_IN_TURN: Script = fenced!("pass_on.lua", "take_turn.lua", "propose.lua");
pub(super) static RAISE: Script = fenced!("raise.lua");
pub(super) static EXTEND_FENCED: Script = fenced!("extend.lua");
/// Not in [`SCRIPTS`], because few servers need it.
pub(super) static MASTER_SINCE: Script = script!(include_str!("master_since.lua"));

/// The scripts that are loaded into each new server process.
pub(super) static SCRIPTS: [&Script; 18] = [
    &EXTEND,
    &RELEASE,
    &RELEASE_BATCH,
    &JOIN_WAIT_LIST,
    &ENQUEUE,
    &ACQUIRE_IN_TURN,
    &JOIN_BATCH,
    &LEAVE_BATCH,
    &EXISTS_BATCH,
    &INSPECT,
    &PROCLAIM,
    &REMOVE,
    &MARKER,
    &PROPOSE,
    &PROPOSE_IN_TURN,
    &RAISE,
    &EXTEND_FENCED,
    &READERS,
];

/// An empty script that is loaded after all [`SCRIPTS`], and whose text depends on them. If a server can run
/// it, it has them. Unlike `SCRIPT EXISTS`, this test needs no further ACL permission.
pub(super) static ALL_LOADED: LazyLock<String> = LazyLock::new(|| {
    let all = redis::Script::new(&SCRIPTS.map(|script| script.text).concat());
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
mod scripts_tests;
