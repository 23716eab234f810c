//! Each line drops a guard by mistake. `tests/package` reads the warnings of the compiler.

use redlock_quorum::{AcquireError, Redlock, blocking};

pub async fn in_async_code(redlock: &Redlock) -> Result<(), AcquireError> {
    redlock.mutex("a").acquire().await?;
    redlock.fenced_mutex("a").acquire().await?;
    redlock.election("a").campaign().await?;
    Ok(())
}

pub fn in_blocking_code(redlock: &blocking::Redlock) -> Result<(), AcquireError> {
    redlock.mutex("a").acquire()?;
    redlock.fenced_mutex("a").acquire()?;
    redlock.election("a").campaign()?;
    Ok(())
}

fn main() {}
