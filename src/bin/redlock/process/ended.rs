//! The result of a program, and its exit code.

use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};

use crate::exit::EXIT_STOPPED;

/// How the program ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ended {
    ByItself(ExitStatus),
    /// It ended after Ctrl-C, or after this command had got TERM or INT, so it may not have finished its
    /// work.
    Interrupted(ExitStatus),
    /// We stopped it.
    Stopped,
    /// We stopped it, because the lock cannot be renewed, or because this command was paused.
    Lost,
    /// It did not start. The exit code says why.
    NotStarted(u8),
}

impl Ended {
    pub(crate) fn exit_code(self) -> ExitCode {
        match self {
            Ended::ByItself(status) | Ended::Interrupted(status) => exit_code(status),
            Ended::Stopped | Ended::Lost => ExitCode::from(EXIT_STOPPED),
            Ended::NotStarted(code) => ExitCode::from(code),
        }
    }

    /// Returns `Ok` if the program was successful.
    pub(crate) fn into_result(self) -> Result<Ended, Ended> {
        match self {
            Ended::ByItself(status) | Ended::Interrupted(status) if status.success() => Ok(self),
            _ => Err(self),
        }
    }
}

/// Returns the exit code that a shell would show.
pub(crate) fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| Some(128 + status.signal()?));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX))
}
