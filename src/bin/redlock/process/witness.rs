//! An idle process in the group of the program, which dies of Ctrl-C. While the program has the terminal,
//! this command gets no INT, and a script with a trap seems to end by itself.
//!
//! A report from the watchdog could arrive after the end of the script.

use std::io::IsTerminal;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal};

pub(crate) struct CtrlCWitness(Child);

impl CtrlCWitness {
    pub(crate) fn start(group: Pid) -> Option<Self> {
        // Without a terminal, every INT comes through this command.
        if !std::io::stdin().is_terminal() {
            return None;
        }
        let mut command = Command::new("cat");
        command.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(group.as_raw_nonzero().get());
        command.spawn().ok().map(CtrlCWitness)
    }

    /// Ends the process, and returns whether INT came first.
    pub(crate) fn end(mut self) -> bool {
        let _ = self.0.kill();
        self.0.wait().is_ok_and(|status| status.signal() == Some(Signal::INT.as_raw()))
    }
}
