//! The options of `redlock run` that choose the kind of lock.

use clap::Args;
use redlock_quorum::{AnyLock, Redlock};

use crate::values::permits;

#[derive(Args)]
pub(crate) struct KindOptions {
    /// Pass a fencing token to the program, in REDLOCK_TOKEN. Your store must check it, to reject the writes
    /// of a former holder
    #[arg(long, conflicts_with = "if_unreachable")]
    pub(crate) fenced: bool,
    /// Allow N programs at the same time, on all machines together. Use the same N everywhere: the largest
    /// one is the limit
    #[arg(long, value_name = "N", value_parser = permits, conflicts_with = "fenced")]
    pub(crate) at_most: Option<usize>,
    /// Share the lock with other programs that use --read
    #[arg(long, conflicts_with_all = ["write", "fenced", "at_most"])]
    pub(crate) read: bool,
    /// Run alone, and take turns with the programs that use --read
    #[arg(long, conflicts_with = "at_most")]
    write: bool,
}

impl KindOptions {
    pub(crate) fn lock(&self, redlock: &Redlock, name: &str) -> AnyLock {
        match *self {
            KindOptions { at_most: Some(permits), .. } => redlock.semaphore(name, permits).into(),
            KindOptions { read: true, .. } => redlock.rwlock(name).read().into(),
            KindOptions { write: true, fenced: true, .. } => redlock.rwlock(name).fenced_write().into(),
            KindOptions { write: true, .. } => redlock.rwlock(name).write().into(),
            KindOptions { fenced: true, .. } => redlock.fenced_mutex(name).into(),
            KindOptions { .. } => redlock.mutex(name).into(),
        }
    }
}
