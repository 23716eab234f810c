//! The socket between the command and its watchdog. Each message is a line of JSON.
//!
//! The socket is the watchdog's standard input, because safe Rust can adopt no other inherited file. So the
//! program's own input travels through the socket, before the first order.

use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut, Write};
use std::marker::PhantomData;
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Interest, Lines};

use crate::process::policy::Policy;

/// From the command to the watchdog. Times are those of `table::now`, and signals are raw numbers.
#[derive(Serialize, Deserialize)]
pub(crate) enum Order {
    Start(Start),
    /// When the last process must have ended, unless a later order follows.
    Deadline(Duration),
    Stop(StopReason),
    Forward {
        signal: i32,
        is_ctrl_c: bool,
    },
    /// The answer to [`Report::Signalled`]. The command has forwarded all signals that it had got by then.
    AllForwarded,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Start {
    /// Not in the watchdog's arguments, where `pkill -f` would find it by the name of the program.
    pub(crate) words: Vec<OsString>,
    pub(crate) policy: Policy,
    pub(crate) deadline: Duration,
    /// The time between TERM and KILL if the lock is not renewed.
    pub(crate) expiry_grace: Duration,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum StopReason {
    MaxTime,
    NoTerminal,
    NotRenewed,
    /// The deadline is near, and the command has said nothing.
    CommandPaused,
}

/// From the watchdog to the command. A string lists processes.
#[derive(Serialize, Deserialize)]
pub(crate) enum Report {
    /// The watchdog handles signals now, so its group can get the terminal.
    Ready,
    Started {
        first: i32,
    },
    NotStarted {
        errno: i32,
    },
    /// This signal has suspended the first process.
    Suspended(i32),
    /// A terminal, a service manager or an operator has signalled the program directly.
    Interrupted,
    /// The watchdog has got a signal. It is a stop if the command has got it, too, unlike a script's `kill 0`.
    Signalled,
    /// The stop has found the program still running.
    Stopping(StopReason),
    FirstEnded {
        status: i32,
    },
    /// These processes have outlived the first one, and now get a signal.
    Leftovers(String),
    Killed(String),
    /// They run as another user, or hang in the kernel.
    Unkillable(String),
    /// If not `is_empty`, the watchdog now kills its process group, and itself with it.
    Done {
        is_empty: bool,
    },
}

pub(crate) struct Channel<Sent, Received> {
    output: UnixStream,
    input: Lines<BufReader<tokio::net::UnixStream>>,
    messages: PhantomData<(Sent, Received)>,
}

impl<Sent: Serialize, Received: DeserializeOwned> Channel<Sent, Received> {
    pub(crate) fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let input = BufReader::new(tokio::net::UnixStream::from_std(socket.try_clone()?)?).lines();
        Ok(Channel { output: socket, input, messages: PhantomData })
    }

    /// For short messages. Neither blocks nor fails: if the other process is stopped or dead, this one must
    /// still end the program.
    pub(crate) fn send(&mut self, message: &Sent) {
        let _ = self.output.write_all(&line(message));
    }

    /// To the other process, this looks like the end of this one.
    pub(crate) fn close(&self) {
        let _ = self.output.shutdown(Shutdown::Write);
    }

    /// Returns `None` if the other process has ended. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Received> {
        serde_json::from_str(&self.input.next_line().await.ok()??).ok()
    }

    /// Sends a file, and a message that may exceed the socket's buffer.
    pub(crate) async fn send_with_file(&mut self, message: &Sent, file: impl AsFd) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let files = [file.as_fd()];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        sendmsg(&self.output, &[IoSlice::new(&[0])], &mut control, SendFlags::empty())?;
        self.input.get_mut().get_mut().write_all(&line(message)).await
    }

    /// Receives from [`send_with_file`](Self::send_with_file). Call it before any [`next`](Self::next), which
    /// would discard the file.
    pub(crate) async fn next_with_file(&mut self) -> Option<(Received, OwnedFd)> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let receive =
            || Ok(recvmsg(&self.output, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::empty())?);
        self.input.get_mut().get_ref().async_io(Interest::READABLE, receive).await.ok()?;
        let RecvAncillaryMessage::ScmRights(mut files) = control.drain().next()? else { return None };
        let file = files.next()?;
        // macOS has no flag for this in `recvmsg`.
        fcntl_setfd(&file, FdFlags::CLOEXEC).ok()?;
        Some((self.next().await?, file))
    }
}

fn line(message: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(message).expect("plain data");
    line.push(b'\n');
    line
}
