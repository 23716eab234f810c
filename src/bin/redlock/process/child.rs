//! Starts a program and its watchdog.

use std::ffi::OsString;
use std::io::{ErrorKind, IsTerminal};
use std::process::Stdio;

use redlock_quorum::LockHandle;
use redlock_quorum::internal::printable;
use tokio::process::{Child, Command};

use crate::messages::warn;
use crate::process::ended::Ended;
use crate::process::signals::Signals;
use crate::process::supervisor::{Expiry, Policy, Supervisor};
use crate::process::terminal;
use crate::process::watchdog::ProcessGroup;

pub(crate) struct Program<'a> {
    pub(crate) words: &'a [OsString],
    pub(crate) variables: &'a Variables,
}

/// What the program learns about its lock, besides the fencing token.
pub(crate) struct Variables {
    pub(crate) name: String,
    pub(crate) slot: Option<String>,
}

/// Runs the program until it ends, or must stop. If the future is dropped, all its processes are killed.
pub(crate) async fn run(program: &Program<'_>, lock: Option<&LockHandle>, policy: Policy) -> Ended {
    let expiry = Expiry::new(lock, policy.grace);
    let signals = Signals::new();
    let mut group = match ProcessGroup::start(expiry.grace) {
        Ok(group) => group,
        Err(error) => return not_started("the watchdog", &error),
    };
    group.set_deadline(expiry.until_watchdog_kills());
    let is_interactive = terminal::lend(group.id());
    match start(program, lock, &group, is_interactive) {
        Ok(first) => Supervisor::new(group, first, is_interactive, policy, expiry).run(signals).await,
        Err(error) => not_started(&program.words[0].to_string_lossy(), &error),
    }
}

fn start(
    program: &Program<'_>,
    lock: Option<&LockHandle>,
    group: &ProcessGroup,
    is_interactive: bool,
) -> std::io::Result<Child> {
    let mut command = Command::new(&program.words[0]);
    command.args(&program.words[1..]);
    let Variables { name, slot } = program.variables;
    let token = lock.and_then(LockHandle::fencing_token).map(|token| token.as_u64().to_string());
    for (variable, text) in [("NAME", Some(name)), ("SLOT", slot.as_ref()), ("TOKEN", token.as_ref())] {
        let variable = format!("REDLOCK_{variable}");
        match text {
            Some(text) => command.env(variable, text),
            // It can belong to the lock of an outer `redlock`.
            None => command.env_remove(variable),
        };
    }
    // In the background, a program that reads from the terminal would be stopped.
    if !is_interactive && !terminal::is_available() && std::io::stdin().is_terminal() {
        command.stdin(Stdio::null());
    }
    group.adopt(command.as_std_mut());
    command.kill_on_drop(true).spawn()
}

fn not_started(name: &str, error: &std::io::Error) -> Ended {
    let is_missing = error.kind() == ErrorKind::NotFound;
    let advice = match error.kind() {
        ErrorKind::NotFound if name.contains(' ') => ": for a command line, write sh -c '...'",
        ErrorKind::WouldBlock => ": check the limit of processes, which also counts threads",
        _ => "",
    };
    warn(format_args!("{} did not start: {error}{advice}", printable(name)));
    Ended::NotStarted(if is_missing { 127 } else { 126 })
}
