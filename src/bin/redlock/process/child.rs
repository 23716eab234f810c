//! Runs a program as long as the lock is valid.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::time::Duration;

use futures::FutureExt;
use redlock_quorum::LockHandle;
use redlock_quorum::internal::printable;
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep_until};

use crate::messages::warn;
use crate::process::ended::Ended;
use crate::process::signals::Signals;
use crate::process::terminal;
use crate::process::terminal::BorrowedTerminal;
use crate::process::watchdog::ProcessGroup;

/// Longer than any program runs.
const FOREVER: Duration = Duration::from_secs(100 * 365 * 86_400);

pub(crate) struct Program<'a> {
    pub(crate) words: &'a [OsString],
    pub(crate) variables: &'a Variables,
}

/// What the program learns about its lock, besides the fencing token.
pub(crate) struct Variables {
    pub(crate) name: String,
    pub(crate) slot: Option<String>,
}

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) max_time: Option<Duration>,
    /// The time between TERM and KILL. If the lock cannot be renewed, there may be less time.
    pub(crate) grace: Duration,
}

/// Runs the program until it ends, or must stop. If the future is dropped, the whole process group is killed.
pub(crate) async fn run(program: &Program<'_>, lock: Option<&LockHandle>, limits: Limits) -> Ended {
    let remaining = || lock.map_or(FOREVER, LockHandle::remaining);
    let ttl = remaining();
    // With a short ttl, most of it must remain for renewals.
    let (last_grace, reserve) = (limits.grace.min(ttl / 4), ttl / 10);
    let until_deadline = || remaining().saturating_sub(reserve / 2);
    let mut signals = Signals::new();
    // Dropped after the group, so that no program reads what is typed for the script.
    let mut borrowed = None;
    let mut group = match ProcessGroup::start(last_grace) {
        Ok(group) => group,
        Err(error) => return not_started("the watchdog", &error),
    };
    group.set_deadline(until_deadline());
    let is_interactive = terminal::lend(group.id());
    let mut child = match start(program, lock, &group, is_interactive) {
        Ok(child) => child,
        Err(error) => return not_started(&program.words[0].to_string_lossy(), &error),
    };
    let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("not waited for yet");
    group.set_program(id);

    let after = |time: Duration| Instant::now() + time.min(FOREVER);
    let stop_at = after(limits.max_time.unwrap_or(FOREVER));
    let mut kill_at = after(FOREVER);
    let (mut needs_terminal, mut is_interrupted) = (false, false);
    let (mut is_stopping, mut is_killed, mut is_lost) = (false, false, false);
    let ended = loop {
        group.set_deadline(until_deadline());
        let left = remaining();
        let reason = if left <= last_grace + reserve {
            is_lost = true;
            let renewal = lock.map(|lock| lock.last_report().to_string()).unwrap_or_default();
            Some(format!("the lock cannot be renewed; last attempt: {renewal}"))
        } else if needs_terminal {
            Some("it needs the terminal, which it cannot use here".to_owned())
        } else {
            (Instant::now() >= stop_at).then(|| "--max-time is over".to_owned())
        };
        if let Some(reason) = reason.filter(|_| !is_stopping) {
            group.signal(Signal::TERM);
            // Without this, a stopped program would not handle TERM.
            group.signal(Signal::CONT);
            warn(format_args!("stops the program, because {reason}"));
            is_stopping = true;
            kill_at = kill_at.min(after(limits.grace));
        }
        if Instant::now() >= kill_at || left <= reserve {
            group.signal(Signal::KILL);
            // The program may have left the group.
            let _ = child.start_kill();
            is_killed = true;
            warn("killed the program, because it had not ended in time");
            break child.wait().await;
        }
        let check_at = if is_stopping {
            kill_at.min(after(left - reserve))
        } else {
            kill_at.min(stop_at).min(after((left - last_grace - reserve) / 2))
        };
        tokio::select! {
            biased;
            ended = child.wait() => break ended,
            kind = signals.next() => match kind {
                Signal::CHILD => {
                    let kind = terminal::stop_signal(id);
                    let wants_terminal = matches!(kind, Some(Signal::TTIN | Signal::TTOU));
                    if wants_terminal && terminal::lend_to(id) {
                        borrowed.get_or_insert_with(|| BorrowedTerminal);
                        group.signal(Signal::CONT);
                    } else if kind.is_some() && (is_interactive || borrowed.is_some()) {
                        terminal::suspend_with(id);
                    } else {
                        needs_terminal = wants_terminal;
                    }
                }
                kind => {
                    group.signal(kind);
                    if asks_to_stop(kind) {
                        is_interrupted = true;
                        kill_at = kill_at.min(after(limits.grace));
                    }
                }
            },
            () = sleep_until(check_at) => {}
        }
    };
    // systemd signals all processes of a service at once, so the program can end before this command has seen its own signal.
    while let Some(kind) = signals.next().now_or_never() {
        is_interrupted |= asks_to_stop(kind);
    }
    let left_behind = if is_killed { Vec::new() } else { group.processes() };
    drop(group);
    let had_terminal = borrowed.take().is_some();
    if !left_behind.is_empty() {
        let names = printable(&left_behind.join(", "));
        warn(format_args!("killed what the program has left behind: {names}"));
    }
    if ended.as_ref().is_ok_and(|status| status.signal() == Some(Signal::INT.as_raw())) {
        terminal::interrupt_script(had_terminal);
    }
    match ended {
        Ok(status) if !is_stopping && is_interrupted => Ended::Interrupted(status),
        Ok(status) if !is_stopping => Ended::ByItself(status),
        _ if is_lost => Ended::Lost,
        _ => Ended::Stopped,
    }
}

fn asks_to_stop(kind: Signal) -> bool {
    matches!(kind, Signal::TERM | Signal::INT)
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
    let is_missing = error.kind() == std::io::ErrorKind::NotFound;
    let advice =
        if is_missing && name.contains(' ') { ": for a command line, write sh -c '...'" } else { "" };
    warn(format_args!("{} did not start: {error}{advice}", printable(name)));
    Ended::NotStarted(if is_missing { 127 } else { 126 })
}
