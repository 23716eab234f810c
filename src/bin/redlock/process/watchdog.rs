//! The watchdog is a second process that knows when the lock expires. If the main process is killed or stopped, the watchdog ends the program in time.
//!
//! The watchdog leads the process group of the program. All processes that the program starts are in this group, unless they leave it.
//!
//! If the program is another `redlock`, or starts one, the inner program has its own group, which the outer command does not signal. So
//! the watchdog of a nested command kills its group as soon as that command dies, and the outer command waits for this before its release.

use std::io::{BufRead, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, ExitCode, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_current_process_group, kill_process_group, test_kill_process_group};
use rustix::time::{ClockId, clock_gettime};

use crate::process::signals::{FORWARDED, handle};
use crate::process::table::Process;

/// The first argument of the watchdog.
const WATCHDOG: &str = "__watchdog";

/// The variable with the process ids of all commands that a process runs under, from the outermost to the innermost.
const PIDS: &str = "REDLOCK_PIDS";

/// How long a command waits for the programs of nested commands. One that has left the process group is not killed, and may never end.
const MAX_NESTED_WAIT: Duration = Duration::from_secs(2);

/// The process group of the program. A drop kills all its processes, also those that the program has left behind.
pub(crate) struct ProcessGroup {
    watchdog: Child,
    /// The watchdog reads deadlines from this pipe. If the pipe closes, the main process has died.
    deadlines: ChildStdin,
    id: Pid,
    /// Some programs, such as `timeout`, start a group of their own. It has the id of the program.
    program: Option<Pid>,
    deadline: Duration,
}

impl ProcessGroup {
    /// Starts the watchdog, and waits until it handles signals. `grace` is the time between TERM and KILL.
    pub(crate) fn start(grace: Duration) -> std::io::Result<Self> {
        let mut command = this_command()?;
        command.args([WATCHDOG, &grace.as_millis().to_string()]).process_group(0).stdin(Stdio::piped());
        let mut watchdog = command.env(PIDS, pids()).stdout(Stdio::piped()).spawn()?;
        watchdog.stdout.take().expect("a pipe").read_exact(&mut [0])?;
        let deadlines = watchdog.stdin.take().expect("a pipe");
        let id = Pid::from_child(&watchdog);
        Ok(ProcessGroup { watchdog, deadlines, id, program: None, deadline: now() })
    }

    /// Lets a program start in this group.
    pub(crate) fn adopt(&self, program: &mut Command) {
        program.process_group(self.id.as_raw_nonzero().get()).env(PIDS, pids());
    }

    /// Must be called when the program has started, before the next deadline is set.
    pub(crate) fn set_program(&mut self, program: Pid) {
        self.program = Some(program);
    }

    pub(crate) fn id(&self) -> Pid {
        self.id
    }

    /// Tells the watchdog when the last process must have ended.
    pub(crate) fn set_deadline(&mut self, remaining: Duration) {
        self.deadline = now() + remaining;
        // If the watchdog has died, this process still ends the group.
        let program = Pid::as_raw(self.program);
        let _ = writeln!(self.deadlines, "{} {program}", self.deadline.as_millis());
    }

    pub(crate) fn signal(&self, kind: Signal) {
        for group in self.groups() {
            let _ = kill_process_group(group, kind);
        }
    }

    /// Returns the names of the processes that still run, except the watchdog. Only known on Linux.
    pub(crate) fn processes(&self) -> Vec<String> {
        let is_ours = |process: &Process| {
            process.id != self.id.as_raw_nonzero().get() && self.groups().any(|group| process.is_in(group))
        };
        let processes = Process::of_session().into_iter().filter(is_ours);
        processes.map(|process| format!("{} (process {})", process.name, process.id)).collect()
    }

