//! The exit codes of this command itself, and the error that ends it.

/// The exit code if another client holds the lock.
pub(crate) const EXIT_HELD: u8 = 75;
/// The exit code if this command has stopped the program.
pub(crate) const EXIT_STOPPED: u8 = 124;
/// The exit code if the lock servers or the settings prevent the start of the program.
pub(crate) const EXIT_FAILED: u8 = 125;

/// The lock servers or the settings prevent the request.
pub(crate) struct CommandError(pub(crate) String);

impl<E: std::error::Error> From<E> for CommandError {
    fn from(error: E) -> Self {
        CommandError(format!("{error}"))
    }
}
