//! The signals that this command passes on to the program, and their effect before the program starts.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_all;
use redlock_quorum::Redlock;
use rustix::process::Signal;
use tokio::signal::unix::{Signal as Stream, SignalKind, signal};

pub(crate) const FORWARDED: [Signal; 6] =
    [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// After one of these, a program may not have finished its work, even if it exits with 0.
pub(crate) const INTERRUPTING: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT];

/// Tells a watchdog to kill its program at once. An outer watchdog has no other way to reach it. Programs
/// have no reason to send this signal to their group.
pub(crate) const KILL_PROGRAM: Signal = Signal::VTALARM;

/// Receives the [`FORWARDED`] signals, and `CHILD` if the state of a child process has changed. These signals
/// no longer end this process.
pub(crate) struct Signals(Vec<(Signal, Stream)>);

impl Signals {
    /// Signals that are ignored, for example under `nohup`, stay ignored. The program inherits this.
    pub(crate) fn new() -> Self {
        Signals::handling(&FORWARDED, &[Signal::CHILD])
    }

    /// The signals of its group, also those of Ctrl-Z, are meant for the program.
    pub(crate) fn of_watchdog() -> Self {
        let of_group = [&FORWARDED[..], &[Signal::TSTP, Signal::TTIN, Signal::TTOU]].concat();
        Signals::handling(&of_group, &[Signal::CHILD, KILL_PROGRAM])
    }

    fn handling(unless_ignored: &[Signal], always: &[Signal]) -> Self {
        let ignored = ignored();
        let handled = unless_ignored.iter().filter(|kind| ignored & (1 << (kind.as_raw() - 1)) == 0);
        Signals(handled.chain(always).map(|&kind| (kind, handle(kind))).collect())
    }

    /// Returns the [`INTERRUPTING`] signals that are not ignored.
    pub(crate) fn interrupting(&self) -> Vec<Signal> {
        self.0.iter().map(|(kind, _)| *kind).filter(|kind| INTERRUPTING.contains(kind)).collect()
    }

    /// Returns the signals that this process has got before the call. For [`INTERRUPTING`] ones, this is
    /// certain as long as each other thread comes from [`redlock_quorum::internal::start_thread`].
    pub(crate) async fn pending(&mut self) -> Vec<Signal> {
        poll_system().await;
        std::iter::from_fn(|| self.next().now_or_never()).collect()
    }

    pub(crate) async fn next(&mut self) -> Signal {
        let (_, number, _) = select_all(self.0.iter_mut().map(|(_, stream)| Box::pin(stream.recv()))).await;
        self.0[number].0
    }
}

/// Returns once tokio has asked the system for signals and input, which it does before it fires a timer.
pub(crate) async fn poll_system() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// After this, the signal has no other effect on this process, even if the stream is dropped.
fn handle(kind: Signal) -> Stream {
    signal(SignalKind::from_raw(kind.as_raw())).expect("a signal that can be handled")
}

/// Ends this process as if it did not handle the signal, or with the exit code that a shell shows for that.
/// Returns only if `sh` is missing.
pub(crate) fn end_by(kind: Signal) {
    // A program that replaces this process does not inherit its handlers. But bash and BusyBox ignore QUIT,
    // and would then report the success of `kill`.
    let script = format!("kill -{} $$; exit {}", kind.as_raw(), 128 + kind.as_raw());
    let _ = Command::new("sh").args(["-c", &script]).exec();
}

/// Until the program has started, a signal ends this process as usual, but only after the release of its
/// keys. A waiter can have a gate, the lock of its slot, or the keys of an attempt whose replies have not
/// arrived yet.
pub(crate) async fn release_on_signal<T>(
    redlock: &Redlock,
    has_started: impl Fn() -> bool,
    run: impl Future<Output = T>,
) -> T {
    let mut signals = Signals::new();
    let interrupted = async {
        loop {
            let signal = signals.next().await;
            if signal != Signal::CHILD && !has_started() {
                return signal;
            }
        }
    };
    let signal = tokio::select! {
        biased;
        signal = interrupted => signal,
        result = run => return result,
    };
    // As long as a normal exit waits for a slow server.
    redlock.shutdown(Duration::from_secs(2)).await;
    end_by(signal);
    std::process::exit(128 + signal.as_raw())
}

/// A bit for each ignored signal. Only known on Linux.
fn ignored() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or_default()
}