    /// Waits until the watchdogs of nested commands have killed their programs. Only possible on Linux.
    fn wait_for_nested(&self) {
        // The lock is not renewed meanwhile, and must stay valid for the release.
        let end = now() + MAX_NESTED_WAIT.min(self.deadline.saturating_sub(now()) / 2);
        let nested = format!("{PIDS}={} ", pids());
        while now() < end && Process::of_session().iter().any(|process| process.has_variable(&nested)) {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn groups(&self) -> impl Iterator<Item = Pid> {
        self.program.into_iter().chain([self.id])
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.watchdog.wait();
        self.wait_for_nested();
        // A killed process first finishes its current system call, for example a write. The lock must not be released before that.
        // Limited, because the group also contains ended processes if the system does not remove them.
        for _ in 0..200 {
            if self.groups().all(|group| test_kill_process_group(group).is_err()) {
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Returns the value of [`PIDS`] for the watchdog and the program.
fn pids() -> String {
    let outer = std::env::var(PIDS).unwrap_or_default();
    format!("{outer} {}", std::process::id()).trim_start().to_owned()
}

/// Returns a command that starts this program again.
pub(crate) fn this_command() -> std::io::Result<Command> {
    let mut command = Command::new(this_program("self")?);
    command.arg0("redlock");
    Ok(command)
}

/// Returns the path of this program. `process` is the id of a process that runs it, or `self`.
pub(crate) fn this_program(process: &str) -> std::io::Result<PathBuf> {
    // On Linux, this also works if the file was replaced by an update while the command waited for the lock.
    let program = PathBuf::from(format!("/proc/{process}/exe"));
    if program.exists() { Ok(program) } else { std::env::current_exe() }
}

/// The time since the start of the machine. The same for all processes, and it continues in a suspend.
fn now() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let time = clock_gettime(ClockId::Monotonic);
    Duration::new(
        u64::try_from(time.tv_sec).unwrap_or_default(),
        u32::try_from(time.tv_nsec).unwrap_or_default(),
    )
}

/// Runs as the watchdog, if this process was started as one. Ends its own process group when the deadline has passed.
pub(crate) fn run() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != WATCHDOG {
        return None;
    }
    let grace = Duration::from_millis(arguments.next()?.to_str()?.parse().ok()?);
    // The signals of the group, also those of Ctrl-Z, are meant for the program.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let ignored = FORWARDED.into_iter().chain([Signal::TSTP, Signal::TTIN, Signal::TTOU]);
    runtime.block_on(async { ignored.for_each(|kind| drop(handle(kind))) });
    // Without this, a signal could end the watchdog as soon as the program starts.
    println!("ready");
    let (lines, deadlines) = channel();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines().map_while(Result::ok) {
            if lines.send(line).is_err() {
                return;
            }
        }
    });
    let read = |line: String| {
        let (deadline, program) = line.split_once(' ')?;
        Some((Duration::from_millis(deadline.parse().ok()?), Pid::from_raw(program.parse().ok()?)))
    };
    // Without a first deadline, the program has not started.
    let (mut deadline, mut program) = read(deadlines.recv().ok()?)?;
    let is_nested = std::env::var(PIDS).is_ok_and(|pids| pids.contains(' '));
    let mut has_asked = false;
    loop {
        let next = if has_asked { deadline } else { deadline.saturating_sub(grace) };
        match deadlines.recv_timeout(next.saturating_sub(now())) {
            Ok(line) => (deadline, program) = read(line).unwrap_or((deadline, program)),
            // The main process was stopped. It may continue later, but the lock expires before that.
            Err(RecvTimeoutError::Timeout) if !has_asked => {
                has_asked = true;
                signal_all(program, Signal::TERM);
            }
            Err(RecvTimeoutError::Timeout) => break,
            // The main process has died. The outer command may have killed it, so the outer lock has no time left.
            Err(RecvTimeoutError::Disconnected) if is_nested => break,
            // The main process has died.
            Err(RecvTimeoutError::Disconnected) => {
                signal_all(program, Signal::TERM);
                std::thread::sleep(grace.min(deadline.saturating_sub(now())));
                break;
            }
        }
    }
    signal_all(program, Signal::KILL);
    Some(ExitCode::SUCCESS)
}

/// Sends a signal to the group of the program, if it has its own, and to the group of this process.
fn signal_all(program: Option<Pid>, kind: Signal) {
    if let Some(program) = program {
        let _ = kill_process_group(program, kind);
    }
    let _ = kill_current_process_group(kind);
}
