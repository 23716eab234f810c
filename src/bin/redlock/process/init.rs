//! Process 1 of a container has two more tasks: it must handle signals itself, because they have no default
//! effect on it, and it must wait for all processes that have lost their parents. So process 1 does only
//! these two tasks. It starts `redlock` again as a child process, which does the real work.

use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{ExitCode, ExitStatus};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};

use crate::exit::CommandError;
use crate::process::ended::exit_code;
use crate::process::signals::Signals;
use crate::process::{terminal, watchdog};

pub(crate) async fn run() -> Result<ExitCode, CommandError> {
    let mut signals = Signals::new();
    let mut command = watchdog::this_command()?;
    let child = Pid::from_child(&command.args(std::env::args_os().skip(1)).process_group(0).spawn()?);
    terminal::lend(child);
    loop {
        while let Ok(Some((ended, status))) = wait(WaitOptions::NOHANG) {
            if ended == child {
                return Ok(exit_code(ExitStatus::from_raw(status.as_raw())));
            }
        }
        if terminal::stop_signal(child).is_some() {
            terminal::suspend_with(child);
        }
        match signals.next().await {
            Signal::CHILD => {}
            kind => drop(kill_process(child, kind)),
        }
    }
}
