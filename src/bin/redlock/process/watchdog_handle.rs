//! The command's side of its watchdog.
//!
//! The command is a subreaper, too. So it can kill the whole program even if the watchdog is dead or hangs.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait, waitpid};

use crate::process::channel::{Channel, Order, Report};
use crate::process::table::now;
use crate::process::tree::{Tree, WATCHDOG, adopt_orphans};
use crate::process::watchdog::MAX_KILL_WAIT;

/// A drop kills all processes of the program.
pub(crate) struct WatchdogHandle {
    /// Also the id of the program's process group.
    pub(crate) id: Pid,
    pub(crate) channel: Channel<Order, Report>,
    pub(crate) tree: Tree,
    /// The watchdog has reported that no process is left.
    pub(crate) is_empty: bool,
    is_reaped: bool,
}

impl WatchdogHandle {
    /// Returns when the watchdog is ready. `command` runs this program, with the variables of the user's.
    pub(crate) async fn start(mut command: Command) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        let channel = Channel::new(ours)?;
        let mut tree = Tree::new().without_present_children();
        let id =
            Pid::from_child(&command.arg(WATCHDOG).process_group(0).stdin(OwnedFd::from(theirs)).spawn()?);
        // It keeps the socket open, so the death of the watchdog would go unnoticed.
        drop(command);
        tree.add_leader(id);
        let mut watchdog = WatchdogHandle { id, channel, tree, is_empty: false, is_reaped: false };
        match watchdog.channel.next().await {
            Some(Report::Ready) => Ok(watchdog),
            _ => Err(io::Error::other("it has ended")),
        }
    }

    /// Reaps the children that have ended. Continues the watchdog if it was stopped with the program's group,
    /// because only the watchdog can report on the program.
    pub(crate) fn tend_children(&mut self) {
        while let Ok(Some((id, status))) = wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
            if id == self.id && status.stopped() {
                let _ = kill_process(id, Signal::CONT);
            } else if id == self.id {
                self.is_reaped = true;
            }
        }
    }

    /// Blocks until the processes have ended. A killed one first finishes its system call, such as a write.
    fn kill_program(&mut self) {
        if !self.tree.is_complete {
            self.tree.kill_main_groups();
        }
        let end = now() + MAX_KILL_WAIT;
        loop {
            self.tree.kill();
            // Only after KILL, because the watchdog answers this with TERM.
            self.channel.close();
            self.tend_children();
            if self.tree.members().is_empty() || now() >= end {
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Drop for WatchdogHandle {
    fn drop(&mut self) {
        if !self.is_empty {
            self.kill_program();
        }
        // To an outer command, a daemon that this one adopted would still have a parent.
        adopt_orphans(false);
        if !self.is_reaped {
            let _ = kill_process(self.id, Signal::KILL);
            let _ = waitpid(Some(self.id), WaitOptions::empty());
        }
    }
}
