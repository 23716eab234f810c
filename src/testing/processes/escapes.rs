//! What a user reads whose code leaves the simulation: the cause, and the form that works.

use std::io::Write;

use crate::protocol::wire::Key;

pub(super) const SERVERS: &str = "a simulated process connects to real servers or memory://, which no fault can reach. Pass process.redlock() to your \
    code instead of calling Redlock::connect. For other settings, use process.builder() instead of Redlock::builder()";

pub(super) const CLIENT_ON_THREAD: &str = "a client is used on another thread, as with spawn_blocking or the module blocking. Threads are not \
    simulated, so its calls would never return. Acquire the lock in async code, with process.redlock()";

pub(super) const ENDLESS_THREAD: &str = "a thread of spawn_blocking is still running. Simulated time stands still until it ends, so it must \
    not wait for a timer, a lock or a later message. Use an async task instead";

const IO: &str = "a simulated process uses real I/O: a socket, a child process, or a signal such as ctrl_c. Put I/O behind a trait, and pass \
    a fake that waits with tokio::time::sleep. Pass a shutdown signal as a future: here std::future::pending(), or a sleep";

pub(super) fn shared_client(owner: &str) -> String {
    format!(
        "this process uses the client of {owner}. A shared client, as in a global or a static, hides bugs: it does not pause or crash with \
         its caller. Pass process.redlock() to your code as an argument, so that each process has its own client"
    )
}

pub(super) fn work_on_threads(key: &Key, how_much: &str) -> String {
    format!(
        "{how_much} under the lock {key:?} runs on a thread, as with run_blocking, spawn_blocking or tokio::fs. A thread takes no simulated time, so no \
         fault hits this work, and it is not tested. Test its steps as async code under run_to_end, with a tokio::time::sleep for the duration \
         of each. If other locks have simulated work, you can accept the gap with simulation.allow_threads()."
    )
}

/// Replaces a panic of tokio whose advice the user cannot follow, because the simulation builds the runtime.
pub(super) fn explain_panic(message: &str) -> Option<&'static str> {
    ["but IO is disabled", "no signal driver running"]
        .iter()
        .any(|symptom| message.contains(symptom))
        .then_some(IO)
}

pub(super) fn warn(text: &str) {
    // The test runner would hide `eprintln!` if the test passes.
    let _ = writeln!(std::io::stderr(), "warning: {text}");
}

pub(super) fn section_without_lock(process: &str, section: &str) -> String {
    format!(
        "{process} enters the section {section:?} without any lock. Does its work go on after a failed acquire, or after a loss?"
    )
}
