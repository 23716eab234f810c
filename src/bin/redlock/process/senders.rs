//! Tells a script's `kill 0` from an operator's `kill -- -GROUP`. Both reach the same processes, so only the
//! sender differs.
//!
//! `signalfd` shows the sender's process id and user, but not its group, and Linux keeps nothing about a
//! process that has been reaped. Such a sender counts as outside: `/bin/kill` is often gone in time, and a
//! subshell hardly ever. Also, a job that runs again does less harm than one that is recorded half done.

pub(crate) use system::Senders;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Sender {
    /// The first process, or one in the watchdog's group. No other's `kill 0` reaches the watchdog. Also
    /// for a signal that a handler has got, which shows no sender.
    Group,
    /// Any other process, or the kernel.
    Outside,
}

#[cfg(any(target_os = "linux", target_os = "android"))]
mod system {
    use nix::sys::signal::SigSet;
    use nix::sys::signalfd::{SfdFlags, SignalFd, siginfo};
    use nix::unistd::{getpgid, getpgrp};
    use rustix::io::Errno;
    use rustix::process::{Pid, Signal};
    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;

    use super::Sender;

    /// Receives signals together with their senders. The default receives none.
    #[derive(Default)]
    pub(crate) struct Senders(Option<(AsyncFd<SignalFd>, Pid)>);

    impl Senders {
        /// Blocks the signals, so that they no longer reach their handlers. If that fails, they still do.
        /// A later child would inherit the mask, and this process must have no other thread.
        pub(crate) fn of(kinds: &[Signal], first: Pid) -> Self {
            let mask: SigSet = kinds
                .iter()
                .filter_map(|kind| nix::sys::signal::Signal::try_from(kind.as_raw()).ok())
                .collect();
            let file = SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC).ok();
            // Its successor is `unsafe`. Both need a descriptor that stays open, and `SignalFd` owns its own.
            #[allow(deprecated)]
            let file = file.and_then(|file| AsyncFd::new(file).ok());
            Senders(file.filter(|_| mask.thread_block().is_ok()).map(|file| (file, first)))
        }

        /// # Cancel safety
        ///
        /// A dropped future loses no signal.
        pub(crate) async fn next(&self) -> (Signal, Sender) {
            let Some((file, first)) = &self.0 else { return std::future::pending().await };
            let read = |file: &SignalFd| file.read_signal()?.ok_or(Errno::AGAIN.into());
            let info = file.async_io(Interest::READABLE, read).await.expect("a readable signalfd");
            let kind = Signal::from_named_raw(info.ssi_signo.cast_signed()).expect("a signal of the mask");
            (kind, sender(&info, *first))
        }
    }

    fn sender(info: &siginfo, first: Pid) -> Sender {
        // The kernel, as for a terminal, or a process in an outer PID namespace.
        if info.ssi_pid == 0 {
            return Sender::Outside;
        }
        // The watchdog may just have reaped a script whose last step is `kill 0`.
        let id = info.ssi_pid.cast_signed();
        if id == first.as_raw_nonzero().get() {
            return Sender::Group;
        }
        // One system call is faster than `/proc` in the race with the sender's parent, and finds zombies.
        // Unlike rustix, nix can return the group 0 of an outer PID namespace.
        match getpgid(Some(nix::unistd::Pid::from_raw(id))) {
            Ok(group) if group == getpgrp() => Sender::Group,
            _ => Sender::Outside,
        }
    }
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
mod system {
    use rustix::process::{Pid, Signal};

    use super::Sender;

    #[derive(Default)]
    pub(crate) struct Senders(());

    impl Senders {
        pub(crate) fn of(_: &[Signal], _: Pid) -> Self {
            Senders(())
        }

        pub(crate) async fn next(&self) -> (Signal, Sender) {
            std::future::pending().await
        }
    }
}
